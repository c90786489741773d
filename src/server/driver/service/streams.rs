//! The interface between the driver and a state machine that supports scans and watches.

use std::any::Any;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Batch, Index, Time};
use raft_wire::{GateAnnouncement, GateRoster};

use crate::driver::clients::{ClientRead, Clients, RequestError};
use crate::driver::consensus::{ClientId, RaftHandle};

/// Scans and watches: the requests that produce a stream of replies. The default methods are for a
/// state machine that supports neither, and so never receives such a request.
pub trait StreamService {
    /// Starts a watch. `_is_isolated` means that the node has had no leader contact for so long
    /// that it may be missing changes.
    fn start_watch(&mut self, _: &mut StreamContext<'_>, _: ClientWatch, _is_isolated: bool) {}

    /// Validates the query of a scan.
    fn validate_scan(&self, _query: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }

    /// Sends the first page of a scan whose consistency level is already satisfied. Returns the
    /// cost, expressed in reply bytes.
    fn start_scan(
        &mut self,
        _: &mut StreamContext<'_>,
        _: &ClientRead,
        _staleness: Option<Duration>,
    ) -> usize {
        0
    }

    /// Whether a query requests the values of all keys.
    fn reads_all_keys(&self, _query: &[u8]) -> bool {
        false
    }

    /// Whether a watch requests the changes to all keys.
    fn watches_all_keys(&self, _keys: &[u8]) -> bool {
        false
    }

    /// Notifies the watches of entries that were just applied.
    fn on_applied(&mut self, _: &mut StreamContext<'_>, _: &Batch) {}

    /// Closes the streams that the current users and roles no longer permit.
    fn recheck_permissions(&mut self, _: &mut StreamContext<'_>) {}

    /// Starts an event loop iteration. Scans may use `spare_memory` for the states that they
    /// retain.
    fn tick(&mut self, _: &mut StreamContext<'_>, _is_isolated: bool, _spare_memory: u64) {}

    /// Produces replies within this iteration's budget. Returns whether there were any.
    fn produce_replies(&mut self, _: &mut StreamContext<'_>) -> bool {
        false
    }

    /// When there is work to do next: `now` if this iteration left work unfinished.
    fn deadline(&self, _: &Clients, _now: Time) -> Option<Time> {
        None
    }

    /// Resumes a client's streams after it has consumed some of its replies.
    fn resume_client(&mut self, _: ClientId, _: &Clients) {}

    /// Records the announcement of a gate, and returns the gates in its group.
    fn handle_gate_announcement(
        &mut self,
        context: &mut StreamContext<'_>,
        _: ClientId,
        _: GateAnnouncement,
    ) -> GateRoster {
        GateRoster { is_complete: context.is_active_leader, gates: Vec::new() }
    }

    /// Drops the streams of a client that has disconnected.
    fn on_client_disconnected(&mut self, _: &mut StreamContext<'_>, _: ClientId) {}

    /// Closes all streams with the given error.
    fn close_all(&mut self, _: &mut StreamContext<'_>, _: &RequestError) {}
}

/// A client's request to watch keys.
pub struct ClientWatch {
    pub client: ClientId,
    pub request_id: u64,
    /// The first entry whose changes are requested, or `None` for the next entry.
    pub start_index: Option<Index>,
    pub keys: Bytes,
}

/// The driver state that scans and watches can access.
pub struct StreamContext<'a> {
    pub now: Time,
    pub clients: &'a mut Clients,
    /// How many bytes of applied entries are kept for watches.
    pub history_bytes: usize,
    /// A running total of the bytes that copy-on-write would have copied if an earlier state had
    /// always been retained. Its growth since a scan started estimates the memory that the scan's
    /// state pins.
    pub copied_bytes: u64,
    /// Whether this node is the leader and isn't shutting down.
    pub is_active_leader: bool,
    /// Whether this node allows every request regardless of permissions.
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

    /// This node's address in the configuration, if it is the leader. It is empty for a leader that
    /// was removed.
    pub fn address_if_leader(&self) -> Option<&str> {
        self.consensus.raft().leadership_term()?;
        let (_, configuration) = self.consensus.raft().configuration();
        Some(
            configuration
                .member(self.consensus.local_member())
                .map_or("", |member| member.address.as_str()),
        )
    }

    /// Drops a large value on the file thread instead of the event loop.
    pub fn defer_drop(&mut self, value: impl Any + Send) {
        self.consensus.outbox().defer_drop(Box::new(value));
    }
}
