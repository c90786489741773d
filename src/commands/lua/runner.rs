//! The node's side of scripts: it starts the *interpreter*, the child process that runs Lua, gives it scripts, and
//! kills it. The executor thread calls it through [`Scripts`]. The interpreter's messages aren't trusted.
//!
//! The life of a script:
//!
//! 1. The runner starts an interpreter if it has none, and sends it the script as a `Job`.
//! 2. The interpreter sends each `redis.call` back. The runner has the executor carry it out, and replies.
//! 3. The interpreter sends the script's reply, or the limit that has aborted the script.
//!
//! If the interpreter crashes, times out or sends nonsense, the runner kills it. That script fails, and the next
//! one starts a new interpreter.
//!
//! Time is counted over two spans. A *call* is a client's command or transaction; its scripts share one time limit.
//! A *turn* is one job of the executor thread, which may have many calls; it ends early if scripts take long.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_model::ByteReader;
use raft_model::log_target;

use super::child::{ARGUMENT, CAN_BE_CHILD, NAME, serve};
use super::limits::{
    Limit, MAX_LINE_BYTES, MAX_MEMORY_KEPT, MAX_MESSAGE_BYTES, MAX_SCRIPT_BYTES, STACK_BYTES,
};
use super::link::{
    CALL, HALT, Job, LOG, NO_MEMORY, REPLY, RUN, UNKNOWN, put_reply, read_reply, read_words,
};
use super::mailbox::{Descriptors, Mailbox};
use super::pinning::Pinned;
use super::placement::{Chooser, Placement};
use super::timed::Timed;
use crate::redis::{Halt, Invocation, Reply, Scripts};

/// Once scripts have run for so long, the executor ends its batch, so that other work gets a turn.
const TIME_PER_TURN: Duration = Duration::from_millis(15);

/// The interpreter's memory is measured whenever scripts have run for so long since the last time.
const MEASURE_AFTER: Duration = Duration::from_millis(5);

/// How long an interpreter may compute to start.
const MAX_START_TIME: Duration = Duration::from_secs(2);

/// The most lines of `redis.log` that are kept for a batch.
const MAX_LOG_LINES: usize = 64;

/// The memory that an entry of `Handle::texts` needs in addition to its digest and text.
const TEXT_OVERHEAD_BYTES: usize = 128;

/// Runs scripts in a child process. The child is started for the first script, and dies with the thread that
/// has started it. A program that doesn't call [`serve_if_child`](super::serve_if_child) gets a thread instead.
pub type Process = Runner<true>;

/// Runs scripts in a thread, for tests. It can't be killed, and never cuts a batch short.
pub type Interpreter = Runner<false>;

/// A [`Process`] or an [`Interpreter`].
#[derive(Debug, Default)]
pub struct Runner<const IS_PROCESS: bool> {
    /// `None` before the first script, and after a failure until the next script.
    interpreter: Option<Handle>,
    /// How long scripts and their commands have run since the last [`Scripts::end_turn`].
    time_in_turn: Duration,
    /// How long the node has waited for the scripts of this call; `None` until one of them has run.
    waited_in_call: Option<Duration>,
    /// The lines of `redis.log` since the last [`Scripts::take_log`].
    log: Vec<Bytes>,
    /// The digest and the time of the slowest script since the last [`Scripts::take_slowest`].
    slowest: Option<(String, Duration)>,
}

impl Interpreter {
    /// The same as `default`.
    pub fn new() -> Interpreter {
        Interpreter::default()
    }
}

/// Executes a command for a script, as `redis.call` asks.
type Commands<'a> = &'a mut dyn FnMut(&[Bytes]) -> Result<Reply, Halt>;

impl<const IS_PROCESS: bool> Scripts for Runner<IS_PROCESS> {
    fn end_if_large(&mut self) {
        // An idle process doesn't return what it has freed. The next script starts a new one.
        if self.kept_bytes() > MAX_MEMORY_KEPT {
            self.interpreter = None;
        }
    }

    fn kept_bytes(&self) -> usize {
        let kept = |interpreter: &Handle| interpreter.process_bytes + interpreter.text_bytes;
        self.interpreter.as_ref().filter(|interpreter| interpreter.child.is_some()).map_or(0, kept)
    }

    fn end_turn(&mut self) {
        if let Some(interpreter) = &mut self.interpreter {
            interpreter.end_turn(self.time_in_turn);
        }
        self.time_in_turn = Duration::ZERO;
    }

    fn take_log(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.log)
    }

    fn take_slowest(&mut self) -> Option<(String, Duration)> {
        self.slowest.take()
    }

    fn has_had_its_turn(&self) -> bool {
        IS_PROCESS && self.time_in_turn > TIME_PER_TURN
    }

    fn begin_call(&mut self) {
        self.waited_in_call = None;
    }

    fn run(&mut self, invocation: &Invocation<'_>, execute: Commands<'_>) -> Result<Reply, Halt> {
        if invocation.text.len() > MAX_SCRIPT_BYTES {
            return Err(Halt::Limit(Limit::Script.into()));
        }
        let began = Instant::now();
        let ran = self.try_run(invocation, execute);
        let took = began.elapsed();
        self.time_in_turn += took;
        // A script that is shorter than a turn isn't worth reporting as slow.
        let longest = self.slowest.as_ref().map_or(TIME_PER_TURN, |(_, longest)| *longest);
        if took > longest {
            self.slowest = Some((String::from_utf8_lossy(invocation.digest).into_owned(), took));
        }
        match ran {
            Ok(result) => result,
            Err(error) => {
                let reply = self.kill_interpreter(error);
                Err(Halt::Limit(reply))
            }
        }
    }
}

impl<const IS_PROCESS: bool> Runner<IS_PROCESS> {
    /// Runs a script. The inner result is the script's. An I/O error means that the interpreter has crashed,
    /// timed out or sent nonsense, and must be replaced.
    fn try_run(
        &mut self,
        invocation: &Invocation<'_>,
        execute: Commands<'_>,
    ) -> io::Result<Result<Reply, Halt>> {
        // If the interpreter has died since the last turn, sending fails. This script hasn't run yet, so a
        // new interpreter gets it below.
        if let Some(interpreter) = &mut self.interpreter {
            let sent = interpreter.send_script(invocation, self.waited_in_call);
            if sent.is_err() {
                self.interpreter = None;
            }
        }
        let interpreter = match &mut self.interpreter {
            Some(interpreter) => interpreter,
            absent => {
                let is_process = IS_PROCESS && CAN_BE_CHILD.load(Ordering::Relaxed);
                let interpreter = absent.insert(Handle::start(is_process)?);
                interpreter.send_script(invocation, self.waited_in_call)?;
                interpreter
            }
        };
        let ran = interpreter.serve_script(invocation, execute, &mut self.log);
        self.waited_in_call = Some(interpreter.link.waited);
        ran
    }

    /// Kills the interpreter after this error, and returns the reply to its script.
    fn kill_interpreter(&mut self, error: io::Error) -> Reply {
        let status = self.interpreter.take().and_then(|mut interpreter| interpreter.kill());
        let cause = match status {
            // After a timeout, the status would show only the node's own signal.
            Some(status) if error.kind() != ErrorKind::TimedOut => status.to_string(),
            _ => error.to_string(),
        };
        log::warn!(target: log_target::LUA, cause; "interpreter_ended");
        match error.downcast::<Limit>() {
            Ok(limit) => limit.into(),
            Err(_) => Reply::error(format_args!(
                "the script's interpreter has failed ({cause}); nothing was done"
            )),
        }
    }
}

/// The node's handle on a running interpreter.
#[derive(Debug)]
struct Handle {
    /// `None` for a thread.
    child: Option<Child>,
    link: Timed,
    /// Keeps this thread and the child on their processors, from the first script of a turn to its end. It ends
    /// with the handle, so the watchdog of the next interpreter doesn't inherit the affinity.
    pinned: Option<Pinned>,
    chooser: Chooser,
    /// Spinning would use up a smaller quota of processor time, and Linux would then pause the whole node.
    has_two_processors: bool,
    round_trips_in_turn: u64,
    /// The text that was last sent with each digest. Nodes don't verify digests, so a user could send another
    /// text under a known digest. Therefore a compiled script is reused only if the texts are equal.
    texts: HashMap<Box<[u8]>, Box<[u8]>>,
    /// The memory that was added to `texts` since it was last cleared.
    text_bytes: usize,
    /// The memory of the child at the last measurement, and how long scripts have run since.
    process_bytes: usize,
    unmeasured: Duration,
}

impl Handle {
    /// Starts an interpreter in a child process, or else in a thread, and waits until it is ready.
    fn start(is_process: bool) -> io::Result<Handle> {
        let (mailbox, descriptors) = Mailbox::create()?;
        let child = if is_process {
            Some(spawn(descriptors)?)
        } else {
            let thread = std::thread::Builder::new().name(NAME.into()).stack_size(STACK_BYTES);
            thread.spawn(move || serve(Mailbox::open(descriptors)?))?;
            None
        };
        let mut interpreter = Handle {
            child,
            link: Timed::new(mailbox, MAX_START_TIME),
            pinned: None,
            chooser: Chooser::default(),
            has_two_processors: std::thread::available_parallelism()
                .is_ok_and(|count| count.get() > 1),
            round_trips_in_turn: 0,
            texts: HashMap::new(),
            text_bytes: 0,
            process_bytes: 0,
            // So the first turn ends with a measurement.
            unmeasured: MEASURE_AFTER,
        };
        if let Some(child) = &interpreter.child {
            interpreter.link.start_watchdog(child)?;
        }
        // Wait for the interpreter's first message, `READY`, which has no payload.
        let max_payload_bytes = 0;
        interpreter.link.receive(max_payload_bytes)?;
        Ok(interpreter)
    }

    fn begin_turn(&mut self) {
        let wanted =
            if self.has_two_processors { self.chooser.placement() } else { Placement::Together };
        self.pinned = self.child.as_ref().and_then(|child| Pinned::with(child, wanted));
        let placement = self.pinned.as_ref().map(|pinned| pinned.placement);
        self.link.mailbox().allow_spinning(placement == Some(Placement::Apart));
        self.link.mailbox().assume_asleep();
    }

    /// Ends a turn whose scripts have run for this long.
    fn end_turn(&mut self, ran: Duration) {
        self.link.mailbox().allow_spinning(false);
        self.pinned = None;
        self.chooser.record(ran, std::mem::take(&mut self.round_trips_in_turn));
        self.measure_after(ran);
    }

    /// Notes that scripts have run for this long, and measures the child's memory if that is due.
    fn measure_after(&mut self, ran: Duration) {
        self.unmeasured += ran;
        if self.unmeasured >= MEASURE_AFTER {
            self.unmeasured = Duration::ZERO;
            self.process_bytes = self.child.as_ref().and_then(memory_of).unwrap_or(0);
        }
    }

    /// Starts a script. `waited` is the time of the earlier scripts of its call, if there were any.
    fn send_script(
        &mut self,
        invocation: &Invocation<'_>,
        waited: Option<Duration>,
    ) -> io::Result<()> {
        if self.pinned.is_none() {
            self.begin_turn();
        }
        self.link.max_time = invocation.max_time;
        self.link.waited = waited.unwrap_or_default();
        let begins_call = waited.is_none();
        self.send_job(invocation, begins_call)
    }

    /// Sends the message that runs a script. It has the script's text, unless that was sent before.
    fn send_job(&mut self, invocation: &Invocation<'_>, begins_call: bool) -> io::Result<()> {
        let &Invocation {
            digest,
            text,
            keys,
            arguments,
            seed,
            max_time,
            memory_bytes,
            only_compiles,
        } = invocation;
        let is_new = self.texts.get(digest).is_none_or(|known| **known != *text);
        if is_new {
            self.remember(digest, text);
        }
        let text = is_new.then_some(text);
        let job = Job {
            begins_call,
            only_compiles,
            seed,
            max_time,
            memory_bytes,
            digest,
            text,
            keys,
            arguments,
        };
        self.link.send(RUN, |out| job.write(out))
    }

    /// Notes the text of a digest. A full table is cleared, which only means that texts are sent again.
    fn remember(&mut self, digest: &[u8], text: &[u8]) {
        if self.text_bytes > MAX_MEMORY_KEPT {
            self.texts = HashMap::new();
            self.text_bytes = 0;
        }
        self.text_bytes += digest.len() + text.len() + TEXT_OVERHEAD_BYTES;
        self.texts.insert(digest.into(), text.into());
    }

    /// Carries out the commands of the script until it has ended.
    fn serve_script(
        &mut self,
        invocation: &Invocation<'_>,
        execute: Commands<'_>,
        log: &mut Vec<Bytes>,
    ) -> io::Result<Result<Reply, Halt>> {
        loop {
            let (kind, message) = self.link.receive(MAX_MESSAGE_BYTES)?;
            self.round_trips_in_turn += 1;
            if matches!(kind, HALT | NO_MEMORY | UNKNOWN) {
                // The interpreter may not have got to the text, and still have another script under this digest.
                self.texts.remove(invocation.digest);
            }
            match kind {
                CALL => {
                    let words =
                        read_words(&mut ByteReader::new(&message), |word| message.slice_ref(word));
                    let words = words.map_err(io::Error::other)?;
                    match execute(&words) {
                        Ok(reply) => self.link.send(REPLY, move |out| put_reply(&reply, out))?,
                        Err(halt) => {
                            self.abort_script()?;
                            return Ok(Err(halt));
                        }
                    }
                }
                REPLY => return read_reply(&message).map(Ok),
                HALT => return Ok(Err(Halt::Limit(read_reply(&message)?))),
                NO_MEMORY => return Ok(Err(Halt::NoMemory)),
                // The job came without its text, but the interpreter lacks the compiled script: it has reset
                // Lua to free memory, or the text didn't compile the last time.
                UNKNOWN => {
                    // The call has begun by now, at the latest with the job that lacked the text.
                    let begins_call = false;
                    self.send_job(invocation, begins_call)?;
                }
                LOG if message.len() <= MAX_LINE_BYTES => {
                    keep_line(message, log);
                    self.link.send(REPLY, |_| {})?;
                }
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }

    /// Aborts a script that waits for the reply to a command, and discards what it still sends.
    fn abort_script(&mut self) -> io::Result<()> {
        loop {
            self.link.send(HALT, |_| {})?;
            let (kind, _) = self.link.receive(MAX_MESSAGE_BYTES)?;
            // Any other message is the script's last one.
            if !matches!(kind, CALL | LOG) {
                return Ok(());
            }
        }
    }

    /// Kills the child, and returns its exit status. A thread can't be killed; it exits when the pipes close.
    fn kill(&mut self) -> Option<std::process::ExitStatus> {
        let mut child = self.child.take()?;
        child.kill().and_then(|()| child.wait()).ok()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Logs a line of `redis.log`, and keeps it for the gate if there is room.
fn keep_line(line: Bytes, kept: &mut Vec<Bytes>) {
    let whole = String::from_utf8_lossy(&line);
    let (level, text) = whole.split_once(' ').unwrap_or_default();
    log::debug!(target: log_target::LUA, level, text = text.trim_end(); "script_log");
    if kept.len() < MAX_LOG_LINES {
        kept.push(line);
    }
}

/// The memory of a process, without the pages of its program, which it shares with the node.
fn memory_of(child: &Child) -> Option<usize> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kibibytes: usize = size.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes << 10)
}

fn spawn(Descriptors { input, output, memory }: Descriptors) -> io::Result<Child> {
    // This path names the node's own program, also after an upgrade has replaced its file.
    Command::new("/proc/self/exe")
        .arg0(NAME)
        .arg(ARGUMENT)
        .env_clear()
        // By default mimalloc reserves a gigabyte, which is more than the child's memory limit.
        .env("MIMALLOC_ARENA_RESERVE", "32MiB")
        .current_dir("/")
        // In its own process group, the child doesn't get the terminal's Ctrl-C.
        .process_group(0)
        .stdin(input)
        .stdout(output)
        // Only the standard streams can be passed on without `unsafe`.
        .stderr(memory)
        .spawn()
}
