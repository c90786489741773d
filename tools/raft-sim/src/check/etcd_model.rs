//! A model of etcd, for the requests that simulated clients send. It shares no code with the executor.
//!
//! `revisions.rs` replays the committed log. For each request that a client has made, it builds a [`Model`] of
//! the keys at that point of the log, and calls [`Model::check`] with the answer that the client got.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_commands::etcd::messages::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use raft_commands::etcd::problem::{
    COMPACTED, FUTURE_REVISION, LEASE_NOT_FOUND, NO_SPACE, Problem,
};
use raft_commands::etcd::{Answer, Request};

use super::revisions::same;

pub(super) type Keys = BTreeMap<Bytes, KeyValue>;

/// The state in which one request runs.
pub(super) struct Model<'a> {
    /// The present keys. The request's writes change them.
    pub(super) keys: Keys,
    /// The present revision: the index of a write's entry, or of the entry after which a read is answered.
    pub(super) revision: i64,
    /// The keys at each revision, from 0 on.
    pub(super) states: &'a [Keys],
    /// Tells whether the lease with a given id exists.
    pub(super) is_open: &'a dyn Fn(i64) -> bool,
    /// Whether a leader's volume may be too small for more data.
    pub(super) may_lack_space: bool,
}

impl Model<'_> {
    /// Runs a request on the model, and compares the result with the answer that a client got.
    pub(super) fn check(&mut self, request: &Request, answer: &Answer) -> Result<(), String> {
        // Both sides of the comparison are an error, a transaction's response, or `None` for a compaction.
        let found = answer.clone().checked().map(|answer| answer.txn.map(without_headers));
        let operations = request.txn.iter().flat_map(TxnRequest::operations);
        let ranges = operations.filter_map(|operation| operation.request_range.as_ref());
        let mut revisions = ranges.map(|range| range.revision);
        // Revision 0 means the present.
        let past_revision = revisions.find(|revision| (1..self.revision).contains(revision));
        // A node may drop any revision but the latest, whether or not a client has compacted it.
        let may_be_compacted = request.compaction.is_some() || past_revision.is_some();
        if found == Err(COMPACTED) && may_be_compacted {
            return Ok(());
        }
        let before = self.keys.clone();
        // A missing lease needs no rollback: clients place a put with a lease first in its transaction, so
        // nothing has changed yet if that put fails.
        let expected = request.txn.as_ref().map(|txn| self.txn(txn)).transpose();
        if found == Err(NO_SPACE) && self.may_lack_space && self.has_grown_since(&before) {
            crate::world::journal::mark_case("refuses a put of etcd for lack of space");
            self.keys = before;
            return Ok(());
        }
        let what = match past_revision {
            Some(revision) => format!("a read at revision {revision}"),
            None => "an answer".to_owned(),
        };
        same(&what, &found, &expected)
    }

    /// Whether a key is new or has a longer value. No other write may be refused for lack of space.
    fn has_grown_since(&self, before: &Keys) -> bool {
        let has_grown = |new: &KeyValue| {
            before.get(&new.key).is_none_or(|old| new.value.len() > old.value.len())
        };
        self.keys.values().any(has_grown)
    }

    /// Runs a transaction. The only comparison that clients send is "`mod_revision` equals". As in etcd,
    /// that of an absent key is 0.
    fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, Problem> {
        let mod_revision_of = |key| self.keys.get::<Bytes>(key).map_or(0, |kv| kv.mod_revision);
        let succeeded =
            txn.compare.iter().all(|compare| mod_revision_of(&compare.key) == compare.mod_revision);
        let operations = if succeeded { &txn.success } else { &txn.failure };
        let responses = operations
            .iter()
            .map(|operation| self.operation(operation))
            .collect::<Result<_, _>>()?;
        Ok(TxnResponse { header: None, succeeded, responses })
    }

    /// Runs one operation of a transaction. It has exactly one of the three kinds of request.
    fn operation(&mut self, operation: &RequestOp) -> Result<ResponseOp, Problem> {
        let RequestOp { request_range, request_put, request_delete_range, .. } = operation;
        Ok(ResponseOp {
            response_range: request_range.as_ref().map(|range| self.range(range)).transpose()?,
            response_put: request_put.as_ref().map(|put| self.put(put)).transpose()?,
            response_delete_range: request_delete_range.as_ref().map(|delete| self.delete(delete)),
            response_txn: None,
        })
    }

    fn range(&self, range: &RangeRequest) -> Result<RangeResponse, Problem> {
        let keys = match range.revision {
            0 => &self.keys,
            revision => self.states.get(revision as usize).ok_or(FUTURE_REVISION)?,
        };
        let all = keys.values().filter(|kv| is_within(&kv.key, &range.key, &range.range_end));
        let count = all.clone().count();
        let limit = if range.limit == 0 { count } else { range.limit as usize };
        let kvs = all.take(limit).cloned().collect();
        Ok(RangeResponse { header: None, kvs, more: count > limit, count: count as i64 })
    }

    fn put(&mut self, put: &PutRequest) -> Result<PutResponse, Problem> {
        if put.lease != 0 && !(self.is_open)(put.lease) {
            return Err(LEASE_NOT_FOUND);
        }
        let old = self.keys.get(&put.key);
        let mod_revision = self.revision;
        let new = KeyValue {
            key: put.key.clone(),
            create_revision: old.map_or(mod_revision, |old| old.create_revision),
            mod_revision,
            version: old.map_or(1, |old| old.version + 1),
            value: put.value.clone(),
            lease: put.lease,
        };
        let replaced = self.keys.insert(put.key.clone(), new);
        let prev_kv = if put.prev_kv { replaced } else { None };
        Ok(PutResponse { header: None, prev_kv })
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let is_deleted = |key: &[u8]| is_within(key, &delete.key, &delete.range_end);
        let old: Vec<_> = self.keys.values().filter(|kv| is_deleted(&kv.key)).cloned().collect();
        self.keys.retain(|key, _| !is_deleted(key));
        let deleted = old.len() as i64;
        let prev_kvs = if delete.prev_kv { old } else { Vec::new() };
        DeleteRangeResponse { header: None, deleted, prev_kvs }
    }
}

/// Whether a key is in the range that a request gives as `key` (here `first`) and `range_end`. An empty end
/// means a single key, and a zero byte means all keys from `first` on.
pub(super) fn is_within(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == first,
        [0] => key >= first,
        _ => (first..end).contains(&key),
    }
}

/// Removes the headers of the responses within a transaction, which the model doesn't make.
fn without_headers(mut txn: TxnResponse) -> TxnResponse {
    for response in &mut txn.responses {
        if let Some(range) = &mut response.response_range {
            range.header = None;
        }
        if let Some(put) = &mut response.response_put {
            put.header = None;
        }
        if let Some(delete) = &mut response.response_delete_range {
            delete.header = None;
        }
    }
    txn
}
