//! What really holds in the cluster, and the checks of the guards against it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use raft_client::keeper::KeyHandle;
use raft_model::{Batch, EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term};
use raft_state::kv::{Machine, Query, Response, Scan};

use super::{MILLISECOND, SECOND};
use crate::simulation::invariants::ClusterChecker;

/// The names of the locks that all programs contend for.
pub(super) const SHARED_LOCKS: [&str; 2] = ["shared-a", "shared-b"];

/// How long a step may take in a calm phase. A client that dials a silent node loses at least 100 ms.
pub(super) const MAX_CALM_DELAY: u64 = 50 * MILLISECOND;

/// A heartbeat and its timeout, after a request that was already under way.
pub(super) const MAX_RESTORE_NOTICE_TIME: u64 = 13 * SECOND;

#[derive(Default)]
pub(super) struct World {
    pub(super) now: u64,
    /// The state after all committed entries.
    replica: Machine,
    /// The entries that nodes have written beyond that.
    written: BTreeMap<(Index, Term), Vec<u8>>,
    /// `Some` during a calm phase.
    pub(super) calm_since: Option<u64>,
    pub(super) restored_at: Option<u64>,
    /// Tells the tasks to cancel their calls, drop their guards and exit.
    pub(super) is_stopping: bool,
    /// The entries whose keys an operator has tried to delete.
    pub(super) deleted: BTreeSet<Index>,
    pub(super) last_deletion_at: u64,
    /// The tokens of all locks that were granted.
    granted: BTreeSet<Index>,
    /// For each shared lock, the token of the first waiter, and when it was first seen there.
    first_waiters: BTreeMap<&'static str, (Index, u64)>,
    pub(super) violation: Option<String>,
}

impl World {
    pub(super) fn apply_committed(
        &mut self,
        batches: impl Iterator<Item = Batch>,
        checker: &ClusterChecker,
    ) {
        for batch in batches {
            let copy =
                |entry: EntryRef<'_>| ((entry.id().index, entry.id().term), entry.bytes().to_vec());
            self.written.extend(batch.iter().map(copy));
        }
        let mut index = self.replica.applied().index.next();
        while self.restored_at.is_none()
            && let Some(term) = checker.committed_term(index)
        {
            let mut bootstrap = BytesMut::new();
            let entry = self.written.remove(&(index, term)).unwrap_or_else(|| {
                assert_eq!(index, Index(1), "only the bootstrap entry bypasses the log thread");
                let id = LogId::new(term, index);
                EntryHeader { kind: EntryKind::NOOP, id, time: LogTime(0) }
                    .encode(b"", &mut bootstrap);
                bootstrap.to_vec()
            });
            let entry = EntryRef::read(&entry).expect("a node has written the entry");
            self.replica.apply(entry, &mut BytesMut::new()).expect("the nodes apply the entry");
            index = index.next();
        }
    }

    pub(super) fn fail(&mut self, message: String) {
        self.violation.get_or_insert(message);
    }

    pub(super) fn on_deleting(&mut self, index: Index) {
        self.deleted.insert(index);
        self.last_deletion_at = self.now;
    }

    /// Whether it has been calm ever since `time`.
    pub(super) fn is_calm_since(&self, time: u64) -> bool {
        self.calm_since.is_some_and(|since| since <= time)
    }

    pub(super) fn applied_index(&self) -> Index {
        self.replica.applied().index
    }

    pub(super) fn mod_index(&self, key: &[u8]) -> Option<Index> {
        self.replica.view().get(key).map(|item| item.mod_index)
    }

    /// The keys with this prefix, by the entries that wrote them.
    pub(super) fn keys(&self, prefix: &[u8]) -> BTreeMap<Index, Vec<u8>> {
        let (mut query, mut response) = (Vec::new(), BytesMut::new());
        Query::Scan(Scan { prefix, ..Scan::ALL }).encode(&mut query);
        self.replica.query(&query, &mut response).expect("the query is valid");
        let Ok(Response::Page { items, .. }) = Response::decode(&response) else {
            unreachable!("a scan returns a page")
        };
        items.iter().map(|item| (item.mod_index, item.key.to_vec())).collect()
    }

    /// The token of the oldest key in the lock's queue whose session is open.
    fn first_waiter(&self, name: &str) -> Option<Index> {
        let state = self.replica.view();
        let is_waiter = |key: &[u8]| state.sessions.opened_at(&key[name.len() + 1..]).is_some();
        let mut keys = self.keys(format!("{name}/lock-").as_bytes()).into_iter();
        keys.find(|(_, key)| is_waiter(key)).map(|(token, _)| token)
    }

    /// Checks that no waiter is ahead of a new holder.
    pub(super) fn on_granted(&mut self, name: &str, holder: &KeyHandle) {
        let token = holder.written_at();
        self.granted.insert(token);
        if let Some(first) = self.first_waiter(name).filter(|first| *first < token) {
            self.fail(format!("the lock {name} is granted to {token} while {first} is ahead"));
        }
    }

    /// Checks that each shared lock goes to its first waiter promptly. That also fails if the waiter
    /// is what a cancelled call has left behind.
    pub(super) fn check_handoffs(&mut self) {
        for name in SHARED_LOCKS {
            let Some(token) = self.first_waiter(name) else { continue };
            let (known, since) = self.first_waiters.entry(name).or_insert((token, self.now));
            if std::mem::replace(known, token) != token {
                *since = self.now;
            }
            let since = (*since).max(self.calm_since.unwrap_or(self.now));
            if !self.granted.contains(&token) && self.now > since + MAX_CALM_DELAY {
                self.fail(format!("the lock {name} isn't passed to its first waiter, {token}"));
            }
        }
    }

    /// Checks that all sessions are closed, some time after the tasks have exited.
    pub(super) fn check_nothing_is_left(&mut self) {
        let state = self.replica.view();
        let open = state.sessions.states_after(b"").find(|(_, session)| !session.is_closed());
        if let Some(name) = open.map(|(name, _)| name.escape_ascii().to_string()) {
            self.fail(format!(
                "the session {name} is still open, although its call or guard is gone"
            ));
        }
    }
}
