//! Runs etcd's transactions and compactions on the store. A client's plain `Range`, `Put` or `DeleteRange` arrives
//! as a transaction, too, and is called *lone*.
//!
//! A transaction has three phases:
//!
//! 1. *Plan*: evaluate all comparisons, also the nested ones, and so choose the operations.
//! 2. *Check* the keys and leases that the chosen puts need, and the revisions that the ranges ask for.
//! 3. *Carry out* the operations in order. Each change is an [`Effect`]. It is applied to the store at once, and
//!    added to the [`EffectLog`], which becomes the entry. That entry's index is the new revision.
//!
//! A key is *hidden* if it has expired but is still stored. It counts as absent.

use raft_model::Index;
use raft_state::kv::effect::{EffectLog, MAX_EFFECT_BYTES};
use raft_state::kv::execution::PAGE_BYTES;
use raft_state::kv::{Effect, Expiration, KEY_BYTES, KeyEnd, KeyVersion, Store};
use raft_state::machine::state::Common;

use super::executor::Environment;
use super::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use super::problem::{
    COMPACTED, Code, FUTURE_REVISION, KEY_NOT_FOUND, LEASE_NOT_FOUND, NO_SPACE, Problem, TOO_LARGE,
};
use super::range::{BYTES_PER_STEP, Budget, Shown, present, range};
use super::{lease_of, range_of, session_name};

/// The most keys that one entry deletes. Applying it takes each node a few microseconds for each.
const MAX_DELETED_KEYS: usize = 100_000;

/// What the effect of a put takes in an entry beside its key and value.
const PUT_EFFECT_BYTES: usize = 64;

/// What the effect of a deletion takes in an entry beside its key.
const DELETE_EFFECT_BYTES: usize = 8;

/// The most bytes of a put that may use the memory that is reserved for locks and leases.
const LOCK_BYTES: u64 = 4 << 10;

/// The store that a transaction sees.
pub(super) enum Target<'a> {
    Read(&'a Store),
    /// The store that the transaction changes, its effects so far, and the limits on what it may add.
    Write(&'a mut Store, &'a mut EffectLog, &'a Environment),
}

/// A request under way. An operation that fails has changed nothing; the caller rolls back those before it.
pub(super) struct Run<'a> {
    pub(super) target: Target<'a>,
    /// The sessions and settings. For a write, `common.applied()` is already the entry that is being made.
    pub(super) common: &'a Common,
    pub(super) budget: Budget,
    /// Whether the client has sent a lone operation, and no transaction.
    pub(super) is_lone: bool,
    /// Set if a lone deletion has filled its entry or its memory, and has left keys for the next request.
    pub(super) is_partial: bool,
    /// How many keys all deletions of the request have found so far; see [`MAX_DELETED_KEYS`].
    pub(super) deleted_keys: usize,
}

/// The branch that a transaction's comparisons have chosen. As in etcd, all branches, also those of nested
/// transactions, are chosen before the first operation runs.
struct Plan<'a> {
    /// Whether all comparisons hold.
    succeeded: bool,
    operations: &'a [RequestOp],
    /// The plans of the transactions among the operations, in order.
    nested: Vec<Plan<'a>>,
}

impl Plan<'_> {
    /// Checks each operation, also those of nested transactions.
    fn check(&self, check: &impl Fn(&RequestOp) -> Result<(), Problem>) -> Result<(), Problem> {
        let mut nested = self.nested.iter();
        self.operations.iter().try_for_each(|operation| match operation.request_txn {
            Some(_) => nested.next().expect("each has its plan").check(check),
            None => check(operation),
        })
    }
}

impl Target<'_> {
    fn store(&self) -> &Store {
        match self {
            Target::Read(store) => store,
            Target::Write(store, ..) => store,
        }
    }

    fn logged_bytes(&self) -> usize {
        if let Target::Write(_, log, _) = self { log.len() } else { 0 }
    }
}

impl Run<'_> {
    /// Carries out a transaction that was [checked](super::check).
    pub(super) fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, Problem> {
        // As in etcd, all comparisons come first, then the errors of puts, then those of ranges.
        let plan = self.plan(txn)?;
        plan.check(&|operation| match &operation.request_put {
            Some(put) => self.check_put(put),
            None => Ok(()),
        })?;
        // The revision of the last compaction is still readable. One of 0 or less means the present one.
        let compacted = 1..self.target.store().journal.compacted.0.cast_signed();
        plan.check(&|operation| match &operation.request_range {
            Some(range) if range.revision > self.revision() => Err(FUTURE_REVISION),
            Some(range) if compacted.contains(&range.revision) => Err(COMPACTED),
            _ => Ok(()),
        })?;
        self.carry_out(&plan)
    }

    /// The revision that the transaction sees at this moment.
    ///
    /// A write sees the previous revision until its entry has changed something, and then that of its entry. An
    /// expiry counts as such a change: keys that expire with the entry are deleted before the transaction begins.
    pub(super) fn revision(&self) -> i64 {
        let applied = self.common.applied().index.0.cast_signed();
        match &self.target {
            Target::Write(store, log, _) if log.len() == 0 && !store.has_changes() => applied - 1,
            Target::Write(..) | Target::Read(_) => applied,
        }
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision(), ..ResponseHeader::default() })
    }

    fn plan<'t>(&mut self, txn: &'t TxnRequest) -> Result<Plan<'t>, Problem> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.holds(compare)?;
        }
        let operations = if succeeded { &txn.success } else { &txn.failure };
        // Each comparison and operation takes a look-up, even if it finds no key.
        self.budget.spend_steps(txn.compare.len() + operations.len())?;
        let nested = operations.iter().filter_map(|operation| operation.request_txn.as_ref());
        let nested = nested.map(|txn| self.plan(txn)).collect::<Result<_, _>>()?;
        Ok(Plan { succeeded, operations, nested })
    }

    /// Whether a comparison holds for all keys of its range, or for an absent one if there are none.
    fn holds(&mut self, compare: &Compare) -> Result<bool, Problem> {
        let range = range_of(&compare.key, &compare.range_end);
        let living = self.target.store().living(self.common);
        let (count, mut keys) = present(living, &range, &mut self.budget)?;
        let steps_per_key = 1 + compare.value.len() / BYTES_PER_STEP;
        self.budget.spend_steps(count * steps_per_key)?;
        Ok(match count {
            0 => holds_for_key(compare, None),
            _ => keys.all(|key| holds_for_key(compare, Some(key))),
        })
    }

    fn is_hidden(&self, key: &[u8]) -> bool {
        self.target.store().living(self.common).hides(key)
    }

    /// Checks that a put's lease exists, and also its key if the put is to keep the old value or lease.
    fn check_put(&self, put: &PutRequest) -> Result<(), Problem> {
        let needs_key = put.ignore_value || put.ignore_lease;
        let lacks_key = needs_key
            && (self.target.store().version_of(&put.key).is_none() || self.is_hidden(&put.key));
        let lacks_lease =
            put.lease != 0 && self.common.sessions.opened_at(&session_name(put.lease)).is_none();
        // If both are missing, etcd names the lease for a lone put, and the key in a transaction.
        if lacks_lease && (self.is_lone || !lacks_key) {
            return Err(LEASE_NOT_FOUND);
        }
        if lacks_key { Err(KEY_NOT_FOUND) } else { Ok(()) }
    }

    fn carry_out(&mut self, plan: &Plan<'_>) -> Result<TxnResponse, Problem> {
        let mut nested = plan.nested.iter();
        let mut responses = Vec::with_capacity(plan.operations.len());
        for operation in plan.operations {
            let mut response = ResponseOp::default();
            if let Some(request) = &operation.request_range {
                let living = self.target.store().living(self.common);
                let found = range(living, request, &mut self.budget)?;
                response.response_range = Some(RangeResponse { header: self.header(), ..found });
            } else if let Some(put) = &operation.request_put {
                response.response_put = Some(self.put(put)?);
            } else if let Some(delete) = &operation.request_delete_range {
                response.response_delete_range = Some(self.delete(delete)?);
            } else {
                let nested_plan = nested.next().expect("every other one is a transaction");
                let done = self.carry_out(nested_plan)?;
                // As in etcd, a nested transaction has an empty header.
                let header = Some(ResponseHeader::default());
                response.response_txn = Some(TxnResponse { header, ..done });
            }
            responses.push(response);
        }
        Ok(TxnResponse { header: None, succeeded: plan.succeeded, responses })
    }

    /// Writes a key. All checks come before the first effect, so a put that fails has changed nothing.
    fn put(&mut self, put: &PutRequest) -> Result<PutResponse, Problem> {
        let Target::Write(store, _, environment) = &self.target else {
            unreachable!("a read has no put");
        };
        let is_hidden = self.is_hidden(&put.key);
        let previous = store.version_of(&put.key).filter(|_| !is_hidden);
        let value = match previous {
            Some(previous) if put.ignore_value => previous.value.shared(),
            _ => put.value.clone(),
        };
        let logged_bytes =
            self.target.logged_bytes() + put.key.len() + value.len() + PUT_EFFECT_BYTES;
        if put.value.len() as u64 > environment.max_value_bytes || logged_bytes > MAX_EFFECT_BYTES {
            return Err(TOO_LARGE);
        }
        // In the store, a lease is a session, and a key with a lease ends with that session.
        let expiration = match previous {
            Some(previous) if put.ignore_lease => Expiration::of(previous.end),
            _ if put.lease != 0 => Expiration::of(KeyEnd::WithSession(&session_name(put.lease))),
            _ => None,
        };
        let end = expiration.as_ref().map_or(KeyEnd::Never, Expiration::key_end);
        // A lease holds a limited number of keys. A key that is attached to it already adds none.
        if let KeyEnd::WithSession(name) = end
            && previous.is_none_or(|previous| previous.end != end)
            && store.keys_of_session(name) >= self.common.max_keys_of(name)
        {
            return Err(NO_SPACE);
        }
        let has_lease = matches!(end, KeyEnd::WithSession(_));
        environment.check_memory(store, previous, (&put.key, &value), has_lease)?;
        let prev_kv = match previous {
            Some(previous) if put.prev_kv => Some(self.budget.show(previous, Shown::WithValue)?),
            _ => None,
        };
        self.budget.reserve(PAGE_BYTES)?;
        // Nothing can fail from here on.
        if is_hidden {
            // Delete the expired key first, so that the put creates a new one.
            self.apply(&put.key, Effect::Expire);
        }
        self.apply(&put.key, Effect::JournaledPut { value: &value, end });
        Ok(PutResponse { header: self.header(), prev_kv })
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Problem> {
        let found = self.keys_to_delete(request)?;
        for deleted in &found {
            self.apply(&deleted.key, Effect::JournaledDelete);
        }
        let deleted = found.len() as i64;
        let prev_kvs = if request.prev_kv { found } else { Vec::new() };
        Ok(DeleteRangeResponse { header: self.header(), deleted, prev_kvs })
    }

    /// All keys of the range, or as many as fit into the entry and the memory if the gate can ask again for the rest.
    fn keys_to_delete(&mut self, request: &DeleteRangeRequest) -> Result<Vec<KeyValue>, Problem> {
        let range = range_of(&request.key, &request.range_end);
        let shown = if request.prev_kv { Shown::WithValue } else { Shown::KeyOnly };
        let living = self.target.store().living(self.common);
        let (_, keys) = present(living, &range, &mut self.budget)?;
        // The gate repeats a lone deletion until all keys are gone. That won't do for a transaction, which must be
        // atomic, or with `prev_kv`, whose answer must have all keys.
        let may_be_partial = self.is_lone && !request.prev_kv;
        let mut found = Vec::new();
        let mut logged_bytes = self.target.logged_bytes();
        for key in keys {
            self.deleted_keys += 1;
            logged_bytes += key.key.len() + DELETE_EFFECT_BYTES;
            let is_entry_full =
                self.deleted_keys > MAX_DELETED_KEYS || logged_bytes > MAX_EFFECT_BYTES;
            let lacks_memory = self.budget.memory_for(key.key, 0) > self.budget.memory_bytes;
            if may_be_partial && (is_entry_full || (lacks_memory && !found.is_empty())) {
                self.is_partial = true;
                break;
            }
            if is_entry_full {
                let text = format!(
                    "a transaction, or a deletion with prev_kv, deletes at most {MAX_DELETED_KEYS} keys \
                     of 8 MB in all; nothing was deleted"
                );
                return Err(Problem::new(Code::ResourceExhausted, text));
            }
            self.budget.spend_steps(1)?;
            found.push(self.budget.show(key, shown)?);
        }
        Ok(found)
    }

    /// Makes the revisions before this one unreadable.
    pub(super) fn compact(&mut self, revision: i64) -> Result<(), Problem> {
        let compacted = self.target.store().journal.compacted.0.cast_signed();
        // `compacted` is 0 before the first compaction, so a request for 0 repeats none.
        let is_repeated = revision == compacted && revision != 0;
        if revision < compacted || is_repeated {
            return Err(COMPACTED);
        }
        if revision > self.revision() {
            return Err(FUTURE_REVISION);
        }
        // This effect has no key.
        self.apply(b"", Effect::Compact(Index(revision.cast_unsigned())));
        Ok(())
    }

    /// Logs an effect for the entry, and applies it to the store, so that later operations see it.
    fn apply(&mut self, key: &[u8], effect: Effect<'_>) {
        let Target::Write(store, log, _) = &mut self.target else {
            unreachable!("a read changes nothing");
        };
        log.push(key, effect);
        store.apply_effect(key, effect, self.common.applied().index);
    }
}

impl Environment {
    /// Refuses a put that would make the store larger than it may be.
    fn check_memory(
        &self,
        store: &Store,
        previous: Option<KeyVersion<'_>>,
        (key, value): (&[u8], &[u8]),
        has_lease: bool,
    ) -> Result<(), Problem> {
        let growth = match previous {
            Some(previous) => value.len().saturating_sub(previous.value.bytes().len()) as u64,
            None => (key.len() + value.len()) as u64 + KEY_BYTES,
        };
        // Locks must keep working when memory is short, so short values with a lease may use a reserve. So may
        // short values of existing keys, because the holder of a lock often updates such a record.
        let may_use_reserve = (has_lease || previous.is_some()) && value.len() as u64 <= LOCK_BYTES;
        let most = if may_use_reserve { self.max_bytes_for_locks } else { self.max_bytes };
        if growth == 0 || store.size() + growth <= most { Ok(()) } else { Err(NO_SPACE) }
    }
}

/// Whether a comparison holds for a key. An absent key has 0 as its version, revisions and lease.
fn holds_for_key(compare: &Compare, key: Option<KeyVersion<'_>>) -> bool {
    let number = |field: fn(KeyVersion<'_>) -> u64| key.map_or(0, field).cast_signed();
    let order = match compare.target() {
        CompareTarget::Version => number(|key| key.version).cmp(&compare.version),
        CompareTarget::Create => number(|key| key.created.0).cmp(&compare.create_revision),
        CompareTarget::Mod => number(|key| key.mod_index.0).cmp(&compare.mod_revision),
        CompareTarget::Lease => key.map_or(0, |key| lease_of(key.end)).cmp(&compare.lease),
        // An absent key has no value, not an empty one.
        CompareTarget::Value => match key {
            Some(key) => key.value.bytes().cmp(&compare.value),
            None => return false,
        },
    };
    match compare.result() {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
    }
}
