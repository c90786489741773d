//! How much each client may do and hold, so that there is enough for the others.

use std::io::{self, Read};

use super::clients::Backlog;
use super::{Gate, Now};
use crate::redis::resp::{Filled, Request};

/// The most requests of a client that begin in one turn.
const TURN_REQUESTS: usize = 1024;

/// A client's turn ends when its replies have grown by so much.
const TURN_OUTPUT_BYTES: usize = 1 << 20;

/// While a client hasn't read so many bytes of replies, its next requests wait.
const MAX_OUTPUT_BYTES: usize = 32 << 20;

/// The same while the clients take more than half of the memory that they may.
const FEW_OUTPUT_BYTES: usize = 1 << 20;

/// The most bytes of a client's requests that wait to begin. Many clients send a whole pipeline before
/// they read, and send it again if that takes too long.
const MAX_INPUT_BYTES: usize = 64 << 20;

impl Gate {
    /// Reads once from a client, as much as fits into `scratch`.
    pub(crate) fn receive(
        &mut self,
        place: usize,
        socket: &mut impl Read,
        scratch: &mut [u8],
        now: Now,
    ) -> io::Result<Filled> {
        let client = &mut self.clients[place];
        let before = client.input.buffered();
        let filled = client.input.fill(socket, scratch)?;
        let bytes = client.input.buffered() - before;
        if bytes > 0 {
            client.pipeline.receive(bytes, now.time);
            self.counters.input_bytes += bytes as u64;
        }
        if let Some(dropped) = &mut client.dropped {
            while client.input.buffered() > before && client.input.next().is_some() {
                *dropped += 1;
            }
        }
        Ok(filled)
    }

    /// Ends the deadlock with a client that sends more than is kept before it reads: its requests are
    /// dropped, and each gets an error. If it were disconnected, it would repeat its changes.
    pub(crate) fn drop_requests(&mut self, place: usize) {
        self.clients[place].dropped.get_or_insert(0);
    }

    /// Begins what has arrived from a client, as far as that is possible now, and no more than is fair to
    /// the others. [`Backlog`] says what is left.
    pub(crate) fn serve(&mut self, place: usize, now: Now) {
        self.now = now;
        self.send_unread(place, now);
        let client = &mut self.clients[place];
        client.release_messages();
        if client.is_free() {
            client.begun_bytes = 0;
        }
        let enough = client.output.len() + TURN_OUTPUT_BYTES;
        let backlog = self.begin_some(place, enough.min(self.max_output()), now);
        self.clients[place].backlog = backlog;
    }

    /// Begins requests, until so many bytes of replies wait to be sent.
    fn begin_some(&mut self, place: usize, max_output: usize, now: Now) -> Backlog {
        for _ in 0..TURN_REQUESTS {
            if self.clients[place].output.len() >= max_output {
                return Backlog::NextTurn;
            }
            if !self.can_begin(place) {
                return Backlog::Waits;
            }
            let Some(request) = self.next_request(place) else { return Backlog::Empty };
            if let Err(request) = self.begin(place, request, now) {
                self.clients[place].held = Some(request);
                return Backlog::Waits;
            }
        }
        Backlog::NextTurn
    }

    fn next_request(&mut self, place: usize) -> Option<Request> {
        let client = &mut self.clients[place];
        if let Some(request) = client.held.take() {
            return Some(request);
        }
        client.end_refusal();
        let request = match &mut client.dropped {
            None => client.input.next()?,
            Some(0) => client.input.next().map(|_| Request::TooLarge)?,
            Some(dropped) => {
                *dropped -= 1;
                Request::TooLarge
            }
        };
        client.pipeline.follow();
        self.counters.commands += 1;
        Some(request)
    }

    /// Whether another request of this client can begin, or join those that were gathered.
    fn can_begin(&mut self, place: usize) -> bool {
        self.clients[place].is_free() || self.open_batch(place).is_some_and(|it| it.has_room(0, 0))
    }

    /// Whether the clients take so much memory that each gets less.
    const fn is_full(&self) -> bool {
        self.held_bytes > self.settings.max_held_bytes / 2
    }

    /// While a client hasn't read so many bytes of replies, its next requests wait.
    pub(super) const fn max_output(&self) -> usize {
        if self.is_full() { FEW_OUTPUT_BYTES } else { MAX_OUTPUT_BYTES }
    }

    /// Whether more may be read from this client.
    pub(crate) fn wants_input(&self, place: usize) -> bool {
        let client = &self.clients[place];
        let takes_all = client.backlog == Backlog::Empty || client.dropped.is_some();
        !client.is_ending && (takes_all || !self.is_ahead(place))
    }

    /// Whether nothing more is read from this client, or done for it, until it reads its replies.
    pub(crate) fn is_stalled(&self, place: usize) -> bool {
        let client = &self.clients[place];
        client.output.len() >= self.max_output() && !client.is_ending && !self.wants_input(place)
    }

    /// Whether as many requests of this client wait as may.
    pub(super) fn is_ahead(&self, place: usize) -> bool {
        let client = &self.clients[place];
        // One that must read first may be unable to until it has sent everything.
        let quarters = if client.output.len() >= self.max_output() { 3 } else { 2 };
        let has_room = self.held_bytes <= self.settings.max_held_bytes / 4 * quarters;
        client.input.buffered() >= if has_room { MAX_INPUT_BYTES } else { 1 }
    }

    /// Whether more of what this client has sent can begin in the next turn.
    pub(crate) fn has_next_turn(&self, place: usize) -> bool {
        let client = &self.clients[place];
        client.backlog == Backlog::NextTurn && client.output.len() < self.max_output()
    }

    /// Takes note of the memory that a connection takes now. Returns the heaviest one if all together
    /// take more than they may.
    pub(crate) fn weigh(&mut self, place: usize) -> Option<usize> {
        let client = &mut self.clients[place];
        self.held_bytes -= client.held_bytes;
        client.held_bytes = client.weigh();
        self.held_bytes += client.held_bytes;
        self.heaviest(0)
    }

    /// The heaviest connection, if all take more than they may together with so many bytes of the cluster's
    /// answers. These count for at most half of the memory, or even idle clients would have to go.
    pub(crate) fn heaviest(&self, answer_bytes: usize) -> Option<usize> {
        let most = self.settings.max_held_bytes;
        if self.held_bytes + answer_bytes.min(most / 2) <= most {
            return None;
        }
        let heaviest = self.clients.iter().max_by_key(|(_, client)| client.held_bytes)?;
        Some(heaviest.0)
    }
}
