//! Evaluates transactions on what was read of the store. There is no I/O here.
//!
//! The store then makes the changes if nothing that the evaluation has looked at is different by then.

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;

use raft_node::kv::KeyRange;

use super::fields::Long;
use super::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, Headed, Header,
    KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp,
    TxnRequest, TxnResponse,
};
use super::problem::{COMPACTED, FUTURE_REVISION, KEY_NOT_FOUND, Problem};
use super::range::{self, range_of};

/// Keys by their names, as they were at one moment.
pub(super) type Keys = BTreeMap<Vec<u8>, KeyValue>;

/// What happens to each key that changes.
pub(super) type Changes = BTreeMap<Vec<u8>, Change>;

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Change {
    /// It is written, and belongs to the lease in its new state, if there is one.
    Put(KeyValue),
    /// It is written, and lives as long as before.
    Replace(KeyValue),
    Delete,
}

impl Change {
    /// What the key is then.
    fn now(&self) -> Option<&KeyValue> {
        match self {
            Change::Put(now) | Change::Replace(now) => Some(now),
            Change::Delete => None,
        }
    }
}

/// What a transaction does.
#[derive(Debug)]
pub(super) struct Evaluated {
    pub(super) response: Headed<TxnResponse>,
    pub(super) changes: Changes,
    /// The ranges on which the response and the changes depend.
    pub(super) seen: HashSet<KeyRange>,
}

/// Evaluates a transaction that was [checked](super::check). `keys` has all that are in its
/// [`ranges`], as of `revision`. Its changes get the revision `next`.
pub(super) fn evaluate(
    txn: &TxnRequest,
    keys: &Keys,
    revision: Long,
    next: Long,
) -> Result<Evaluated, Problem> {
    let mut draft = Draft { keys, revision, next, changes: BTreeMap::new(), seen: HashSet::new() };
    // All comparisons are made before the first change, as in etcd.
    let plan = draft.plan(txn);
    let response = draft.carry_out(&plan).map(|body| draft.headed(body))?;
    Ok(Evaluated { response, changes: draft.changes, seen: draft.seen })
}

/// The ranges that a transaction may look at.
pub(super) fn ranges(txn: &TxnRequest) -> HashSet<KeyRange> {
    let mut ranges = HashSet::new();
    for txn in with_nested(txn) {
        ranges.extend(txn.compare.iter().map(|it| range_of(&it.key, &it.range_end)));
        for operation in txn.success.iter().chain(&txn.failure) {
            if let Some(range) = &operation.request_range {
                ranges.insert(range_of(&range.key, &range.range_end));
            } else if let Some(put) = &operation.request_put {
                ranges.insert(KeyRange::key(&put.key.0));
            } else if let Some(delete) = &operation.request_delete_range {
                ranges.insert(range_of(&delete.key, &delete.range_end));
            }
        }
    }
    ranges
}

/// The leases to which a transaction may give keys.
pub(super) fn leases(txn: &TxnRequest) -> HashSet<Long> {
    let transactions = with_nested(txn).into_iter();
    let operations = transactions.flat_map(|txn| txn.success.iter().chain(&txn.failure));
    let leases = operations.filter_map(|it| it.request_put.as_ref()).map(|put| put.lease);
    leases.filter(|lease| lease.0 != 0).collect()
}

/// A transaction and all within it.
fn with_nested(txn: &TxnRequest) -> Vec<&TxnRequest> {
    let operations = txn.success.iter().chain(&txn.failure);
    let nested = operations.filter_map(|operation| operation.request_txn.as_deref());
    let mut all = vec![txn];
    all.extend(nested.flat_map(with_nested));
    all
}

/// Which operations a transaction carries out.
struct Plan<'a> {
    succeeded: bool,
    operations: &'a [RequestOp],
    /// The plans of the transactions among the operations, in order.
    nested: Vec<Plan<'a>>,
}

struct Draft<'a> {
    keys: &'a Keys,
    revision: Long,
    next: Long,
    changes: Changes,
    seen: HashSet<KeyRange>,
}

impl Draft<'_> {
    fn plan<'t>(&mut self, txn: &'t TxnRequest) -> Plan<'t> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let operations = if succeeded { &txn.success } else { &txn.failure };
        let nested = operations.iter().filter_map(|operation| operation.request_txn.as_deref());
        Plan { succeeded, operations, nested: nested.map(|txn| self.plan(txn)).collect() }
    }

    /// Whether a comparison holds for all keys of its range, or for an absent one if there are none.
    fn holds(&mut self, compare: &Compare) -> bool {
        let range = range_of(&compare.key, &compare.range_end);
        let found = within(self.keys, &range);
        self.seen.insert(range);
        match &found[..] {
            // An absent key has no value, not an empty one.
            [] if compare.target.0 == CompareTarget::Value => false,
            [] => relates(compare, &KeyValue::default()),
            found => found.iter().all(|it| relates(compare, it)),
        }
    }

    fn carry_out(&mut self, plan: &Plan<'_>) -> Result<TxnResponse, Problem> {
        let mut nested = plan.nested.iter();
        let mut responses = Vec::with_capacity(plan.operations.len());
        for operation in plan.operations {
            responses.push(if let Some(range) = &operation.request_range {
                ResponseOp::Range(self.range(range)?)
            } else if let Some(put) = &operation.request_put {
                ResponseOp::Put(self.put(put)?)
            } else if let Some(delete) = &operation.request_delete_range {
                ResponseOp::DeleteRange(self.delete(delete))
            } else {
                let plan = nested.next().expect("every other operation is a transaction");
                // Nested answers have an empty header.
                ResponseOp::Txn(Headed { header: Header::default(), body: self.carry_out(plan)? })
            });
        }
        Ok(TxnResponse { succeeded: plan.succeeded, responses })
    }

    fn range(&mut self, request: &RangeRequest) -> Result<Headed<RangeResponse>, Problem> {
        check_revision(request.revision, self.revision)?;
        let range = range_of(&request.key, &request.range_end);
        let found = self.present(&range);
        let count = found.len();
        let answer = range::answer(request, found, count);
        self.seen.insert(range);
        Ok(self.headed(answer))
    }

    fn put(&mut self, request: &PutRequest) -> Result<Headed<PutResponse>, Problem> {
        let previous = self.keys.get(&request.key.0);
        let depends = request.prev_kv || request.ignore_value || request.ignore_lease;
        if depends {
            self.seen.insert(KeyRange::key(&request.key.0));
        }
        if previous.is_none() && (request.ignore_value || request.ignore_lease) {
            return Err(KEY_NOT_FOUND);
        }
        let before = previous.cloned().unwrap_or_default();
        let now = KeyValue {
            key: request.key.clone(),
            create_revision: previous.map_or(self.next, |it| it.create_revision),
            mod_revision: self.next,
            version: Long(before.version.0 + 1),
            value: if request.ignore_value { before.value } else { request.value.clone() },
            lease: if request.ignore_lease { before.lease } else { request.lease },
        };
        let change = if request.ignore_lease { Change::Replace } else { Change::Put };
        self.changes.insert(request.key.0.clone(), change(now));
        let prev_kv = previous.filter(|_| request.prev_kv).cloned();
        Ok(self.headed(PutResponse { prev_kv }))
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> Headed<DeleteRangeResponse> {
        let range = range_of(&request.key, &request.range_end);
        let found: Vec<KeyValue> = self.present(&range).into_iter().cloned().collect();
        self.seen.insert(range);
        self.changes.extend(found.iter().map(|it| (it.key.0.clone(), Change::Delete)));
        let deleted = Long::of(found.len() as u64);
        let prev_kvs = if request.prev_kv { found } else { Vec::new() };
        self.headed(DeleteRangeResponse { deleted, prev_kvs })
    }

    /// The keys of a range after the changes so far, in order.
    fn present(&self, range: &KeyRange) -> Vec<&KeyValue> {
        let before = within(self.keys, range).into_iter();
        let is_unchanged = |it: &&KeyValue| !self.changes.contains_key(&it.key.0);
        let changed = self.changes.iter().filter(|(key, _)| range.contains(key));
        let mut present: Vec<&KeyValue> =
            before.filter(is_unchanged).chain(changed.filter_map(|(_, it)| it.now())).collect();
        present.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        present
    }

    fn headed<T>(&self, body: T) -> Headed<T> {
        let revision = if self.changes.is_empty() { self.revision } else { self.next };
        Headed { header: Header { revision, ..Header::default() }, body }
    }
}

/// The keys of a range, in order.
pub(super) fn within<'a>(keys: &'a Keys, range: &KeyRange) -> Vec<&'a KeyValue> {
    // The map doesn't take a range that ends before it begins.
    if range.to().is_some_and(|to| to <= range.from()) {
        return Vec::new();
    }
    let end = range.to().map_or(Bound::Unbounded, Bound::Excluded);
    keys.range::<[u8], _>((Bound::Included(range.from()), end)).map(|(_, it)| it).collect()
}

/// Refuses to show the past: only the present is known.
pub(super) fn check_revision(wanted: Long, present: Long) -> Result<(), Problem> {
    match wanted {
        Long(..=0) => Ok(()),
        wanted if wanted == present => Ok(()),
        wanted if wanted > present => Err(FUTURE_REVISION),
        _ => Err(COMPACTED),
    }
}

fn relates(compare: &Compare, found: &KeyValue) -> bool {
    let order = match compare.target.0 {
        CompareTarget::Version => found.version.cmp(&compare.version),
        CompareTarget::Create => found.create_revision.cmp(&compare.create_revision),
        CompareTarget::Mod => found.mod_revision.cmp(&compare.mod_revision),
        CompareTarget::Value => found.value.cmp(&compare.value),
        CompareTarget::Lease => found.lease.cmp(&compare.lease),
    };
    match compare.result.0 {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
    }
}
