//! The node's ends of the pipes, which fail once they have been waited for too long in all.
//!
//! A timeout would cost a system call and two readings of the clock for each message. So reads and writes
//! block, and a watchdog thread samples them. It ends a wait by killing the interpreter.

use std::io::{self, ErrorKind, Read, Write};
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::limits::{Limit, max_wait};
use super::link::Pipes;

/// The time between two samples. None counts for more, since the node itself may have been paused.
const TICK: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Timed {
    pipes: Pipes,
    pub(super) waited: Duration,
    /// How long the interpreter may compute. How long it is waited for follows from that.
    pub(super) max_time: Duration,
    wait: Arc<Mutex<Option<Wait>>>,
}

/// A read or a write that hasn't returned.
#[derive(Debug, Default)]
struct Wait {
    waited: Duration,
    max_time: Duration,
    /// The interpreter's processor time at the first sample.
    first: Option<Duration>,
    /// Why the interpreter was killed, if it was.
    passed: Option<Limit>,
}

impl Timed {
    /// Also returns the other ends.
    pub(super) fn new(max_time: Duration) -> io::Result<(Timed, Pipes)> {
        let ((input, other_output), (other_input, output)) = (io::pipe()?, io::pipe()?);
        let pipes = Pipes(input, output);
        let timed = Timed { pipes, waited: Duration::ZERO, max_time, wait: Arc::default() };
        Ok((timed, Pipes(other_input, other_output)))
    }

    /// Starts the watchdog for the process at the other ends. The thread exits when this is dropped.
    pub(super) fn watch(&self, child: &Child) -> io::Result<()> {
        let (wait, child) = (Arc::downgrade(&self.wait), Pid::from_child(child));
        let watchdog = move || {
            while let Some(wait) = wait.upgrade() {
                thread::sleep(TICK);
                lock(&wait).iter_mut().for_each(|wait| wait.sample(child));
            }
        };
        thread::Builder::new().name("raft-watchdog".into()).spawn(watchdog).map(drop)
    }

    fn wait<T>(&mut self, call: impl FnOnce(&mut Pipes) -> io::Result<T>) -> io::Result<T> {
        *lock(&self.wait) =
            Some(Wait { waited: self.waited, max_time: self.max_time, ..Wait::default() });
        let result = call(&mut self.pipes);
        let Wait { waited, passed, .. } = lock(&self.wait).take().unwrap_or_default();
        self.waited = waited;
        passed.map_or(result, |limit| Err(io::Error::new(ErrorKind::TimedOut, limit)))
    }
}

impl Wait {
    /// Takes a sample, and kills the interpreter if it has passed a limit.
    fn sample(&mut self, child: Pid) {
        self.waited += TICK;
        // Lua can't check its time within a function of C.
        let is_late = |time| time > *self.first.get_or_insert(time) + self.max_time;
        let max_wait = max_wait(self.max_time);
        let limit = match processor_time(child).is_some_and(is_late) {
            true => Limit::Time(self.max_time),
            false if self.waited > max_wait => Limit::Wait(max_wait),
            false => return,
        };
        self.passed.get_or_insert(limit);
        // Nothing reaps the child during a wait, so the number is still its own.
        let _ = kill_process(child, Signal::KILL);
    }
}

fn lock(wait: &Mutex<Option<Wait>>) -> MutexGuard<'_, Option<Wait>> {
    wait.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The processor time of all threads of a process. Linux counts it in hundredths of a second.
fn processor_time(process: Pid) -> Option<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let times = text.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    times.map(|time| Some(Duration::from_millis(10 * time.parse::<u64>().ok()?))).sum()
}

impl Read for Timed {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.wait(|pipes| pipes.read(bytes))
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(|pipes| pipes.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
