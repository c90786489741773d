//! The numbers of a session that many tasks share.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Semaphore;

use crate::client::Session;
use crate::kv::{SESSION_WINDOW, SessionPart};

/// Hands out the numbers of a session. The cluster remembers [`SESSION_WINDOW`] answers from the lowest
/// number in use on, so a higher number must wait.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) session: Session,
    /// One permit for each further number that fits.
    room: Semaphore,
    numbers: Mutex<Numbers>,
}

#[derive(Debug)]
struct Numbers {
    next: u64,
    in_use: BTreeSet<u64>,
}

impl Numbers {
    fn lowest(&self) -> u64 {
        self.in_use.first().copied().unwrap_or(self.next)
    }
}

/// A number whose change may still be sent. The cluster keeps its answer until it is dropped.
#[derive(Debug)]
pub struct Number {
    window: Arc<Window>,
    number: u64,
    lowest: u64,
}

impl Window {
    pub(super) fn new(session: Session) -> Window {
        let numbers = Mutex::new(Numbers { next: session.next(), in_use: BTreeSet::new() });
        Window { session, room: Semaphore::new(SESSION_WINDOW as usize), numbers }
    }

    pub(super) async fn take(self: Arc<Window>) -> Number {
        self.room.acquire().await.expect("it is never closed").forget();
        let mut numbers = self.numbers();
        let (number, lowest) = (numbers.next, numbers.lowest());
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
        let before = numbers.lowest();
        numbers.in_use.remove(&self.number);
        let freed = numbers.lowest() - before;
        drop(numbers);
        self.window.room.add_permits(freed as usize);
    }
}
