//! Tells clients which of their requests this node is busy with, so that one which ends it doesn't end the others.
//!
//! A client that loses its node sends its requests to the next one. It can't tell by itself whether one of them
//! was the cause. So once a job has run for a while, the request that it is executing becomes a *suspect*, until the
//! job ends. A client doesn't repeat a request that was a suspect when its connection was cut. Any other request
//! survives any number of fail-overs.
//!
//! Only a client that *listens* is told: it has sent a ping with the id [`LISTENING_PING`].

use std::mem;
use std::time::Duration;

use bytes::BufMut;
use raft_model::Time;
use raft_wire::{LISTENING_PING, ReplyBody, open_part};

use super::Execution;
use crate::driver::clients::Clients;
use crate::driver::core::{ClientId, Core};
use crate::driver::replica::Replica;

/// Ordinary jobs end sooner, also long lists and those on a busy machine, so that a fail-over doesn't fail them.
const SUSPECT_AFTER: Duration = Duration::from_millis(500);

/// The feature level of clients that understand what they are told here.
const LISTENER_LEVEL: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Suspects {
    /// When the running request becomes a suspect. `None` without a job, and once it has.
    due: Option<Time>,
    /// The suspect's client, and that client's number for it.
    request: Option<(ClientId, u64)>,
}

impl Suspects {
    pub(super) fn begin_job(&mut self, now: Time) {
        self.due = Some(now + SUSPECT_AFTER);
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.due
    }

    fn of(&self, client: ClientId) -> Option<u64> {
        self.request.filter(|(owner, _)| *owner == client).map(|(_, request)| request)
    }
}

impl Execution {
    /// Answers a ping.
    pub(crate) fn pong(&self, clients: &mut Clients, replica: &Replica, client: ClientId, id: u64) {
        clients.reply_body(client, id, ReplyBody::Pong);
        let is_too_old = clients.level_if_older(client).is_some_and(|level| level < LISTENER_LEVEL);
        if id != LISTENING_PING || is_too_old || clients.listens(client) {
            return;
        }
        clients.listen(client);
        if self.suspects.of(client).is_some() {
            self.tell_suspects(clients, replica, client);
        }
    }

    /// Makes a suspect of the present request of a job that has run for long.
    pub(crate) fn name_suspects(&mut self, core: &Core, clients: &mut Clients, replica: &Replica) {
        if self.suspects.due.take_if(|due| *due <= core.now()).is_some() {
            self.suspects.request = self.running_request();
            if let Some((client, _)) = self.suspects.request {
                self.tell_suspects(clients, replica, client);
            }
        }
    }

    /// The job has ended, and the node has survived it.
    pub(super) fn clear_suspects(&mut self, clients: &mut Clients, replica: &Replica) {
        if let Some((client, _)) = mem::take(&mut self.suspects).request {
            self.tell_suspects(clients, replica, client);
        }
    }

    /// Sends a listener the id of its suspect, or none.
    fn tell_suspects(&self, clients: &mut Clients, replica: &Replica, client: ClientId) {
        if !clients.listens(client) {
            return;
        }
        let index = replica.state().applied().index;
        let log_time = replica.state().log_time();
        clients.tell(client, |out| {
            let frame = open_part(LISTENING_PING, index, log_time, None, out);
            if let Some(request) = self.suspects.of(client) {
                out.put_u64_le(request);
            }
            // The replies to this ping never end.
            frame.seal(false, out);
        });
    }
}
