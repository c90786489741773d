//! How `PING`, `INFO`, `ROLE` and `HELLO` report that clients can't write through this gate.
//!
//! A thread probes the leader periodically, and `Environment::health` holds the result: healthy, or the
//! reason why not ([`HealthError`]). Without a leader, the gate poses as a replica that has lost
//! its master, a state that clients and load balancers recognize.

use raft_commands::redis::{ArgError, Args, Reply};

use crate::cluster::HealthError;
use crate::redis::gate::clients::Client;
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::ReplyResult;

/// The name that redis_exporter gives its connections.
const EXPORTER_CLIENT_NAME: &str = "redis_exporter";

/// Executes `PING [message]`.
pub(crate) fn handle_ping(client: &Client, args: &mut Args<'_>, env: &Environment) -> ReplyResult {
    if args.len() > 1 {
        return Err(ArgError::WrongArity("ping"));
    }
    // A subscriber pings only to keep its connection alive. After an error it would reconnect, and
    // lose messages.
    if let Err(cause) = env.health().check_ready()
        && !client.is_on_sentinel_port
        && !client.subscriber.is_subscribed()
    {
        return Ok(unwritable_reply(&cause));
    }
    Ok(if args.is_empty() { Reply::Status("PONG".into()) } else { Reply::Bulk(args.next()?) })
}

/// The error that this client gets for `INFO`, if any.
///
/// redis_exporter reports `redis_up 0` only if `INFO` fails. Other clients must not get that
/// error: ioredis sends `INFO` when it connects, and would fail all of its queued commands.
pub(super) fn info_error(client: &Client, env: &Environment) -> Option<Reply> {
    let cause = env.health().check_writable().err()?;
    (client.name == EXPORTER_CLIENT_NAME).then(|| unwritable_reply(&cause))
}

/// The role in which the gate presents itself.
enum Role {
    Master,
    Replica,
}

/// Returns the role for a reply to `client`, and records it, because clients cache it.
fn report_role(client: &mut Client, env: &Environment) -> Role {
    // A Sentinel has no role.
    client.was_told_replica =
        env.health().check_leader_contact().is_err() && !client.is_on_sentinel_port;
    if client.was_told_replica { Role::Replica } else { Role::Master }
}

/// The "Replication" section of `INFO`.
pub(super) fn replication_info(client: &mut Client, env: &Environment) -> String {
    let role = match report_role(client, env) {
        Role::Master => "role:master\r\n",
        Role::Replica => "role:slave\r\nmaster_link_status:down\r\n",
    };
    let reason = match env.health().check_writable() {
        Ok(()) => String::new(),
        Err(cause) => format!("raft_unwritable:{}\r\n", format_single_line(&cause)),
    };
    format!("{role}{reason}connected_slaves:0\r\n")
}

/// The reply to `ROLE`.
pub(crate) fn role_reply(client: &mut Client, env: &Environment) -> Reply {
    Reply::Array(match report_role(client, env) {
        // The replication offset and the list of replicas.
        Role::Master => vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())],
        // The master's host and port, the state of the link, and the offset.
        Role::Replica => vec![
            Reply::bulk("slave"),
            Reply::bulk("?"),
            Reply::Integer(0),
            Reply::bulk("connect"),
            Reply::Integer(-1),
        ],
    })
}

/// The role in the reply to `HELLO`.
pub(crate) fn hello_role(client: &mut Client, env: &Environment) -> &'static str {
    match report_role(client, env) {
        Role::Master => "master",
        Role::Replica => "replica",
    }
}

/// The error that reports why writes are unavailable. Its code is `LOADING`, which makes clients
/// retry.
fn unwritable_reply(cause: &HealthError) -> Reply {
    Reply::Error(format!("LOADING {}", format_single_line(cause)).into())
}

/// Formats `cause` without line breaks, which would break the protocol. The text may come from a
/// node.
fn format_single_line(cause: &HealthError) -> String {
    cause.to_string().replace(['\r', '\n'], " ")
}
