//! The limits and the login of connections to the Sentinel port, and which clients use Sentinel.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;

use bytes::Bytes;
use raft_commands::redis::ArgError;
use raft_model::Time;
use raft_state::kv::TokenHash;

use super::Clients;
use super::connection::Client;
use crate::redis::command::qualified_name;
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::ClientId;

/// The capacity of `Clients::sentinel_hosts`.
pub(super) const MAX_HOSTS: NonZeroUsize = NonZeroUsize::new(65_536).unwrap();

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

/// The refresh that a client's command is waiting for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AwaitedRefresh {
    pub(crate) number: u64,
    pub(crate) deadline: Time,
}

impl Clients {
    /// Clients ask for the master on one connection and use it on others, so only their host identifies them.
    pub(crate) fn record_sentinel_host(&mut self, slot: usize) {
        if let Some(host) = self.connections[slot].host() {
            self.sentinel_hosts.put(host, ());
        }
    }

    /// Whether the client may have found this gate through Sentinel. If this gate has a Sentinel
    /// port, another gate may have directed any host here.
    pub(crate) fn uses_sentinel(&self, client: &Client, env: &Environment) -> bool {
        let has_sentinel_port = env.settings().sentinel.local_gate().is_some();
        client.host().is_some_and(|host| has_sentinel_port || self.sentinel_hosts.contains(&host))
    }

    /// Adds a client of the Sentinel port, unless that port has too many.
    pub(crate) fn connect_on_sentinel_port(
        &mut self,
        address: String,
        max_clients: usize,
        env: &Environment,
    ) -> Option<ClientId> {
        // The port may need no login, so it leaves half of the connections to the data port.
        if self.sentinel_client_count >= max_clients.div_ceil(2) {
            return None;
        }
        self.sentinel_client_count += 1;
        let id = self.connect(address, env);
        self.connections[id.slot].is_on_sentinel_port = true;
        self.require_login(id.slot, env);
        Some(id)
    }

    pub(crate) fn clients_on_sentinel_port(&self) -> Vec<ClientId> {
        let clients = self.connections.iter().map(|(_, client)| client);
        clients.filter(|client| client.is_on_sentinel_port).map(|client| client.id).collect()
    }

    /// Whether the command `name` is available on the client's port. `args` is the whole request.
    pub(crate) fn is_command_available(
        &self,
        slot: usize,
        name: &str,
        args: &[Bytes],
        env: &Environment,
    ) -> bool {
        if !self.connections[slot].is_on_sentinel_port {
            return !(env.settings().sentinel.is_disabled_on_data_port && name == "sentinel");
        }
        let full_name = args.get(1).and_then(|arg| qualified_name(name, arg));
        ALLOWED_COMMANDS.iter().any(|allowed| *allowed == name || Some(*allowed) == full_name)
    }

    pub(crate) fn is_sentinel_password(
        &self,
        slot: usize,
        password: TokenHash,
        env: &Environment,
    ) -> bool {
        self.connections[slot].is_on_sentinel_port
            && env.settings().sentinel.password == Some(password)
    }
}

impl Client {
    /// `None` for a Unix socket.
    pub(super) fn host(&self) -> Option<IpAddr> {
        let address: SocketAddr = self.address.parse().ok()?;
        Some(address.ip())
    }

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
