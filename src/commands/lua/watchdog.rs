//! The node's side of the channel to the Lua interpreter. The channel limits the total time for
//! which it blocks.
//!
//! A timeout would cost a system call and two clock reads per message. So reads and writes block,
//! and a watchdog thread samples them. When a limit is exceeded, it kills the interpreter, which
//! unblocks them.
//!
//! 1. Before a read or write, the executor thread publishes a [`PendingIo`] for the watchdog.
//! 2. With each sample, the watchdog adds to the wait time. If a limit is exceeded, it records the
//!    limit and kills the interpreter.
//! 3. When the read or write returns, the executor thread takes the `PendingIo` back, and fails if
//!    a limit was exceeded.

use std::io::{self, ErrorKind};
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process};

use super::limits::{LimitError, max_wait};
use super::mailbox::Mailbox;
use super::protocol::MessageChannel;

/// The time between two samples. Each sample adds exactly this to the waiting time, even if it comes late.
/// So a pause of the node itself isn't blamed on the script.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A message channel with a limit on the time for which it blocks.
#[derive(Debug)]
pub(super) struct TimedChannel {
    channel: MessageChannel,
    /// How long the channel has blocked for the scripts of one command or transaction. The runner
    /// sets this and `max_time` before each script.
    pub(super) wait_time: Duration,
    /// How long the interpreter may compute. [`max_wait`] derives the limit for `wait_time` from
    /// it.
    pub(super) max_time: Duration,
    /// The read or write in progress, if any. It is shared with the watchdog.
    pending_io: Arc<Mutex<Option<PendingIo>>>,
}

/// A read or a write that hasn't returned.
#[derive(Debug, Default)]
struct PendingIo {
    /// Starts as [`TimedChannel::wait_time`], grows with each sample, and is copied back at the
    /// end.
    wait_time: Duration,
    /// A copy of [`TimedChannel::max_time`].
    max_time: Duration,
    /// The interpreter's CPU time at the first sample of this wait.
    initial_cpu_time: Option<Duration>,
    /// Why the interpreter was killed, if it was.
    exceeded_limit: Option<LimitError>,
}

impl TimedChannel {
    pub(super) fn new(mailbox: Mailbox, max_time: Duration) -> TimedChannel {
        let channel = MessageChannel::new(mailbox);
        TimedChannel { channel, wait_time: Duration::ZERO, max_time, pending_io: Arc::default() }
    }

    pub(super) const fn mailbox(&self) -> &Mailbox {
        &self.channel.mailbox
    }

    /// Sends a message whose payload is written by `write_payload`.
    pub(super) fn send(
        &mut self,
        kind: u8,
        write_payload: impl FnOnce(&mut Vec<u8>),
    ) -> io::Result<()> {
        write_payload(self.channel.start_message());
        self.with_watchdog(|channel| channel.finish_message(kind))
    }

    /// Waits for a message, and returns its kind and its payload.
    pub(super) fn receive(&mut self, max_bytes: usize) -> io::Result<(u8, Bytes)> {
        let (kind, payload) = self.with_watchdog(|channel| channel.mailbox.receive(max_bytes))?;
        Ok((kind, payload.into()))
    }

    /// Starts the watchdog thread for the interpreter process. The thread exits when `self` is
    /// dropped.
    pub(super) fn start_watchdog(&self, child: &Child) -> io::Result<()> {
        let weak_slot = Arc::downgrade(&self.pending_io);
        let pid = Pid::from_child(child);
        let watchdog = move || {
            while let Some(slot) = weak_slot.upgrade() {
                thread::sleep(SAMPLE_INTERVAL);
                if let Some(pending_io) = &mut *lock(&slot) {
                    pending_io.sample(pid);
                }
            }
        };
        thread::Builder::new().name("raft-watchdog".into()).spawn(watchdog).map(drop)
    }

    /// Runs a blocking read or write. Fails with `TimedOut` if the watchdog has killed the interpreter meanwhile.
    fn with_watchdog<T>(
        &mut self,
        operation: impl FnOnce(&mut MessageChannel) -> io::Result<T>,
    ) -> io::Result<T> {
        *lock(&self.pending_io) = Some(PendingIo {
            wait_time: self.wait_time,
            max_time: self.max_time,
            ..PendingIo::default()
        });
        let result = operation(&mut self.channel);
        let PendingIo { wait_time, exceeded_limit, .. } =
            lock(&self.pending_io).take().unwrap_or_default();
        self.wait_time = wait_time;
        match exceeded_limit {
            Some(limit) => Err(io::Error::new(ErrorKind::TimedOut, limit)),
            None => result,
        }
    }
}

impl PendingIo {
    /// Takes a sample, and kills the interpreter if it has exceeded a limit.
    fn sample(&mut self, pid: Pid) {
        self.wait_time += SAMPLE_INTERVAL;
        let cpu_time = self.measure_cpu_time(pid);
        let max_wait = max_wait(self.max_time);
        // Lua normally aborts a slow script itself, but can't check the time inside a C function.
        let limit = if cpu_time > self.max_time {
            LimitError::ScriptTime(self.max_time)
        } else if self.wait_time > max_wait {
            LimitError::WaitTime(max_wait)
        } else {
            return;
        };
        self.exceeded_limit.get_or_insert(limit);
        // The child isn't reaped during a wait, so its process id can't have been reused.
        let _ = kill_process(pid, Signal::KILL);
    }

    /// Returns the interpreter's CPU time since the first sample, or zero if it is unavailable.
    fn measure_cpu_time(&mut self, pid: Pid) -> Duration {
        let Some(cpu_time) = process_cpu_time(pid) else { return Duration::ZERO };
        let initial = *self.initial_cpu_time.get_or_insert(cpu_time);
        cpu_time.saturating_sub(initial)
    }
}

fn lock(pending_io: &Mutex<Option<PendingIo>>) -> MutexGuard<'_, Option<PendingIo>> {
    pending_io.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the CPU time of all threads of a process.
fn process_cpu_time(pid: Pid) -> Option<Duration> {
    /// The number of fields between the program's name and `utime` and `stime`; see proc_pid_stat(5).
    const SKIPPED_FIELDS: usize = 11;
    /// These fields count clock ticks, of which Linux reports 100 a second (`USER_HZ`).
    const MILLISECONDS_PER_TICK: u64 = 10;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name is in parentheses, and may contain spaces.
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(SKIPPED_FIELDS);
    let user_ticks: u64 = fields.next()?.parse().ok()?;
    let kernel_ticks: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_millis((user_ticks + kernel_ticks) * MILLISECONDS_PER_TICK))
}
