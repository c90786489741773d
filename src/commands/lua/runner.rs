//! The node's side of scripting: starts the interpreter, sends it scripts, and kills it. The
//! executor thread calls this module through [`ScriptEngine`]. The interpreter's messages aren't
//! trusted.
//!
//! A script runs in three steps:
//!
//! 1. The runner starts an interpreter if it has none, and sends it the script as a `RunRequest`.
//! 2. The interpreter sends back each `redis.call`. The runner passes it to the executor, and
//!    replies.
//! 3. The interpreter sends the script's reply, or the limit that aborted the script.
//!
//! If the interpreter crashes, times out or sends an invalid message, the runner kills it. That
//! script fails, and the next one starts a new interpreter.
//!
//! Time is accounted at two levels. The scripts of a call share one time limit. A *time slice* is
//! one job of the executor thread, which may contain several batches of calls from gates; it ends
//! early if scripts are slow.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_model::ByteReader;
use raft_model::events::{LogEvent, log_event};
use raft_ops::proc_memory::anonymous_bytes;

use super::child::{CHILD_ARG, PROCESS_NAME, SUPPORTS_CHILD_MODE, serve};
use super::limits::{
    LimitError, MAX_LOG_LINE_BYTES, MAX_MESSAGE_BYTES, MAX_RETAINED_BYTES, MAX_SCRIPT_BYTES,
    STACK_BYTES,
};
use super::mailbox::{Mailbox, MailboxFds};
use super::pinning::AffinityGuard;
use super::placement::{Placement, PlacementTuner};
use super::protocol::{
    ABORT, CALL, LOG, NEEDS_SOURCE, NO_MEMORY, REPLY, RUN, RunRequest, put_reply, read_args,
    read_reply,
};
use super::watchdog::TimedChannel;
use crate::redis::{AbortError, Reply, ScriptEngine, ScriptInvocation};

/// Once scripts have run for this long, the executor ends its batch so that other work can run.
const TIME_SLICE: Duration = Duration::from_millis(15);

/// The script run time between two measurements of the interpreter's memory.
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// The CPU time that an interpreter may use to start.
const MAX_STARTUP_TIME: Duration = Duration::from_secs(2);

/// The maximum number of `redis.log` lines kept per batch.
const MAX_LOG_LINES: usize = 64;

/// The memory that an entry of `InterpreterHandle::sent_sources` needs in addition to its digest
/// and source code.
const SOURCE_OVERHEAD_BYTES: usize = 128;

/// Runs scripts in a child process. The child is started for the first script, and dies with the thread that
/// has started it. A program that doesn't call [`serve_if_child`](super::serve_if_child) gets a thread instead.
pub type ProcessRunner = LuaRunner<true>;

/// Runs scripts in a thread, for tests. The thread can't be killed, and this runner never ends a
/// batch early.
pub type ThreadRunner = LuaRunner<false>;

/// The implementation of [`ProcessRunner`] and [`ThreadRunner`].
#[derive(Debug, Default)]
pub struct LuaRunner<const IS_PROCESS: bool> {
    /// `None` before the first script, and after a failure until the next script.
    interpreter: Option<InterpreterHandle>,
    /// How long scripts and their commands have run since the last [`ScriptEngine::finish_job`].
    time_in_slice: Duration,
    /// How long the node has waited for the scripts of this call; `None` until one of them has run.
    call_wait_time: Option<Duration>,
    /// The lines of `redis.log` since the last [`ScriptEngine::take_log_lines`].
    log_lines: Vec<Bytes>,
    /// The digest and run time of the slowest script since the last [`ScriptEngine::take_slowest_script`].
    slowest_script: Option<(String, Duration)>,
}

impl ThreadRunner {
    /// The same as `default`.
    pub fn new() -> ThreadRunner {
        ThreadRunner::default()
    }
}

/// Executes a command that a script has issued with `redis.call`.
type CommandCallback<'a> = &'a mut dyn FnMut(&[Bytes]) -> Result<Reply, AbortError>;

impl<const IS_PROCESS: bool> ScriptEngine for LuaRunner<IS_PROCESS> {
    fn stop_if_oversized(&mut self) {
        // An idle process doesn't return freed memory to the OS. The next script starts a new
        // process.
        if self.retained_bytes() > MAX_RETAINED_BYTES {
            self.interpreter = None;
        }
    }

    fn retained_bytes(&self) -> usize {
        let retained_bytes =
            |interpreter: &InterpreterHandle| interpreter.process_bytes + interpreter.source_bytes;
        self.interpreter
            .as_ref()
            .filter(|interpreter| interpreter.child.is_some())
            .map_or(0, retained_bytes)
    }

    fn finish_job(&mut self) {
        if let Some(interpreter) = &mut self.interpreter {
            interpreter.end_slice(self.time_in_slice);
        }
        self.time_in_slice = Duration::ZERO;
    }

    fn take_log_lines(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.log_lines)
    }

    fn take_slowest_script(&mut self) -> Option<(String, Duration)> {
        self.slowest_script.take()
    }

    fn should_yield(&self) -> bool {
        IS_PROCESS && self.time_in_slice > TIME_SLICE
    }

    fn start_call(&mut self) {
        self.call_wait_time = None;
    }

    fn run(
        &mut self,
        invocation: &ScriptInvocation<'_>,
        execute: CommandCallback<'_>,
    ) -> Result<Reply, AbortError> {
        if invocation.source.len() > MAX_SCRIPT_BYTES {
            return Err(AbortError::WithReply(LimitError::ScriptSize.into()));
        }
        let start = Instant::now();
        let run_result = self.try_run(invocation, execute);
        let elapsed = start.elapsed();
        self.time_in_slice += elapsed;
        // A script that is shorter than a time slice isn't worth reporting as slow.
        let slowest_time =
            self.slowest_script.as_ref().map_or(TIME_SLICE, |(_, slowest_time)| *slowest_time);
        if elapsed > slowest_time {
            self.slowest_script =
                Some((String::from_utf8_lossy(invocation.digest).into_owned(), elapsed));
        }
        match run_result {
            Ok(result) => result,
            Err(error) => {
                let reply = self.kill_interpreter(error);
                Err(AbortError::WithReply(reply))
            }
        }
    }
}

impl<const IS_PROCESS: bool> LuaRunner<IS_PROCESS> {
    /// Runs a script. The inner result is the script's. An I/O error means that the interpreter has
    /// crashed, timed out or sent an invalid message, and must be replaced.
    fn try_run(
        &mut self,
        invocation: &ScriptInvocation<'_>,
        execute: CommandCallback<'_>,
    ) -> io::Result<Result<Reply, AbortError>> {
        // If the interpreter has died since the last time slice, sending fails. The script hasn't
        // run yet, so it is sent to a new interpreter below.
        if let Some(interpreter) = &mut self.interpreter {
            let send_result = interpreter.send_script(invocation, self.call_wait_time);
            if send_result.is_err() {
                self.interpreter = None;
            }
        }
        let interpreter = match &mut self.interpreter {
            Some(interpreter) => interpreter,
            slot => {
                let is_process = IS_PROCESS && SUPPORTS_CHILD_MODE.load(Ordering::Relaxed);
                let interpreter = slot.insert(InterpreterHandle::start(is_process)?);
                interpreter.send_script(invocation, self.call_wait_time)?;
                interpreter
            }
        };
        let run_result = interpreter.serve_script(invocation, execute, &mut self.log_lines);
        self.call_wait_time = Some(interpreter.channel.wait_time);
        run_result
    }

    /// Kills the interpreter after `error`, and returns the reply for the failed script.
    fn kill_interpreter(&mut self, error: io::Error) -> Reply {
        let status = self.interpreter.take().and_then(|mut interpreter| interpreter.kill());
        let cause = match status {
            // After a timeout, the status would show only the node's own signal.
            Some(status) if error.kind() != ErrorKind::TimedOut => status.to_string(),
            _ => error.to_string(),
        };
        log_event!(LogEvent::InterpreterEnded; cause);
        match error.downcast::<LimitError>() {
            Ok(limit) => limit.into(),
            Err(_) => Reply::error(format_args!(
                "the script's interpreter has failed ({cause}); nothing was done"
            )),
        }
    }
}

/// The node's handle on a running interpreter.
#[derive(Debug)]
struct InterpreterHandle {
    /// `None` for a thread.
    child: Option<Child>,
    channel: TimedChannel,
    /// Pins this thread and the child from the first script of a time slice until the slice ends.
    /// The guard is dropped with the handle, so the next interpreter's watchdog thread doesn't
    /// inherit the affinity.
    affinity: Option<AffinityGuard>,
    /// Chooses whether this thread and the child run on the same CPU or on separate ones.
    tuner: PlacementTuner,
    /// Whether at least two CPUs are available. Spinning would exhaust a smaller CPU quota, and
    /// Linux would then throttle the whole node.
    has_multiple_cpus: bool,
    round_trips_in_slice: u64,
    /// The source code that was last sent with each digest. Nodes don't verify digests, so a user
    /// could send different code under a known digest. A compiled script is therefore reused only
    /// if the source matches.
    sent_sources: HashMap<Box<[u8]>, Box<[u8]>>,
    /// The memory added to `sent_sources` since it was last cleared.
    source_bytes: usize,
    /// The child's memory usage at the last sample.
    process_bytes: usize,
    /// The script run time since the last memory sample.
    time_since_sample: Duration,
}

impl InterpreterHandle {
    /// Starts an interpreter in a child process, or else in a thread, and waits until it is ready.
    fn start(is_process: bool) -> io::Result<InterpreterHandle> {
        let (mailbox, fds) = Mailbox::create()?;
        let child = if is_process {
            Some(spawn_interpreter(fds)?)
        } else {
            let builder =
                std::thread::Builder::new().name(PROCESS_NAME.into()).stack_size(STACK_BYTES);
            builder.spawn(move || serve(Mailbox::open(fds)?))?;
            None
        };
        let mut interpreter = InterpreterHandle {
            child,
            channel: TimedChannel::new(mailbox, MAX_STARTUP_TIME),
            affinity: None,
            tuner: PlacementTuner::default(),
            has_multiple_cpus: std::thread::available_parallelism()
                .is_ok_and(|count| count.get() > 1),
            round_trips_in_slice: 0,
            sent_sources: HashMap::new(),
            source_bytes: 0,
            process_bytes: 0,
            // Take a sample at the end of the first time slice.
            time_since_sample: MEMORY_SAMPLE_INTERVAL,
        };
        if let Some(child) = &interpreter.child {
            interpreter.channel.start_watchdog(child)?;
        }
        // Wait for the interpreter's first message, `READY`, which has no payload.
        let max_payload_bytes = 0;
        interpreter.channel.receive(max_payload_bytes)?;
        Ok(interpreter)
    }

    /// Starts a time slice: pins both sides to CPUs, and lets them spin if their CPUs differ.
    fn start_slice(&mut self) {
        let requested =
            if self.has_multiple_cpus { self.tuner.placement() } else { Placement::SameCpu };
        self.affinity = self.child.as_ref().and_then(|child| AffinityGuard::pin(child, requested));
        let placement = self.affinity.as_ref().map(|guard| guard.placement);
        self.channel.mailbox().allow_spinning(placement == Some(Placement::SeparateCpus));
        // This makes the next send fail if the interpreter has died since the last slice.
        self.channel.mailbox().assume_peer_asleep();
    }

    /// Ends a time slice whose scripts ran for `run_time`.
    fn end_slice(&mut self, run_time: Duration) {
        self.channel.mailbox().allow_spinning(false);
        self.affinity = None;
        self.tuner.record_slice(run_time, std::mem::take(&mut self.round_trips_in_slice));
        self.maybe_sample_memory(run_time);
    }

    /// Accounts for `run_time`, and measures the child's memory if the sample interval has elapsed.
    fn maybe_sample_memory(&mut self, run_time: Duration) {
        self.time_since_sample += run_time;
        if self.time_since_sample >= MEMORY_SAMPLE_INTERVAL {
            self.time_since_sample = Duration::ZERO;
            self.process_bytes = self.child.as_ref().and_then(anonymous_rss).unwrap_or(0);
        }
    }

    /// Starts a script. `wait_time` is the time spent waiting for earlier scripts of the same call,
    /// if there were any.
    fn send_script(
        &mut self,
        invocation: &ScriptInvocation<'_>,
        wait_time: Option<Duration>,
    ) -> io::Result<()> {
        if self.affinity.is_none() {
            self.start_slice();
        }
        self.channel.max_time = invocation.max_time;
        self.channel.wait_time = wait_time.unwrap_or_default();
        let starts_call = wait_time.is_none();
        self.send_run_request(invocation, starts_call)
    }

    /// Sends the `RUN` message. It includes the source code unless that was sent before.
    fn send_run_request(
        &mut self,
        invocation: &ScriptInvocation<'_>,
        starts_call: bool,
    ) -> io::Result<()> {
        let &ScriptInvocation {
            digest,
            source,
            keys,
            args,
            seed,
            max_time,
            max_memory_bytes,
            compile_only,
        } = invocation;
        let is_new_source = self.sent_sources.get(digest).is_none_or(|cached| **cached != *source);
        if is_new_source {
            self.cache_source(digest, source);
        }
        let source = is_new_source.then_some(source);
        let request = RunRequest {
            starts_call,
            compile_only,
            seed,
            max_time,
            max_memory_bytes,
            digest,
            source,
            keys,
            args,
        };
        self.channel.send(RUN, |out| request.encode(out))
    }

    /// Records the source code for a digest. A full cache is cleared, which only causes sources to
    /// be sent again.
    fn cache_source(&mut self, digest: &[u8], source: &[u8]) {
        if self.source_bytes > MAX_RETAINED_BYTES {
            self.sent_sources = HashMap::new();
            self.source_bytes = 0;
        }
        self.source_bytes += digest.len() + source.len() + SOURCE_OVERHEAD_BYTES;
        self.sent_sources.insert(digest.into(), source.into());
    }

    /// Executes the script's commands until the script finishes.
    fn serve_script(
        &mut self,
        invocation: &ScriptInvocation<'_>,
        execute: CommandCallback<'_>,
        log_lines: &mut Vec<Bytes>,
    ) -> io::Result<Result<Reply, AbortError>> {
        loop {
            let (kind, message) = self.channel.receive(MAX_MESSAGE_BYTES)?;
            self.round_trips_in_slice += 1;
            if matches!(kind, ABORT | NO_MEMORY | NEEDS_SOURCE) {
                // The interpreter may not have compiled this source, and may still have another
                // script under the digest.
                self.sent_sources.remove(invocation.digest);
            }
            match kind {
                CALL => {
                    let args =
                        read_args(&mut ByteReader::new(&message), |arg| message.slice_ref(arg));
                    let args = args.map_err(io::Error::other)?;
                    match execute(&args) {
                        Ok(reply) => self.channel.send(REPLY, move |out| put_reply(&reply, out))?,
                        Err(abort_error) => {
                            self.abort_script()?;
                            return Ok(Err(abort_error));
                        }
                    }
                }
                REPLY => return read_reply(&message).map(Ok),
                ABORT => return Ok(Err(AbortError::WithReply(read_reply(&message)?))),
                NO_MEMORY => return Ok(Err(AbortError::OutOfMemory)),
                // The request had no source code, but the interpreter lacks the compiled script: it
                // has reset Lua to free memory, or the source didn't compile last time.
                NEEDS_SOURCE => {
                    // The call has already started, at the latest with the request that lacked the
                    // source.
                    let starts_call = false;
                    self.send_run_request(invocation, starts_call)?;
                }
                LOG if message.len() <= MAX_LOG_LINE_BYTES => {
                    record_log_line(message, log_lines);
                    self.channel.send(REPLY, |_| {})?;
                }
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }

    /// Aborts a script that is waiting for a command's reply, and discards its remaining messages.
    fn abort_script(&mut self) -> io::Result<()> {
        loop {
            self.channel.send(ABORT, |_| {})?;
            let (kind, _) = self.channel.receive(MAX_MESSAGE_BYTES)?;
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

impl Drop for InterpreterHandle {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Logs a `redis.log` line, and keeps it for the gate unless the buffer is full.
fn record_log_line(line: Bytes, log_lines: &mut Vec<Bytes>) {
    let decoded = String::from_utf8_lossy(&line);
    let (level, text) = decoded.split_once(' ').unwrap_or_default();
    log_event!(LogEvent::ScriptLog; level, text = text.trim_end());
    if log_lines.len() < MAX_LOG_LINES {
        log_lines.push(line);
    }
}

/// Returns the child's anonymous resident memory. This excludes the executable's pages, which it
/// shares with the node.
fn anonymous_rss(child: &Child) -> Option<usize> {
    let read = |name| std::fs::read_to_string(format!("/proc/{}/{name}", child.id())).ok();
    anonymous_bytes(&read("status")?, || read("smaps"))?.try_into().ok()
}

fn spawn_interpreter(MailboxFds { input, output, memory }: MailboxFds) -> io::Result<Child> {
    // This path refers to the node's own executable, even after an upgrade has replaced the file.
    Command::new("/proc/self/exe")
        .arg0(PROCESS_NAME)
        .arg(CHILD_ARG)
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
