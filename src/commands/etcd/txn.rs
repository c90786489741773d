//! Runs etcd transactions and compactions on the store. A client's plain `Range`, `Put` or
//! `DeleteRange` also arrives as a transaction, and is called *standalone*.
//!
//! A transaction has three phases:
//!
//! 1. *Plan*: evaluate all comparisons, including nested ones, to choose the operations.
//! 2. *Check* the keys and leases that the chosen puts need, and the revisions that the ranges
//!    request.
//! 3. *Execute* the operations in order. Each write is an [`Effect`]. It is applied to the store
//!    immediately and added to the [`EffectLog`], which becomes the log entry. That entry's index
//!    is the new revision.
//!
//! A key is *hidden* if it has expired but is still stored. It counts as absent.

use raft_model::Index;
use raft_state::kv::effect::{EffectLog, MAX_EFFECT_BYTES};
use raft_state::kv::execution::PAGE_BYTES;
use raft_state::kv::{Effect, Expiry, KEY_OVERHEAD_BYTES, KeyVersion, OwnedExpiry, Store};
use raft_state::machine::state::CommonState;

use super::error::{
    COMPACTED, Code, EtcdError, FUTURE_REVISION, KEY_NOT_FOUND, LEASE_NOT_FOUND, NO_SPACE,
    REQUEST_TOO_LARGE,
};
use super::executor::WriteLimits;
use super::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use super::range::{BYTES_PER_STEP, Budget, Projection, current_keys, read_range};
use super::{attached_lease_id, lease_session_name, to_key_range};

/// The maximum number of keys that one entry deletes. Each key takes every node a few microseconds
/// to delete.
const MAX_DELETED_KEYS: usize = 100_000;

/// The number of keys per entry for a deletion that can't be atomic anyway. The event loops of all
/// nodes apply an entry at the same time, so a long one could cost the leader its quorum.
const KEYS_PER_PARTIAL_DELETE: usize = 8192;

/// The encoded size of a put effect, excluding its key and value.
const PUT_EFFECT_BYTES: usize = 64;

/// The encoded size of a delete effect, excluding its key.
const DELETE_EFFECT_BYTES: usize = 8;

/// The maximum value length of a put that may use the memory reserved for locks and leases.
const MAX_LOCK_VALUE_BYTES: u64 = 4 << 10;

/// A transaction's read-only or mutable access to the store.
pub(super) enum StoreAccess<'a> {
    Read(&'a Store),
    /// The store, the transaction's effects so far, and the limits on what it may add.
    Write(&'a mut Store, &'a mut EffectLog, &'a WriteLimits),
}

/// Executes one request. A failed operation changes nothing; the caller rolls back the operations
/// before it.
pub(super) struct TxnExecutor<'a> {
    pub(super) access: StoreAccess<'a>,
    /// The sessions and settings. For a write, `common.applied()` already refers to the entry being
    /// built.
    pub(super) common: &'a CommonState,
    /// The work, response bytes and memory that the request may still use. Work is counted in
    /// *steps*, each the cost of visiting one key.
    pub(super) budget: Budget,
    /// Whether the client sent a single operation rather than a transaction.
    pub(super) is_standalone: bool,
    /// See [`Request::is_continuation`](super::Request).
    pub(super) is_continuation: bool,
    /// Set if a standalone deletion reached the entry or memory limit, and left keys for the next
    /// request.
    pub(super) is_partial: bool,
    /// The number of keys matched so far by the request's deletions; see [`MAX_DELETED_KEYS`].
    pub(super) deleted_key_count: usize,
}

/// The branch chosen by a transaction's comparisons. As in etcd, all branches, including those of
/// nested transactions, are chosen before the first operation runs.
struct TxnPlan<'a> {
    /// Whether all comparisons hold.
    succeeded: bool,
    operations: &'a [RequestOp],
    /// The plans of the nested transactions in `operations`, in order.
    nested: Vec<TxnPlan<'a>>,
}

impl TxnPlan<'_> {
    /// Calls `check` on each operation, including those of nested transactions.
    fn check_each(
        &self,
        check: &impl Fn(&RequestOp) -> Result<(), EtcdError>,
    ) -> Result<(), EtcdError> {
        let mut nested = self.nested.iter();
        self.operations.iter().try_for_each(|operation| match operation.request_txn {
            Some(_) => {
                nested.next().expect("every nested transaction has a plan").check_each(check)
            }
            None => check(operation),
        })
    }
}

impl StoreAccess<'_> {
    fn store(&self) -> &Store {
        match self {
            StoreAccess::Read(store) => store,
            StoreAccess::Write(store, ..) => store,
        }
    }

    fn logged_bytes(&self) -> usize {
        if let StoreAccess::Write(_, log, _) = self { log.len() } else { 0 }
    }
}

impl TxnExecutor<'_> {
    /// Executes a transaction that has passed the checks of the `validation` module.
    pub(super) fn execute_txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, EtcdError> {
        // As in etcd, comparisons are evaluated first, then puts are checked, then ranges.
        let plan = self.plan(txn)?;
        plan.check_each(&|operation| match &operation.request_put {
            Some(put) => self.check_put(put),
            None => Ok(()),
        })?;
        // The revision of the last compaction is still readable. A revision of 0 or less means the
        // current one.
        let compacted_revisions = 1..self.access.store().journal.compact_revision.0.cast_signed();
        plan.check_each(&|operation| match &operation.request_range {
            Some(range) if range.revision > self.revision() => Err(FUTURE_REVISION),
            Some(range) if compacted_revisions.contains(&range.revision) => Err(COMPACTED),
            _ => Ok(()),
        })?;
        self.execute_plan(&plan)
    }

    /// Returns the revision that the transaction currently sees.
    ///
    /// A write sees the previous revision until its entry has changed something, and the entry's
    /// revision from then on. An expiry counts as such a change: keys that expire with the entry
    /// are deleted before the transaction starts.
    pub(super) fn revision(&self) -> i64 {
        let applied_index = self.common.applied().index.0.cast_signed();
        match &self.access {
            StoreAccess::Write(store, log, _) if log.len() == 0 && !store.has_changes() => {
                applied_index - 1
            }
            StoreAccess::Write(..) | StoreAccess::Read(_) => applied_index,
        }
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision(), ..ResponseHeader::default() })
    }

    fn plan<'t>(&mut self, txn: &'t TxnRequest) -> Result<TxnPlan<'t>, EtcdError> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.evaluate_compare(compare)?;
        }
        let operations = if succeeded { &txn.success } else { &txn.failure };
        // Each comparison and operation costs a lookup, even if it finds no key.
        self.budget.charge_steps(txn.compare.len() + operations.len())?;
        let nested = operations.iter().filter_map(|operation| operation.request_txn.as_ref());
        let nested = nested.map(|txn| self.plan(txn)).collect::<Result<_, _>>()?;
        Ok(TxnPlan { succeeded, operations, nested })
    }

    /// Whether a comparison holds for all keys in its range. An empty range is compared like an
    /// absent key.
    fn evaluate_compare(&mut self, compare: &Compare) -> Result<bool, EtcdError> {
        let range = to_key_range(&compare.key, &compare.range_end);
        let live_view = self.access.store().live_view(self.common);
        let (count, mut keys) = current_keys(live_view, &range, &mut self.budget)?;
        let steps_per_key = 1 + compare.value.len() / BYTES_PER_STEP;
        self.budget.charge_steps(count * steps_per_key)?;
        if count == 0 {
            return Ok(compare_key(compare, None));
        }
        // A collection looks like an empty value, which must not be the reason to replace it.
        let compares_collection = |key: &KeyVersion<'_>| {
            compare.target() == CompareTarget::Value && key.value.as_map().is_some()
        };
        match keys.find(|key| !compare_key(compare, Some(*key)) || compares_collection(key)) {
            Some(key) if compare_key(compare, Some(key)) => Err(EtcdError::new(
                Code::InvalidArgument,
                "the key holds a Redis collection, which has no value to compare",
            )),
            mismatch => Ok(mismatch.is_none()),
        }
    }

    fn is_hidden(&self, key: &[u8]) -> bool {
        self.access.store().live_view(self.common).is_hidden(key)
    }

    /// Checks that a put's lease exists. If the put keeps the old value or lease, the key must
    /// exist too.
    fn check_put(&self, put: &PutRequest) -> Result<(), EtcdError> {
        let needs_key = put.ignore_value || put.ignore_lease;
        let is_key_missing = needs_key
            && (self.access.store().key_version(&put.key).is_none() || self.is_hidden(&put.key));
        let is_lease_missing = put.lease != 0
            && self.common.sessions.opened_at(&lease_session_name(put.lease)).is_none();
        // If both are missing, etcd reports the lease for a standalone put, and the key in a
        // transaction.
        if is_lease_missing && (self.is_standalone || !is_key_missing) {
            return Err(LEASE_NOT_FOUND);
        }
        if is_key_missing { Err(KEY_NOT_FOUND) } else { Ok(()) }
    }

    fn execute_plan(&mut self, plan: &TxnPlan<'_>) -> Result<TxnResponse, EtcdError> {
        let mut nested = plan.nested.iter();
        let mut responses = Vec::with_capacity(plan.operations.len());
        for operation in plan.operations {
            let mut response = ResponseOp::default();
            if let Some(request) = &operation.request_range {
                let live_view = self.access.store().live_view(self.common);
                let range_response = read_range(live_view, request, &mut self.budget)?;
                response.response_range =
                    Some(RangeResponse { header: self.header(), ..range_response });
            } else if let Some(put) = &operation.request_put {
                response.response_put = Some(self.put(put)?);
            } else if let Some(delete) = &operation.request_delete_range {
                response.response_delete_range = Some(self.delete(delete)?);
            } else {
                let nested_plan = nested.next().expect("every nested transaction has a plan");
                let txn_response = self.execute_plan(nested_plan)?;
                // As in etcd, a nested transaction has an empty header.
                let header = Some(ResponseHeader::default());
                response.response_txn = Some(TxnResponse { header, ..txn_response });
            }
            responses.push(response);
        }
        Ok(TxnResponse { header: None, succeeded: plan.succeeded, responses })
    }

    /// Writes a key. All checks come before the first effect, so a put that fails has changed nothing.
    fn put(&mut self, put: &PutRequest) -> Result<PutResponse, EtcdError> {
        let StoreAccess::Write(store, _, limits) = &self.access else {
            unreachable!("a read-only request contains no put");
        };
        let is_hidden = self.is_hidden(&put.key);
        let previous = store.key_version(&put.key).filter(|_| !is_hidden);
        let value = match previous {
            Some(previous) if put.ignore_value => previous.value.to_shared_bytes(),
            _ => put.value.clone(),
        };
        let logged_bytes =
            self.access.logged_bytes() + put.key.len() + value.len() + PUT_EFFECT_BYTES;
        if put.value.len() as u64 > limits.max_value_bytes || logged_bytes > MAX_EFFECT_BYTES {
            return Err(REQUEST_TOO_LARGE);
        }
        // In the store, a lease is a session, and a key with a lease expires with that session.
        let owned_expiry = match previous {
            Some(previous) if put.ignore_lease => OwnedExpiry::from_expiry(previous.expiry),
            _ if put.lease != 0 => {
                OwnedExpiry::from_expiry(Expiry::WithSession(&lease_session_name(put.lease)))
            }
            _ => None,
        };
        let expiry = owned_expiry.as_ref().map_or(Expiry::Never, OwnedExpiry::as_expiry);
        // A lease holds a limited number of keys. A key that is already attached to it doesn't
        // count again.
        if let Expiry::WithSession(name) = expiry
            && previous.is_none_or(|previous| previous.expiry != expiry)
            && store.session_key_count(name) >= self.common.max_session_keys(name)
        {
            return Err(NO_SPACE);
        }
        let has_lease = matches!(expiry, Expiry::WithSession(_));
        limits.check_growth(store, previous, (&put.key, &value), has_lease)?;
        let prev_kv = match previous {
            Some(previous) if put.prev_kv => {
                Some(self.budget.build_key_value(previous, Projection::WithValue)?)
            }
            _ => None,
        };
        // The request runs on a clone of the store, so the write may copy the page that holds the
        // key.
        self.budget.reserve(PAGE_BYTES)?;
        // Nothing can fail from here on.
        if is_hidden {
            // Delete the expired key first, so that the put creates a new one.
            self.apply_effect(&put.key, Effect::Expire);
        }
        self.apply_effect(&put.key, Effect::JournaledPut { value: &value, expiry });
        Ok(PutResponse { header: self.header(), prev_kv })
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, EtcdError> {
        let kvs = self.keys_to_delete(request)?;
        for kv in &kvs {
            self.apply_effect(&kv.key, Effect::JournaledDelete);
        }
        let deleted = kvs.len() as i64;
        let prev_kvs = if request.prev_kv { kvs } else { Vec::new() };
        Ok(DeleteRangeResponse { header: self.header(), deleted, prev_kvs })
    }

    /// Returns all keys in the range. If the gate can repeat the request for the rest, returns only
    /// as many keys as fit into the entry and the memory budget.
    fn keys_to_delete(&mut self, request: &DeleteRangeRequest) -> Result<Vec<KeyValue>, EtcdError> {
        let range = to_key_range(&request.key, &request.range_end);
        let projection = if request.prev_kv { Projection::WithValue } else { Projection::KeyOnly };
        let live_view = self.access.store().live_view(self.common);
        let (key_count, keys) = current_keys(live_view, &range, &mut self.budget)?;
        // The gate repeats a standalone deletion until all keys are gone. That doesn't work for a
        // transaction, which must be atomic, or with `prev_kv`, where the response must contain all
        // keys.
        let may_be_partial = self.is_standalone && !request.prev_kv;
        let is_stepwise = may_be_partial && (self.is_continuation || key_count > MAX_DELETED_KEYS);
        let max_keys = if is_stepwise { KEYS_PER_PARTIAL_DELETE } else { MAX_DELETED_KEYS };
        let mut kvs = Vec::new();
        let mut logged_bytes = self.access.logged_bytes();
        for key in keys {
            self.deleted_key_count += 1;
            logged_bytes += key.key.len() + DELETE_EFFECT_BYTES;
            let is_entry_full =
                self.deleted_key_count > max_keys || logged_bytes > MAX_EFFECT_BYTES;
            let is_out_of_memory = self.budget.memory_cost(key.key, 0) > self.budget.memory_bytes;
            if may_be_partial && (is_entry_full || (is_out_of_memory && !kvs.is_empty())) {
                self.is_partial = true;
                break;
            }
            if is_entry_full {
                let message = format!(
                    "a transaction, or a deletion with prev_kv, deletes at most \
                     {MAX_DELETED_KEYS} keys of 8 MB in all; nothing was deleted"
                );
                return Err(EtcdError::new(Code::ResourceExhausted, message));
            }
            self.budget.charge_steps(1)?;
            kvs.push(self.budget.build_key_value(key, projection)?);
        }
        Ok(kvs)
    }

    /// Makes the revisions before `revision` unreadable.
    pub(super) fn compact(&mut self, revision: i64) -> Result<(), EtcdError> {
        let compact_revision = self.access.store().journal.compact_revision.0.cast_signed();
        // `compact_revision` is 0 before the first compaction, so a request for revision 0 is not a
        // repeat.
        let is_repeated = revision == compact_revision && revision != 0;
        if revision < compact_revision || is_repeated {
            return Err(COMPACTED);
        }
        if revision > self.revision() {
            return Err(FUTURE_REVISION);
        }
        // This effect has no key.
        self.apply_effect(b"", Effect::Compact(Index(revision.cast_unsigned())));
        Ok(())
    }

    /// Logs an effect for the entry, and applies it to the store, so that later operations see it.
    fn apply_effect(&mut self, key: &[u8], effect: Effect<'_>) {
        let StoreAccess::Write(store, log, _) = &mut self.access else {
            unreachable!("a read-only request has no effects");
        };
        log.push(key, effect);
        store.apply_effect(key, effect, self.common.applied().index);
    }
}

impl WriteLimits {
    /// Rejects a put that would grow the store beyond its size limit.
    fn check_growth(
        &self,
        store: &Store,
        previous: Option<KeyVersion<'_>>,
        (key, value): (&[u8], &[u8]),
        has_lease: bool,
    ) -> Result<(), EtcdError> {
        let added_bytes = match previous {
            Some(previous) => value.len().saturating_sub(previous.value.bytes().len()) as u64,
            None => (key.len() + value.len()) as u64 + KEY_OVERHEAD_BYTES,
        };
        // Locks must keep working when memory is short, so short values with a lease may use a reserve. So may
        // short values of existing keys, because the holder of a lock often updates such a record.
        let may_use_reserve =
            (has_lease || previous.is_some()) && value.len() as u64 <= MAX_LOCK_VALUE_BYTES;
        let max_bytes = if may_use_reserve { self.max_bytes_for_locks } else { self.max_bytes };
        if added_bytes == 0 || store.memory_usage() + added_bytes <= max_bytes {
            Ok(())
        } else {
            Err(NO_SPACE)
        }
    }
}

/// Whether a comparison holds for a key. An absent key has 0 as its version, revisions and lease.
fn compare_key(compare: &Compare, key: Option<KeyVersion<'_>>) -> bool {
    let field_value = |field: fn(KeyVersion<'_>) -> u64| key.map_or(0, field).cast_signed();
    let ordering = match compare.target() {
        CompareTarget::Version => field_value(|key| key.version).cmp(&compare.version),
        CompareTarget::Create => {
            field_value(|key| key.create_index.0).cmp(&compare.create_revision)
        }
        CompareTarget::Mod => field_value(|key| key.mod_index.0).cmp(&compare.mod_revision),
        CompareTarget::Lease => {
            key.map_or(0, |key| attached_lease_id(key.expiry)).cmp(&compare.lease)
        }
        // An absent key has no value, not an empty one.
        CompareTarget::Value => match key {
            Some(key) => key.value.bytes().cmp(&compare.value),
            None => return false,
        },
    };
    match compare.result() {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::NotEqual => ordering.is_ne(),
    }
}
