//! How `PING`, `INFO`, `ROLE` and `HELLO` report that clients can't write through this gate (proxy
//! instance).
//!
//! A thread probes the leader periodically, and `Gate::health` holds the result: healthy, or the
//! reason why not ([`HealthError`]). Without a leader, the gate poses as a replica that has lost
//! its master, a state that clients and load balancers recognize.

use raft_commands::redis::{ArgError, Args, Reply};

use super::Gate;
use crate::cluster::HealthError;

/// The name that redis_exporter gives its connections.
const EXPORTER_CLIENT_NAME: &str = "redis_exporter";

impl Gate {
    /// Executes `PING [message]` for the client at index `slot` of `Gate::clients`.
    pub(super) fn handle_ping(&self, slot: usize, args: &mut Args<'_>) -> Result<Reply, ArgError> {
        if args.len() > 1 {
            return Err(ArgError::WrongArity("ping"));
        }
        // A subscriber pings only to keep its connection alive. After an error it would reconnect, and
        // lose messages.
        if let Err(cause) = self.health.check_ready()
            && !self.clients[slot].is_on_sentinel_port
            && !self.clients[slot].subscriber.is_subscribed()
        {
            return Ok(unwritable_reply(&cause));
        }
        Ok(if args.is_empty() { Reply::Status("PONG".into()) } else { Reply::Bulk(args.next()?) })
    }

    /// The error that this client gets for `INFO`, if any.
    ///
    /// redis_exporter reports `redis_up 0` only if `INFO` fails. Other clients must not get that
    /// error: ioredis sends `INFO` when it connects, and would fail all of its queued commands.
    pub(super) fn info_error(&self, slot: usize) -> Option<Reply> {
        let cause = self.health.check_writable().err()?;
        (self.clients[slot].name == EXPORTER_CLIENT_NAME).then(|| unwritable_reply(&cause))
    }

    /// The "Replication" section of `INFO`.
    pub(super) fn replication_info(&self) -> String {
        let role = match self.health.check_leader_contact() {
            Ok(()) => "role:master\r\n",
            Err(_) => "role:slave\r\nmaster_link_status:down\r\n",
        };
        let reason = match self.health.check_writable() {
            Ok(()) => String::new(),
            Err(cause) => format!("raft_unwritable:{}\r\n", format_single_line(&cause)),
        };
        format!("{role}{reason}connected_slaves:0\r\n")
    }

    /// The reply to `ROLE`.
    pub(super) fn role_reply(&self) -> Reply {
        Reply::Array(match self.health.check_leader_contact() {
            // The replication offset and the list of replicas.
            Ok(()) => vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())],
            // The master's host and port, the state of the link, and the offset.
            Err(_) => vec![
                Reply::bulk("slave"),
                Reply::bulk("?"),
                Reply::Integer(0),
                Reply::bulk("connect"),
                Reply::Integer(-1),
            ],
        })
    }

    /// The role in the reply to `HELLO`.
    pub(super) fn hello_role(&self) -> &'static str {
        if self.health.check_leader_contact().is_ok() { "master" } else { "replica" }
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
