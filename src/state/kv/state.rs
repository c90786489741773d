//! The store with its sessions and users, as programs and tools read it and apply entries to it.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::BytesMut;
use raft_model::{DecodeError, EntryRef, Index, LogId, LogTime};

use super::changes::ChangeKind;
use super::expiry::Expiry;
use super::item::Item;
use super::live_view::LiveView;
use super::query::Scan;
use super::read::{EmptyPagePolicy, PageEnd};
use super::store::Store;
use super::{EventKind, Permissions, SessionState, Settings, SnapshotImage};
use crate::machine::apply::{ApplyError, ApplyResult};
use crate::machine::key::Key;
use crate::machine::prefetch::prefetch;
use crate::machine::state::ReplicatedState;

/// So much of an entry is prefetched, and so much of the next one, which follows it in memory.
const MAX_PREFETCHED_BYTES: usize = 64 << 10;
const NEXT_ENTRY_PREFETCH_BYTES: usize = 384;

/// The state after one entry.
///
/// A clone is a view of that moment. Cloning takes no time, since the view shares everything that
/// hasn't changed since. While a view lives, the machine copies what it changes, so drop a view
/// when it is no longer needed.
#[derive(Clone, Debug, Default)]
pub struct State(#[doc(hidden)] pub ReplicatedState<Store>);

#[doc(hidden)]
impl Deref for State {
    type Target = ReplicatedState<Store>;

    fn deref(&self) -> &ReplicatedState<Store> {
        &self.0
    }
}

impl State {
    /// The last entry that was applied.
    #[must_use]
    pub const fn applied(&self) -> LogId {
        self.0.common.applied()
    }

    /// Log time at that entry.
    #[must_use]
    pub const fn log_time(&self) -> LogTime {
        self.0.common.log_time()
    }

    /// The settings in force.
    #[must_use]
    pub const fn settings(&self) -> Settings {
        self.0.common.settings()
    }

    /// The users and roles.
    #[must_use]
    pub const fn permissions(&self) -> &Arc<Permissions> {
        self.0.common.permissions()
    }

    /// The feature level in force.
    #[must_use]
    pub const fn feature_level(&self) -> u32 {
        self.0.common.feature_level()
    }

    /// How many sessions are remembered.
    #[must_use]
    pub fn session_count(&self) -> u64 {
        self.0.common.session_count()
    }

    /// The bytes of all answers that sessions remember, with an overhead for each.
    #[must_use]
    pub const fn cached_response_bytes(&self) -> u64 {
        self.0.common.cached_response_bytes()
    }

    /// The hash of the state; docs/state-machine.md defines it.
    #[must_use]
    pub fn state_hash(&self) -> u128 {
        self.0.state_hash()
    }

    /// The earliest log time at which a key or a session expires.
    #[must_use]
    pub fn next_deadline(&self) -> Option<LogTime> {
        self.0.next_deadline()
    }

    /// The content of a snapshot of this state.
    #[must_use]
    pub fn image(&self) -> SnapshotImage {
        self.0.image()
    }

    /// What is remembered of the session of this name.
    #[must_use]
    pub fn session(&self, name: &[u8]) -> Option<SessionState> {
        self.0.session(name)
    }

    /// Appends the answer to a [`Query`](super::Query), a [`Lookup`](super::Lookup) or a query for
    /// users to `out`. The query is answered without a user.
    ///
    /// # Errors
    ///
    /// Nothing is appended if the query is malformed.
    pub fn query(&self, query: &[u8], out: &mut BytesMut) -> Result<(), DecodeError> {
        self.query_as(None, query, out)
            .map_err(|error| *error.downcast().expect("it is the store's"))
    }

    /// Appends the answer to a scan to `out`, and returns where the page ends.
    pub fn scan(&self, scan: &Scan<'_>, out: &mut BytesMut) -> PageEnd<'_> {
        self.live_view().scan(scan, EmptyPagePolicy::Forbidden, out)
    }

    /// The keys that queries show. [`State::get`] and the like also have those that have expired and
    /// aren't deleted yet.
    #[doc(hidden)]
    pub const fn live_view(&self) -> LiveView<'_> {
        self.0.machine.live_view(&self.0.common)
    }

    /// The value of `key`.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Item<'_>> {
        self.machine.get(key)
    }

    /// When `key` expires; `None` if there is no such key.
    #[must_use]
    pub fn expiry(&self, key: &[u8]) -> Option<Expiry<'_>> {
        self.get(key).map(|_| self.machine.expiry(key))
    }

    /// All keys from `from` on, in order, with their values.
    pub fn range(&self, from: &[u8]) -> impl Iterator<Item = (&[u8], Item<'_>)> {
        self.machine.iter_from(from)
    }

    /// Of the keys that are deleted when the session of this name ends, the first one that isn't
    /// below `from`.
    #[must_use]
    pub fn next_session_key(&self, name: &[u8], from: &[u8]) -> Option<&[u8]> {
        self.machine.expiry_index.session_keys(name, from).next().map(Key::as_bytes)
    }

    /// The keys of the session of this name, in order.
    #[doc(hidden)]
    pub fn session_keys<'a>(&'a self, name: &[u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.machine.expiry_index.session_keys(name, b"").map(Key::as_bytes)
    }

    /// How many keys there are.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.machine.len()
    }

    /// The bytes of all keys and values.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.0.machine.bytes()
    }

    /// How many keys expire, by time or with their sessions.
    #[must_use]
    pub fn expiring_key_count(&self) -> u64 {
        self.machine.expiry_index.len()
    }
}

/// The replicated state machine. It applies every committed entry exactly once, in order. Nothing
/// else changes it, so the same entries give the same state and the same answers on every node.
///
/// ```
/// # mod raft_node { pub use raft_state::kv; pub use raft_model as model; }
/// use bytes::BytesMut;
/// use raft_node::kv::{Response, Command, Machine, Operation};
/// use raft_node::model::{EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, Term};
///
/// let mut command = Vec::new();
/// let operation = Operation::Put { key: b"k", value: b"v" };
/// Command::Change { session: None, operation }.encode(&mut command);
/// let id = LogId::new(Term(1), Index(1));
/// let header = EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(5) };
/// let mut entry = BytesMut::new();
/// header.encode(&command, &mut entry);
///
/// let mut machine = Machine::new();
/// let before = machine.view();
/// let mut answer = BytesMut::new();
/// machine.apply(EntryRef::read(&entry)?, &mut answer)?;
/// assert_eq!(Response::decode(&answer)?, Response::Put { version: 1 });
/// assert_eq!((machine.key_count(), before.key_count()), (1, 0));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct Machine {
    #[doc(hidden)]
    pub state: State,
    /// Made from the record of changes when [`Machine::creation_indexes`] is called, which a node never does.
    creation_indexes: OnceLock<Vec<Index>>,
}

impl Machine {
    /// The machine before the first entry.
    #[must_use]
    pub fn new() -> Machine {
        Machine::default()
    }

    /// The machine that continues from this state.
    #[doc(hidden)]
    pub const fn from_state(state: State) -> Machine {
        Machine { state, creation_indexes: OnceLock::new() }
    }

    #[doc(hidden)]
    pub const fn store_mut(&mut self) -> &mut Store {
        &mut self.state.0.machine
    }

    /// Applies the next entry. The answer to a command is appended to `out`.
    ///
    /// # Errors
    ///
    /// An entry of a newer version, or one that can't be read, changes nothing.
    ///
    /// # Panics
    ///
    /// If the entry isn't the next one.
    #[inline]
    pub fn apply(
        &mut self,
        entry: EntryRef<'_>,
        out: &mut BytesMut,
    ) -> Result<ApplyResult, ApplyError> {
        // While the entry waited for its commit, it has left the processor's cache.
        let bytes = entry.bytes();
        prefetch(bytes, bytes.len().min(MAX_PREFETCHED_BYTES) + NEXT_ENTRY_PREFETCH_BYTES);
        // Drop what was cached for the previous entry.
        self.creation_indexes.take();
        self.store_mut().start_entry(entry.id().index, entry.payload());
        self.state
            .0
            .apply(entry, out)
            .map_err(|error| *error.downcast().expect("it is the store's"))
    }

    /// The keys that the last entry deleted because they had expired or their session had ended:
    /// first those deleted before the entry's own work, then those deleted after it.
    pub fn expired(
        &self,
    ) -> (impl Iterator<Item = &[u8]> + Clone, impl Iterator<Item = &[u8]> + Clone) {
        let changes = &self.machine.changes;
        (
            changes.keys_with_kind(ChangeKind::ExpiredBefore),
            changes.keys_with_kind(ChangeKind::ExpiredAfter),
        )
    }

    /// The keys that `entry`, which was applied last, has changed, and how. `None` means that only the
    /// expiry has changed.
    #[doc(hidden)]
    pub fn changes<'a>(
        &'a self,
        entry: EntryRef<'a>,
    ) -> impl Iterator<Item = (&'a [u8], Option<EventKind<'a>>)> {
        let changes = self.machine.changes.iter(entry.payload());
        changes.map(|change| (change.key, change.to_event().map(|detailed| detailed.event.kind)))
    }

    /// The creation indexes of the keys that the last entry has written and not created, in the order
    /// of the writes. [`DetailedEvent::collect_from_entry`](super::DetailedEvent::collect_from_entry) needs them.
    #[must_use]
    pub fn creation_indexes(&self) -> &[Index] {
        self.creation_indexes.get_or_init(|| self.machine.changes.creation_indexes().collect())
    }

    /// The keys that the last entry has deleted with ranges, in order. An empty one follows those of
    /// each step. [`DetailedEvent::collect_from_entry`](super::DetailedEvent::collect_from_entry) needs them.
    pub fn range_deleted_keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.machine.changes.range_deleted_keys()
    }

    /// How much work the last entry was, for callers that limit how long they apply entries. An
    /// entry counts 1, and so does each comparison and step of its transaction, each key of a range
    /// that it compares or deletes, each key, session and remembered answer that was removed automatically, and
    /// each user, role and token that a change of them has copied.
    #[must_use]
    pub const fn steps(&self) -> usize {
        self.state.0.steps
    }

    /// Defragments memory: copies the values of the keys after `after` to new allocations, until that has taken
    /// about as long as copying `max_bytes` bytes. The allocator fills gaps with them, so sparsely used memory becomes
    /// free. The state doesn't change. Returns the last key that was moved, or `None` if no more follow.
    ///
    /// Call it only while no view exists: a view would keep the old copies alive.
    pub fn relocate_values(&mut self, after: &[u8], max_bytes: usize) -> Option<Vec<u8>> {
        let store = self.store_mut();
        store.relocation_count += 1;
        store.records.relocate_pages(after, max_bytes).map(|key| key.as_bytes().to_vec())
    }

    /// An immutable view of the state, made without copying it. It may be read and dropped on
    /// another thread.
    #[must_use]
    pub fn view(&self) -> State {
        self.state.clone()
    }
}

/// A machine is read in the same way as a view of it.
impl Deref for Machine {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}
