//! Poison request detection: notifies a client of the request that this node is executing, so that
//! a request that crashes one node isn't retried on all the others.
//!
//! A client that loses its connection resends its requests to the next node, and can't know on its
//! own whether one of them caused a crash. So once a job of the executor thread has run for a
//! while, the request that it is executing becomes a *suspect* until the job finishes. A client
//! doesn't retry a request that was a suspect when its connection was lost. Any other request
//! survives any number of failovers.
//!
//! Only a *subscriber* is notified: a client that has sent a ping with the id
//! [`SLOW_REQUESTS_PING_ID`].

use std::mem;
use std::time::Duration;

use bytes::BufMut;
use raft_model::Time;
use raft_wire::{ReplyBody, SLOW_REQUESTS_PING_ID, start_read_part};

use super::JobScheduler;
use crate::driver::clients::Clients;
use crate::driver::consensus::{ClientId, RaftHandle};
use crate::driver::replica::Replica;

/// Normal jobs finish sooner, even long listings and jobs on a busy host, so a failover doesn't
/// fail them.
const SUSPECT_AFTER: Duration = Duration::from_millis(500);

/// The minimum feature level of clients that understand suspect notifications.
const SUSPECT_REPORTS_FEATURE_LEVEL: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct SuspectTracker {
    /// When the running request becomes a suspect. `None` if no job is running, or this has already
    /// happened.
    deadline: Option<Time>,
    /// The client id and request id of the suspect.
    suspect: Option<(ClientId, u64)>,
}

impl SuspectTracker {
    pub(super) fn start_job(&mut self, now: Time) {
        self.deadline = Some(now + SUSPECT_AFTER);
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    fn suspect_for(&self, client: ClientId) -> Option<u64> {
        self.suspect.filter(|(owner, _)| *owner == client).map(|(_, request_id)| request_id)
    }
}

impl JobScheduler {
    /// Responds to a ping. The id `SLOW_REQUESTS_PING_ID` also subscribes the client to suspect
    /// notifications.
    pub(crate) fn handle_ping(
        &self,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
        request_id: u64,
    ) {
        clients.reply_body(client, request_id, ReplyBody::Pong);
        let is_too_old = clients
            .limited_feature_level(client)
            .is_some_and(|level| level < SUSPECT_REPORTS_FEATURE_LEVEL);
        if request_id != SLOW_REQUESTS_PING_ID
            || is_too_old
            || clients.wants_suspect_reports(client)
        {
            return;
        }
        clients.enable_suspect_reports(client);
        if self.suspects.suspect_for(client).is_some() {
            self.notify_subscriber(clients, replica, client);
        }
    }

    /// Marks the running request as a suspect if its job has run for too long.
    pub(crate) fn check_suspect(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
    ) {
        if self.suspects.deadline.take_if(|deadline| *deadline <= consensus.now()).is_some() {
            self.suspects.suspect = self.running_request();
            if let Some((client, _)) = self.suspects.suspect {
                self.notify_subscriber(clients, replica, client);
            }
        }
    }

    /// Clears the suspect, because the job finished without crashing the node.
    pub(super) fn clear_suspect(&mut self, clients: &mut Clients, replica: &Replica) {
        if let Some((client, _)) = mem::take(&mut self.suspects).suspect {
            self.notify_subscriber(clients, replica, client);
        }
    }

    /// Sends a subscriber the id of its suspect request, or an empty payload if it has none.
    fn notify_subscriber(&self, clients: &mut Clients, replica: &Replica, client: ClientId) {
        if !clients.wants_suspect_reports(client) {
            return;
        }
        let index = replica.common_state().applied().index;
        let log_time = replica.common_state().log_time();
        clients.send_stream_reply(client, |out| {
            let frame = start_read_part(SLOW_REQUESTS_PING_ID, index, log_time, None, out);
            if let Some(request_id) = self.suspects.suspect_for(client) {
                out.put_u64_le(request_id);
            }
            // Each notification is a partial reply to the subscriber's ping, and none is marked as
            // the last.
            frame.finish(false, out);
        });
    }
}
