//! The public API for reading the store with its sessions and users, and for applying entries to
//! it.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::BytesMut;
use raft_model::{Batch, DecodeError, EntryRef, Index, LogId, LogTime};

use super::changes::ChangeKind;
use super::command::peek_key;
use super::expiry::Expiry;
use super::item::Item;
use super::live_view::LiveView;
use super::plain_put::PlainPut;
use super::query::Scan;
use super::read::{EmptyPagePolicy, PageEnd};
use super::store::Store;
use super::{EventKind, Permissions, SessionState, Settings, SnapshotImage};
use crate::machine::apply::{ApplyError, ApplyResult};
use crate::machine::key::Key;
use crate::machine::prefetch::prefetch_range;
use crate::machine::state::ReplicatedState;
use crate::machine::tree::GROUP_SIZE;
use crate::machine::users::extract_command;

/// The maximum number of bytes of an entry to prefetch.
const MAX_PREFETCHED_BYTES: usize = 64 << 10;
const MAX_SHORT_ENTRY_BYTES: usize = 512;

/// The replicated state as of one log entry.
///
/// A clone is a point-in-time view. Cloning is O(1), because the view shares all data that hasn't
/// changed since. While a view exists, the state machine must copy the data that it modifies, so
/// drop views when they are no longer needed.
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

    /// The log time as of the last applied entry.
    #[must_use]
    pub const fn log_time(&self) -> LogTime {
        self.0.common.log_time()
    }

    /// The current settings.
    #[must_use]
    pub const fn settings(&self) -> Settings {
        self.0.common.settings()
    }

    /// The users and roles.
    #[must_use]
    pub const fn permissions(&self) -> &Arc<Permissions> {
        self.0.common.permissions()
    }

    /// The current feature level.
    #[must_use]
    pub const fn feature_level(&self) -> u32 {
        self.0.common.feature_level()
    }

    /// The number of sessions in the session table.
    #[must_use]
    pub fn session_count(&self) -> u64 {
        self.0.common.session_count()
    }

    /// The total size of the responses that sessions cache, including a per-response overhead.
    #[must_use]
    pub const fn cached_response_bytes(&self) -> u64 {
        self.0.common.cached_response_bytes()
    }

    /// The hash of the state; docs/specs/state-machine.md defines it.
    #[must_use]
    pub fn state_hash(&self) -> u128 {
        self.0.state_hash()
    }

    /// The earliest log time at which a key or a session expires.
    #[must_use]
    pub fn next_deadline(&self) -> Option<LogTime> {
        self.0.next_deadline()
    }

    /// See [`ReplicatedState::has_ttls`].
    #[doc(hidden)]
    #[must_use]
    pub fn has_ttls(&self) -> bool {
        self.0.has_ttls()
    }

    /// The content of a snapshot of this state.
    #[must_use]
    pub fn image(&self) -> SnapshotImage {
        self.0.image()
    }

    /// The state of the named session, if it is known.
    #[must_use]
    pub fn session(&self, name: &[u8]) -> Option<SessionState> {
        self.0.session(name)
    }

    /// Appends the response to a [`Query`](super::Query), a [`Lookup`](super::Lookup) or a user
    /// query to `out`. The query is evaluated without a user identity.
    ///
    /// # Errors
    ///
    /// Fails, without appending anything, if the query is malformed.
    pub fn query(&self, query: &[u8], out: &mut BytesMut) -> Result<(), DecodeError> {
        self.query_as(None, query, out)
            .map_err(|error| *error.downcast().expect("store queries fail only with a DecodeError"))
    }

    /// Appends the response to a scan to `out`, and returns where the page ends.
    pub fn scan(&self, scan: &Scan<'_>, out: &mut BytesMut) -> PageEnd<'_> {
        self.live_view().scan(scan, EmptyPagePolicy::Forbidden, out)
    }

    /// Returns a view of the keys that are visible to queries. [`State::get`] and similar methods
    /// also return keys that have expired but haven't been deleted yet.
    #[doc(hidden)]
    pub const fn live_view(&self) -> LiveView<'_> {
        self.0.machine.live_view(&self.0.common)
    }

    /// The value of `key`.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Item<'_>> {
        self.machine.get(key)
    }

    /// The expiry of `key`, or `None` if the key doesn't exist.
    #[must_use]
    pub fn expiry(&self, key: &[u8]) -> Option<Expiry<'_>> {
        self.get(key).map(|_| self.machine.expiry(key))
    }

    /// Iterates over the keys >= `from` and their values, in ascending order.
    pub fn range(&self, from: &[u8]) -> impl Iterator<Item = (&[u8], Item<'_>)> {
        self.machine.iter_from(from)
    }

    /// The first key >= `from` that is attached to the named session, and so is deleted when that
    /// session ends.
    #[must_use]
    pub fn next_session_key(&self, name: &[u8], from: &[u8]) -> Option<&[u8]> {
        self.machine.expiry_index.session_keys(name, from).next().map(Key::as_bytes)
    }

    /// Iterates over the keys attached to the named session, in ascending order.
    #[doc(hidden)]
    pub fn session_keys<'a>(&'a self, name: &[u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.machine.expiry_index.session_keys(name, b"").map(Key::as_bytes)
    }

    /// The number of keys.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.machine.len()
    }

    /// The total size of all keys and values.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.0.machine.bytes()
    }

    /// The number of keys that have a TTL or are attached to a session.
    #[must_use]
    pub fn expiring_key_count(&self) -> u64 {
        self.machine.expiry_index.len()
    }
}

/// The key-value state machine. It applies every committed entry exactly once, in order. Nothing
/// else modifies it, so the same entries produce the same state and the same responses on every
/// node.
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
/// let mut response = BytesMut::new();
/// machine.apply(EntryRef::read(&entry)?, &mut response)?;
/// assert_eq!(Response::decode(&response)?, Response::Put { version: 1 });
/// assert_eq!((machine.key_count(), before.key_count()), (1, 0));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct Machine {
    #[doc(hidden)]
    pub state: State,
    /// Computed lazily from the change records by [`Machine::creation_indexes`], which a node never
    /// calls.
    creation_indexes: OnceLock<Vec<Index>>,
}

impl Machine {
    /// Creates an empty state machine that hasn't applied any entry.
    #[must_use]
    pub fn new() -> Machine {
        Machine::default()
    }

    /// Creates a state machine that continues from `state`.
    #[doc(hidden)]
    pub const fn from_state(state: State) -> Machine {
        Machine { state, creation_indexes: OnceLock::new() }
    }

    #[doc(hidden)]
    pub const fn store_mut(&mut self) -> &mut Store {
        &mut self.state.0.machine
    }

    /// Applies the next entry. For a command entry, appends the response to `out`.
    ///
    /// # Errors
    ///
    /// Fails if the entry comes from a newer version or can't be decoded. The state is then
    /// unchanged.
    ///
    /// # Panics
    ///
    /// Panics if the entry doesn't directly follow the last applied entry.
    pub fn apply(
        &mut self,
        entry: EntryRef<'_>,
        out: &mut BytesMut,
    ) -> Result<ApplyResult, ApplyError> {
        // Entries are evicted from the CPU cache while they wait to be committed. A short one has
        // been read by `look_ahead`, so fetch one of the next group instead, which follows in memory.
        let len = entry.bytes().len();
        let start = if len <= MAX_SHORT_ENTRY_BYTES { GROUP_SIZE * len } else { 0 };
        prefetch_range(entry.bytes(), start, len.min(MAX_PREFETCHED_BYTES));
        // Drop what was cached for the previous entry.
        self.creation_indexes.take();
        self.store_mut().start_entry(entry.id().index, entry.payload());
        if let Some((put, sender)) = PlainPut::from_entry(entry) {
            let id = put.apply(&mut self.state.0, sender, entry.id(), entry.time(), out);
            return Ok(ApplyResult::Answered { id });
        }
        self.decode_and_apply(entry, out)
    }

    fn decode_and_apply(
        &mut self,
        entry: EntryRef<'_>,
        out: &mut BytesMut,
    ) -> Result<ApplyResult, ApplyError> {
        self.state
            .0
            .apply(entry, out)
            .map_err(|error| *error.downcast().expect("the store fails only with an ApplyError"))
    }

    /// Speeds up the next few of `entries` by locating their keys together. Returns the index of
    /// the first entry that this doesn't cover. The state is unchanged.
    #[doc(hidden)]
    pub fn look_ahead(&mut self, entries: &Batch) -> Index {
        let first = self.applied().index.next();
        let end = first + GROUP_SIZE as u64;
        if entries.last().index > first
            && let Some(group) = entries.slice(first, end.previous())
        {
            let keys = group.iter().filter_map(|entry| peek_key(extract_command(entry)?));
            self.store_mut().records.look_ahead(keys);
        }
        end
    }

    /// The keys that the last entry deleted because their TTL had elapsed or their session had
    /// ended. Returns the keys deleted before the entry's command, and those deleted after it.
    pub fn expired(
        &self,
    ) -> (impl Iterator<Item = &[u8]> + Clone, impl Iterator<Item = &[u8]> + Clone) {
        let changes = &self.machine.changes;
        (
            changes.keys_with_kind(ChangeKind::ExpiredBefore),
            changes.keys_with_kind(ChangeKind::ExpiredAfter),
        )
    }

    /// Iterates over the keys changed by `entry`, which must be the last applied entry, with the
    /// kind of each change. `None` means that only the expiry changed.
    #[doc(hidden)]
    pub fn changes<'a>(
        &'a self,
        entry: EntryRef<'a>,
    ) -> impl Iterator<Item = (&'a [u8], Option<EventKind<'a>>)> {
        let changes = self.machine.changes.iter(entry.payload());
        changes.map(|change| (change.key, change.to_event().map(|detailed| detailed.event.kind)))
    }

    /// The creation indexes of the existing keys that the last entry overwrote, in write order.
    /// This is an input to
    /// [`DetailedEvent::collect_from_entry`](super::DetailedEvent::collect_from_entry).
    #[must_use]
    pub fn creation_indexes(&self) -> &[Index] {
        self.creation_indexes.get_or_init(|| self.machine.changes.creation_indexes().collect())
    }

    /// The keys removed by the last entry's range deletions, in order. An empty key terminates each
    /// range. This is an input to
    /// [`DetailedEvent::collect_from_entry`](super::DetailedEvent::collect_from_entry).
    pub fn range_deleted_keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.machine.changes.range_deleted_keys()
    }

    /// The amount of work done by the last entry, for callers that bound the time spent applying
    /// entries. Each of these counts as one step:
    ///
    /// - the entry itself;
    /// - each condition and action of its transaction;
    /// - each key in a range that it compares or deletes;
    /// - each key, session and cached response that was removed automatically, and every 32
    ///   responses that their client no longer awaits;
    /// - each user, role and token that a permission change copied.
    #[must_use]
    pub const fn steps(&self) -> usize {
        self.state.0.last_apply_steps
    }

    /// An immutable view of the state, made without copying it. It may be read and dropped on
    /// another thread.
    #[must_use]
    pub fn view(&self) -> State {
        self.state.clone()
    }
}

/// A state machine has all the read methods of its state.
impl Deref for Machine {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}
