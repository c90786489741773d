//! What the summary of a message says about the store's part of it: the command, and its first key.
//!
//! Values stay out. So do the names of sessions, since only its name protects a session without an owner.

use bytes::Bytes;
use raft_commands::etcd::{self, messages::RequestOp};
use raft_commands::redis::link::Update;
use raft_commands::redis::typed_scan::TypedScan;
use raft_commands::redis::{Batch, table};
use raft_state::kv::{
    Action, Answer, Command, Inspection, Lookup, PermissionChange, Permissions, Query, SessionPart,
    Transaction, UserQuery, WatchQuery,
};
use raft_wire::{Incoming, Reply, ReplyBody, RequestBody, Summary};

use super::executor;

/// The most memory for decoding a batch of Redis commands. Those of a larger one aren't named.
const BATCH_MEMORY_BYTES: usize = 4 << 20;

/// Adds the store's fields. It adds none for bytes that are malformed, or those of another state machine.
#[must_use]
pub fn describe(summary: Summary, message: &Incoming) -> Summary {
    match message {
        Incoming::Request(request) => match &request.body {
            RequestBody::Write(command) => describe_command(summary, command),
            RequestBody::Scan { query, .. } if executor::is_of_etcd(query) => {
                named(summary, "etcd_poll", None)
            }
            RequestBody::Read { query, .. } | RequestBody::Scan { query, .. } => {
                describe_query(summary, query)
            }
            RequestBody::Watch { keys, .. } => match WatchQuery::decode(keys) {
                Ok(watch) => summary.key(Some(watch.keys.from())),
                Err(_) => summary,
            },
            _ => summary,
        },
        Incoming::Reply(Reply { body: ReplyBody::Done { answer, .. }, .. }) => {
            match Answer::decode(answer) {
                Ok(Answer::Refused(refusal)) => summary.text("code", refusal.name()),
                _ => summary,
            }
        }
        _ => summary,
    }
}

fn named(summary: Summary, command: &str, key: Option<&[u8]>) -> Summary {
    summary.text("command", command).key(key)
}

/// A retry has the same number.
fn numbered(summary: Summary, session: Option<SessionPart<'_>>) -> Summary {
    match session {
        Some(session) => summary.number("number", session.number),
        None => summary,
    }
}

fn describe_command(summary: Summary, bytes: &Bytes) -> Summary {
    if PermissionChange::is_kind_of(bytes) {
        return named(summary, "permissions", None);
    }
    if let Ok((session, start)) = executor::session_of(bytes) {
        return numbered(describe_executed(summary, bytes, start), session);
    }
    let Ok(command) = Command::decode(bytes) else { return summary };
    let (session, key) = match command {
        Command::Change { session, operation } => (session, Some(operation.key())),
        Command::Transact { session, transaction } => (session, first_key(transaction)),
        Command::OpenSession { .. } | Command::CloseSession(_) => (None, None),
    };
    numbered(named(summary, command.name(), key), session)
}

/// Skips the conditions, whose key may be the name of a session.
fn first_key(transaction: Transaction<'_>) -> Option<&[u8]> {
    let mut actions = transaction.actions(true).chain(transaction.actions(false));
    actions.find_map(|action| match action {
        Action::Nested(nested) => first_key(nested),
        Action::DeleteRange { from, .. } => Some(from),
        _ => action.only_key(),
    })
}

fn describe_query(summary: Summary, query: &Bytes) -> Summary {
    if executor::is_request(query) {
        return describe_executed(summary, query, 1);
    }
    if let Ok(lookup) = Lookup::decode(query) {
        return named(summary, "lookup", lookup.keys.first().copied());
    }
    if let Ok(TypedScan { scan, .. }) = TypedScan::decode(query) {
        return named(summary, "typed_scan", Some(scan.range().from()));
    }
    if let Ok(inspection) = Inspection::decode(query) {
        return named(summary, "inspection", inspection.ranges.first().map(|range| range.from));
    }
    match Query::decode(query) {
        Ok(Query::Get { keys }) => named(summary, "get", keys.first().copied()),
        Ok(Query::Scan(scan)) => named(summary, "scan", Some(scan.range().from())),
        Ok(Query::Lifetime { key }) => named(summary, "lifetime", Some(key)),
        Ok(Query::Session { .. }) => named(summary, "session", None),
        Ok(Query::Sessions { .. }) => named(summary, "sessions", None),
        Ok(Query::Outcome { .. }) => named(summary, "outcome", None),
        Err(_) if Update::is_kind_of(query) => named(summary, "link", None),
        Err(_) if Permissions::is_query(query) => named(summary, "permissions", None),
        Err(_) if UserQuery::is_kind_of(query) => named(summary, "users", None),
        Err(_) => summary,
    }
}

/// The batch of Redis commands or the call of etcd begins at offset `start` of the request.
fn describe_executed(summary: Summary, request: &Bytes, start: usize) -> Summary {
    let content = request.slice(start..);
    match executor::is_of_etcd(request) {
        true => describe_etcd(named(summary, "etcd", None), content),
        false => describe_redis(named(summary, "redis", None), &content),
    }
}

fn describe_redis(summary: Summary, content: &Bytes) -> Summary {
    let Ok((batch, _)) = Batch::decode_within(content, BATCH_MEMORY_BYTES) else { return summary };
    let summary = summary.count("calls", batch.calls.len());
    let Some(words) = batch.calls.iter().find_map(|call| call.commands.first()) else {
        return summary;
    };
    // The words of an unknown or incomplete command may be anything, such as a password.
    let entry = words.first().and_then(|name| table::find(name));
    let Some(entry) = entry.filter(|entry| entry.takes(words.len())) else { return summary };
    let keys = entry.keys_of(words);
    summary.text("call", entry.name).key(keys.first().map(Bytes::as_ref))
}

fn describe_etcd(summary: Summary, content: Bytes) -> Summary {
    let Some(request) = etcd::Request::read(content) else { return summary };
    let Some(txn) = &request.txn else {
        return summary
            .text("call", if request.compaction.is_some() { "compact" } else { "lease" });
    };
    let (name, key) = txn.operations().find_map(name_and_key).unzip();
    let lone_name = name.filter(|_| request.is_lone);
    summary.text("call", lone_name.unwrap_or("txn")).key(key)
}

fn name_and_key(operation: &RequestOp) -> Option<(&'static str, &[u8])> {
    match operation {
        RequestOp { request_range: Some(range), .. } => Some(("range", &range.key)),
        RequestOp { request_put: Some(put), .. } => Some(("put", &put.key)),
        RequestOp { request_delete_range: Some(range), .. } => Some(("delete_range", &range.key)),
        _ => None,
    }
}
