//! The node's side: starts the interpreter, gives it scripts, and kills it. Nothing that it sends is trusted.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::child::{ARGUMENT, CAN_BE_CHILD, NAME, serve};
use super::errors::{SCRIPT, failed_at};
use super::limits::{
    Limit, MAX_LINE_BYTES, MAX_MEMORY_KEPT, MAX_MESSAGE_BYTES, MAX_SCRIPT_BYTES, STACK_BYTES,
};
use super::link::{
    CALL, HALT, Job, LOG, Link, Pipes, REPLY, RUN, STATEMENT, UNKNOWN, read_reply, read_words,
};
use super::pinning::Pinned;
use super::timed::Timed;
use crate::model::ByteReader;
use crate::redis::{Halt, Invocation, Reply, Scripts};

/// After so much time of scripts, other work has its turn.
const TURN: Duration = Duration::from_millis(15);

/// How long an interpreter may compute to start.
const MAX_START: Duration = Duration::from_secs(2);

/// The longest job that is sent ahead. It fits into any pipe, so the two ends never both wait to write.
const MAX_AHEAD_BYTES: usize = 2048;

/// The most lines of `redis.log` that are kept for a batch.
const MAX_LOG_LINES: usize = 64;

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
    log: Vec<Bytes>,
    /// See [`Scripts::take_slowest`].
    slowest: Option<(String, Duration)>,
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
        self.peer.take_if(|peer| peer.cancel().is_err());
        (self.turn, self.pinned) = (Duration::ZERO, None);
    }

    fn take_log(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.log)
    }

    fn take_slowest(&mut self) -> Option<(String, Duration)> {
        self.slowest.take()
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
        let took = began.elapsed();
        self.turn += took;
        if self.slowest.as_ref().map_or(TURN, |(_, longest)| *longest) < took {
            self.slowest = Some((String::from_utf8_lossy(invocation.digest).into_owned(), took));
        }
        ran.unwrap_or_else(|error| {
            let has_two = self.peer.as_ref().is_some_and(|peer| peer.ahead.is_some());
            let status = self.peer.take().and_then(|mut peer| peer.kill());
            let cause = match status {
                Some(status) if error.kind() != ErrorKind::TimedOut => status.to_string(),
                _ => error.to_string(),
            };
            log::warn!(cause; "interpreter_ended");
            // The next script may be the cause. This one gets another try, alone.
            if has_two {
                return Err(Halt::Exhausted("has lost its interpreter"));
            }
            Err(Halt::Limit(match error.downcast::<Limit>() {
                Ok(limit) => limit.into(),
                Err(_) => Reply::error(format_args!(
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
                // A new watchdog would inherit the single processor.
                self.pinned = None;
                let is_process = IS_PROCESS && CAN_BE_CHILD.load(Ordering::Relaxed);
                let peer = absent.insert(Peer::start(is_process)?);
                peer.begin(invocation, waited)?;
                peer
            }
        };
        if self.pinned.is_none() {
            self.pinned = peer.child.as_ref().and_then(Pinned::with);
        }
        let ran = peer.finish(invocation, call, &mut self.log);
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
    /// The job that was sent before its turn. The interpreter runs it up to its first command.
    ahead: Option<Vec<u8>>,
}

impl Peer {
    fn start(is_process: bool) -> io::Result<Peer> {
        let (timed, other) = Timed::new(MAX_START)?;
        let child = if is_process {
            Some(spawn(other)?)
        } else {
            let thread = std::thread::Builder::new().name(NAME.into()).stack_size(STACK_BYTES);
            thread.spawn(move || serve(other))?;
            None
        };
        let (link, texts) = (Link::new(timed), HashMap::new());
        let mut peer = Peer { child, link, texts, text_bytes: 0, ahead: None };
        if let Some(child) = &peer.child {
            peer.link.stream().watch(child)?;
        }
        peer.link.receive(0)?;
        Ok(peer)
    }

    fn begin(&mut self, invocation: &Invocation<'_>, waited: Option<Duration>) -> io::Result<()> {
        self.link.stream().max_time = invocation.max_time;
        let has_begun = self.ahead.is_some() && self.ahead == self.job_ahead(invocation);
        if has_begun && waited.is_none() {
            self.ahead = None;
        } else {
            self.cancel()?;
            self.send(invocation, waited.is_none());
            self.link.flush()?;
        }
        self.link.stream().waited = waited.unwrap_or_default();
        self.ahead = invocation.next.and_then(|next| self.job_ahead(next));
        self.ahead.iter().for_each(|job| self.link.send(RUN, |out| out.extend_from_slice(job)));
        Ok(())
    }

    fn has_text(&self, invocation: &Invocation<'_>) -> bool {
        self.texts.get(invocation.digest).is_some_and(|known| **known == *invocation.text)
    }

    /// The job for the first script of a call, if it can be sent ahead.
    fn job_ahead(&self, invocation: &Invocation<'_>) -> Option<Vec<u8>> {
        let words = invocation.keys.iter().chain(invocation.arguments);
        let bytes = words.map(|word| 4 + word.len()).sum::<usize>() + 128;
        (bytes <= MAX_AHEAD_BYTES && self.has_text(invocation)).then(|| {
            let mut out = Vec::with_capacity(bytes);
            job(invocation, true, false).write(&mut out);
            out
        })
    }

    /// Ends the script that was sent ahead. It has no effect, since none of its commands is carried out.
    fn cancel(&mut self) -> io::Result<()> {
        if self.ahead.take().is_none() {
            return Ok(());
        }
        self.link.stream().waited = Duration::ZERO;
        self.halt()
    }

    /// Ignores the rest of a script, and ends it when it waits for a reply.
    fn halt(&mut self) -> io::Result<()> {
        loop {
            match self.link.receive(MAX_MESSAGE_BYTES)?.0 {
                CALL => self.link.send(HALT, |_| {}),
                LOG | STATEMENT => {}
                _ => return Ok(()),
            }
        }
    }

    fn send(&mut self, invocation: &Invocation<'_>, begins_call: bool) {
        /// What the table needs for a script beside its bytes.
        const ENTRY_BYTES: usize = 128;
        let (&Invocation { digest, text, .. }, is_new) = (invocation, !self.has_text(invocation));
        if is_new {
            if self.text_bytes > MAX_MEMORY_KEPT {
                (self.texts, self.text_bytes) = Default::default();
            }
            self.text_bytes += digest.len() + text.len() + ENTRY_BYTES;
            self.texts.insert(digest.into(), text.into());
        }
        self.link.send(RUN, |out| job(invocation, begins_call, is_new).write(out));
    }

    /// Carries out the commands of the script until it has ended.
    fn finish(
        &mut self,
        invocation: &Invocation<'_>,
        call: Commands<'_>,
        log: &mut Vec<Bytes>,
    ) -> io::Result<Result<Reply, Halt>> {
        loop {
            let (kind, message) = self.link.receive(MAX_MESSAGE_BYTES)?;
            let reader = &mut ByteReader::new(&message);
            match kind {
                CALL => match call(&read_words(reader, &message).map_err(io::Error::other)?) {
                    Ok(reply) => self.link.send(REPLY, |out| reply.write(out)),
                    Err(halt) => {
                        self.link.send(HALT, |_| {});
                        return self.halt().map(|()| Err(halt));
                    }
                },
                STATEMENT => {
                    let line = reader.u32("line").map_err(io::Error::other)?;
                    let end = match call(&read_words(reader, &message).map_err(io::Error::other)?) {
                        Ok(Reply::Error(text)) => {
                            Ok(failed_at(&text, invocation.digest, &format!("{SCRIPT}:{line}")))
                        }
                        Ok(_) => continue,
                        Err(halt) => Err(halt),
                    };
                    return self.halt().map(|()| end);
                }
                REPLY => return read_reply(&message).map(Ok),
                HALT => return Ok(Err(Halt::Limit(read_reply(&message)?))),
                UNKNOWN => {
                    let waited = self.link.stream().waited;
                    // The cancelled script has begun a call, whose time isn't that of this one.
                    let begins_call = self.ahead.is_some();
                    self.cancel()?;
                    self.link.stream().waited = waited;
                    self.texts.remove(invocation.digest);
                    self.send(invocation, begins_call);
                }
                LOG if message.len() <= MAX_LINE_BYTES => {
                    let line = String::from_utf8_lossy(&message);
                    let (level, text) = line.split_once(' ').unwrap_or_default();
                    log::debug!(level, text = text.trim_end(); "script_log");
                    log.extend((log.len() < MAX_LOG_LINES).then_some(message));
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

fn job<'a>(invocation: &Invocation<'a>, begins_call: bool, has_text: bool) -> Job<'a> {
    let &Invocation { digest, text, keys, arguments, seed, max_time, only_compiles, .. } =
        invocation;
    Job {
        begins_call,
        only_compiles,
        seed,
        max_time,
        digest,
        text: has_text.then_some(text),
        keys,
        arguments,
    }
}

fn spawn(Pipes(input, output): Pipes) -> io::Result<Child> {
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
        .stdin(input)
        .stdout(output)
        .stderr(Stdio::null())
        .spawn()
}
