//! Tells clients which of their requests this node is busy with, so that one which ends it doesn't end the others.
//!
//! A client that loses its node sends its requests to the next one. It can't tell by itself whether one of them
//! was the cause. So once a job has run for a while, the request that it is executing becomes a *suspect*, until the
//! job ends. A client doesn't repeat a request that was a suspect when its connection was cut. Any other request
//! survives any number of fail-overs.
//!
//! Only a client that *listens* is told: it has sent a ping with the id [`SLOW_REQUESTS_PING_ID`].

use std::mem;
use std::time::Duration;

use bytes::BufMut;
use raft_model::Time;
use raft_wire::{ReplyBody, SLOW_REQUESTS_PING_ID, start_read_part};

use super::JobScheduler;
use crate::driver::clients::Clients;
use crate::driver::consensus::{ClientId, RaftHandle};
use crate::driver::replica::Replica;

/// Ordinary jobs end sooner, also long lists and those on a busy machine, so that a fail-over doesn't fail them.
const SUSPECT_AFTER: Duration = Duration::from_millis(500);

/// The feature level of clients that understand what they are told here.
const LISTENER_LEVEL: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct SuspectTracker {
    /// When the running request becomes a suspect. `None` without a job, and once it has.
    deadline: Option<Time>,
    /// The suspect's client, and that client's number for it.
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
    /// Answers a ping.
    pub(crate) fn handle_ping(
        &self,
        clients: &mut Clients,
        replica: &Replica,
        client: ClientId,
        id: u64,
    ) {
        clients.reply_body(client, id, ReplyBody::Pong);
        let is_too_old =
            clients.legacy_feature_level(client).is_some_and(|level| level < LISTENER_LEVEL);
        if id != SLOW_REQUESTS_PING_ID || is_too_old || clients.wants_slow_reports(client) {
            return;
        }
        clients.enable_slow_reports(client);
        if self.suspects.suspect_for(client).is_some() {
            self.notify_listener(clients, replica, client);
        }
    }

    /// Makes a suspect of the present request of a job that has run for long.
    pub(crate) fn check_suspect(
        &mut self,
        consensus: &RaftHandle,
        clients: &mut Clients,
        replica: &Replica,
    ) {
        if self.suspects.deadline.take_if(|deadline| *deadline <= consensus.now()).is_some() {
            self.suspects.suspect = self.running_request();
            if let Some((client, _)) = self.suspects.suspect {
                self.notify_listener(clients, replica, client);
            }
        }
    }

    /// The job has ended, and the node has survived it.
    pub(super) fn clear_suspect(&mut self, clients: &mut Clients, replica: &Replica) {
        if let Some((client, _)) = mem::take(&mut self.suspects).suspect {
            self.notify_listener(clients, replica, client);
        }
    }

    /// Sends a listener the id of its suspect, or none.
    fn notify_listener(&self, clients: &mut Clients, replica: &Replica, client: ClientId) {
        if !clients.wants_slow_reports(client) {
            return;
        }
        let index = replica.state().applied().index;
        let log_time = replica.state().log_time();
        clients.send_stream_reply(client, |out| {
            let frame = start_read_part(SLOW_REQUESTS_PING_ID, index, log_time, None, out);
            if let Some(request_id) = self.suspects.suspect_for(client) {
                out.put_u64_le(request_id);
            }
            // The replies to this ping never end.
            frame.finish(false, out);
        });
    }
}
