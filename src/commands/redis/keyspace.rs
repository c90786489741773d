//! The store as commands see it. It checks permissions, hides expired keys, records each write as
//! an effect, and accounts for work, so that individual commands don't have to.
//!
//! The executor creates one `Keyspace` for each batch that a gate sends. Every collection is a
//! [`Map`] of ordered *fields*.
//!
//! An *effect* is one primitive write, such as "set this field". A command's effects are applied to
//! the store immediately, and collected in an [`EffectLog`], which becomes the batch's entry in the
//! Raft log.
//!
//! Work is counted in two units, and a [`Budget`] limits both:
//!
//! - *Steps* measure the time that the leader needs to execute the commands.
//! - *Changes* measure the time that every node needs to apply the effects.
//!
//! Memory is counted separately, in the batch's [`MemoryBudget`].

mod accounting;
mod memory_budget;
mod notification_overflow;
mod notify;
mod removals;

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use raft_model::{Index, LogTime, SplitMix64};
use raft_state::kv::effect::EffectLog;
use raft_state::kv::live_view::LiveView;
use raft_state::kv::{AccessRight, Effect, Expiry, KeyRange, Map, MapKind, Store, TypedValue};

pub(super) use self::memory_budget::MemoryBudget;
pub(super) use self::notification_overflow::NotificationOverflow;
pub(super) use self::removals::RemovalCounter;
use super::args::check_key;
use super::error::{AbortError, CommandError, Result};
use super::executor::{ExecutionEnv, ReportBuilder};
use super::expiry::Ttl;
use super::link::Topic;
use super::notifications::{NotificationFlags, OMISSION_CHANNEL};
use super::reserves::WriteFootprint;
use super::{Batch, Database, Reply, WaitCondition};

/// The maximum number of changes per entry. Every node applies them in one event loop iteration, in
/// less than 0.1 s.
pub(super) const MAX_CHANGES: usize = 150_000;

/// The cost of an ordinary effect, in changes.
const ONE_CHANGE: usize = 1;

/// The cost of looking up a key.
const LOOKUP_STEPS: usize = 4;

/// The cost of recording and applying an effect.
pub(super) const EFFECT_STEPS: usize = 8;

/// Overwriting or deleting this many bytes costs one change, since every node hashes them.
const BYTES_PER_CHANGE: usize = 2048;

/// Removing this many fields of a range costs one extra change, since every node frees their
/// memory.
const RANGE_FIELDS_PER_CHANGE: usize = 64;

/// Copying this many bytes of a map costs one change.
const COPY_BYTES_PER_CHANGE: u64 = 256;

/// The highest cost of copying a map. The copy shares its tree with the original, and a later write to
/// either one duplicates only one path of that tree.
const MAX_COPY_CHANGES: u64 = 64;

/// The number of bytes by which a field name may exceed `MaxValueSize`. A sorted set, for example,
/// stores a member together with its score in the name.
const FIELD_SLACK_BYTES: u64 = 64;

/// A *patch* is an effect that contains only the changed part of a string. It is used only if it
/// saves at least this many bytes in the log.
const MIN_BYTES_SAVED_BY_PATCH: usize = 256;

/// One call in this many, chosen at random, logs whole values instead of patches.
///
/// A patch is short in the log, but every node copies and hashes the whole value to apply it. Snapshots are
/// triggered by the size of the log, so a log with only patches would take very long to replay.
pub(super) const CALLS_PER_UNPATCHED_CALL: usize = 64;

/// The total length of the values that one call may patch. Beyond that, the call logs whole values: the log
/// can merge repeated writes of those, but not patches.
pub(super) const PATCH_BUDGET_BYTES: usize = 16 << 20;

const ENTRY_TOO_LARGE: AbortError =
    AbortError::BudgetExhausted("writes more than an entry of the log can hold");

/// The work and reply bytes that a batch may still use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// A step is about the work of visiting one element.
    pub(super) steps: usize,
    /// The bytes of the values in replies, including replies that only a script sees.
    pub(super) reply_bytes: usize,
    /// A change is about the work of applying one small effect.
    pub(super) changes: usize,
}

/// A batch's read-only or mutable access to the store.
pub(super) enum StoreAccess<'a> {
    Read(&'a Store),
    /// The store that the batch changes, the effects so far, and the index of the entry that will hold them.
    Write(&'a mut Store, &'a mut EffectLog, Index),
}

/// The store and the context in which the calls of one batch run.
pub(super) struct Keyspace<'a> {
    pub(super) access: StoreAccess<'a>,
    pub(super) env: &'a ExecutionEnv,
    /// The running batch. Commands that take or return a timestamp, such as `EXPIREAT`, use its
    /// wall clock.
    pub(super) batch: &'a Batch,
    /// `None` on the event loop, and while a script is running.
    pub(super) script_engine: Option<&'a mut dyn super::ScriptEngine>,
    /// The current log time, which determines when keys expire.
    pub(super) now: LogTime,
    /// Keys that have expired by this time count as absent. For a write this is `now`, and for a read it is
    /// the log time of the last applied entry.
    pub(super) expiry_cutoff: LogTime,
    /// The keyspace notifications that commands publish. For a read they are off.
    pub(super) notifications: NotificationFlags,
    /// Collects the statistics that the gate receives with the replies, for `INFO`, `SLOWLOG` and
    /// `CLIENT TRACKING`.
    pub(super) reporter: ReportBuilder,
    /// The number of effects that have modified a key. Published messages don't count.
    pub(super) key_effect_count: usize,
    /// The remaining budget of the whole batch. It is a cell, since reads charge their work through
    /// `&self`.
    pub(super) budget: Cell<Budget>,
    pub(super) memory: MemoryBudget,
    /// The state of [`Keyspace::random_below`].
    pub(super) rng: Cell<SplitMix64>,

    // The executor resets the remaining fields at the beginning of each call.
    /// The client's database. `SELECT` changes it for the rest of a transaction or script.
    pub(super) database: Database,
    /// Whether a command may block. False in a transaction or script.
    pub(super) may_block: bool,
    /// Whether this is the first attempt of a blocking command; see [`Keyspace::has_unclaimed_element`].
    pub(super) is_first_attempt: bool,
    /// A summary of the call's writes, such as whether it is a *producer* that adds bulk data. It
    /// decides whether the call may grow a full store; see the `reserves` module.
    pub(super) footprint: WriteFootprint,
    /// How many bytes of values the call may still patch; see [`PATCH_BUDGET_BYTES`].
    pub(super) patch_budget: usize,
    /// The call's effects that remove fields. They count toward the limits of an entry only when the call ends.
    pub(super) removals: RemovalCounter,
    /// Drops the call's keyspace notifications if they don't fit into the entry.
    pub(super) notification_overflow: NotificationOverflow,
}

/// Random numbers and blocking commands.
impl Keyspace<'_> {
    /// Returns a random number in `0..bound`. `bound` must not be 0.
    pub(super) fn random_below(&self, bound: usize) -> usize {
        let mut rng = self.rng.get();
        let number = rng.next_below(bound as u64) as usize;
        self.rng.set(rng);
        number
    }

    /// Whether a blocking command may pop an element of this list or sorted set.
    ///
    /// Clients are served in order of arrival. If A waits in `BLPOP` and an element is pushed, A is woken
    /// and sends its command again. A new `BLPOP` of B may arrive before that, and must leave the element to A.
    pub(super) fn has_unclaimed_element(&self, key: &[u8], map: Map<'_>) -> bool {
        let earlier_clients =
            if self.is_first_attempt { self.env.blocked_clients.get(key) } else { 0 };
        map.element_count() as u64 > earlier_clients
    }

    /// Blocks the client. A transaction or script can't block, so there the command returns
    /// `fallback`.
    pub(super) fn block_client(&self, mut condition: WaitCondition, fallback: Reply) -> Result {
        // A key that the store can't hold will never get an element.
        condition.keys.retain(|key| check_key(key).is_ok());
        // Popping an element requires write permission. A client without it would be woken, fail to
        // pop, and delay the clients behind it in the queue.
        if condition.kind != MapKind::Stream {
            condition
                .keys
                .iter()
                .try_for_each(|key| self.check_permission(AccessRight::Write, key))?;
        }
        if self.may_block { Err(CommandError::Blocked(Box::new(condition))) } else { Ok(fallback) }
    }
}

/// Reads. They require read permission, and take store keys as returned by
/// [`Args::next_key`](super::Args::next_key).
impl Keyspace<'_> {
    /// Returns the underlying store, bypassing all checks.
    pub(super) fn store(&self) -> &Store {
        match &self.access {
            StoreAccess::Read(store) => store,
            StoreAccess::Write(store, ..) => store,
        }
    }

    /// Aborts the call unless the user has `right` on the key. If `env.roles` is `None`,
    /// permissions are disabled.
    pub(super) fn check_permission(&self, right: AccessRight, key: &[u8]) -> Result<()> {
        let Some(roles) = &self.env.roles else { return Ok(()) };
        let is_permitted = roles.iter().any(|role| role.permits_key(right, key));
        if is_permitted { Ok(()) } else { Err(AbortError::PermissionDenied.into()) }
    }

    /// Whether the user may do everything.
    pub(super) fn is_admin(&self) -> bool {
        self.env.roles.as_ref().is_none_or(|roles| roles.iter().any(|role| role.is_admin()))
    }

    pub(super) fn check_range_permission(&self, right: AccessRight, keys: &KeyRange) -> Result<()> {
        let Some(roles) = &self.env.roles else { return Ok(()) };
        let is_permitted = roles.iter().any(|role| role.permits_range(right, keys));
        if is_permitted { Ok(()) } else { Err(AbortError::PermissionDenied.into()) }
    }

    /// Returns a view of the store without the keys that have expired by `expiry_cutoff`.
    pub(super) fn live_view(&self) -> LiveView<'_> {
        LiveView { store: self.store(), cutoff: self.expiry_cutoff }
    }

    /// Whether a key has expired, and so counts as absent.
    pub(super) fn has_expired(&self, key: &[u8]) -> Result<bool> {
        match self.store().expiry(key) {
            Expiry::At(expires_at) if expires_at <= self.expiry_cutoff => Ok(true),
            // Only a read gets here: the key has expired by this node's clock, but not yet by log
            // time. If the read reported it as absent, it could reappear under a new leader with a
            // slower clock.
            Expiry::At(expires_at) if expires_at <= self.now => {
                Err(AbortError::PendingExpiry.into())
            }
            _ => Ok(false),
        }
    }

    /// Postpones a read if any key has expired since the last entry. Commands that count keys need this,
    /// because they don't check each key with [`Keyspace::has_expired`].
    pub(super) fn check_pending_expiry(&self) -> Result<()> {
        let has_pending =
            self.live_view().next_expiry().is_some_and(|expires_at| expires_at <= self.now);
        if has_pending { Err(AbortError::PendingExpiry.into()) } else { Ok(()) }
    }

    /// Returns a key's value and modification index, without checking permissions.
    pub(super) fn peek(&self, key: &[u8]) -> Result<Option<(TypedValue<'_>, Index)>> {
        self.charge_steps(LOOKUP_STEPS)?;
        let entry = self.store().get_typed(key);
        Ok(if entry.is_some() && self.has_expired(key)? { None } else { entry })
    }

    /// The value of a key of any type; `None` if the key is absent or has expired.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<TypedValue<'_>>> {
        self.check_permission(AccessRight::Read, key)?;
        let value = self.peek(key)?.map(|(value, _)| value);
        self.reporter.record_lookup(value.is_some());
        Ok(value)
    }

    /// The value of a string key; `None` if the key is absent. Another type gives `WRONGTYPE`.
    pub(super) fn get_string(&self, key: &[u8]) -> Result<Option<&[u8]>> {
        match self.get(key)? {
            None => Ok(None),
            Some(TypedValue::String(value)) => Ok(Some(value)),
            Some(TypedValue::Map(_)) => Err(CommandError::WRONG_TYPE),
        }
    }

    /// The map of a key of this kind. Another type gives `WRONGTYPE`. An absent key gives an empty map; a
    /// stored map is never empty.
    pub(super) fn get_map(&self, key: &[u8], kind: MapKind) -> Result<Map<'_>> {
        match self.get(key)? {
            None => Ok(Map::empty(kind)),
            Some(TypedValue::Map(map)) if map.kind() == kind => Ok(map),
            Some(_) => Err(CommandError::WRONG_TYPE),
        }
    }

    /// Returns the expiry time of an existing key, or `None` if it has no TTL.
    pub(super) fn expires_at(&self, key: &[u8]) -> Option<LogTime> {
        match self.store().expiry(key) {
            Expiry::At(time) => Some(time),
            Expiry::Never | Expiry::WithSession(_) => None,
        }
    }

    /// Returns the remaining TTL of an existing key, or `None` if it has no TTL.
    pub(super) fn remaining_ttl(&self, key: &[u8]) -> Option<Duration> {
        self.expires_at(key)
            .map(|expires_at| Duration::from_nanos(expires_at.0.saturating_sub(self.now.0)))
    }
}

/// Writes. They require write permission.
impl Keyspace<'_> {
    /// Sets a key of any type to a string.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], ttl: Ttl) -> Result<()> {
        // An expiry in the past deletes the key.
        if ttl == Ttl::Expired {
            return self.delete(key).map(drop);
        }
        self.check_value_length(value)?;
        let existed = self.prepare_upsert(key)?;
        let bytes_before = self.store().bytes();
        self.record_effect(key, Effect::Put(value), ONE_CHANGE)?;
        if self.store().bytes() > bytes_before {
            let remaining_ttl = match ttl {
                Ttl::Remaining(time) => Some(time),
                Ttl::Keep => self.remaining_ttl(key),
                Ttl::Unlimited | Ttl::Expired => None,
            };
            self.footprint.on_string_grown(existed, value.len(), remaining_ttl);
        }
        self.set_ttl(key, ttl)
    }

    /// Sets a string to `value`, but logs only the bytes in `changed` if that saves enough space,
    /// as for `APPEND`.
    ///
    /// Nodes rebuild `value` from the old string: they pad it with zero bytes up to the end of `changed`,
    /// and overwrite that range. So `changed` must cover all other differences, and if the string grows, it
    /// must reach the new end. Several calls with the same `value` may cover them together.
    pub(super) fn patch(&mut self, key: &[u8], value: &[u8], changed: Range<usize>) -> Result<()> {
        let saves_enough = value.len() >= MIN_BYTES_SAVED_BY_PATCH + changed.len();
        let is_within_budget = value.len() <= self.patch_budget;
        if !saves_enough || !is_within_budget {
            return self.put(key, value, Ttl::Keep);
        }
        self.check_value_length(value)?;
        self.charge_visit(value.len())?;
        let existed = self.prepare_upsert(key)?;
        self.patch_budget -= value.len();
        self.record_patch(value.len());
        let effect = Effect::Patch { offset: changed.start as u32, bytes: &value[changed] };
        let bytes_before = self.store().bytes();
        self.record_effect(key, effect, ONE_CHANGE)?;
        if self.store().bytes() > bytes_before {
            self.footprint.on_string_grown(existed, value.len(), self.remaining_ttl(key));
        }
        Ok(())
    }

    /// Deletes a key of any type, and returns whether it existed.
    pub(super) fn delete(&mut self, key: &[u8]) -> Result<bool> {
        let existed = self.prepare_write(key)?;
        if existed {
            self.record_effect(key, Effect::Delete, ONE_CHANGE)?;
        }
        Ok(existed)
    }

    /// Sets the TTL of an existing key.
    pub(super) fn set_ttl(&mut self, key: &[u8], ttl: Ttl) -> Result<()> {
        check_key(key)?;
        self.check_permission(AccessRight::Write, key)?;
        match ttl {
            Ttl::Keep => Ok(()),
            Ttl::Unlimited if self.store().expiry(key) == Expiry::Never => Ok(()),
            Ttl::Unlimited => self.record_effect(key, Effect::SetExpiry(None), ONE_CHANGE),
            Ttl::Remaining(time) => {
                self.record_effect(key, Effect::SetExpiry(Some(self.now + time)), ONE_CHANGE)
            }
            Ttl::Expired => self.delete(key).map(drop),
        }
    }

    /// Sets a field, and creates the key if it is absent. The caller must have checked the key's type with
    /// [`Keyspace::get_map`].
    pub(super) fn set_field(
        &mut self,
        key: &[u8],
        kind: MapKind,
        field: &[u8],
        value: &[u8],
    ) -> Result<()> {
        self.check_length(field.len(), FIELD_SLACK_BYTES)?;
        self.check_value_length(value)?;
        self.prepare_upsert(key)?;
        self.footprint.on_field_set(kind);
        let bytes_before = self.store().bytes();
        self.record_effect(key, Effect::SetField { kind, field, value }, ONE_CHANGE)?;
        // Overwriting a long value costs extra. Measuring how much the store has shrunk saves a look-up of
        // the old value.
        let freed_bytes = bytes_before.saturating_sub(self.store().bytes()) as usize;
        Ok(self.charge_changes(freed_bytes / BYTES_PER_CHANGE)?)
    }

    /// Removes a field, and returns whether it existed. A key is deleted with its last field.
    pub(super) fn remove_field(&mut self, key: &[u8], kind: MapKind, field: &[u8]) -> Result<bool> {
        self.check_permission(AccessRight::Write, key)?;
        let Some(old_value) = self.get_map(key, kind)?.get(field) else { return Ok(false) };
        let changes = 1 + old_value.len() / BYTES_PER_CHANGE;
        self.record_effect(key, Effect::RemoveFields { first: field, last: field }, changes)?;
        Ok(true)
    }

    /// Removes the fields at these positions of the map, in logarithmic time. Positions beyond its end are
    /// ignored.
    pub(super) fn remove_ranks(
        &mut self,
        key: &[u8],
        kind: MapKind,
        ranks: Range<usize>,
    ) -> Result<()> {
        self.check_permission(AccessRight::Write, key)?;
        let map = self.get_map(key, kind)?;
        let mut fields = map.range(ranks).map(|(field, _)| field);
        let removes_all = fields.len() == map.len();
        if removes_all {
            return self.delete(key).map(drop);
        }
        let changes = 1 + fields.len() / RANGE_FIELDS_PER_CHANGE;
        let Some(first) = fields.next().map(<[u8]>::to_vec) else { return Ok(()) };
        let last = fields.next_back().unwrap_or(&first).to_vec();
        self.record_effect(key, Effect::RemoveFields { first: &first, last: &last }, changes)
    }

    /// Copies the value and TTL of `from`, which must exist. Any existing value of `to` is
    /// replaced.
    pub(super) fn copy_key(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        check_key(to)?;
        let ttl = self.remaining_ttl(from).map_or(Ttl::Unlimited, Ttl::Remaining);
        if let Some(TypedValue::String(value)) = self.get(from)? {
            self.reserve_memory(value.len())?;
            let value = value.to_vec();
            self.delete(to)?;
            return self.put(to, &value, ttl);
        }
        // The value is a map, which a single effect copies.
        self.delete(to)?;
        self.notify_creation(to)?;
        self.footprint.is_producer = true;
        let bytes_before = self.store().bytes();
        self.record_effect(to, Effect::CopyMap(from), ONE_CHANGE)?;
        let copied_bytes = self.store().bytes() - bytes_before;
        let changes = (copied_bytes / COPY_BYTES_PER_CHANGE).min(MAX_COPY_CHANGES);
        self.charge_changes(changes as usize)?;
        self.set_ttl(to, ttl)
    }

    /// Sends a message to the subscribers of a channel, once the entry is committed.
    pub(super) fn publish(&mut self, channel: &Topic, message: &[u8]) -> Result<()> {
        self.check_permission(AccessRight::Write, &channel.name)?;
        let channel = channel.to_logged_channel();
        if channel == OMISSION_CHANNEL {
            return Err(CommandError::Unsupported(Reply::error("this shard channel is reserved")));
        }
        self.record_effect(&channel, Effect::Publish(message), ONE_CHANGE)
    }

    /// Rejects a value that is longer than `MaxValueSize`.
    fn check_value_length(&self, value: &[u8]) -> Result<()> {
        self.check_length(value.len(), 0)
    }

    /// Rejects a length that exceeds `MaxValueSize + slack`.
    fn check_length(&self, bytes: usize, slack: u64) -> Result<()> {
        let max_bytes = self.env.max_value_bytes;
        if bytes as u64 <= max_bytes.saturating_add(slack) {
            return Ok(());
        }
        let message = format_args!("the value has {bytes} bytes; MaxValueSize allows {max_bytes}");
        Err(AbortError::WithReply(Reply::error(message)).into())
    }

    /// Like [`Keyspace::prepare_write`], for a write that creates the key if it is absent.
    fn prepare_upsert(&mut self, key: &[u8]) -> Result<bool> {
        check_key(key)?;
        let exists = self.prepare_write(key)?;
        if !exists {
            self.notify_creation(key)?;
        }
        Ok(exists)
    }

    /// Checks that a key may be written, deletes it if it has expired, and returns whether it exists.
    fn prepare_write(&mut self, key: &[u8]) -> Result<bool> {
        self.check_permission(AccessRight::Write, key)?;
        let Some((value, mod_index)) = self.store().get_typed(key) else { return Ok(false) };
        // Every node hashes the old string to take it out of the state hash, which counts as changes. If
        // this same entry has written the old string, that write has paid for it.
        if let (TypedValue::String(value), StoreAccess::Write(.., index)) = (value, &self.access) {
            self.charge_visit(value.len())?;
            if mod_index != *index {
                self.charge_changes(value.len() / BYTES_PER_CHANGE)?;
            }
        }
        let has_expired = self.has_expired(key)?;
        if has_expired {
            self.record_effect(key, Effect::Expire, ONE_CHANGE)?;
        }
        Ok(!has_expired)
    }

    /// Deducts `changes` from the budget.
    fn charge_changes(&self, changes: usize) -> std::result::Result<(), AbortError> {
        let budget = self.budget.get();
        let changes = budget
            .changes
            .checked_sub(changes)
            .ok_or(AbortError::BudgetExhausted("makes too many changes"))?;
        self.budget.set(Budget { changes, ..budget });
        Ok(())
    }

    /// Applies an effect to the store, adds it to the entry, and charges `changes` for it.
    fn record_effect(&mut self, key: &[u8], effect: Effect<'_>, changes: usize) -> Result<()> {
        if !self.notification_overflow.admit_effect(key, effect) {
            return Ok(());
        }
        // A removal costs one change less here. `charge_removals` charges that change at the end of
        // the call, when it knows whether the removals can be merged into ranges.
        let is_removal = matches!(effect, Effect::RemoveFields { .. });
        self.charge_changes(changes - usize::from(is_removal))?;
        self.charge_steps(EFFECT_STEPS)?;
        self.reserve_effect(key, effect)?;
        let StoreAccess::Write(store, log, index) = &mut self.access else {
            return Err(CommandError::generic(
                "Write commands are not allowed from read-only scripts.",
            ));
        };
        let len_before = log.len();
        log.push(key, effect);
        if is_removal {
            self.removals.record(log.len() - len_before)?;
        }
        store.apply_effect(key, effect, *index);
        let added_bytes = log.len().saturating_sub(len_before);
        self.key_effect_count += usize::from(!matches!(effect, Effect::Publish(_)));
        self.record_logged_bytes(added_bytes);
        Ok(self.ensure_effects_fit(self.removals.max_log_bytes())?)
    }
}
