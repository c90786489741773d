//! Runs blocking code deterministically. Each task has a thread, but only one runs at a time: when
//! it sleeps, the simulated clock jumps to the task that wakes next.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_model::Time;

#[derive(Clone, Default)]
pub(super) struct Scheduler(Arc<Mutex<SchedulerState>>);

#[derive(Default)]
struct SchedulerState {
    now: Time,
    /// The sleeping tasks, ordered by wake-up time and then by the step at which they went to
    /// sleep.
    sleeping_tasks: BTreeMap<(Time, u64), Sender<()>>,
    step_count: u64,
    threads: Vec<JoinHandle<()>>,
}

/// Wakes the next task when the current task exits, even if it panics.
struct ExitGuard(Scheduler);

impl Scheduler {
    pub(super) fn now(&self) -> Time {
        self.lock_state().now
    }

    pub(super) fn sleep(&self, duration: Duration) {
        let wake_rx = self.lock_state().enqueue(duration);
        self.wake_next();
        wake_rx.recv().expect("each task is woken");
    }

    pub(super) fn spawn(&self, task: impl FnOnce() + Send + 'static) {
        let wake_rx = self.lock_state().enqueue(Duration::ZERO);
        let guard = ExitGuard(self.clone());
        let thread = thread::spawn(move || {
            wake_rx.recv().expect("each task is woken");
            task();
            drop(guard);
        });
        self.lock_state().threads.push(thread);
    }

    /// Runs all other tasks to completion. Returns the total number of scheduling steps.
    pub(super) fn join_all(&self) -> u64 {
        while !self.lock_state().sleeping_tasks.is_empty() {
            self.sleep(Duration::from_secs(3600));
        }
        let threads = std::mem::take(&mut self.lock_state().threads);
        threads.into_iter().for_each(|thread| thread.join().expect("no task panics"));
        self.lock_state().step_count
    }

    fn wake_next(&self) {
        let mut state = self.lock_state();
        let ((wake_at, _), wake_tx) =
            state.sleeping_tasks.pop_first().expect("the main task outlives all other tasks");
        state.now = wake_at;
        drop(state);
        wake_tx.send(()).expect("a sleeping task holds its receiver");
    }

    fn lock_state(&self) -> MutexGuard<'_, SchedulerState> {
        self.0.lock().expect("the mutex isn't poisoned")
    }
}

impl SchedulerState {
    fn enqueue(&mut self, delay: Duration) -> Receiver<()> {
        let (wake_tx, wake_rx) = channel();
        self.step_count += 1;
        self.sleeping_tasks.insert((self.now + delay, self.step_count), wake_tx);
        wake_rx
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.0.wake_next();
    }
}
