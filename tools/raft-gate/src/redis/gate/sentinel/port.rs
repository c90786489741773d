//! How connections to the Sentinel port differ from others: their commands, their login, and their
//! `INFO`.
//!
//! The *roster* is the leader's list of the gates (proxies) that have a Sentinel port. It is
//! *stale* if no leader has confirmed it within the timeout. The *data port* is the ordinary Redis
//! port. A client's *slot* is its index in `Gate::clients`.

use bytes::Bytes;
use raft_commands::redis::table::REDIS_VERSION;
use raft_commands::redis::{ArgError, Reply};
use raft_state::kv::TokenHash;

use super::run_id;
use crate::redis::command::qualified_name;
use crate::redis::gate::Gate;
use crate::redis::gate::clients::{Client, ClientId};
use crate::redis::gate::info::render_sections;

/// The commands available on the Sentinel port. None of them can access data or other connections.
const ALLOWED_COMMANDS: [&str; 17] = [
    "auth",
    "client|getname",
    "client|id",
    "client|info",
    "client|setinfo",
    "client|setname",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "punsubscribe",
    "quit",
    "reset",
    "role",
    "sentinel",
    "subscribe",
    "unsubscribe",
];

/// The memory limit for a connection's subscriptions, which is enough for all Sentinel channels.
/// The leader doesn't limit these subscriptions, and each event is matched against all patterns.
const MAX_SUBSCRIPTION_BYTES: usize = 16 << 10;

/// The memory limit for all buffers of a connection. Sentinel requests and replies are short.
const MAX_CONNECTION_BYTES: usize = 256 << 10;

impl Gate {
    /// Whether new connections should wait in the kernel's queue, because the gate has just started.
    pub(crate) fn is_awaiting_roster(&self) -> bool {
        self.roster.is_empty() && !self.is_roster_stale
    }

    /// Adds a client of the Sentinel port, unless the gate has lost the leader. Some clients take any reply as
    /// final, but all try the next sentinel after a closed connection.
    pub(crate) fn connect_sentinel_client(
        &mut self,
        address: String,
        max_clients: usize,
    ) -> Option<ClientId> {
        // The port may need no login, so it leaves half of the connections to the data port.
        if self.is_roster_stale || self.sentinel_client_count >= max_clients.div_ceil(2) {
            return None;
        }
        self.sentinel_client_count += 1;
        let id = self.connect(address);
        self.clients[id.slot].is_on_sentinel_port = true;
        self.clients[id.slot].needs_login = self.requires_login(id.slot);
        Some(id)
    }

    pub(super) fn clients_on_sentinel_port(&self) -> Vec<ClientId> {
        let clients = self.clients.iter().map(|(_, client)| client);
        clients.filter(|client| client.is_on_sentinel_port).map(|client| client.id).collect()
    }

    /// Whether the command `name` is available on the client's port. `args` is the whole request.
    pub(crate) fn is_command_available(&self, slot: usize, name: &str, args: &[Bytes]) -> bool {
        if !self.clients[slot].is_on_sentinel_port {
            return !(self.settings.sentinel.is_disabled_on_data_port && name == "sentinel");
        }
        let full_name = args.get(1).and_then(|arg| qualified_name(name, arg));
        ALLOWED_COMMANDS.iter().any(|allowed| *allowed == name || Some(*allowed) == full_name)
    }

    /// Whether the client's port serves only logged-in clients.
    pub(crate) fn requires_login(&self, slot: usize) -> bool {
        if self.clients[slot].is_on_sentinel_port {
            self.settings.sentinel.password.is_some()
        } else {
            self.settings.requires_login
        }
    }

    pub(crate) fn is_sentinel_password(&self, slot: usize, password: TokenHash) -> bool {
        self.clients[slot].is_on_sentinel_port && self.settings.sentinel.password == Some(password)
    }

    /// The reply to `ROLE`.
    pub(crate) fn sentinel_role(&self) -> Reply {
        let names = self.settings.sentinel.master_names.iter().cloned().map(Reply::bulk);
        Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(names.collect())])
    }

    /// The reply to `INFO` for the `requested` sections.
    pub(crate) fn sentinel_info(&self, slot: usize, requested: &[Bytes]) -> Reply {
        let client = &self.clients[slot];
        let server_section = format!(
            "redis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{}\r\n\
             uptime_in_seconds:{}\r\n",
            self.settings.sentinel.local_gate().map(run_id).unwrap_or_default(),
            client.dialed_address().map_or(0, |address| address.port),
            self.now.time.since(self.started_at).as_secs(),
        );
        render_sections(
            [("Server", server_section), ("Sentinel", self.masters_info(client))],
            requested,
        )
    }

    fn masters_info(&self, client: &Client) -> String {
        let names = &self.settings.sentinel.master_names;
        let mut lines = format!("sentinel_masters:{}\r\nsentinel_tilt:0\r\n", names.len());
        let Some(master) = self.master_address(client) else { return lines };
        let sentinel_count = self.roster.len();
        for (index, name) in names.iter().enumerate() {
            lines += &format!(
                "master{index}:name={name},status=ok,address={master},slaves=0,sentinels={sentinel_count}\r\n"
            );
        }
        lines
    }
}

impl Client {
    /// Whether this is a Sentinel connection whose buffers exceed their limit. The limit preserves
    /// memory for the clients of the data port.
    pub(crate) const fn exceeds_sentinel_memory_limit(&self) -> bool {
        self.is_on_sentinel_port && self.memory_bytes > MAX_CONNECTION_BYTES
    }

    /// Checks that the client's port allows additional subscriptions that use `bytes` of memory.
    pub(crate) fn check_subscription_limit(&self, bytes: usize) -> Result<(), ArgError> {
        if self.is_on_sentinel_port
            && self.subscriber.memory_bytes() + bytes > MAX_SUBSCRIPTION_BYTES
        {
            return Err(ArgError::Other("too many subscriptions for a connection to Sentinel"));
        }
        Ok(())
    }
}
