//! The store as commands see it. It checks the user's rights, hides expired keys, records each change as an
//! effect, and counts work, so that no command has to.

mod removals;

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

pub(super) use self::removals::Removals;
use super::executor::Environment;
use super::expiry::Left;
use super::link::Topic;
use super::stop::{Halt, Result, Stop};
use super::{Batch, Database, Reply, Wait, glob};
use crate::kv::effect::EffectLog;
use crate::kv::living::Living;
use crate::kv::{Effect, KeyEnd, KeyRange, Map, MapKind, Right, Store, Typed};
use crate::model::{Index, LogTime};

/// The most changes of an entry. Every node applies them in one turn, in less than 0.1 s.
pub(super) const MAX_CHANGES: usize = 150_000;

/// What finding a key counts for, and what recording and applying an effect does.
const LOOKUP_STEPS: usize = 4;
pub(super) const EFFECT_STEPS: usize = 8;

/// Copying or hashing so many bytes counts as a step.
const STEP_BYTES: usize = 512;

/// Overwriting or deleting so many bytes counts as a change, since every node hashes them.
const CHANGE_BYTES: usize = 2048;

/// Removing a range of fields counts as a change for so many of them, since their memory is freed.
const RANGE_FIELDS_PER_CHANGE: usize = 64;

/// So many comparisons with a pattern count as a step.
const STEP_COMPARISONS: usize = 32;

/// The copy of a map counts as a change for so many of its bytes, up to a limit: it shares the tree with the
/// original, and the first change of either copies only a path.
const COPY_BYTES_PER_CHANGE: u64 = 256;
const MAX_COPY_CHANGES: u64 = 64;

/// What a value takes in a reply beside its bytes.
const ITEM_BYTES: usize = 8;

/// What a field may have beyond the longest value: a member comes with its score, for example.
const FIELD_SLACK_BYTES: u64 = 64;

/// A write with at most this time to live may be a lock.
const LOCK_TIME: Duration = Duration::from_secs(3600);

/// A shorter value is logged whole.
const MIN_PATCHED_BYTES: usize = 256;

/// Each patch makes every node copy and hash the whole value. So about one call in so many logs its values
/// whole, and snapshots, which follow the bytes of the log, keep its replay short.
pub(super) const PATCHES: usize = 64;

/// The values that a call patches have so many bytes in all. Then it logs them whole, which can be merged.
pub(super) const PATCH_BUDGET_BYTES: usize = 16 << 20;

const TOO_MANY_STEPS: Halt = Halt::Exhausted("takes too many steps");
const TOO_MANY_BYTES: Halt = Halt::Exhausted("writes more than an entry of the log can hold");

/// What a batch may still use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// A step is about the work of visiting one element.
    pub(super) steps: usize,
    /// The bytes of the values in replies, also of those that only a script sees.
    pub(super) reply_bytes: usize,
    pub(super) changes: usize,
}

/// The store on which a batch runs.
pub(super) enum Target<'a> {
    Read(&'a Store),
    /// The store of the entry at this index.
    Write(&'a mut Store, &'a mut EffectLog, Index),
}

pub(super) struct Keyspace<'a> {
    pub(super) target: Target<'a>,
    pub(super) environment: &'a Environment,
    /// Its `wall` is the time for commands that name or tell a date.
    pub(super) batch: &'a Batch,
    pub(super) scripts: Option<&'a mut dyn super::Scripts>,
    /// Log time, by which keys expire.
    pub(super) now: LogTime,
    /// Keys that have expired by this time are hidden: by `now` for a write, by the last entry for a read.
    pub(super) hidden_until: LogTime,
    pub(super) database: Database,
    /// Whether a command may wait: not in a transaction or script.
    pub(super) may_wait: bool,
    /// See [`Call::is_newcomer`](super::Call::is_newcomer).
    pub(super) is_newcomer: bool,
    /// Whether the call has written a field, or a new key that doesn't expire soon. Then it isn't a lock.
    pub(super) adds_lasting_data: bool,
    /// The name of the first command of the call that has changed a key.
    pub(super) first_writer: Option<&'static str>,
    /// Whether a script of the call has the flag `allow-oom`.
    pub(super) allows_oom: bool,
    /// What is left of [`PATCH_BUDGET_BYTES`]; `None` before the feature level of patches.
    pub(super) patch_bytes: Option<usize>,
    pub(super) budget: Cell<Budget>,
    pub(super) removals: Removals,
    /// The state of [`Keyspace::random_below`].
    pub(super) random: Cell<u64>,
}

/// Work and replies.
impl Keyspace<'_> {
    /// Counts work that isn't counted elsewhere. Every loop over elements calls this or [`Keyspace::bulk`].
    pub(super) fn spend(&self, steps: usize) -> Result<()> {
        let budget = self.budget.get();
        let steps = budget.steps.checked_sub(steps).ok_or(TOO_MANY_STEPS)?;
        self.budget.set(Budget { steps, ..budget });
        Ok(())
    }

    /// Counts the work of visiting an element, or of computing on so many bytes.
    pub(super) fn visit(&self, bytes: usize) -> Result<()> {
        self.spend(1 + bytes / STEP_BYTES)
    }

    /// A copy of stored bytes, which counts as work and as part of a reply.
    pub(super) fn copy(&self, bytes: &[u8]) -> Result<Bytes> {
        self.visit(bytes.len())?;
        let budget = self.budget.get();
        let left = budget.reply_bytes.checked_sub(bytes.len() + ITEM_BYTES);
        let reply_bytes = left.ok_or(Halt::Exhausted("reads or answers too many bytes"))?;
        self.budget.set(Budget { reply_bytes, ..budget });
        Ok(Bytes::copy_from_slice(bytes))
    }

    pub(super) fn bulk(&self, bytes: &[u8]) -> Result {
        self.copy(bytes).map(Reply::Bulk)
    }

    pub(super) fn bulk_or_null(&self, bytes: Option<&[u8]>) -> Result {
        bytes.map_or(Ok(Reply::Null), |bytes| self.bulk(bytes))
    }

    /// Whether a text has the form of a pattern.
    pub(super) fn matches(&self, pattern: &[u8], text: &[u8]) -> Result<bool> {
        let allowed = self.budget.get().steps * STEP_COMPARISONS;
        let mut left = allowed;
        let fits = glob::matches_within(pattern, text, &mut left).ok_or(TOO_MANY_STEPS)?;
        self.spend(1 + (allowed - left) / STEP_COMPARISONS)?;
        Ok(fits)
    }

    /// A random number below `end`, which isn't 0. The generator is SplitMix64.
    pub(super) fn random_below(&self, end: usize) -> usize {
        let mut mixed = self.random.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.random.set(mixed);
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        // This scales it from all 64-bit numbers to those below `end`, without a division.
        ((u128::from(mixed) * end as u128) >> u64::BITS) as usize
    }

    /// Whether a list or sorted set has an element that isn't meant for a client that has waited longer.
    pub(super) fn has_spare_element(&self, key: &[u8], map: Map<'_>) -> bool {
        let earlier = if self.is_newcomer { self.environment.waiting.get(key) } else { 0 };
        map.elements() as u64 > earlier
    }

    /// Lets the client wait. In a transaction or script, the reply is `otherwise`.
    pub(super) fn wait(&self, wait: Wait, otherwise: Reply) -> Result {
        // A user that can't take what arrives shouldn't be in the queue for it.
        if wait.kind != MapKind::Stream {
            wait.keys.iter().try_for_each(|key| self.permit(Right::Write, key))?;
        }
        if self.may_wait { Err(Stop::Wait(Box::new(wait))) } else { Ok(otherwise) }
    }
}

/// Reads. They need the right to read, and take keys as [`Words::key`](super::Words::key) gives them.
impl Keyspace<'_> {
    /// The store itself, without checks.
    pub(super) fn store(&self) -> &Store {
        match &self.target {
            Target::Read(store) => store,
            Target::Write(store, ..) => store,
        }
    }

    pub(super) fn permit(&self, right: Right, key: &[u8]) -> Result<()> {
        let Some(roles) = &self.environment.roles else { return Ok(()) };
        let is_permitted = roles.iter().any(|role| role.permits_key(right, key));
        if is_permitted { Ok(()) } else { Err(Halt::Denied.into()) }
    }

    pub(super) fn permit_range(&self, right: Right, keys: &KeyRange) -> Result<()> {
        let Some(roles) = &self.environment.roles else { return Ok(()) };
        let is_permitted = roles.iter().any(|role| role.permits_range(right, keys));
        if is_permitted { Ok(()) } else { Err(Halt::Denied.into()) }
    }

    pub(super) fn living(&self) -> Living<'_> {
        Living { store: self.store(), time: self.hidden_until }
    }

    /// Whether a key is hidden. A read of a key that has expired since the last entry waits for the next.
    pub(super) fn has_expired(&self, key: &[u8]) -> Result<bool> {
        match self.store().end_of(key) {
            KeyEnd::At(end) if end <= self.hidden_until => Ok(true),
            KeyEnd::At(end) if end <= self.now => Err(Halt::Expired.into()),
            _ => Ok(false),
        }
    }

    /// Lets a read wait until the keys that have expired are hidden, so that it can count keys.
    pub(super) fn await_expirations(&self) -> Result<()> {
        let is_due = self.living().next_expiry().is_some_and(|end| end <= self.now);
        if is_due { Err(Halt::Expired.into()) } else { Ok(()) }
    }

    /// The value of a key and the entry that wrote it last, whatever the user's rights are.
    pub(super) fn peek(&self, key: &[u8]) -> Result<Option<(Typed<'_>, Index)>> {
        self.spend(LOOKUP_STEPS)?;
        let found = self.store().typed(key);
        Ok(if found.is_some() && self.has_expired(key)? { None } else { found })
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Typed<'_>>> {
        self.permit(Right::Read, key)?;
        Ok(self.peek(key)?.map(|(value, _)| value))
    }

    /// The value of a key that is absent or a string.
    pub(super) fn string(&self, key: &[u8]) -> Result<Option<&[u8]>> {
        match self.get(key)? {
            None => Ok(None),
            Some(Typed::String(value)) => Ok(Some(value)),
            Some(Typed::Map(_)) => Err(Stop::WRONG_TYPE),
        }
    }

    /// The map of a key that is absent or of this kind. It is empty if, and only if, the key is absent.
    pub(super) fn map(&self, key: &[u8], kind: MapKind) -> Result<Map<'_>> {
        match self.get(key)? {
            None => Ok(Map::empty(kind)),
            Some(Typed::Map(map)) if map.kind() == kind => Ok(map),
            Some(_) => Err(Stop::WRONG_TYPE),
        }
    }

    /// When a key that was found expires; `None` if it has no time to live.
    pub(super) fn expires_at(&self, key: &[u8]) -> Option<LogTime> {
        match self.store().end_of(key) {
            KeyEnd::At(time) => Some(time),
            KeyEnd::Never | KeyEnd::WithSession(_) => None,
        }
    }

    /// How long a key that was found still lives; `None` if it has no time to live.
    pub(super) fn time_left(&self, key: &[u8]) -> Option<Duration> {
        self.expires_at(key).map(|at| Duration::from_nanos(at.0.saturating_sub(self.now.0)))
    }
}

/// Changes. They need the right to write.
impl Keyspace<'_> {
    /// Sets a key of any type to a string.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], left: Left) -> Result<()> {
        if left == Left::Nothing {
            return self.delete(key).map(drop);
        }
        self.check_length(value.len(), 0)?;
        let existed = self.prepare(key)?;
        let is_lock = matches!(left, Left::Time(time) if time <= LOCK_TIME);
        self.adds_lasting_data |= !existed && !is_lock;
        self.record(key, Effect::Put(value), 1)?;
        self.set_left(key, left)
    }

    /// Sets a string that differs from the present one, lengthened with zero bytes, only in this part. If it
    /// is longer, the part reaches its end.
    pub(super) fn patch(&mut self, key: &[u8], value: &[u8], part: Range<usize>) -> Result<()> {
        let is_worth_it = value.len() >= MIN_PATCHED_BYTES + part.len();
        let left = self.patch_bytes.and_then(|left| left.checked_sub(value.len()));
        if !is_worth_it || left.is_none() {
            return self.put(key, value, Left::Kept);
        }
        self.check_length(value.len(), 0)?;
        self.visit(value.len())?;
        let existed = self.prepare(key)?;
        self.adds_lasting_data |= !existed;
        self.patch_bytes = left;
        let effect = Effect::Patch { offset: part.start as u32, bytes: &value[part] };
        self.record(key, effect, 1)
    }

    /// Deletes a key of any type, and returns whether it existed.
    pub(super) fn delete(&mut self, key: &[u8]) -> Result<bool> {
        let existed = self.prepare(key)?;
        if existed {
            self.record(key, Effect::Delete, 1)?;
        }
        Ok(existed)
    }

    /// Sets how long a key lives that was found or written.
    pub(super) fn set_left(&mut self, key: &[u8], left: Left) -> Result<()> {
        self.permit(Right::Write, key)?;
        match left {
            Left::Kept => Ok(()),
            Left::Unlimited if self.store().end_of(key) == KeyEnd::Never => Ok(()),
            Left::Unlimited => self.record(key, Effect::SetEnd(None), 1),
            Left::Time(time) => self.record(key, Effect::SetEnd(Some(self.now + time)), 1),
            Left::Nothing => self.delete(key).map(drop),
        }
    }

    /// Sets a field of a key that is absent or of this kind, as [`Keyspace::map`] has shown.
    pub(super) fn set_field(
        &mut self,
        key: &[u8],
        kind: MapKind,
        field: &[u8],
        value: &[u8],
    ) -> Result<()> {
        self.check_length(field.len(), FIELD_SLACK_BYTES)?;
        self.check_length(value.len(), 0)?;
        self.prepare(key)?;
        self.adds_lasting_data = true;
        let before = self.store().bytes();
        self.record(key, Effect::SetField { kind, field, value }, 1)?;
        // The length of the old value shows without a second lookup.
        let freed_bytes = before.saturating_sub(self.store().bytes()) as usize;
        Ok(self.count_changes(freed_bytes / CHANGE_BYTES)?)
    }

    /// Removes a field, and returns whether it existed. A key is deleted with its last field.
    pub(super) fn remove_field(&mut self, key: &[u8], kind: MapKind, field: &[u8]) -> Result<bool> {
        self.permit(Right::Write, key)?;
        let Some(old) = self.map(key, kind)?.get(field) else { return Ok(false) };
        let changes = 1 + old.len() / CHANGE_BYTES;
        self.record(key, Effect::RemoveFields { first: field, last: field }, changes)?;
        Ok(true)
    }

    /// Removes the fields of these ranks, as far as they exist, in logarithmic time.
    pub(super) fn remove_ranks(
        &mut self,
        key: &[u8],
        kind: MapKind,
        ranks: Range<usize>,
    ) -> Result<()> {
        self.permit(Right::Write, key)?;
        let map = self.map(key, kind)?;
        let mut fields = map.range(ranks).map(|(field, _)| field);
        if fields.len() == map.len() {
            return self.delete(key).map(drop);
        }
        let changes = 1 + fields.len() / RANGE_FIELDS_PER_CHANGE;
        let Some(first) = fields.next().map(<[u8]>::to_vec) else { return Ok(()) };
        let last = fields.next_back().unwrap_or(&first).to_vec();
        self.record(key, Effect::RemoveFields { first: &first, last: &last }, changes)
    }

    /// Replaces a key of any type with a copy of another that exists, with its time to live.
    pub(super) fn copy_key(&mut self, from: &[u8], to: &[u8]) -> Result<()> {
        let left = self.time_left(from).map_or(Left::Unlimited, Left::Time);
        if let Some(Typed::String(value)) = self.get(from)? {
            let value = value.to_vec();
            self.delete(to)?;
            return self.put(to, &value, left);
        }
        self.delete(to)?;
        self.adds_lasting_data = true;
        let before = self.store().bytes();
        self.record(to, Effect::CopyMap(from), 1)?;
        let copied_bytes = self.store().bytes() - before;
        let changes = (copied_bytes / COPY_BYTES_PER_CHANGE).min(MAX_COPY_CHANGES);
        self.count_changes(changes as usize)?;
        self.set_left(to, left)
    }

    /// Sends a message to the subscribers of a channel, once the entry is committed.
    pub(super) fn publish(&mut self, channel: &Topic, message: &[u8]) -> Result<()> {
        self.permit(Right::Write, &channel.name)?;
        self.record(&channel.in_entry(), Effect::Publish(message), 1)
    }

    /// Refuses a value that is more than `slack` bytes longer than `MaxValueSize`.
    fn check_length(&self, bytes: usize, slack: u64) -> Result<()> {
        let most = self.environment.max_value_bytes;
        if bytes as u64 <= most.saturating_add(slack) {
            return Ok(());
        }
        let text = format_args!("the value has {bytes} bytes; MaxValueSize allows {most}");
        Err(Halt::Limit(Reply::error(text)).into())
    }

    /// Checks that a key may be written, deletes it if it has expired, and returns whether it exists.
    fn prepare(&mut self, key: &[u8]) -> Result<bool> {
        self.permit(Right::Write, key)?;
        let Some((value, written)) = self.store().typed(key) else { return Ok(false) };
        // Every node hashes a string that is replaced. One of this entry is paid for already.
        if let (Typed::String(value), Target::Write(.., index)) = (value, &self.target) {
            self.visit(value.len())?;
            self.count_changes(if written == *index { 0 } else { value.len() / CHANGE_BYTES })?;
        }
        let has_expired = self.has_expired(key)?;
        if has_expired {
            self.record(key, Effect::Expire, 1)?;
        }
        Ok(!has_expired)
    }

    fn count_changes(&self, changes: usize) -> std::result::Result<(), Halt> {
        let budget = self.budget.get();
        let changes =
            budget.changes.checked_sub(changes).ok_or(Halt::Exhausted("makes too many changes"))?;
        self.budget.set(Budget { changes, ..budget });
        Ok(())
    }

    /// Applies an effect to the store, and adds it to the entry. It counts as so many `changes`.
    fn record(&mut self, key: &[u8], effect: Effect<'_>, changes: usize) -> Result<()> {
        // The first change of a removal is counted when the call ends.
        let is_removal = matches!(effect, Effect::RemoveFields { .. });
        self.count_changes(changes - usize::from(is_removal))?;
        self.spend(EFFECT_STEPS)?;
        let Target::Write(store, log, index) = &mut self.target else {
            return Err(Stop::error("Write commands are not allowed from read-only scripts."));
        };
        let logged = log.len();
        log.push(key, effect);
        if is_removal {
            self.removals.add(log.len() - logged);
        }
        if !self.removals.may_fit(log) {
            return Err(TOO_MANY_BYTES.into());
        }
        store.apply_effect(key, effect, *index);
        Ok(())
    }
}
