//! Validates etcd transactions before they run, following etcd's rules.

use std::collections::HashSet;

use raft_state::kv::MAX_KEY_BYTES;

use super::error::{
    Code, DUPLICATE_KEY, EMPTY_KEY, EtcdError, KEY_NOT_FOUND, LEASE_PROVIDED, TOO_MANY_OPS,
    VALUE_PROVIDED,
};
use super::messages::{PutRequest, RequestOp, TxnRequest};
use super::range_set::KeyRangeSet;
use super::{TxnLimit, to_key_range};

/// Checks that the key isn't empty, and that neither the key nor the range end is too long.
fn check_range(key: &[u8], range_end: &[u8]) -> Result<(), EtcdError> {
    if key.is_empty() {
        return Err(EMPTY_KEY);
    }
    if key.len().max(range_end.len()) > MAX_KEY_BYTES as usize {
        let message = format!("a key has at most {MAX_KEY_BYTES} bytes");
        return Err(EtcdError::new(Code::InvalidArgument, message));
    }
    Ok(())
}

fn check_put(put: &PutRequest) -> Result<(), EtcdError> {
    check_range(&put.key, b"")?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks everything that doesn't depend on the store: the number of operations, their form, and
/// duplicate keys.
pub(super) fn check_txn(txn: &TxnRequest, limit: TxnLimit) -> Result<(), EtcdError> {
    check_operations(txn, limit.max_operations() as usize)?;
    check_duplicate_keys(&txn.success)?;
    check_duplicate_keys(&txn.failure).map(drop)
}

/// Checks each operation. As in etcd, a transaction's longest list counts against `max_operations`,
/// and each nested transaction gets the remainder as its limit.
fn check_operations(txn: &TxnRequest, max_operations: usize) -> Result<(), EtcdError> {
    let count = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let remaining = max_operations.checked_sub(count).ok_or(TOO_MANY_OPS)?;
    for compare in &txn.compare {
        check_range(&compare.key, &compare.range_end)?;
    }
    for operation in txn.success.iter().chain(&txn.failure) {
        let RequestOp { request_range, request_put, request_delete_range, request_txn } = operation;
        match (request_range, request_put, request_delete_range, request_txn) {
            (Some(range), None, None, None) => check_range(&range.key, &range.range_end)?,
            (None, Some(put), None, None) => check_put(put)?,
            (None, None, Some(delete), None) => check_range(&delete.key, &delete.range_end)?,
            (None, None, None, Some(txn)) => check_operations(txn, remaining)?,
            // etcd returns this error for an empty operation.
            (None, None, None, None) => return Err(KEY_NOT_FOUND),
            _ => {
                let message = "an operation must have only one of request_range, request_put, \
                     request_delete_range and request_txn";
                return Err(EtcdError::new(Code::InvalidArgument, message));
            }
        }
    }
    Ok(())
}

/// The keys that a list of operations may modify.
#[derive(Default)]
struct WriteSet<'a> {
    puts: HashSet<&'a [u8]>,
    deletes: KeyRangeSet,
}

impl<'a> WriteSet<'a> {
    fn add_put(&mut self, key: &'a [u8]) -> Result<(), EtcdError> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(DUPLICATE_KEY);
        }
        Ok(())
    }
}

/// Rejects operations that put a key twice, or both put and delete it. Returns their write set,
/// which is needed to check an enclosing transaction.
fn check_duplicate_keys(operations: &[RequestOp]) -> Result<WriteSet<'_>, EtcdError> {
    let mut write_set = WriteSet::default();
    // Only puts are checked against the keys collected so far, so deletions are collected first and
    // puts last.
    let deletes = operations.iter().filter_map(|operation| operation.request_delete_range.as_ref());
    for delete in deletes {
        write_set.deletes.add(&to_key_range(&delete.key, &delete.range_end));
    }
    for txn in operations.iter().filter_map(|operation| operation.request_txn.as_ref()) {
        let success = check_duplicate_keys(&txn.success)?;
        let failure = check_duplicate_keys(&txn.failure)?;
        // Only one of the two branches is executed, so both may put the same key.
        for key in success.puts.union(&failure.puts) {
            write_set.add_put(key)?;
        }
        write_set.deletes.merge(success.deletes);
        write_set.deletes.merge(failure.deletes);
    }
    for put in operations.iter().filter_map(|operation| operation.request_put.as_ref()) {
        write_set.add_put(&put.key)?;
    }
    Ok(write_set)
}
