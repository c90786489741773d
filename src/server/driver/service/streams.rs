//! What a machine with scans and watches does for the driver, and what it gets from it.

use std::any::Any;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Batch, Index, Time};
use raft_wire::{GateAnnouncement, GateRoster};

use crate::driver::clients::{ClientRead, Clients, RequestError};
use crate::driver::consensus::{ClientId, RaftHandle};

/// Scans and watches: the requests with many replies. The defaults are for a machine that has none,
/// and so never gets such a request.
pub trait StreamService {
    /// Begins a watch. If the node `is_cut_off` from its leader, it may miss changes.
    fn start_watch(&mut self, _: &mut StreamContext<'_>, _: ClientWatch, _is_isolated: bool) {}

    /// Checks the query of a scan.
    fn validate_scan(&self, _query: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }

    /// Answers a confirmed scan with its first page. Returns how much work that was, in bytes of a reply.
    fn start_scan(
        &mut self,
        _: &mut StreamContext<'_>,
        _: &ClientRead,
        _staleness: Option<Duration>,
    ) -> usize {
        0
    }

    /// Whether a query asks for the values of all keys.
    fn reads_all_keys(&self, _query: &[u8]) -> bool {
        false
    }

    /// Whether a watch asks for the changes of all keys.
    fn watches_all_keys(&self, _keys: &[u8]) -> bool {
        false
    }

    /// Tells the watches about entries that were just applied.
    fn on_applied(&mut self, _: &mut StreamContext<'_>, _: &Batch) {}

    /// Ends the streams that the present users and roles don't permit.
    fn recheck_permissions(&mut self, _: &mut StreamContext<'_>) {}

    /// A turn begins. Scans may take `spare_memory` for the states that they read.
    fn tick(&mut self, _: &mut StreamContext<'_>, _is_isolated: bool, _spare_memory: u64) {}

    /// Produces replies, as far as this turn allows. Returns whether there were any.
    fn produce_replies(&mut self, _: &mut StreamContext<'_>) -> bool {
        false
    }

    /// When there is something to do: `now` if this turn has left work.
    fn deadline(&self, _: &Clients, _now: Time) -> Option<Time> {
        None
    }

    /// A client has read some of its replies.
    fn resume_client(&mut self, _: ClientId, _: &Clients) {}

    /// Takes the announcement of a gate, and returns the gates of its group.
    fn handle_gate_announcement(
        &mut self,
        context: &mut StreamContext<'_>,
        _: ClientId,
        _: GateAnnouncement,
    ) -> GateRoster {
        GateRoster { is_complete: context.is_active_leader, gates: Vec::new() }
    }

    /// A client has disconnected.
    fn on_client_disconnected(&mut self, _: &mut StreamContext<'_>, _: ClientId) {}

    /// Ends all streams for this reason.
    fn close_all(&mut self, _: &mut StreamContext<'_>, _: &RequestError) {}
}

/// A client's request to watch keys.
pub struct ClientWatch {
    pub client: ClientId,
    pub request_id: u64,
    /// The first entry whose changes it wants; `None` for the next one.
    pub start_index: Option<Index>,
    pub keys: Bytes,
}

/// What streams use of the driver.
pub struct StreamContext<'a> {
    pub now: Time,
    pub clients: &'a mut Clients,
    /// How many bytes of applied entries are kept for watches.
    pub history_bytes: usize,
    /// How much memory changes have copied so far, if an earlier state was always kept.
    pub copied_bytes: u64,
    /// Whether this node leads, and isn't shutting down.
    pub is_active_leader: bool,
    /// Whether this node lets everybody do everything, whatever the permissions are.
    pub ignores_permissions: bool,
    pub election_timeout: Duration,
    consensus: &'a mut RaftHandle,
}

impl<'a> StreamContext<'a> {
    pub(crate) fn new(
        consensus: &'a mut RaftHandle,
        clients: &'a mut Clients,
        copied_bytes: u64,
        ignores_permissions: bool,
    ) -> StreamContext<'a> {
        StreamContext {
            now: consensus.now(),
            clients,
            history_bytes: consensus.limits().history_bytes,
            copied_bytes,
            is_active_leader: consensus.is_active_leader(),
            ignores_permissions,
            election_timeout: consensus.election_timeout(),
            consensus,
        }
    }

    /// This node's address in the configuration, if it leads. It is empty for a leader that was removed.
    pub fn address_if_leader(&self) -> Option<&str> {
        self.consensus.raft().leadership_term()?;
        let (_, configuration) = self.consensus.raft().configuration();
        Some(
            configuration
                .member(self.consensus.local_member())
                .map_or("", |member| member.address.as_str()),
        )
    }

    /// Lets the file thread drop something large.
    pub fn defer_drop(&mut self, value: impl Any + Send) {
        self.consensus.outbox().defer_drop(Box::new(value));
    }
}
