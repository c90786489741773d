//! Adds the key-value fields to the message summaries of the wire trace: the command name and its
//! first key.
//!
//! Values are omitted. So are session names, since a session without an owner is protected only by
//! its name.

use bytes::Bytes;
use raft_commands::etcd::{self, messages::RequestOp};
use raft_commands::redis::link::LinkUpdate;
use raft_commands::redis::typed_scan::TypedScan;
use raft_commands::redis::{Batch, table};
use raft_state::kv::{
    Action, Command, Inspection, Lookup, PermissionChange, Permissions, Query, Response,
    SessionHeader, Transaction, UserQuery, WatchQuery,
};
use raft_wire::{DecodedFrame, MessageSummary, Reply, ReplyBody, RequestBody};

use super::executor;

/// The memory limit for decoding a Redis batch. The summary of a larger batch doesn't name its
/// commands.
const MAX_BATCH_DECODE_BYTES: usize = 4 << 20;

/// Adds the key-value fields to `summary`. Adds nothing if the payload is malformed or belongs to a
/// different state machine.
#[must_use]
pub fn describe(summary: MessageSummary, frame: &DecodedFrame) -> MessageSummary {
    match frame {
        DecodedFrame::Request(request) => match &request.body {
            RequestBody::Write(command) => describe_command(summary, command),
            RequestBody::Scan { query, .. } if executor::is_etcd_request(query) => {
                with_command(summary, "etcd_poll", None)
            }
            RequestBody::Read { query, .. } | RequestBody::Scan { query, .. } => {
                describe_query(summary, query)
            }
            RequestBody::Watch { keys, .. } => match WatchQuery::decode(keys) {
                Ok(watch) => summary.key(Some(watch.keys.start())),
                Err(_) => summary,
            },
            _ => summary,
        },
        DecodedFrame::Reply(Reply { body: ReplyBody::Done { answer: response, .. }, .. }) => {
            match Response::decode(response) {
                Ok(Response::Refused(rejection)) => summary.text("code", rejection.name()),
                _ => summary,
            }
        }
        _ => summary,
    }
}

fn with_command(summary: MessageSummary, command: &str, key: Option<&[u8]>) -> MessageSummary {
    summary.text("command", command).key(key)
}

/// Adds the write's session sequence number, if any. A retry has the same number.
fn with_seq(summary: MessageSummary, session: Option<SessionHeader<'_>>) -> MessageSummary {
    match session {
        Some(session) => summary.number("number", session.number),
        None => summary,
    }
}

fn describe_command(summary: MessageSummary, bytes: &Bytes) -> MessageSummary {
    if PermissionChange::matches_tag(bytes) {
        return with_command(summary, "permissions", None);
    }
    // This only succeeds for a Redis batch or an etcd request.
    if let Ok((session, body_offset)) = executor::decode_session(bytes) {
        return with_seq(describe_redis_or_etcd(summary, bytes, body_offset), session);
    }
    let Ok(command) = Command::decode(bytes) else { return summary };
    let (session, key) = match command {
        Command::Change { session, operation } => (session, Some(operation.key())),
        Command::Transact { session, transaction } => (session, first_key(transaction)),
        Command::OpenSession { .. } | Command::CloseSession(_) => (None, None),
    };
    with_seq(with_command(summary, command.name(), key), session)
}

/// Returns the first key among the actions. Conditions are skipped, since their key may be a
/// session name.
fn first_key(transaction: Transaction<'_>) -> Option<&[u8]> {
    let mut actions = transaction.actions(true).chain(transaction.actions(false));
    actions.find_map(|action| match action {
        Action::Nested(nested) => first_key(nested),
        Action::DeleteRange { from, .. } => Some(from),
        _ => action.single_key(),
    })
}

fn describe_query(summary: MessageSummary, query: &Bytes) -> MessageSummary {
    if executor::needs_execution(query) {
        // The body follows the tag byte.
        return describe_redis_or_etcd(summary, query, 1);
    }
    if let Ok(lookup) = Lookup::decode(query) {
        return with_command(summary, "lookup", lookup.keys.first().copied());
    }
    if let Ok(TypedScan { scan, .. }) = TypedScan::decode(query) {
        return with_command(summary, "typed_scan", Some(scan.range().start()));
    }
    if let Ok(inspection) = Inspection::decode(query) {
        return with_command(
            summary,
            "inspection",
            inspection.ranges.first().map(|range| range.from),
        );
    }
    match Query::decode(query) {
        Ok(Query::Get { keys }) => with_command(summary, "get", keys.first().copied()),
        Ok(Query::Scan(scan)) => with_command(summary, "scan", Some(scan.range().start())),
        Ok(Query::Lifetime { key }) => with_command(summary, "lifetime", Some(key)),
        Ok(Query::Session { .. }) => with_command(summary, "session", None),
        Ok(Query::Sessions { .. }) => with_command(summary, "sessions", None),
        Ok(Query::Outcome { .. }) => with_command(summary, "outcome", None),
        Err(_) if LinkUpdate::matches_tag(query) => with_command(summary, "link", None),
        Err(_) if Permissions::is_query(query) => with_command(summary, "permissions", None),
        Err(_) if UserQuery::matches_tag(query) => with_command(summary, "users", None),
        Err(_) => summary,
    }
}

/// Describes the Redis batch or etcd request that starts at `body_offset` in `request`.
fn describe_redis_or_etcd(
    summary: MessageSummary,
    request: &Bytes,
    body_offset: usize,
) -> MessageSummary {
    let body = request.slice(body_offset..);
    if executor::is_etcd_request(request) {
        describe_etcd(with_command(summary, "etcd", None), body)
    } else {
        describe_redis(with_command(summary, "redis", None), &body)
    }
}

fn describe_redis(summary: MessageSummary, body: &Bytes) -> MessageSummary {
    let Ok((batch, _)) = Batch::decode_with_limit(body, MAX_BATCH_DECODE_BYTES) else {
        return summary;
    };
    let summary = summary.count("calls", batch.calls.len());
    let Some(args) = batch.calls.iter().find_map(|call| call.commands.first()) else {
        return summary;
    };
    // The arguments of an unknown or incomplete command may contain anything, such as a password.
    let spec = args.first().and_then(|name| table::find_command(name));
    let Some(spec) = spec.filter(|spec| spec.accepts_arg_count(args.len())) else { return summary };
    let keys = spec.extract_keys(args);
    summary.text("call", spec.name).key(keys.first().map(Bytes::as_ref))
}

fn describe_etcd(summary: MessageSummary, body: Bytes) -> MessageSummary {
    let Some(request) = etcd::Request::parse(body) else { return summary };
    let Some(txn) = &request.txn else {
        return summary
            .text("call", if request.compaction.is_some() { "compact" } else { "lease" });
    };
    let (name, key) = txn.operations().find_map(etcd_op_name_and_key).unzip();
    let single_op_name = name.filter(|_| request.is_standalone);
    summary.text("call", single_op_name.unwrap_or("txn")).key(key)
}

fn etcd_op_name_and_key(operation: &RequestOp) -> Option<(&'static str, &[u8])> {
    match operation {
        RequestOp { request_range: Some(range), .. } => Some(("range", &range.key)),
        RequestOp { request_put: Some(put), .. } => Some(("put", &put.key)),
        RequestOp { request_delete_range: Some(range), .. } => Some(("delete_range", &range.key)),
        _ => None,
    }
}
