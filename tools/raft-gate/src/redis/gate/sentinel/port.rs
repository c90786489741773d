//! When the Sentinel port accepts connections, and its replies to `ROLE` and `INFO`.
//!
//! The roster is *stale* if no leader has confirmed it within the timeout.

use bytes::Bytes;
use raft_commands::redis::Reply;
use raft_commands::redis::table::REDIS_VERSION;

use super::{Sentinel, run_id};
use crate::redis::gate::clients::Client;
use crate::redis::gate::environment::Environment;
use crate::redis::gate::local::render_sections;

impl Sentinel {
    /// Whether new connections should wait in the kernel's queue, because the gate has just started.
    pub(crate) fn is_awaiting_roster(&self) -> bool {
        self.roster.is_empty() && !self.is_roster_stale
    }

    /// Whether new connections are closed, because the gate has lost the leader. Some clients take
    /// any reply as final, but all try the next sentinel after a closed connection.
    pub(crate) const fn is_port_closed(&self) -> bool {
        self.is_roster_stale
    }

    /// The reply to `INFO` for the `requested` sections.
    pub(crate) fn sentinel_info(
        &self,
        client: &Client,
        requested: &[Bytes],
        env: &Environment,
    ) -> Reply {
        let server_section = format!(
            "redis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{}\r\n\
             uptime_in_seconds:{}\r\n",
            env.settings().sentinel.local_gate().map(run_id).unwrap_or_default(),
            client.dialed_address().map_or(0, |address| address.port),
            env.uptime().as_secs(),
        );
        let sections = [("Server", server_section), ("Sentinel", self.masters_info(client, env))];
        render_sections(sections, requested)
    }

    fn masters_info(&self, client: &Client, env: &Environment) -> String {
        let names = &env.settings().sentinel.master_names;
        let mut lines = format!("sentinel_masters:{}\r\nsentinel_tilt:0\r\n", names.len());
        let Some(master) = self.master_address(client, env) else { return lines };
        let sentinel_count = self.roster.len();
        for (index, name) in names.iter().enumerate() {
            lines += &format!(
                "master{index}:name={name},status=ok,address={master},slaves=0,sentinels={sentinel_count}\r\n"
            );
        }
        lines
    }
}

/// The reply to `ROLE`.
pub(crate) fn sentinel_role(env: &Environment) -> Reply {
    let names = env.settings().sentinel.master_names.iter().cloned().map(Reply::bulk);
    Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(names.collect())])
}
