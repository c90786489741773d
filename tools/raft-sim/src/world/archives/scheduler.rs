//! Runs blocking code deterministically. Each task has a thread, but only one runs at a time: when it sleeps,
//! the simulated clock jumps to the task that wakes next.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_model::Time;

#[derive(Clone, Default)]
pub(super) struct Scheduler(Arc<Mutex<Tasks>>);

#[derive(Default)]
struct Tasks {
    now: Time,
    /// By the time at which they wake, and the step in which they fell asleep.
    sleeping: BTreeMap<(Time, u64), Sender<()>>,
    steps: u64,
    threads: Vec<JoinHandle<()>>,
}

/// Wakes the next task when this one ends, even by a panic.
struct Turn(Scheduler);

impl Scheduler {
    pub(super) fn now(&self) -> Time {
        self.tasks().now
    }

    pub(super) fn sleep(&self, time: Duration) {
        let alarm = self.tasks().enqueue(time);
        self.wake_next();
        alarm.recv().expect("each task is woken");
    }

    pub(super) fn spawn(&self, task: impl FnOnce() + Send + 'static) {
        let alarm = self.tasks().enqueue(Duration::ZERO);
        let turn = Turn(self.clone());
        let thread = thread::spawn(move || {
            alarm.recv().expect("each task is woken");
            task();
            drop(turn);
        });
        self.tasks().threads.push(thread);
    }

    /// Lets all other tasks run to their ends. Returns how many steps there were.
    pub(super) fn finish(&self) -> u64 {
        while !self.tasks().sleeping.is_empty() {
            self.sleep(Duration::from_secs(3600));
        }
        let threads = std::mem::take(&mut self.tasks().threads);
        threads.into_iter().for_each(|thread| thread.join().expect("no task panics"));
        self.tasks().steps
    }

    fn wake_next(&self) {
        let mut tasks = self.tasks();
        let ((at, _), alarm) =
            tasks.sleeping.pop_first().expect("the first task outlives the others");
        tasks.now = at;
        drop(tasks);
        alarm.send(()).expect("that task waits");
    }

    fn tasks(&self) -> MutexGuard<'_, Tasks> {
        self.0.lock().expect("nobody panics while holding it")
    }
}

impl Tasks {
    fn enqueue(&mut self, delay: Duration) -> Receiver<()> {
        let (sender, receiver) = channel();
        self.steps += 1;
        self.sleeping.insert((self.now + delay, self.steps), sender);
        receiver
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.wake_next();
    }
}
