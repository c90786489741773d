//! A reference model of etcd, covering the requests that simulated clients send. It shares no code
//! with the node's implementation of these requests.
//!
//! `etcd_history.rs` replays the committed log. For each client request, it builds an [`EtcdModel`]
//! of the keys at that point in the log, and calls [`EtcdModel::check`] with the response that the
//! client received.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_commands::etcd::error::{
    COMPACTED, EtcdError, FUTURE_REVISION, LEASE_NOT_FOUND, NO_SPACE,
};
use raft_commands::etcd::messages::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use raft_commands::etcd::{EtcdResponse, Request};

use super::etcd_history::check_equal;

pub(super) type KeyValueMap = BTreeMap<Bytes, KeyValue>;

/// The state in which one request runs.
pub(super) struct EtcdModel<'a> {
    /// The current keys, which the request's writes modify.
    pub(super) keys: KeyValueMap,
    /// The current revision: the index of a write's entry, or of the last entry applied before a
    /// read.
    pub(super) revision: i64,
    /// The keys at each revision, starting at 0.
    pub(super) keys_by_revision: &'a [KeyValueMap],
    /// Returns whether the lease with the given id exists.
    pub(super) lease_exists: &'a dyn Fn(i64) -> bool,
    /// Whether a leader's volume may be too small for more data.
    pub(super) may_lack_space: bool,
}

impl EtcdModel<'_> {
    /// Runs a request on the model, and compares the result with the response that the client
    /// received.
    pub(super) fn check(
        &mut self,
        request: &Request,
        response: &EtcdResponse,
    ) -> Result<(), String> {
        // Each side of the comparison is an error, a transaction response, or `None` for a
        // compaction.
        let actual =
            response.clone().into_result().map(|response| response.txn.map(without_headers));
        let operations = request.txn.iter().flat_map(TxnRequest::operations);
        let ranges = operations.filter_map(|operation| operation.request_range.as_ref());
        let mut revisions = ranges.map(|range| range.revision);
        // Revision 0 means the current revision.
        let past_revision = revisions.find(|revision| (1..self.revision).contains(revision));
        // A node may drop any revision but the latest, whether or not a client has compacted it.
        let may_be_compacted = request.compaction.is_some() || past_revision.is_some();
        if actual == Err(COMPACTED) && may_be_compacted {
            return Ok(());
        }
        let old_keys = self.keys.clone();
        // A missing lease needs no rollback: clients place a put with a lease first in its
        // transaction, so nothing has changed yet if that put fails.
        let expected = request.txn.as_ref().map(|txn| self.execute_txn(txn)).transpose();
        if actual == Err(NO_SPACE) && self.may_lack_space && self.has_grown_since(&old_keys) {
            crate::simulation::report::recorder::mark_regression(
                "refuses a put of etcd for lack of space",
            );
            self.keys = old_keys;
            return Ok(());
        }
        let subject = match past_revision {
            Some(revision) => format!("a read at revision {revision}"),
            None => "a response".to_owned(),
        };
        check_equal(&subject, &actual, &expected)
    }

    /// Whether a key was added or its value grew. No other write may be rejected for lack of space.
    fn has_grown_since(&self, old_keys: &KeyValueMap) -> bool {
        let has_grown = |new: &KeyValue| {
            old_keys.get(&new.key).is_none_or(|old| new.value.len() > old.value.len())
        };
        self.keys.values().any(has_grown)
    }

    /// Runs a transaction. The only comparison that clients send is "`mod_revision` equals". As in
    /// etcd, the `mod_revision` of an absent key is 0.
    fn execute_txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, EtcdError> {
        let current_mod_revision =
            |key| self.keys.get::<Bytes>(key).map_or(0, |kv| kv.mod_revision);
        let succeeded = txn
            .compare
            .iter()
            .all(|compare| current_mod_revision(&compare.key) == compare.mod_revision);
        let operations = if succeeded { &txn.success } else { &txn.failure };
        let responses = operations
            .iter()
            .map(|operation| self.execute_operation(operation))
            .collect::<Result<_, _>>()?;
        Ok(TxnResponse { header: None, succeeded, responses })
    }

    /// Runs one operation of a transaction. Exactly one of the operation's three request fields is
    /// set.
    fn execute_operation(&mut self, operation: &RequestOp) -> Result<ResponseOp, EtcdError> {
        let RequestOp { request_range, request_put, request_delete_range, .. } = operation;
        Ok(ResponseOp {
            response_range: request_range.as_ref().map(|range| self.range(range)).transpose()?,
            response_put: request_put.as_ref().map(|put| self.put(put)).transpose()?,
            response_delete_range: request_delete_range.as_ref().map(|delete| self.delete(delete)),
            response_txn: None,
        })
    }

    fn range(&self, range: &RangeRequest) -> Result<RangeResponse, EtcdError> {
        let keys = match range.revision {
            0 => &self.keys,
            revision => self.keys_by_revision.get(revision as usize).ok_or(FUTURE_REVISION)?,
        };
        let matching =
            keys.values().filter(|kv| is_in_range(&kv.key, &range.key, &range.range_end));
        let count = matching.clone().count();
        let limit = if range.limit == 0 { count } else { range.limit as usize };
        let kvs = matching.take(limit).cloned().collect();
        Ok(RangeResponse { header: None, kvs, more: count > limit, count: count as i64 })
    }

    fn put(&mut self, put: &PutRequest) -> Result<PutResponse, EtcdError> {
        if put.lease != 0 && !(self.lease_exists)(put.lease) {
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
        let is_deleted = |key: &[u8]| is_in_range(key, &delete.key, &delete.range_end);
        let deleted_kvs: Vec<_> =
            self.keys.values().filter(|kv| is_deleted(&kv.key)).cloned().collect();
        self.keys.retain(|key, _| !is_deleted(key));
        let deleted = deleted_kvs.len() as i64;
        let prev_kvs = if delete.prev_kv { deleted_kvs } else { Vec::new() };
        DeleteRangeResponse { header: None, deleted, prev_kvs }
    }
}

/// Whether `key` is in the range that an etcd request specifies with `key` (here `start`) and
/// `range_end`. An empty `end` selects a single key, and a zero byte selects all keys from `start`
/// onwards.
pub(super) fn is_in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => (start..end).contains(&key),
    }
}

/// Removes the headers of the responses nested in a transaction, because the model doesn't produce
/// them.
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
