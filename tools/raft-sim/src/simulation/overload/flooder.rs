//! A client that sends writes with a timeout below a commit, and never backs off. It ignores the
//! replies, and the history doesn't have its writes.

use std::time::Duration;

use raft_client::HandshakeOptions;
use raft_model::StartNumber;
use raft_state::kv::{Command, Operation};

use super::{LoadContext, LoadLevel, LoadSource, MILLISECOND};
use crate::simulation::clients::connection::{ClientConnection, ConnectionEvent};
use crate::simulation::network::SocketOwner;
use crate::simulation::scenario::Scenario;

const TIMEOUT: Duration = Duration::from_millis(1);
const WRITES_PER_BURST: u64 = 16;

/// It waits while its socket has taken all but this much.
const MAX_UNSENT_BYTES: usize = 16 << 10;

pub(super) struct Flooder {
    handshake: HandshakeOptions,
    index: usize,
    /// The time between two writes.
    interval: u64,
    next_burst_at: u64,
    connection: Option<ClientConnection>,
    /// The socket that has had an event.
    ready_id: Option<usize>,
    last_request_id: u64,
}

impl Flooder {
    pub(super) fn new(scenario: &Scenario, index: usize, interval: u64) -> Flooder {
        let handshake = HandshakeOptions::new(scenario.cluster_name(), StartNumber(1));
        Flooder {
            handshake,
            index,
            interval,
            next_burst_at: 0,
            connection: None,
            ready_id: None,
            last_request_id: 0,
        }
    }

    fn connect(&self, context: &LoadContext<'_>) -> Option<ClientConnection> {
        let target = context.leader.as_ref()?.endpoint().clone();
        ClientConnection::open(
            context.network,
            SocketOwner::Load(self.index),
            target,
            &self.handshake,
        )
    }
}

impl LoadSource for Flooder {
    fn on_readiness(&mut self, connection_id: usize) {
        self.ready_id = Some(connection_id);
    }

    fn run(&mut self, context: &mut LoadContext<'_>) -> Option<u64> {
        if context.level != LoadLevel::Overloaded {
            self.connection = None;
            return None;
        }
        self.connection = self.connection.take().or_else(|| self.connect(context));
        let Some(connection) = &mut self.connection else { return Some(context.now + MILLISECOND) };
        let ready_id = self.ready_id.take();
        while let Some(event) = ready_id.and_then(|id| connection.poll(id)) {
            if let ConnectionEvent::Closed(_) = event {
                self.connection = None;
                return Some(context.now + MILLISECOND);
            }
        }
        if context.now >= self.next_burst_at {
            self.next_burst_at = context.now + WRITES_PER_BURST * self.interval;
            let has_room = connection.channel.output_bytes() < MAX_UNSENT_BYTES;
            if connection.accepted_by.is_some() && has_room {
                let operation = Operation::Put { key: b"uflood", value: b"" };
                let command = Command::Change { session: None, operation };
                for _ in 0..WRITES_PER_BURST {
                    self.last_request_id += 1;
                    connection.channel.queue_command(self.last_request_id, TIMEOUT, &command);
                }
                // The next poll reports a failure.
                let _ = connection.flush();
            }
        }
        Some(self.next_burst_at)
    }
}
