//! How `PING`, `INFO`, `ROLE` and `HELLO` show that a client can't write through this gate.
//!
//! A thread probes the leader regularly, and `Gate::health` has its verdict: fine, or an [`Obstacle`].
//! Without a leader the gate looks like a replica that has lost its master. Clients and load balancers
//! know that state.

use raft_commands::redis::{Mistake, Reply, Words};

use super::Gate;
use crate::cluster::Obstacle;

/// The name that redis_exporter gives its connections.
const EXPORTER_NAME: &str = "redis_exporter";

impl Gate {
    /// Answers `PING [message]` of the client at this index of `Gate::clients`.
    pub(super) fn ping(&self, place: usize, words: &mut Words<'_>) -> Result<Reply, Mistake> {
        if words.len() > 1 {
            return Err(Mistake::Count("ping"));
        }
        // A subscriber pings only to keep its connection alive. After an error it would reconnect, and
        // lose messages.
        if let Err(obstacle) = self.health.check_ready()
            && !self.clients[place].is_on_sentinel_port
            && !self.clients[place].subscriber.is_subscribed()
        {
            return Ok(unwritable(&obstacle));
        }
        Ok(if words.is_empty() { Reply::Status("PONG".into()) } else { Reply::Bulk(words.next()?) })
    }

    /// The error that this client gets for `INFO`, if any.
    ///
    /// redis_exporter reports `redis_up 0` only if `INFO` fails. Others must not get that error: ioredis
    /// sends `INFO` when it connects, and would fail all commands that it has queued.
    pub(super) fn info_error(&self, place: usize) -> Option<Reply> {
        let obstacle = self.health.check().err()?;
        (self.clients[place].name == EXPORTER_NAME).then(|| unwritable(&obstacle))
    }

    /// The section `Replication` of `INFO`.
    pub(super) fn about_replication(&self) -> String {
        let role = match self.health.check_contact() {
            Ok(()) => "role:master\r\n",
            Err(_) => "role:slave\r\nmaster_link_status:down\r\n",
        };
        let reason = match self.health.check() {
            Ok(()) => String::new(),
            Err(obstacle) => format!("raft_unwritable:{}\r\n", single_line(&obstacle)),
        };
        format!("{role}{reason}connected_slaves:0\r\n")
    }

    /// The reply to `ROLE`.
    pub(super) fn role(&self) -> Reply {
        Reply::Array(match self.health.check_contact() {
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
        if self.health.check_contact().is_ok() { "master" } else { "replica" }
    }
}

/// The error that reports an obstacle. Its code is `LOADING`, after which clients retry.
fn unwritable(obstacle: &Obstacle) -> Reply {
    Reply::Error(format!("LOADING {}", single_line(obstacle)).into())
}

/// The obstacle's text without line breaks, which would break the protocol. It may come from a node.
fn single_line(obstacle: &Obstacle) -> String {
    obstacle.to_string().replace(['\r', '\n'], " ")
}
