//! Follows membership changes, so that a client outlives the nodes that it was given.
//!
//! A status request goes ahead of the client's own requests, on each new connection and then
//! periodically. The members that it lists become further endpoints. The initial endpoints stay,
//! because the client may be unable to reach the addresses that nodes know each other by.

use std::io::{Read, Write};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use raft_model::{Epoch, Index, Time};
use raft_wire::{RequestBody, StatusReply};

use super::Dispatcher;
use crate::Endpoint;
use crate::routing::leader_probe::ThreadedLeaderProbe;

/// The id of the status requests. Regular request ids never get this high.
pub(super) const MEMBERS_REQUEST_ID: u64 = u64::MAX;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// A dispatcher's current endpoints, for the other connections of its client.
#[derive(Clone, Debug)]
pub(crate) struct SharedEndpoints(Arc<Mutex<Vec<Endpoint>>>);

impl SharedEndpoints {
    #[cfg(feature = "tokio")]
    pub(crate) fn get(&self) -> Vec<Endpoint> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[derive(Debug)]
pub(super) struct MemberTracker {
    initial: Vec<Endpoint>,
    current: SharedEndpoints,
    /// The newest configuration seen. A lagging node may report an older one.
    version: (Epoch, Index),
    pub(super) refresh_at: Time,
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Starts following membership changes, unless the endpoints are fixed.
    pub(crate) fn follow_members(&mut self) -> Option<SharedEndpoints> {
        if self.options.fixed {
            return None;
        }
        let initial = self.options.endpoints.clone();
        let current = SharedEndpoints(Arc::new(Mutex::new(initial.clone())));
        self.members = Some(MemberTracker {
            initial,
            current: current.clone(),
            version: (Epoch::ZERO, Index::ZERO),
            refresh_at: Time::ZERO,
        });
        Some(current)
    }

    pub(super) fn request_members_if_due(&mut self, now: Time) {
        // Until the client is bound to its cluster, a member's address could lead it to another.
        if let (Some(members), Some(connection)) = (&mut self.members, &mut self.connection)
            && members.refresh_at <= now
            && self.handshake.auth().known_cluster().is_some()
        {
            members.refresh_at = now + REFRESH_INTERVAL;
            let timeout = self.options.timeout;
            connection.channel.queue_request(MEMBERS_REQUEST_ID, timeout, RequestBody::Status);
        }
    }

    pub(super) fn update_members(&mut self, status: &StatusReply) {
        let version = (status.epoch, status.configuration_index);
        let Some(members) = self.members.as_mut().filter(|members| members.version < version)
        else {
            return;
        };
        if status.cluster != self.handshake.auth().known_cluster() {
            return;
        }
        members.version = version;
        let mut endpoints = members.initial.clone();
        for member in status.configuration.members() {
            let Ok(endpoint) = Endpoint::parse(&member.address) else { continue };
            let is_listed = members.initial.iter().any(|listed| {
                listed.address == endpoint.address && listed.node.is_none_or(|id| id == member.id)
            });
            if !is_listed {
                endpoints.push(Endpoint { node: Some(member.id), ..endpoint });
            }
        }
        members.current.0.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&endpoints);
        self.finder.set_endpoints(endpoints.clone());
        self.stall_detector.probe = Some(ThreadedLeaderProbe::shared(&endpoints, &self.handshake));
        self.options.endpoints = endpoints;
    }
}
