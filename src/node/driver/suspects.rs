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

use super::{ClientId, Driver};
use crate::model::Time;
use crate::wire::{LISTENING_PING, Reply, ReplyBody, open_part};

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

impl Driver {
    /// Answers a ping.
    pub(super) fn pong(&mut self, client: ClientId, id: u64) {
        self.reply(client, Reply { id, body: ReplyBody::Pong });
        let is_too_old =
            self.clients.level_if_older(client).is_some_and(|level| level < LISTENER_LEVEL);
        if id != LISTENING_PING || is_too_old || self.clients.listens(client) {
            return;
        }
        self.clients.listen(client);
        if self.suspects.of(client).is_some() {
            self.tell_suspects(client);
        }
    }

    /// Makes a suspect of the present request of a job that has run for long.
    pub(super) fn name_suspects(&mut self) {
        if self.suspects.due.take_if(|due| *due <= self.now).is_some() {
            self.suspects.request = self.execution.running_request();
            if let Some((client, _)) = self.suspects.request {
                self.tell_suspects(client);
            }
        }
    }

    /// The job has ended, and the node has survived it.
    pub(super) fn clear_suspects(&mut self) {
        if let Some((client, _)) = mem::take(&mut self.suspects).request {
            self.tell_suspects(client);
        }
    }

    /// Sends a listener the id of its suspect, or none.
    fn tell_suspects(&mut self, client: ClientId) {
        if !self.clients.listens(client) {
            return;
        }
        let index = self.state().applied().index;
        let log_time = self.state().log_time();
        self.clients.tell(client, |out| {
            let frame = open_part(LISTENING_PING, index, log_time, None, out);
            if let Some(request) = self.suspects.of(client) {
                out.put_u64_le(request);
            }
            let is_last = false;
            frame.seal(is_last, out);
        });
    }
}
