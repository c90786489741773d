//! Answers to clients' questions about this node.

use std::cmp::Reverse;
use std::fmt::Write;

use bytes::BytesMut;
use raft_wire::{NodeQuestion, Sighting};

use super::Server;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::driver::{ClientId, DriverInput};
use crate::outside::Outside;
use crate::shell::phase::Phase;

/// The most clients that an answer lists.
const LISTED_CLIENTS: usize = 20;

impl<O: Outside> Server<O> {
    pub(super) fn answer_question(
        &mut self,
        client: ClientId,
        request: u64,
        question: &NodeQuestion,
    ) {
        let mut answer = match question {
            NodeQuestion::Sightings => Ok(Sighting::encode_list(&self.sightings()).into()),
            NodeQuestion::PeerState => Ok(self.encoded_state()),
            _ => self.outside.tell(question),
        };
        match (question, &mut answer) {
            (NodeQuestion::Clients, Ok(lines)) => {
                lines.extend(self.setup_lines().into_bytes());
                lines.extend(self.busiest_clients(client).into_bytes());
            }
            (NodeQuestion::LogLevels { set: Some(_) }, Ok(levels)) => {
                self.journal.info("log_levels", &String::from_utf8_lossy(levels));
            }
            _ => {}
        }
        self.tell_driver(DriverInput::Answer { client, request, answer });
    }

    fn encoded_state(&mut self) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        if let Phase::Serving(serving) = &mut self.phase {
            serving.protection.state(serving.driver.raft()).encode(&mut bytes);
        }
        bytes.into()
    }

    /// What a benchmark must know to describe its result.
    fn setup_lines(&self) -> String {
        let debug_build = u8::from(cfg!(debug_assertions));
        let lease_reads = u8::from(self.config.cluster.lease_reads);
        format!("debug_build={debug_build}\nlease_reads={lease_reads}\n")
    }

    /// How many requests were answered, then the clients with the highest load since this was last
    /// called, except for the one that asks. docs/wire-protocol.md describes the lines.
    fn busiest_clients(&mut self, asking: ClientId) -> String {
        let Phase::Serving(serving) = &mut self.phase else { return String::new() };
        let figures = serving.driver.figures();
        let (reads, writes) = (figures.reads.count(), figures.writes.count());
        let read = figures.reads.sum().as_secs_f64();
        let write = figures.writes.sum().as_secs_f64();
        let mut lines =
            format!("reads={reads}\nwrites={writes}\nread_seconds={read}\nwrite_seconds={write}\n");
        for (id, peer) in &figures.peers {
            lines += &format!("heartbeats_{id}={}\n", peer.round_trips.count());
        }
        let mut clients: Vec<(u64, ConnectionId, ClientId)> = Vec::new();
        for (id, connection) in &mut self.state.connections {
            if let ConnectionStage::Client(client) = connection.stage
                && client != asking
            {
                clients.push((connection.traffic.load(), *id, client));
                connection.traffic.list();
            }
        }
        clients.sort_unstable_by_key(|(load, id, _)| (Reverse(*load), *id));
        for (_, id, client) in clients.into_iter().take(LISTED_CLIENTS) {
            let connection = &self.state.connections[&id];
            let traffic = connection.traffic;
            let user = serving.driver.user_of(client);
            let user = user.map_or_else(String::new, |user| format!("user={user}\n"));
            write!(
                lines,
                "\naddress={}\n{user}requests={}\nbytes_in={}\nbytes_out={}\n",
                connection.remote, traffic.requests, traffic.bytes_in, traffic.bytes_out
            )
            .expect("a string takes any text");
        }
        lines
    }
}
