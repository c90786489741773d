//! Allocates the sequence numbers of a session that many tasks share.
//!
//! Each write in a session has a sequence number, by which the cluster deduplicates retries. The
//! cluster caches the responses for [`SESSION_WINDOW`] numbers, starting at the lowest one still in
//! use. A write that needs a higher number must wait.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use raft_state::kv::{SESSION_WINDOW, SessionHeader};
use tokio::sync::Semaphore;

use crate::Session;
use crate::session::managed::SessionFreshness;
use crate::session::reopen::ReopenState;

/// A session, with the sliding window of sequence numbers that may be in use concurrently.
#[derive(Debug)]
pub(super) struct SequenceWindow {
    pub(super) session: Session,
    /// One permit for each additional sequence number that fits into the window.
    permits: Semaphore,
    state: Mutex<WindowState>,
    /// What depends on the session, which decides whether it may be replaced automatically.
    reopen_state: Mutex<ReopenState>,
    /// Only for a managed session.
    freshness: Mutex<SessionFreshness>,
    /// The session that the client opened automatically after this one ended.
    pub(super) successor: OnceLock<Arc<SequenceWindow>>,
}

#[derive(Debug)]
struct WindowState {
    /// The sequence number of the next write.
    next_seq: u64,
    /// The sequence numbers that have a live [`SequenceGuard`].
    in_use: BTreeSet<u64>,
}

impl WindowState {
    /// The start of the window.
    fn lowest_seq(&self) -> u64 {
        self.in_use.first().copied().unwrap_or(self.next_seq)
    }
}

/// Reserves the sequence number of a write that may still be sent. The cluster caches the response
/// until the guard is dropped.
#[derive(Debug)]
pub struct SequenceGuard {
    window: Arc<SequenceWindow>,
    seq: u64,
    /// The start of the window when `seq` was acquired. The cluster may discard the responses below
    /// it.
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
            freshness: Mutex::default(),
            successor: OnceLock::new(),
        }
    }

    pub(super) fn reopen_state(&self) -> MutexGuard<'_, ReopenState> {
        self.reopen_state.lock().expect("the lock is never poisoned")
    }

    pub(super) fn freshness(&self) -> MutexGuard<'_, SessionFreshness> {
        self.freshness.lock().expect("the lock is never poisoned")
    }

    pub(super) fn next_seq(&self) -> u64 {
        self.lock_state().next_seq
    }

    /// Acquires the next sequence number, waiting until it fits into the window.
    pub(super) async fn acquire(self: Arc<SequenceWindow>) -> SequenceGuard {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        // The permit is returned when the window advances, not when this guard is dropped.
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
        self.state.lock().expect("the lock is never poisoned")
    }
}

impl SequenceGuard {
    /// The session header to send with the write.
    #[must_use]
    pub fn session_header(&self) -> SessionHeader<'_> {
        self.window.session.header(self.seq, self.lowest_seq)
    }
}

impl Drop for SequenceGuard {
    fn drop(&mut self) {
        let mut state = self.window.lock_state();
        let old_lowest = state.lowest_seq();
        state.in_use.remove(&self.seq);
        // The window advances only if this was the lowest sequence number. It then skips all
        // numbers that were released earlier.
        let freed_slots = state.lowest_seq() - old_lowest;
        drop(state);
        self.window.permits.add_permits(freed_slots as usize);
    }
}
