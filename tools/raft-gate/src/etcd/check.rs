//! Checks requests before the store is asked, by the rules of etcd.

use std::collections::HashSet;

use raft_node::kv::{KeyRange, MAX_KEY_BYTES, MAX_STEPS};

use super::fields::Bytes;
use super::messages::{PutRequest, RequestOp, TxnRequest};
use super::problem::{
    Code, DUPLICATE_KEY, KEY_NOT_FOUND, LEASE_PROVIDED, NO_KEY, Problem, TOO_MANY_OPS,
    VALUE_PROVIDED,
};
use super::range::range_of;

/// Checks the names of a key and of the end of a range.
pub(super) fn check_range(key: &Bytes, range_end: &Bytes) -> Result<(), Problem> {
    if key.0.is_empty() {
        return Err(NO_KEY);
    }
    check_length(key, range_end)
}

/// The same for a watch, whose key may be empty: then it begins with the first key.
pub(super) fn check_length(key: &Bytes, range_end: &Bytes) -> Result<(), Problem> {
    if key.0.len().max(range_end.0.len()) > MAX_KEY_BYTES as usize {
        let text = format!("a key has at most {MAX_KEY_BYTES} bytes");
        return Err(Problem::new(Code::InvalidArgument, text));
    }
    Ok(())
}

pub(super) fn check_put(put: &PutRequest) -> Result<(), Problem> {
    check_range(&put.key, &Bytes::default())?;
    if put.ignore_value && !put.value.0.is_empty() {
        return Err(VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease.0 != 0 {
        return Err(LEASE_PROVIDED);
    }
    Ok(())
}

pub(super) fn check_txn(txn: &TxnRequest) -> Result<(), Problem> {
    check_operations(txn, MAX_STEPS)?;
    check_changes(&txn.success)?;
    check_changes(&txn.failure).map(drop)
}

/// Checks each operation. A transaction within another one may have as many as that one has left.
fn check_operations(txn: &TxnRequest, most: usize) -> Result<(), Problem> {
    let count = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let left = most.checked_sub(count).ok_or(TOO_MANY_OPS)?;
    for compare in &txn.compare {
        check_range(&compare.key, &compare.range_end)?;
    }
    for operation in txn.success.iter().chain(&txn.failure) {
        let RequestOp { request_range, request_put, request_delete_range, request_txn } = operation;
        match (request_range, request_put, request_delete_range, request_txn) {
            (Some(range), None, None, None) => check_range(&range.key, &range.range_end)?,
            (None, Some(put), None, None) => check_put(put)?,
            (None, None, Some(delete), None) => check_range(&delete.key, &delete.range_end)?,
            (None, None, None, Some(txn)) => check_operations(txn, left)?,
            (None, None, None, None) => return Err(KEY_NOT_FOUND),
            _ => {
                let text = "an operation has only one of request_range, request_put, \
                            request_delete_range and request_txn";
                return Err(Problem::new(Code::InvalidArgument, text));
            }
        }
    }
    Ok(())
}

/// What a list of operations may change.
#[derive(Default)]
struct Changes {
    puts: HashSet<Vec<u8>>,
    deletes: Vec<KeyRange>,
}

impl Changes {
    fn put(&mut self, key: Vec<u8>) -> Result<(), Problem> {
        let is_deleted = self.deletes.iter().any(|range| range.contains(&key));
        if is_deleted || !self.puts.insert(key) {
            return Err(DUPLICATE_KEY);
        }
        Ok(())
    }
}

/// Refuses operations that put a key twice, or put and delete it.
fn check_changes(operations: &[RequestOp]) -> Result<Changes, Problem> {
    let mut changes = Changes::default();
    let deletes = operations.iter().filter_map(|it| it.request_delete_range.as_deref());
    changes.deletes.extend(deletes.map(|it| range_of(&it.key, &it.range_end)));
    for txn in operations.iter().filter_map(|it| it.request_txn.as_deref()) {
        let (success, failure) = (check_changes(&txn.success)?, check_changes(&txn.failure)?);
        // Only one of the two lists is carried out, so both may put the same key.
        for key in success.puts.union(&failure.puts) {
            changes.put(key.clone())?;
        }
        changes.deletes.extend(success.deletes);
        changes.deletes.extend(failure.deletes);
    }
    for put in operations.iter().filter_map(|it| it.request_put.as_deref()) {
        changes.put(put.key.0.clone())?;
    }
    Ok(changes)
}
