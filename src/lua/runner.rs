//! The node's side: starts the interpreter, gives it scripts, and kills it. Nothing that it sends is trusted.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::child::{ARGUMENT, CAN_BE_CHILD, NAME, serve};
use super::limits::{
    Limit, MAX_MEMORY_KEPT, MAX_MESSAGE_BYTES, MAX_SCRIPT_BYTES, MAX_TIME, MAX_WAIT, STACK_BYTES,
};
use super::link::{CALL, HALT, Job, LOG, Link, REPLY, RUN, UNKNOWN, read_reply, read_words};
use super::pinning::Pinned;
use crate::model::ByteReader;
use crate::redis::{Halt, Invocation, Reply, Scripts};

/// After so much time of scripts, other work has its turn.
const TURN: Duration = Duration::from_millis(15);

/// How long an interpreter may take to start.
const MAX_START: Duration = Duration::from_secs(10);

/// The timeout of the socket. No single wait counts for more, since the node itself may have been paused.
const TICK: Duration = Duration::from_millis(100);

/// Runs scripts in a child process, which is started for the first one. It ends with the thread that has
/// started it. In a program that doesn't call [`serve_if_child`](super::serve_if_child), a thread stands in.
pub type Process = Runner<true>;

/// Runs scripts in a thread, for tests. It can't be killed, and never cuts a batch short.
pub type Interpreter = Runner<false>;

/// A [`Process`] or an [`Interpreter`].
#[derive(Debug, Default)]
pub struct Runner<const IS_PROCESS: bool> {
    peer: Option<Peer>,
    /// The time of scripts in this turn, with their commands.
    turn: Duration,
    pinned: Option<Pinned>,
    /// How long the scripts of this call have made the node wait; `None` before the first.
    waited: Option<Duration>,
}

impl Interpreter {
    /// The same as `default`.
    pub fn new() -> Interpreter {
        Interpreter::default()
    }
}

type Commands<'a> = &'a mut dyn FnMut(&[Bytes]) -> Result<Reply, Halt>;

impl<const IS_PROCESS: bool> Scripts for Runner<IS_PROCESS> {
    fn end_turn(&mut self) {
        (self.turn, self.pinned) = (Duration::ZERO, None);
    }

    fn has_had_its_turn(&self) -> bool {
        IS_PROCESS && self.turn > TURN
    }

    fn begin_call(&mut self) {
        self.waited = None;
    }

    fn run(&mut self, invocation: &Invocation<'_>, call: Commands<'_>) -> Result<Reply, Halt> {
        if invocation.text.len() > MAX_SCRIPT_BYTES {
            return Err(Halt::Limit(Limit::Script.into()));
        }
        let began = Instant::now();
        let ran = self.try_run(invocation, call);
        self.turn += began.elapsed();
        ran.unwrap_or_else(|error| {
            let status = self.peer.take().and_then(|mut peer| peer.kill());
            let cause = match status {
                Some(status) if error.kind() != ErrorKind::TimedOut => status.to_string(),
                _ => error.to_string(),
            };
            log::warn!(cause; "interpreter_ended");
            Err(Halt::Limit(match error.kind() {
                ErrorKind::TimedOut => error.downcast().unwrap_or(Limit::Wait).into(),
                _ => Reply::error(format_args!(
                    "the script's interpreter has failed ({cause}); nothing was done"
                )),
            }))
        })
    }
}

impl<const IS_PROCESS: bool> Runner<IS_PROCESS> {
    fn try_run(
        &mut self,
        invocation: &Invocation<'_>,
        call: Commands<'_>,
    ) -> io::Result<Result<Reply, Halt>> {
        // One that has died since the last script is no reason for this one to fail.
        let waited = self.waited;
        self.peer.take_if(|peer| peer.begin(invocation, waited).is_err());
        let peer = match &mut self.peer {
            Some(peer) => peer,
            absent => {
                let is_process = IS_PROCESS && CAN_BE_CHILD.load(Ordering::Relaxed);
                let peer = absent.insert(Peer::start(is_process)?);
                peer.begin(invocation, waited)?;
                peer
            }
        };
        if self.pinned.is_none() {
            self.pinned = peer.child.as_ref().and_then(Pinned::with);
        }
        let ran = peer.finish(invocation, call);
        self.waited = Some(peer.link.stream().waited);
        ran
    }
}

/// An interpreter that runs.
#[derive(Debug)]
struct Peer {
    /// `None` for a thread.
    child: Option<Child>,
    link: Link<Timed>,
    /// The text that was last sent with each digest. Any user can choose both.
    texts: HashMap<Box<[u8]>, Box<[u8]>>,
    text_bytes: usize,
}

impl Peer {
    fn start(is_process: bool) -> io::Result<Peer> {
        let (socket, other) = UnixStream::pair()?;
        socket.set_read_timeout(Some(TICK))?;
        socket.set_write_timeout(Some(TICK))?;
        let child = if is_process {
            Some(spawn(other)?)
        } else {
            let thread = std::thread::Builder::new().name(NAME.into()).stack_size(STACK_BYTES);
            thread.spawn(move || serve(other))?;
            None
        };
        let link =
            Link::new(Timed { socket, waited: Duration::ZERO, most: MAX_START, child: None });
        let mut peer = Peer { child, link, texts: HashMap::new(), text_bytes: 0 };
        peer.link.receive(0)?;
        peer.link.stream().child = peer.child.as_ref().map(Child::id);
        peer.link.stream().most = if is_process { MAX_WAIT } else { Duration::MAX };
        Ok(peer)
    }

    fn begin(&mut self, invocation: &Invocation<'_>, waited: Option<Duration>) -> io::Result<()> {
        self.link.stream().waited = waited.unwrap_or_default();
        self.send(invocation, waited.is_none())
    }

    fn send(&mut self, invocation: &Invocation<'_>, begins_call: bool) -> io::Result<()> {
        /// What the table needs for a script beside its bytes.
        const ENTRY_BYTES: usize = 128;
        let &Invocation { digest, text, keys, arguments, seed, only_compiles } = invocation;
        let is_new = self.texts.get(digest).is_none_or(|known| **known != *text);
        if is_new {
            if self.text_bytes > MAX_MEMORY_KEPT {
                (self.texts, self.text_bytes) = Default::default();
            }
            self.text_bytes += digest.len() + text.len() + ENTRY_BYTES;
            self.texts.insert(digest.into(), text.into());
        }
        let text = is_new.then_some(text);
        let job = Job { begins_call, only_compiles, seed, digest, text, keys, arguments };
        self.link.send(RUN, |out| job.write(out))
    }

    /// Carries out the commands of the script until it has ended.
    fn finish(
        &mut self,
        invocation: &Invocation<'_>,
        call: Commands<'_>,
    ) -> io::Result<Result<Reply, Halt>> {
        let mut halt = None;
        loop {
            let (kind, message) = self.link.receive(MAX_MESSAGE_BYTES)?;
            let words = || read_words(&mut ByteReader::new(&message), &message);
            match kind {
                CALL if halt.is_none() => match call(&words().map_err(io::Error::other)?) {
                    Ok(reply) => self.link.send(REPLY, |out| reply.write(out))?,
                    Err(reason) => {
                        halt = Some(reason);
                        self.link.send(HALT, |_| {})?;
                    }
                },
                REPLY if halt.is_none() => return read_reply(&message).map(Ok),
                HALT => return Ok(Err(halt.unwrap_or(Halt::Limit(read_reply(&message)?)))),
                UNKNOWN if halt.is_none() => {
                    self.texts.remove(invocation.digest);
                    self.send(invocation, false)?;
                }
                LOG => {
                    let line = String::from_utf8_lossy(&message);
                    let (level, text) = line.split_once(' ').unwrap_or_default();
                    log::debug!(level, text = text.trim_end(); "script_log");
                }
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }

    fn kill(&mut self) -> Option<std::process::ExitStatus> {
        let mut child = self.child.take()?;
        child.kill().and_then(|()| child.wait()).ok()
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.kill();
    }
}

fn spawn(socket: UnixStream) -> io::Result<Child> {
    // This path names the node's own program, also after an upgrade has replaced its file.
    Command::new("/proc/self/exe")
        .arg0(NAME)
        .arg(ARGUMENT)
        .env_clear()
        // Otherwise the allocator reserves a gigabyte, which the kernel's limit would have to allow.
        .env("MIMALLOC_ARENA_RESERVE", "32MiB")
        .current_dir("/")
        // Out of the reach of Ctrl-C.
        .process_group(0)
        .stdin(OwnedFd::from(socket))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
}

/// A socket that fails once it has been waited for too long in all.
#[derive(Debug)]
struct Timed {
    socket: UnixStream,
    waited: Duration,
    most: Duration,
    /// The process at its other end.
    child: Option<u32>,
}

/// The processor time of all threads of a process. Linux counts it in hundredths of a second.
fn processor_time(process: u32) -> Option<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let times = text.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    times.map(|time| Some(Duration::from_millis(10 * time.parse::<u64>().ok()?))).sum()
}

impl Timed {
    fn wait(&mut self, mut io: impl FnMut(&UnixStream) -> io::Result<usize>) -> io::Result<usize> {
        let mut first = None;
        while self.waited < self.most {
            let began = Instant::now();
            let result = io(&self.socket);
            self.waited += began.elapsed().min(TICK);
            if !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                return result;
            }
            // Lua can't check its time within a function of C.
            if let Some(time) = self.child.and_then(processor_time)
                && time > *first.get_or_insert(time) + MAX_TIME
            {
                return Err(io::Error::new(ErrorKind::TimedOut, Limit::Time));
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

impl Read for Timed {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.wait(|mut socket| socket.read(bytes))
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(|mut socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
