//! Hands out the sequence numbers of a session that many tasks share.
//!
//! Each change of a session has a number, by which the cluster recognises a retry. The cluster
//! remembers the answers of [`SESSION_WINDOW`] numbers, from the lowest one that is still in use. A
//! higher number must wait.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use raft_state::kv::{SESSION_WINDOW, SessionPart};
use tokio::sync::Semaphore;

use crate::Session;
use crate::reopening::Reopening;

/// A session, and the range of its numbers that may be in use at the same time.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) session: Session,
    /// One permit for each further number that fits into the window.
    room: Semaphore,
    numbers: Mutex<Numbers>,
    reopening: Mutex<Reopening>,
    /// The session that the client has opened by itself after the end of this one.
    pub(super) successor: OnceLock<Arc<Window>>,
}

#[derive(Debug)]
struct Numbers {
    /// The number that the next change gets.
    next: u64,
    /// The numbers whose [`Number`] exists.
    in_use: BTreeSet<u64>,
}

impl Numbers {
    /// Where the window begins.
    fn lowest(&self) -> u64 {
        self.in_use.first().copied().unwrap_or(self.next)
    }
}

/// A number whose change may still be sent. The cluster keeps its answer until it is dropped.
#[derive(Debug)]
pub struct Number {
    window: Arc<Window>,
    number: u64,
    /// Where the window began when this number was taken. The cluster may drop the answers below that.
    lowest: u64,
}

impl Window {
    pub(super) fn new(session: Session, reopening: Reopening) -> Window {
        let numbers = Mutex::new(Numbers { next: session.next(), in_use: BTreeSet::new() });
        Window {
            session,
            room: Semaphore::new(SESSION_WINDOW as usize),
            numbers,
            reopening: Mutex::new(reopening),
            successor: OnceLock::new(),
        }
    }

    pub(super) fn reopening(&self) -> MutexGuard<'_, Reopening> {
        self.reopening.lock().expect("nothing panics with the lock")
    }

    /// The number that the next change gets.
    pub(super) fn next_number(&self) -> u64 {
        self.numbers().next
    }

    /// Takes the next number, as soon as it fits into the window.
    pub(super) async fn take_number(self: Arc<Window>) -> Number {
        let permit = self.room.acquire().await.expect("the semaphore is never closed");
        // The permit doesn't return with this number, but when the window moves on.
        permit.forget();
        let mut numbers = self.numbers();
        let number = numbers.next;
        let lowest = numbers.lowest();
        numbers.next += 1;
        numbers.in_use.insert(number);
        drop(numbers);
        Number { window: self, number, lowest }
    }

    fn numbers(&self) -> MutexGuard<'_, Numbers> {
        self.numbers.lock().expect("nothing panics with the lock")
    }
}

impl Number {
    /// What a change with this number carries.
    #[must_use]
    pub fn part(&self) -> SessionPart<'_> {
        self.window.session.part(self.number, self.lowest)
    }
}

impl Drop for Number {
    fn drop(&mut self) {
        let mut numbers = self.window.numbers();
        let old_lowest = numbers.lowest();
        numbers.in_use.remove(&self.number);
        // The window moves only if this was the lowest number. It then passes all that were dropped
        // before.
        let distance = numbers.lowest() - old_lowest;
        drop(numbers);
        self.window.room.add_permits(distance as usize);
    }
}
