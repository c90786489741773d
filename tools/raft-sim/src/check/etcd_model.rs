//! What etcd does with the requests that simulated clients send. It shares no code with the executor.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_node::etcd::messages::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use raft_node::etcd::problem::{COMPACTED, FUTURE_REVISION, LEASE_NOT_FOUND, Problem};
use raft_node::etcd::{Answer, Request};

use super::revisions::same;

pub(super) type Keys = BTreeMap<Bytes, KeyValue>;

pub(super) struct Model<'a> {
    pub(super) keys: Keys,
    /// The entry of a write, or the one after which a read is answered.
    pub(super) revision: i64,
    /// The keys at each revision, from 0 on.
    pub(super) states: &'a [Keys],
    /// Whether a lease exists.
    pub(super) is_open: &'a dyn Fn(i64) -> bool,
}

impl Model<'_> {
    /// Carries out a request, and compares the answer. A node may have compacted any revision but the last.
    pub(super) fn check(&mut self, request: &Request, answer: &Answer) -> Result<(), String> {
        let found = answer.clone().checked().map(|it| it.txn.map(without_headers));
        let operations = request.txn.iter().flat_map(TxnRequest::operations);
        let mut revisions = operations.filter_map(|it| Some(it.request_range.as_ref()?.revision));
        let earlier = revisions.find(|revision| (1..self.revision).contains(revision));
        if found == Err(COMPACTED) && (request.compaction.is_some() || earlier.is_some()) {
            return Ok(());
        }
        // A put with a lease comes first, so a transaction that fails has changed nothing.
        let expected = request.txn.as_ref().map(|txn| self.txn(txn)).transpose();
        let what = earlier.map_or("an answer".to_owned(), |it| format!("a read at revision {it}"));
        same(&what, &found, &expected)
    }

    /// The clients compare only whether a key has a `mod_revision`.
    fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, Problem> {
        let written = |key| self.keys.get::<Bytes>(key).map_or(0, |it| it.mod_revision);
        let succeeded = txn.compare.iter().all(|it| written(&it.key) == it.mod_revision);
        let operations = if succeeded { &txn.success } else { &txn.failure };
        let responses = operations.iter().map(|it| self.operation(it)).collect::<Result<_, _>>()?;
        Ok(TxnResponse { header: None, succeeded, responses })
    }

    fn operation(&mut self, operation: &RequestOp) -> Result<ResponseOp, Problem> {
        let RequestOp { request_range, request_put, request_delete_range, .. } = operation;
        Ok(ResponseOp {
            response_range: request_range.as_ref().map(|it| self.range(it)).transpose()?,
            response_put: request_put.as_ref().map(|it| self.put(it)).transpose()?,
            response_delete_range: request_delete_range.as_ref().map(|it| self.delete(it)),
            response_txn: None,
        })
    }

    fn range(&self, range: &RangeRequest) -> Result<RangeResponse, Problem> {
        let keys = match range.revision {
            0 => &self.keys,
            revision => self.states.get(revision as usize).ok_or(FUTURE_REVISION)?,
        };
        let all = keys.values().filter(|it| is_within(&it.key, &range.key, &range.range_end));
        let count = all.clone().count();
        let limit = if range.limit == 0 { count } else { range.limit as usize };
        let kvs = all.take(limit).cloned().collect();
        Ok(RangeResponse { header: None, kvs, more: count > limit, count: count as i64 })
    }

    fn put(&mut self, put: &PutRequest) -> Result<PutResponse, Problem> {
        if put.lease != 0 && !(self.is_open)(put.lease) {
            return Err(LEASE_NOT_FOUND);
        }
        let (old, mod_revision) = (self.keys.get(&put.key), self.revision);
        let new = KeyValue {
            key: put.key.clone(),
            create_revision: old.map_or(mod_revision, |old| old.create_revision),
            mod_revision,
            version: old.map_or(1, |old| old.version + 1),
            value: put.value.clone(),
            lease: put.lease,
        };
        let prev_kv = self.keys.insert(put.key.clone(), new).filter(|_| put.prev_kv);
        Ok(PutResponse { header: None, prev_kv })
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let is_deleted = |key: &[u8]| is_within(key, &delete.key, &delete.range_end);
        let old: Vec<_> = self.keys.values().filter(|it| is_deleted(&it.key)).cloned().collect();
        self.keys.retain(|key, _| !is_deleted(key));
        let deleted = old.len() as i64;
        let prev_kvs = if delete.prev_kv { old } else { Vec::new() };
        DeleteRangeResponse { header: None, deleted, prev_kvs }
    }
}

/// Whether a request means this key by `first` and `end`.
pub(super) fn is_within(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == first,
        [0] => key >= first,
        _ => (first..end).contains(&key),
    }
}

fn without_headers(mut txn: TxnResponse) -> TxnResponse {
    for response in &mut txn.responses {
        response.response_range.iter_mut().for_each(|it| it.header = None);
        response.response_put.iter_mut().for_each(|it| it.header = None);
        response.response_delete_range.iter_mut().for_each(|it| it.header = None);
    }
    txn
}
