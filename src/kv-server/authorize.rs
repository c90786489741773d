//! Authorization of key-value requests, and detection of reads of the whole keyspace, which are
//! audited. docs/guide/how-to/permissions.md documents both.

use bytes::Bytes;
use raft_commands::etcd::messages::{RangeRequest, TxnRequest};
use raft_commands::etcd::{self, lease_session_name, to_key_range};
use raft_commands::redis::link::LinkUpdate;
use raft_commands::redis::typed_scan::TypedScan;
use raft_server::driver::{AuthorizeError, Denial, Requester};
use raft_state::kv::{
    AccessRight, Action, Command, Comparand, Condition, Inspection, KeyRange, Lookup, Operation,
    Query, RangeQuery, Scan, State, Transaction, WatchQuery,
};
use raft_wire::RequestBody;

use super::executor;

/// The key in which Kubernetes records its compactions. Permission to write this key implies
/// permission to compact.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";

/// Checks that the requester may issue a query or watch.
pub(super) fn check_read(
    requester: &Requester,
    request: &RequestBody,
    state: &State,
) -> Result<(), AuthorizeError> {
    match request {
        RequestBody::Read { query: payload, .. } | RequestBody::Scan { query: payload, .. } => {
            check_query(requester, payload, state)
        }
        RequestBody::Watch { keys, .. } => {
            requester.check_range(AccessRight::Read, &WatchQuery::decode(keys)?.keys)
        }
        other => unreachable!("{other:?} is no query or watch"),
    }
}

/// Checks a command, apart from the session in its envelope.
pub(super) fn check_command(
    requester: &Requester,
    command: &[u8],
    state: &State,
) -> Result<(), AuthorizeError> {
    // The keys of a Redis or etcd request aren't known yet. The executor checks each key that it
    // accesses.
    let native_command =
        if executor::needs_execution(command) { None } else { Some(Command::decode(command)?) };
    match &native_command {
        Some(Command::Change { operation, .. }) => check_operation(requester, operation)?,
        Some(Command::Transact { transaction, .. }) => {
            check_transaction(requester, transaction, state)?;
        }
        Some(Command::OpenSession { .. } | Command::CloseSession(_)) | None => {}
    }
    // A command without keys has passed all checks so far, but it still needs a known user.
    requester.require_user("write")
}

#[deny(clippy::wildcard_enum_match_arm)]
fn check_transaction(
    requester: &Requester,
    transaction: &Transaction<'_>,
    state: &State,
) -> Result<(), AuthorizeError> {
    for Condition { key, operand, .. } in transaction.conditions() {
        match operand {
            Comparand::Range { to, .. } => {
                requester.check_range(AccessRight::Read, &KeyRange::between(key, to))?;
            }
            Comparand::SessionOpened(_) => requester.check_session_name(key, state)?,
            Comparand::Value(_)
            | Comparand::Number(_)
            | Comparand::Version(_)
            | Comparand::ModIndex(_)
            | Comparand::State { .. } => requester.check_key(AccessRight::Read, key)?,
            _ => unreachable!("the lint above checks that each variant has an arm"),
        }
    }
    // Check both branches, since it isn't known yet which one will run.
    for action in transaction.actions(true).chain(transaction.actions(false)) {
        match action {
            Action::Get { key } => requester.check_key(AccessRight::Read, key)?,
            Action::Change(operation) | Action::Attempt(operation) => {
                check_operation(requester, &operation)?;
            }
            Action::Replace { key, .. } => requester.check_key(AccessRight::Write, key)?,
            Action::PutWithSession { key, session, .. } => {
                requester.check_key(AccessRight::Write, key)?;
                check_session(requester, AccessRight::Write, session, state)?;
            }
            Action::DeleteRange { from, to, .. } => {
                requester.check_range(AccessRight::Write, &KeyRange::between(from, to))?;
            }
            Action::Nested(nested) => check_transaction(requester, &nested, state)?,
            _ => unreachable!("the lint above checks that each variant has an arm"),
        }
    }
    Ok(())
}

/// Authorizes an etcd request. As in etcd, a transaction needs the permissions for both of its
/// branches.
pub(super) fn check_etcd_request(
    requester: &Requester,
    request: &etcd::Request,
    state: &State,
) -> Result<(), AuthorizeError> {
    let check_range =
        |right, key: &[u8], end: &[u8]| requester.check_range(right, &to_key_range(key, end));
    let check_write = |key: &[u8], end: &[u8], prev_kv: bool| {
        check_range(AccessRight::Write, key, end)?;
        if prev_kv { check_range(AccessRight::Read, key, end) } else { Ok(()) }
    };
    for txn in request.txn.iter().flat_map(TxnRequest::self_and_nested) {
        for compare in &txn.compare {
            check_range(AccessRight::Read, &compare.key, &compare.range_end)?;
        }
        for operation in txn.operations() {
            if let Some(range) = &operation.request_range {
                check_range(AccessRight::Read, &range.key, &range.range_end)?;
            }
            if let Some(delete) = &operation.request_delete_range {
                check_write(&delete.key, &delete.range_end, delete.prev_kv)?;
            }
            if let Some(put) = &operation.request_put {
                check_write(&put.key, b"", put.prev_kv)?;
                if put.lease != 0 {
                    check_lease(requester, &lease_session_name(put.lease), state)?;
                }
            }
        }
    }
    if let Some(lease) = request.lease.as_ref().filter(|query| query.keys) {
        check_session(requester, AccessRight::Read, &lease_session_name(lease.id), state)?;
    }
    if request.compaction.is_some() {
        requester.check_key(AccessRight::Write, COMPACTION_KEY)?;
    }
    Ok(())
}

/// Checks that the requester may attach a key to an etcd lease, which is stored as the session
/// `name`. A lease with an owner is restricted to that user.
fn check_lease(requester: &Requester, name: &[u8], state: &State) -> Result<(), AuthorizeError> {
    if state.session_owner(name).is_some_and(|owner| requester.user() != Some(owner)) {
        return Err(AuthorizeError::Denied(Denial::ForeignSession));
    }
    check_session(requester, AccessRight::Write, name, state)
}

fn check_operation(requester: &Requester, operation: &Operation<'_>) -> Result<(), AuthorizeError> {
    match operation {
        Operation::Put { key, .. }
        | Operation::PutFor { key, .. }
        | Operation::Delete { key }
        | Operation::SetLifetime { key, .. } => requester.check_key(AccessRight::Write, key),
        // The responses to these operations reveal the value, so they also need read permission.
        Operation::CompareAndSwap { key, .. } | Operation::Increment { key, .. } => {
            requester.check_key(AccessRight::Write, key)?;
            requester.check_key(AccessRight::Read, key)
        }
    }
}

pub(super) fn check_query(
    requester: &Requester,
    query: &[u8],
    state: &State,
) -> Result<(), AuthorizeError> {
    // The keys and channels of these requests are checked when they are processed.
    if executor::needs_execution(query) || LinkUpdate::matches_tag(query) {
        return requester.require_user("read");
    }
    if let Ok(lookup) = Lookup::decode(query) {
        return lookup.keys.iter().try_for_each(|key| requester.check_key(AccessRight::Read, key));
    }
    if TypedScan::matches_tag(query) {
        return requester.check_range(AccessRight::Read, &TypedScan::decode(query)?.scan.range());
    }
    if Inspection::matches_tag(query) {
        let Inspection { ranges, sessions } = Inspection::decode(query)?;
        requester.require_user("inspect keys and sessions")?;
        ranges
            .iter()
            .try_for_each(|range| requester.check_range(AccessRight::Read, &range.range()))?;
        let check_readable =
            |name: &&[u8]| check_session(requester, AccessRight::Read, name, state);
        return sessions.iter().try_for_each(check_readable);
    }
    match Query::decode(query)? {
        Query::Get { keys } => {
            keys.iter().try_for_each(|key| requester.check_key(AccessRight::Read, key))
        }
        Query::Scan(scan) => requester.check_range(AccessRight::Read, &scan.range()),
        Query::Lifetime { key } => requester.check_key(AccessRight::Read, key),
        Query::Session { .. } | Query::Sessions { .. } | Query::Outcome { .. } => {
            unreachable!("the node handles session queries itself, and rejects them as scans")
        }
    }
}

/// Whether a query reads the values of all keys, or the first page of them.
pub(super) fn reads_all_keys(query: &[u8]) -> bool {
    let scans_all = |scan: &Scan<'_>| !scan.keys_only && covers_all_keys(&scan.range());
    if executor::is_etcd_request(query) {
        // Skip the tag byte.
        return etcd_reads_all_keys(&query[1..]);
    }
    if TypedScan::matches_tag(query) {
        return TypedScan::decode(query).is_ok_and(|TypedScan { scan, detail, .. }| {
            let keys_only = scan.keys_only && !detail.has_all_elements();
            scans_all(&Scan { keys_only, ..scan })
        });
    }
    if Inspection::matches_tag(query) {
        let inspects_all =
            |range: &RangeQuery<'_>| !range.keys_only && covers_all_keys(&range.range());
        return Inspection::decode(query)
            .is_ok_and(|inspection| inspection.ranges.iter().any(inspects_all));
    }
    Query::is_scan(query)
        && matches!(Query::decode(query), Ok(Query::Scan(scan)) if scans_all(&scan))
}

fn etcd_reads_all_keys(encoded: &[u8]) -> bool {
    /// A request for all keys is shorter than this. Longer requests are skipped, to avoid decoding
    /// them twice.
    const MAX_DECODED_BYTES: usize = 64;
    if encoded.len() > MAX_DECODED_BYTES {
        return false;
    }
    let Some(request) = etcd::Request::parse(Bytes::copy_from_slice(encoded)) else { return false };
    let reads_all = |range: &RangeRequest| {
        let has_values = !range.keys_only && !range.count_only;
        has_values && covers_all_keys(&to_key_range(&range.key, &range.range_end))
    };
    let operations = request.txn.iter().flat_map(TxnRequest::operations);
    operations.filter_map(|operation| operation.request_range.as_ref()).any(reads_all)
}

/// Whether a range covers the whole keyspace. Keys are never empty, so etcd clients start such a
/// range at the byte 0. An empty end means unbounded.
pub(super) fn covers_all_keys(keys: &KeyRange) -> bool {
    keys.covers(&KeyRange::between(&[0], b""))
}

/// Checks that the requester may use the session name, and has `right` on every key attached to the
/// session.
///
/// A command needs [`AccessRight::Write`] here, because any command in a session can close the
/// session, which deletes its keys.
pub(super) fn check_session(
    requester: &Requester,
    right: AccessRight,
    name: &[u8],
    state: &State,
) -> Result<(), AuthorizeError> {
    requester.check_session_name(name, state)?;
    let mut start_key = Some(Vec::new());
    while let Some(key) = start_key.and_then(|start_key| state.next_session_key(name, &start_key)) {
        // The check returns the whole permitted range around the key, so skip to the end of that
        // range.
        start_key = requester.check_session_key(right, key)?.end().map(<[u8]>::to_vec);
    }
    Ok(())
}
