//! The replicated state, and the queries that it answers.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use super::answer::{Answer, put_page_head, put_values_head};
use super::item::{self, Item, PageItem};
use super::key::Key;
use super::lifetime::KeyEnd;
use super::lookup::{KeyState, Lookup};
use super::permissions::Permissions;
use super::query::{MAX_ANSWER_BYTES, MAX_KEYS, Query, Scan};
use super::session::Sessions;
use super::session_state::SessionState;
use super::settings::Settings;
use super::store::Store;
use super::user_query::UserQuery;
use crate::model::{Hash128, LogId, LogTime, Malformed};

/// The tags of the elements that the state hash always contains: the settings, the latest opening
/// time of an evicted session, and the feature level.
const SETTINGS_ELEMENT: u8 = 4;
const FORGOTTEN_ELEMENT: u8 = 5;
const FEATURE_LEVEL_ELEMENT: u8 = 6;

/// The most that one entry removes for one reason: expired keys; expired sessions, with their
/// answers and keys; or sessions beyond the maximum, with theirs. The next entries remove the
/// others, so that no entry takes long to apply.
const MAX_REMOVED: usize = 1024;

/// The state after one entry.
///
/// A clone is a view of that moment. Cloning takes no time, since the view shares everything that
/// hasn't changed since. While a view lives, the machine copies what it changes, so drop a view
/// when it is no longer needed.
#[derive(Clone, Debug, Default)]
pub struct State {
    pub(super) store: Store,
    pub(super) sessions: Sessions,
    pub(super) settings: Settings,
    pub(super) permissions: Arc<Permissions>,
    pub(super) feature_level: u32,
    pub(super) applied: LogId,
    pub(super) log_time: LogTime,
}

/// What an entry did in addition to its answer.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// The keys that it deleted because they had expired or their session had ended.
    pub(super) expired: Vec<Key>,
    /// How much work it was: see [`Machine::steps`](super::Machine::steps).
    pub(super) steps: usize,
}

/// Where a page of keys ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageEnd<'a> {
    /// How many keys the page has.
    pub keys: u32,
    /// Where the next page begins; `None` on the last page.
    pub cursor: Option<&'a [u8]>,
}

impl State {
    /// Appends the answer to a [`Query`], a [`Lookup`], [`Permissions::query`] or a [`UserQuery`] to
    /// `out`. It doesn't know who asks.
    ///
    /// # Errors
    ///
    /// Nothing is appended if the query is malformed.
    pub fn query(&self, query: &[u8], out: &mut BytesMut) -> Result<(), Malformed> {
        if Lookup::is_kind_of(query) {
            self.answer_lookup(&Lookup::decode(query)?, out);
            return Ok(());
        }
        if Permissions::is_query(query) {
            self.permissions.encode_answer(out);
            return Ok(());
        }
        if UserQuery::is_kind_of(query) {
            UserQuery::decode(query)?.answer(None, &self.permissions, out);
            return Ok(());
        }
        match Query::decode(query)? {
            Query::Get { keys } => self.answer_get(&keys, out),
            Query::Scan(scan) => drop(self.scan(&scan, out)),
            Query::Session { name } => Answer::Session(self.session(name)).encode(out),
            Query::Sessions { behind } => {
                let sessions = self.sessions.states_after(behind).take(MAX_KEYS as usize);
                Answer::Sessions(sessions.collect()).encode(out);
            }
            Query::Outcome { name, number } => {
                Answer::Outcome(self.sessions.outcome(name, number)).encode(out);
            }
            Query::Lifetime { key } => Answer::KeyEnd(self.key_end(key)).encode(out),
        }
        Ok(())
    }

    /// The value of `key`.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Item<'_>> {
        self.store.get(key)
    }

    /// When `key` expires; `None` if there is no such key.
    #[must_use]
    pub fn key_end(&self, key: &[u8]) -> Option<KeyEnd<'_>> {
        self.store.get(key).map(|_| self.store.expirations.get(key))
    }

    /// All keys from `from` on, in order, with their values.
    pub fn range(&self, from: &[u8]) -> impl Iterator<Item = (&[u8], Item<'_>)> {
        self.store.from(from)
    }

    /// What is remembered of the session of this name.
    #[must_use]
    pub fn session(&self, name: &[u8]) -> Option<SessionState> {
        self.sessions.state(name)
    }

    /// The user to whom the session of this name belongs. `None` if it isn't open, or was opened
    /// without an owner.
    #[must_use]
    pub fn session_owner(&self, name: &[u8]) -> Option<&str> {
        self.sessions.owner(name)
    }

    /// The last entry that was applied.
    #[must_use]
    pub const fn applied(&self) -> LogId {
        self.applied
    }

    /// Log time at that entry. Clients are told it when they begin a session.
    #[must_use]
    pub const fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// The settings in force.
    #[must_use]
    pub const fn settings(&self) -> Settings {
        self.settings
    }

    /// The users and roles. Each change makes a new `Arc`, so a comparison of pointers finds out
    /// whether there was one.
    #[must_use]
    pub const fn permissions(&self) -> &Arc<Permissions> {
        &self.permissions
    }

    /// Of the keys that are deleted when the session of this name ends, the first one that isn't
    /// below `from`.
    #[must_use]
    pub fn key_of_session(&self, name: &[u8], from: &[u8]) -> Option<&[u8]> {
        self.store.expirations.key_of(name, from).map(Key::bytes)
    }

    /// The feature level in force.
    #[must_use]
    pub const fn feature_level(&self) -> u32 {
        self.feature_level
    }

    /// The hash of the state; docs/state-machine.md defines it.
    #[must_use]
    pub fn state_hash(&self) -> u128 {
        let sum = self.store.sum().wrapping_add(self.sessions.sum());
        sum.wrapping_add(self.permissions.sum()).wrapping_add(self.head_sum())
    }

    /// The sum of the hashes of the elements that always exist.
    pub(super) fn head_sum(&self) -> u128 {
        let settings = Hash128::element(SETTINGS_ELEMENT).bytes(&self.settings.encode()).finish();
        let mark = Hash128::element(FORGOTTEN_ELEMENT).u64(self.sessions.forgotten().0).finish();
        let level = Hash128::element(FEATURE_LEVEL_ELEMENT).u32(self.feature_level).finish();
        settings.wrapping_add(mark).wrapping_add(level)
    }

    /// How many keys there are.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.store.len()
    }

    /// The bytes of all keys and values.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.store.bytes()
    }

    /// How many keys expire, by time or with their sessions.
    #[must_use]
    pub fn expiring_keys(&self) -> u64 {
        self.store.expirations.len()
    }

    /// How many sessions are remembered.
    #[must_use]
    pub fn sessions(&self) -> u64 {
        self.sessions.len()
    }

    /// The bytes of all answers that sessions remember, with [`ANSWER_OVERHEAD`](super::ANSWER_OVERHEAD)
    /// for each.
    #[must_use]
    pub const fn answer_bytes(&self) -> u64 {
        self.sessions.answer_bytes()
    }

    /// The earliest log time at which a key or a session expires. A checkpoint is worth proposing
    /// then, since only an entry removes them.
    #[must_use]
    pub fn due(&self) -> Option<LogTime> {
        self.sessions.due(&self.settings).into_iter().chain(self.store.expirations.due()).min()
    }

    /// Evicts the sessions that have expired, with their keys, and deletes the keys that have
    /// expired themselves.
    pub(super) fn expire(&mut self, effects: &mut Effects) {
        self.expire_sessions(effects);
        for _ in 0..MAX_REMOVED {
            let Some(key) = self.store.expirations.first_due(self.log_time) else { return };
            self.remove_expired(key, effects);
        }
    }

    /// Evicts the sessions that have expired, with their keys.
    pub(super) fn expire_sessions(&mut self, effects: &mut Effects) {
        let most = effects.steps + MAX_REMOVED;
        while effects.steps < most && self.sessions.expire_next(&self.settings, self.log_time) {
            self.remove_ended(effects);
        }
    }

    /// Finishes a command or new settings: deletes the keys of the sessions that have ended by it,
    /// and evicts sessions if there are too many.
    pub(super) fn settle(&mut self, effects: &mut Effects) {
        self.remove_ended(effects);
        self.update_session_keys();
        let most = effects.steps + MAX_REMOVED;
        let room = u64::from(self.settings.max_sessions);
        while effects.steps < most && self.evictable_sessions() > room {
            self.sessions.evict_one(self.applied.index, self.keeps_leases());
            self.remove_ended(effects);
        }
    }

    /// Updates which sessions have keys.
    pub(super) fn update_session_keys(&mut self) {
        while let Some(name) = self.store.expirations.take_changed() {
            let has_keys = self.store.expirations.count(name.bytes()) > 0;
            self.sessions.set_has_keys(name.bytes(), has_keys);
        }
    }

    /// Deletes the keys of the sessions that have ended since the last call.
    fn remove_ended(&mut self, effects: &mut Effects) {
        effects.steps += self.sessions.take_removed();
        while let Some(name) = self.sessions.take_ended() {
            while let Some(key) = self.store.expirations.first_of(name.bytes()) {
                self.remove_expired(key, effects);
            }
        }
    }

    fn remove_expired(&mut self, key: Key, effects: &mut Effects) {
        self.store.remove(key.bytes());
        effects.expired.push(key);
        effects.steps += 1;
    }

    fn answer_get(&self, keys: &[&[u8]], out: &mut BytesMut) {
        put_values_head(out);
        let count_at = out.len();
        out.put_u32_le(0);
        let mut count: u32 = 0;
        let mut bytes = 0;
        for key in keys {
            let item = self.store.get(key);
            bytes += item::value_bytes(item);
            if count > 0 && bytes > MAX_ANSWER_BYTES as usize {
                break;
            }
            item::put_value(item, out);
            count += 1;
        }
        out[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
    }

    fn answer_lookup(&self, lookup: &Lookup<'_>, out: &mut BytesMut) {
        let mut states = Vec::with_capacity(lookup.keys.len());
        let mut bytes = 0;
        for key in &lookup.keys {
            let state = self.store.get(key).map(|item| KeyState {
                version: item.version,
                mod_index: item.mod_index,
                end: self.store.expirations.get(key),
                length: item.value.len() as u32,
                value: lookup.with_values.then_some(item.value),
            });
            bytes += KeyState::encoded_bytes(state.as_ref());
            if !states.is_empty() && bytes > MAX_ANSWER_BYTES as usize {
                break;
            }
            states.push(state);
        }
        KeyState::encode_all(&states, out);
    }

    /// Appends the answer to a [`Query::Scan`] to `out`, and returns where the page ends.
    pub fn scan(&self, scan: &Scan<'_>, out: &mut BytesMut) -> PageEnd<'_> {
        match scan.backward {
            false => put_page(scan, self.store.from(scan.prefix.max(scan.from)), out),
            true => put_page(scan, self.store.before(scan.end().as_deref()), out),
        }
    }
}

/// Appends the page of these keys, which come in the order of the scan.
fn put_page<'a>(
    scan: &Scan<'_>,
    all: impl Iterator<Item = (&'a [u8], Item<'a>)>,
    out: &mut BytesMut,
) -> PageEnd<'a> {
    put_page_head(out);
    let budget = scan.max_bytes.min(MAX_ANSWER_BYTES) as usize;
    let (mut keys, mut bytes) = (0, 0);
    let mut last = None;
    for (key, item) in all.take_while(|(key, _)| scan.covers(key)) {
        let value = if scan.keys_only { None } else { Some(item.value) };
        let item = PageItem { key, value, version: item.version, mod_index: item.mod_index };
        bytes += item::page_item_bytes(item);
        if keys == scan.limit || (keys > 0 && bytes > budget) {
            let cursor = if scan.backward { last } else { Some(key) };
            item::put_page_end(cursor, out);
            return PageEnd { keys, cursor };
        }
        item::put_page_item(item, out);
        last = Some(key);
        keys += 1;
    }
    item::put_page_end(None, out);
    PageEnd { keys, cursor: None }
}
