//! What a machine with scans and watches does for the driver, and what it gets from it.

use std::any::Any;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{Batch, Index, Time};
use raft_wire::{Announcement, Roster};

use crate::driver::clients::{ClientRead, Clients, RequestRefusal};
use crate::driver::core::{ClientId, Core};

/// Scans and watches: the requests with many replies. The defaults are for a machine that has none,
/// and so never gets such a request.
pub trait Streams {
    /// Begins a watch. If the node `is_cut_off` from its leader, it may miss changes.
    fn watch(&mut self, _: &mut Host<'_>, _: Watch, _is_cut_off: bool) {}

    /// Checks the query of a scan.
    fn check_scan(&self, _query: &[u8]) -> Result<(), RequestRefusal> {
        Ok(())
    }

    /// Answers a confirmed scan with its first page. Returns how much work that was, in bytes of a reply.
    fn scan(&mut self, _: &mut Host<'_>, _: &ClientRead, _heard_ago: Option<Duration>) -> usize {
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
    fn applied(&mut self, _: &mut Host<'_>, _: &Batch) {}

    /// Ends the streams that the present users and roles don't permit.
    fn review(&mut self, _: &mut Host<'_>) {}

    /// A turn begins. Scans may take `spare_memory` for the states that they read.
    fn tick(&mut self, _: &mut Host<'_>, _is_cut_off: bool, _spare_memory: u64) {}

    /// Produces replies, as far as this turn allows. Returns whether there were any.
    fn work(&mut self, _: &mut Host<'_>) -> bool {
        false
    }

    /// When there is something to do: `now` if this turn has left work.
    fn deadline(&self, _: &Clients, _now: Time) -> Option<Time> {
        None
    }

    /// A client has read some of its replies.
    fn resume(&mut self, _: ClientId, _: &Clients) {}

    /// Takes the announcement of a gate, and returns the gates of its group.
    fn roster(&mut self, host: &mut Host<'_>, _: ClientId, _: Announcement) -> Roster {
        Roster { is_complete: host.leads, gates: Vec::new() }
    }

    /// A client has disconnected.
    fn forget(&mut self, _: &mut Host<'_>, _: ClientId) {}

    /// Ends all streams for this reason.
    fn end_all(&mut self, _: &mut Host<'_>, _: &RequestRefusal) {}
}

/// A client's request to watch keys.
pub struct Watch {
    pub client: ClientId,
    pub request: u64,
    /// The first entry whose changes it wants; `None` for the next one.
    pub from: Option<Index>,
    pub keys: Bytes,
}

/// What streams use of the driver.
pub struct Host<'a> {
    pub now: Time,
    pub clients: &'a mut Clients,
    /// How many bytes of applied entries are kept for watches.
    pub history_bytes: usize,
    /// How much memory changes have copied so far, if an earlier state was always kept.
    pub copied: u64,
    /// Whether this node leads, and isn't shutting down.
    pub leads: bool,
    /// Whether this node lets everybody do everything, whatever the permissions are.
    pub ignores_permissions: bool,
    pub election_timeout: Duration,
    core: &'a mut Core,
}

impl<'a> Host<'a> {
    pub(crate) fn new(
        core: &'a mut Core,
        clients: &'a mut Clients,
        copied: u64,
        ignores_permissions: bool,
    ) -> Host<'a> {
        Host {
            now: core.now(),
            clients,
            history_bytes: core.limits().history_bytes,
            copied,
            leads: core.is_active_leader(),
            ignores_permissions,
            election_timeout: core.election_timeout(),
            core,
        }
    }

    /// This node's address in the configuration, if it leads. It is empty for a leader that was removed.
    pub fn address_if_leader(&self) -> Option<&str> {
        self.core.raft().leads()?;
        let (_, configuration) = self.core.raft().configuration();
        Some(configuration.member(self.core.me()).map_or("", |me| me.address.as_str()))
    }

    /// Lets the file thread drop something large.
    pub fn free(&mut self, value: impl Any + Send) {
        self.core.outbox().free(Box::new(value));
    }
}
