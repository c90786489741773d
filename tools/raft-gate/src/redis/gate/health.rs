//! How `PING`, `INFO`, `ROLE` and `HELLO` show that a client can't write through this gate.
//!
//! A thread probes the leader regularly, and `Gate::health` has its verdict: fine, or an [`HealthError`].
//! Without a leader the gate looks like a replica that has lost its master. Clients and load balancers
//! know that state.

use raft_commands::redis::{ArgError, Args, Reply};

use super::Gate;
use crate::cluster::HealthError;

/// The name that redis_exporter gives its connections.
const EXPORTER_NAME: &str = "redis_exporter";

impl Gate {
    /// Answers `PING [message]` of the client at this index of `Gate::clients`.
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
    /// redis_exporter reports `redis_up 0` only if `INFO` fails. Others must not get that error: ioredis
    /// sends `INFO` when it connects, and would fail all commands that it has queued.
    pub(super) fn info_error(&self, slot: usize) -> Option<Reply> {
        let cause = self.health.check_writable().err()?;
        (self.clients[slot].name == EXPORTER_NAME).then(|| unwritable_reply(&cause))
    }

    /// The section `ReplicationBuffers` of `INFO`.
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
            // The offset of replication, and the replicas.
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

/// The error that reports an obstacle. Its code is `LOADING`, after which clients retry.
fn unwritable_reply(cause: &HealthError) -> Reply {
    Reply::Error(format!("LOADING {}", format_single_line(cause)).into())
}

/// The obstacle's text without line breaks, which would break the protocol. It may come from a node.
fn format_single_line(cause: &HealthError) -> String {
    cause.to_string().replace(['\r', '\n'], " ")
}
