//! The rights that requests for keys need, and which of them the audit reports. docs/permissions.md lists
//! both.

use bytes::Bytes;
use raft_commands::etcd::messages::{RangeRequest, TxnRequest};
use raft_commands::etcd::{self, range_of, session_name};
use raft_commands::redis::link::Update;
use raft_commands::redis::typed_scan::{Detail, TypedScan};
use raft_server::driver::{AuthorizeError, Denial, Requester};
use raft_state::kv::{
    Action, Command, Comparand, Condition, Inspection, KeyRange, Lookup, Operation, Query,
    RangeQuery, Right, Scan, State, Transaction, WatchQuery,
};
use raft_state::machine::command::Envelope;
use raft_wire::RequestBody;

use super::executor;

/// Kubernetes notes its compactions in this key. Whoever may write it may compact.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";

/// Decides about a command, a query or a watch.
pub(super) fn request(
    requester: &Requester,
    request: &RequestBody,
    state: &State,
) -> Result<(), AuthorizeError> {
    match request {
        RequestBody::Write(asked) => command(requester, asked, state),
        RequestBody::Read { query: asked, .. } | RequestBody::Scan { query: asked, .. } => {
            query(requester, asked, state)
        }
        RequestBody::Watch { keys, .. } => {
            requester.keys(Right::Read, &WatchQuery::decode(keys)?.keys)
        }
        other => unreachable!("{other:?} isn't for the machine"),
    }
}

pub(super) fn command(
    requester: &Requester,
    command: &[u8],
    state: &State,
) -> Result<(), AuthorizeError> {
    // The keys of a request that needs execution aren't known yet. The executor checks each one that it uses.
    let plain_command =
        if executor::is_request(command) { None } else { Some(Command::decode(command)?) };
    match &plain_command {
        Some(Command::Change { operation, .. }) => authorize_operation(requester, operation)?,
        Some(Command::Transact { transaction, .. }) => {
            authorize_transaction(requester, transaction, state)?;
        }
        Some(Command::OpenSession { .. } | Command::CloseSession(_)) | None => {}
    }
    // A command without keys has passed all checks so far, but it still needs a known user.
    requester.any_user("write")?;
    if let Some(name) = Envelope::of(command)?.session_name() {
        authorize_session(requester, Right::Write, name, state)?;
    }
    Ok(())
}

#[deny(clippy::wildcard_enum_match_arm)]
fn authorize_transaction(
    requester: &Requester,
    transaction: &Transaction<'_>,
    state: &State,
) -> Result<(), AuthorizeError> {
    for Condition { key, operand, .. } in transaction.conditions() {
        match operand {
            Comparand::Range { to, .. } => {
                requester.keys(Right::Read, &KeyRange::between(key, to))?;
            }
            Comparand::SessionOpened(_) => requester.session_name(key, state)?,
            Comparand::Value(_)
            | Comparand::Number(_)
            | Comparand::Version(_)
            | Comparand::ModIndex(_)
            | Comparand::State { .. } => requester.key(Right::Read, key)?,
            _ => unreachable!("the lint above checks that each variant has an arm"),
        }
    }
    for action in transaction.actions(true).chain(transaction.actions(false)) {
        match action {
            Action::Get { key } => requester.key(Right::Read, key)?,
            Action::Change(operation) | Action::Attempt(operation) => {
                authorize_operation(requester, &operation)?;
            }
            Action::Replace { key, .. } => requester.key(Right::Write, key)?,
            Action::PutWithSession { key, session, .. } => {
                requester.key(Right::Write, key)?;
                authorize_session(requester, Right::Write, session, state)?;
            }
            Action::DeleteRange { from, to, .. } => {
                requester.keys(Right::Write, &KeyRange::between(from, to))?;
            }
            Action::Nested(nested) => authorize_transaction(requester, &nested, state)?,
            _ => unreachable!("the lint above checks that each variant has an arm"),
        }
    }
    Ok(())
}

/// As in etcd, a transaction needs the rights for both of its branches.
pub(super) fn etcd_request(
    requester: &Requester,
    request: &etcd::Request,
    state: &State,
) -> Result<(), AuthorizeError> {
    let keys = |right, key: &[u8], end: &[u8]| requester.keys(right, &range_of(key, end));
    let write = |key: &[u8], end: &[u8], prev_kv: bool| {
        keys(Right::Write, key, end)?;
        if prev_kv { keys(Right::Read, key, end) } else { Ok(()) }
    };
    for txn in request.txn.iter().flat_map(TxnRequest::with_nested) {
        for compare in &txn.compare {
            keys(Right::Read, &compare.key, &compare.range_end)?;
        }
        for operation in txn.operations() {
            if let Some(range) = &operation.request_range {
                keys(Right::Read, &range.key, &range.range_end)?;
            }
            if let Some(delete) = &operation.request_delete_range {
                write(&delete.key, &delete.range_end, delete.prev_kv)?;
            }
            if let Some(put) = &operation.request_put {
                write(&put.key, b"", put.prev_kv)?;
                if put.lease != 0 {
                    authorize_lease(requester, &session_name(put.lease), state)?;
                }
            }
        }
    }
    if let Some(lease) = request.lease.as_ref().filter(|query| query.keys) {
        authorize_session(requester, Right::Read, &session_name(lease.id), state)?;
    }
    if request.compaction.is_some() {
        requester.key(Right::Write, COMPACTION_KEY)?;
    }
    Ok(())
}

/// Checks that the requester may attach a key to a lease. If the lease has an owner, only that user may.
fn authorize_lease(
    requester: &Requester,
    name: &[u8],
    state: &State,
) -> Result<(), AuthorizeError> {
    if state.session_owner(name).is_some_and(|owner| requester.user() != Some(owner)) {
        return Err(AuthorizeError::Denied(Denial::ForeignSession));
    }
    authorize_session(requester, Right::Write, name, state)
}

fn authorize_operation(
    requester: &Requester,
    operation: &Operation<'_>,
) -> Result<(), AuthorizeError> {
    match operation {
        Operation::Put { key, .. }
        | Operation::PutFor { key, .. }
        | Operation::Delete { key }
        | Operation::SetLifetime { key, .. } => requester.key(Right::Write, key),
        // The answers to these reveal the value, so they also need the right to read.
        Operation::CompareAndSwap { key, .. } | Operation::Increment { key, .. } => {
            requester.key(Right::Write, key)?;
            requester.key(Right::Read, key)
        }
    }
}

pub(super) fn query(
    requester: &Requester,
    query: &[u8],
    state: &State,
) -> Result<(), AuthorizeError> {
    if executor::is_request(query) || Update::is_kind_of(query) {
        return requester.any_user("read");
    }
    if let Ok(lookup) = Lookup::decode(query) {
        return lookup.keys.iter().try_for_each(|key| requester.key(Right::Read, key));
    }
    if TypedScan::is_kind_of(query) {
        return requester.keys(Right::Read, &TypedScan::decode(query)?.scan.range());
    }
    if Inspection::is_kind_of(query) {
        let Inspection { ranges, sessions } = Inspection::decode(query)?;
        requester.any_user("inspect keys and sessions")?;
        ranges.iter().try_for_each(|range| requester.keys(Right::Read, &range.range()))?;
        let session = |name: &&[u8]| authorize_session(requester, Right::Read, name, state);
        return sessions.iter().try_for_each(session);
    }
    match Query::decode(query)? {
        Query::Get { keys } => keys.iter().try_for_each(|key| requester.key(Right::Read, key)),
        Query::Scan(scan) => requester.keys(Right::Read, &scan.range()),
        Query::Lifetime { key } => requester.key(Right::Read, key),
        Query::Session { .. } | Query::Sessions { .. } | Query::Outcome { .. } => {
            unreachable!("the node answers those, and refuses them as scans")
        }
    }
}

/// Whether a query asks for the values of all keys, or for the first page of them.
pub(super) fn reads_all_keys(query: &[u8]) -> bool {
    let scans_all = |scan: &Scan<'_>| !scan.keys_only && is_everything(&scan.range());
    if executor::is_of_etcd(query) {
        return etcd_reads_all_keys(&query[1..]);
    }
    if TypedScan::is_kind_of(query) {
        return TypedScan::decode(query).is_ok_and(|TypedScan { scan, detail, .. }| {
            let keys_only = scan.keys_only && detail != Detail::All;
            scans_all(&Scan { keys_only, ..scan })
        });
    }
    if Inspection::is_kind_of(query) {
        let inspects_all =
            |range: &RangeQuery<'_>| !range.keys_only && is_everything(&range.range());
        return Inspection::decode(query).is_ok_and(|asked| asked.ranges.iter().any(inspects_all));
    }
    Query::is_scan(query)
        && matches!(Query::decode(query), Ok(Query::Scan(scan)) if scans_all(&scan))
}

fn etcd_reads_all_keys(encoded: &[u8]) -> bool {
    /// A request for all keys is shorter than this. Longer calls are skipped, to save decoding them twice.
    const MAX_BYTES: usize = 64;
    if encoded.len() > MAX_BYTES {
        return false;
    }
    let Some(request) = etcd::Request::read(Bytes::copy_from_slice(encoded)) else { return false };
    let reads_all = |range: &RangeRequest| {
        let has_values = !range.keys_only && !range.count_only;
        has_values && is_everything(&range_of(&range.key, &range.range_end))
    };
    let operations = request.txn.iter().flat_map(TxnRequest::operations);
    operations.filter_map(|operation| operation.request_range.as_ref()).any(reads_all)
}

/// Whether a range has all keys. No key is empty, so etcd's clients begin at the byte 0.
pub(super) fn is_everything(keys: &KeyRange) -> bool {
    keys.covers(&KeyRange::between(&[0], b""))
}

/// Checks that the requester may use a session's name, and has `right` for each key of the session.
///
/// A command needs [`Right::Write`] here, because any command of a session can end it, which deletes its keys.
fn authorize_session(
    requester: &Requester,
    right: Right,
    name: &[u8],
    state: &State,
) -> Result<(), AuthorizeError> {
    requester.session_name(name, state)?;
    let mut from = Some(Vec::new());
    while let Some(key) = from.and_then(|from| state.key_of_session(name, &from)) {
        // The check returns a whole range that is permitted. Continue after it, and skip the keys within it.
        from = requester.session_key(right, key)?.to().map(<[u8]>::to_vec);
    }
    Ok(())
}
