//! Follows membership changes, so that a client outlives the nodes that it was given.
//!
//! A status request goes ahead of the client's own requests, on each new connection and then
//! periodically. The members that it lists become further endpoints. The initial endpoints stay,
//! because the client may be unable to reach the addresses that nodes know each other by.

use std::io::{Read, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raft_model::{Epoch, Index, Time};
use raft_wire::{RequestBody, StatusReply};

use super::Dispatcher;
use crate::Endpoint;
use crate::routing::leader_probe::ThreadedLeaderProbe;

/// The id of the status requests. Regular request ids never get this high.
pub(super) const MEMBERS_REQUEST_ID: u64 = u64::MAX;

/// How often a busy client asks for the members, and an idle one sends a request for that purpose.
pub(crate) const MEMBERS_REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The endpoints of a cluster. Several dispatchers can share them, and learn from each other.
#[derive(Debug)]
pub(crate) struct MemberList {
    pub(crate) initial: Vec<Endpoint>,
    latest: Mutex<Members>,
}

#[derive(Clone, Debug)]
struct Members {
    /// Identifies the configuration. A lagging node may report an older one.
    version: (Epoch, Index),
    endpoints: Vec<Endpoint>,
}

impl MemberList {
    pub(crate) fn new(initial: Vec<Endpoint>) -> Arc<MemberList> {
        let members = Members { version: (Epoch::ZERO, Index::ZERO), endpoints: initial.clone() };
        Arc::new(MemberList { initial, latest: Mutex::new(members) })
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.lock().endpoints.clone()
    }

    /// Takes over what another list with the same initial endpoints knows.
    pub(crate) fn merge(&self, other: &MemberList) {
        let members = other.lock().clone();
        self.update(members);
    }

    fn update(&self, members: Members) {
        let mut latest = self.lock();
        if latest.version < members.version {
            *latest = members;
        }
    }

    fn update_from(&self, status: &StatusReply) {
        let mut endpoints = self.initial.clone();
        for member in status.configuration.members() {
            let Ok(endpoint) = Endpoint::parse(&member.address) else { continue };
            let is_listed = self.initial.iter().any(|listed| {
                listed.address == endpoint.address && listed.node.is_none_or(|id| id == member.id)
            });
            if !is_listed {
                endpoints.push(Endpoint { node: Some(member.id), ..endpoint });
            }
        }
        self.update(Members { version: (status.epoch, status.configuration_index), endpoints });
    }

    fn lock(&self) -> MutexGuard<'_, Members> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct MemberTracker {
    list: Arc<MemberList>,
    pub(super) refresh_at: Time,
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Starts following membership changes, unless the endpoints are fixed.
    pub(crate) fn follow_members(&mut self, list: &Arc<MemberList>) {
        let tracker = MemberTracker { list: Arc::clone(list), refresh_at: Time::ZERO };
        self.members = (!self.options.fixed).then_some(tracker);
    }

    pub(crate) fn member_list(&self) -> Option<&Arc<MemberList>> {
        Some(&self.members.as_ref()?.list)
    }

    pub(super) fn request_members_if_due(&mut self, now: Time) {
        // Until the client is bound to its cluster, a member's address could lead it to another.
        if let (Some(members), Some(connection)) = (&mut self.members, &mut self.connection)
            && members.refresh_at <= now
            && self.handshake.auth().known_cluster().is_some()
        {
            members.refresh_at = now + MEMBERS_REFRESH_INTERVAL;
            let timeout = self.options.timeout;
            connection.channel.queue_request(MEMBERS_REQUEST_ID, timeout, RequestBody::Status);
        }
    }

    pub(super) fn update_members(&mut self, status: &StatusReply) {
        if let Some(list) = self.member_list()
            && status.cluster == self.handshake.auth().known_cluster()
        {
            list.update_from(status);
            self.adopt_members();
        }
    }

    /// Switches to the endpoints of the shared list.
    pub(super) fn adopt_members(&mut self) {
        let endpoints = self.member_list().map(|list| list.endpoints());
        let Some(endpoints) = endpoints.filter(|new| *new != self.options.endpoints) else {
            return;
        };
        self.finder.set_endpoints(endpoints.clone());
        self.stall_detector.probe = Some(ThreadedLeaderProbe::shared(&endpoints, &self.handshake));
        self.options.endpoints = endpoints;
    }
}
