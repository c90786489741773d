//! Hands out the sequence numbers of a session that many tasks share.
//!
//! Each change of a session has a number, by which the cluster recognises a retry. The cluster
//! remembers the answers of [`SESSION_WINDOW`] numbers, from the lowest one that is still in use. A
//! higher number must wait.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use raft_state::kv::{SESSION_WINDOW, SessionHeader};
use tokio::sync::Semaphore;

use crate::Session;
use crate::session_reopen::ReopenState;

/// A session, and the range of its numbers that may be in use at the same time.
#[derive(Debug)]
pub(super) struct SequenceWindow {
    pub(super) session: Session,
    /// One permit for each further number that fits into the window.
    permits: Semaphore,
    state: Mutex<WindowState>,
    reopen_state: Mutex<ReopenState>,
    /// The session that the client has opened by itself after the end of this one.
    pub(super) successor: OnceLock<Arc<SequenceWindow>>,
}

#[derive(Debug)]
struct WindowState {
    /// The number that the next change gets.
    next_seq: u64,
    /// The numbers whose [`SequenceGuard`] exists.
    in_use: BTreeSet<u64>,
}

impl WindowState {
    /// Where the window begins.
    fn lowest_seq(&self) -> u64 {
        self.in_use.first().copied().unwrap_or(self.next_seq)
    }
}

/// A number whose change may still be sent. The cluster keeps its answer until it is dropped.
#[derive(Debug)]
pub struct SequenceGuard {
    window: Arc<SequenceWindow>,
    seq: u64,
    /// Where the window began when this number was taken. The cluster may drop the answers below that.
    lowest_seq: u64,
}

impl SequenceWindow {
    pub(super) fn new(session: Session, reopen_state: ReopenState) -> SequenceWindow {
        let state =
            Mutex::new(WindowState { next_seq: session.next_seq(), in_use: BTreeSet::new() });
        SequenceWindow {
            session,
            permits: Semaphore::new(SESSION_WINDOW as usize),
            state,
            reopen_state: Mutex::new(reopen_state),
            successor: OnceLock::new(),
        }
    }

    pub(super) fn reopen_state(&self) -> MutexGuard<'_, ReopenState> {
        self.reopen_state.lock().expect("nothing panics with the lock")
    }

    /// The number that the next change gets.
    pub(super) fn next_seq(&self) -> u64 {
        self.lock_state().next_seq
    }

    /// Takes the next number, as soon as it fits into the window.
    pub(super) async fn acquire(self: Arc<SequenceWindow>) -> SequenceGuard {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        // The permit doesn't return with this number, but when the window moves on.
        permit.forget();
        let mut state = self.lock_state();
        let seq = state.next_seq;
        let lowest_seq = state.lowest_seq();
        state.next_seq += 1;
        state.in_use.insert(seq);
        drop(state);
        SequenceGuard { window: self, seq, lowest_seq }
    }

    fn lock_state(&self) -> MutexGuard<'_, WindowState> {
        self.state.lock().expect("nothing panics with the lock")
    }
}

impl SequenceGuard {
    /// What a change with this number carries.
    #[must_use]
    pub fn part(&self) -> SessionHeader<'_> {
        self.window.session.session_part(self.seq, self.lowest_seq)
    }
}

impl Drop for SequenceGuard {
    fn drop(&mut self) {
        let mut state = self.window.lock_state();
        let old_lowest = state.lowest_seq();
        state.in_use.remove(&self.seq);
        // The window moves only if this was the lowest number. It then passes all that were dropped
        // before.
        let distance = state.lowest_seq() - old_lowest;
        drop(state);
        self.window.permits.add_permits(distance as usize);
    }
}
