//! Checks requests before they run, by the rules of etcd.

use std::collections::HashSet;

use raft_state::kv::MAX_KEY_BYTES;

use super::key_set::KeySet;
use super::messages::{PutRequest, RequestOp, TxnRequest};
use super::problem::{
    Code, DUPLICATE_KEY, KEY_NOT_FOUND, LEASE_PROVIDED, NO_KEY, Problem, TOO_MANY_OPS,
    VALUE_PROVIDED,
};
use super::{TxnLimit, range_of};

/// Checks that the key isn't empty, and that neither the key nor the end of the range is too long.
fn check_range(key: &[u8], range_end: &[u8]) -> Result<(), Problem> {
    if key.is_empty() {
        return Err(NO_KEY);
    }
    if key.len().max(range_end.len()) > MAX_KEY_BYTES as usize {
        let text = format!("a key has at most {MAX_KEY_BYTES} bytes");
        return Err(Problem::new(Code::InvalidArgument, text));
    }
    Ok(())
}

fn check_put(put: &PutRequest) -> Result<(), Problem> {
    check_range(&put.key, b"")?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks all that can be checked without the store: the number of operations, their form, and duplicate keys.
pub(super) fn check_txn(txn: &TxnRequest, limit: TxnLimit) -> Result<(), Problem> {
    check_operations(txn, limit.operations() as usize)?;
    check_changes(&txn.success)?;
    check_changes(&txn.failure).map(drop)
}

/// Checks each operation. As in etcd, a transaction's longest list counts against the limit `most`, and each
/// nested transaction gets the remainder as its limit.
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
            // That is etcd's error for an empty operation.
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
struct Changes<'a> {
    puts: HashSet<&'a [u8]>,
    deletes: KeySet,
}

impl<'a> Changes<'a> {
    fn put(&mut self, key: &'a [u8]) -> Result<(), Problem> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(DUPLICATE_KEY);
        }
        Ok(())
    }
}

/// Refuses operations that put a key twice, or put and delete it. Returns what they may change, for the check of
/// an enclosing transaction.
fn check_changes(operations: &[RequestOp]) -> Result<Changes<'_>, Problem> {
    let mut changes = Changes::default();
    // Only a put is checked against what was collected before it. So the deletions come first, and the puts last.
    let deletes = operations.iter().filter_map(|operation| operation.request_delete_range.as_ref());
    for delete in deletes {
        changes.deletes.add(&range_of(&delete.key, &delete.range_end));
    }
    for txn in operations.iter().filter_map(|operation| operation.request_txn.as_ref()) {
        let success = check_changes(&txn.success)?;
        let failure = check_changes(&txn.failure)?;
        // Only one of the two lists is carried out, so both may put the same key.
        for key in success.puts.union(&failure.puts) {
            changes.put(key)?;
        }
        changes.deletes.add_all(success.deletes);
        changes.deletes.add_all(failure.deletes);
    }
    for put in operations.iter().filter_map(|operation| operation.request_put.as_ref()) {
        changes.put(&put.key)?;
    }
    Ok(changes)
}
