//! Fairness and back-pressure: how many requests of a client begin in one turn of the event loop, and how
//! much memory its buffers may take.
//!
//! Clients share a memory budget, `max_held_bytes`. When half of it is used, the limits of each client
//! shrink. When it is exceeded, the event loop disconnects the client that takes the most.
//!
//! In a client's turn the event loop calls [`Gate::receive`] if [`Gate::wants_input`] allows it, then
//! [`Gate::serve`], and then [`Gate::weigh`]. A client's *place* is its index in `Gate::clients`.

use std::io::{self, Read};

use super::clients::{Backlog, Discarding};
use super::{Gate, Now};
use crate::redis::resp::{Filled, Request};

/// The most requests of a client that begin in one turn.
const TURN_REQUESTS: usize = 1024;

/// A client's turn ends when it has produced this many bytes of replies.
const TURN_OUTPUT_BYTES: usize = 1 << 20;

/// While a client has this many bytes of unread replies, its next requests wait.
const MAX_OUTPUT_BYTES: usize = 32 << 20;

/// Replaces [`MAX_OUTPUT_BYTES`] while more than half of the memory budget is used.
const REDUCED_OUTPUT_BYTES: usize = 1 << 20;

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
        let buffered_before = client.input.buffered();
        let filled = client.input.fill(socket, scratch)?;
        let received_bytes = client.input.buffered() - buffered_before;
        if received_bytes > 0 {
            client.pipeline.note_input(received_bytes, now.time);
            self.counters.input_bytes += received_bytes as u64;
        }
        // After `drop_requests` the buffer must not grow. So the oldest requests are discarded to make up
        // for the new bytes, and counted, because each of them is owed an error.
        if let Some(discarding) = &mut client.discarding {
            while client.input.buffered() > buffered_before && client.input.next().is_some() {
                discarding.owed_errors += 1;
            }
        }
        Ok(filled)
    }

    /// Discards all further requests of a client, and answers each with an error.
    ///
    /// This ends a deadlock: the client sends a huge pipeline before it reads any reply, while the gate has
    /// stopped reading until the client takes its replies. Disconnecting the client would be worse: it
    /// would send the pipeline again, including the writes that have taken effect.
    pub(crate) fn drop_requests(&mut self, place: usize) {
        self.clients[place].discarding.get_or_insert_default();
    }

    /// Gives a client its turn: begins its buffered requests, up to the limits of one turn. Afterwards its
    /// [`Backlog`] says why the turn has ended.
    pub(crate) fn serve(&mut self, place: usize, now: Now) {
        self.now = now;
        // The client may have read replies, or got some, since its last turn. So what has waited for that
        // goes on first: its calls that were set aside, and the invalidations and messages that were held back.
        self.send_unread(place, now);
        if self.clients[place].accepts_invalidations() {
            self.send_invalidations_of(place);
        }
        let client = &mut self.clients[place];
        client.release_messages();
        if client.is_free() {
            // All its requests are answered, so they no longer take memory.
            client.begun_bytes = 0;
        }
        let turn_output_limit = client.output.len() + TURN_OUTPUT_BYTES;
        let output_limit = turn_output_limit.min(self.max_output());
        let backlog = self.begin_requests(place, output_limit, now);
        self.clients[place].backlog = backlog;
    }

    /// Begins requests until none is left, one must wait, or the unsent replies reach `max_output` bytes.
    fn begin_requests(&mut self, place: usize, max_output: usize, now: Now) -> Backlog {
        for _ in 0..TURN_REQUESTS {
            if self.clients[place].output.len() >= max_output {
                return Backlog::NextTurn;
            }
            if !self.can_begin(place) {
                return Backlog::Waits;
            }
            let Some(request) = self.next_request(place) else { return Backlog::Empty };
            if let Err(request) = self.begin(place, request, now) {
                self.clients[place].deferred = Some(request);
                return Backlog::Waits;
            }
        }
        Backlog::NextTurn
    }

    /// Takes the client's next request: the one that had to wait, or else the next one in its input.
    fn next_request(&mut self, place: usize) -> Option<Request> {
        let client = &mut self.clients[place];
        if let Some(request) = client.deferred.take() {
            return Some(request);
        }
        // After an error the gate refuses the rest of a pipeline. That rest may end before this request.
        client.end_refusal();
        let request = match &mut client.discarding {
            None => client.input.next()?,
            // The discarded requests came first, so they get their errors first. `TooLarge` stands in for
            // each: `begin` answers it with the error for a pipeline that is too long.
            Some(Discarding { owed_errors }) if *owed_errors > 0 => {
                *owed_errors -= 1;
                Request::TooLarge
            }
            // The requests that are still in the buffer get the same error.
            Some(_) => client.input.next().map(|_| Request::TooLarge)?,
        };
        client.pipeline.note_request();
        self.counters.commands += 1;
        Some(request)
    }

    /// Whether another request of this client can begin: it has none under way, or its earlier ones are
    /// in an unsent batch that has room for more.
    fn can_begin(&mut self, place: usize) -> bool {
        self.clients[place].is_free()
            || self.unsent_batch(place).is_some_and(|batch| batch.accepts_more())
    }

    /// Whether more than half of the memory budget is used.
    pub(super) const fn is_memory_scarce(&self) -> bool {
        self.held_bytes > self.settings.max_held_bytes / 2
    }

    /// How many bytes of unread replies a client may have now before its next requests wait.
    pub(super) const fn max_output(&self) -> usize {
        if self.is_memory_scarce() { REDUCED_OUTPUT_BYTES } else { MAX_OUTPUT_BYTES }
    }

    /// Whether more may be read from this client.
    pub(crate) fn wants_input(&self, place: usize) -> bool {
        let client = &self.clients[place];
        // The limit doesn't apply if the buffer has only a part of a request, which can't begin without its
        // rest, or if requests are discarded as they arrive.
        let ignores_limit = client.backlog == Backlog::Empty || client.discarding.is_some();
        !client.is_ending && (ignores_limit || !self.is_input_full(place))
    }

    /// Whether nothing more is read from this client, or done for it, until it reads its replies.
    pub(crate) fn is_stalled(&self, place: usize) -> bool {
        let client = &self.clients[place];
        client.output.len() >= self.max_output() && !client.is_ending && !self.wants_input(place)
    }

    /// Whether the gate has buffered as much input of this client as it may.
    pub(super) fn is_input_full(&self, place: usize) -> bool {
        let client = &self.clients[place];
        let quarter_of_budget = self.settings.max_held_bytes / 4;
        // A client with too many unread replies may not read them before it has sent its whole pipeline.
        // To avoid that deadlock, the gate keeps reading from it for longer than from others.
        let has_full_output = client.output.len() >= self.max_output();
        let read_ahead_budget =
            if has_full_output { 3 * quarter_of_budget } else { 2 * quarter_of_budget };
        if self.held_bytes <= read_ahead_budget {
            client.input.buffered() >= MAX_INPUT_BYTES
        } else {
            // Memory is scarce, so the gate reads more only when the buffer is empty.
            client.input.buffered() > 0
        }
    }

    /// Whether more of what this client has sent can begin in the next turn.
    pub(crate) fn has_next_turn(&self, place: usize) -> bool {
        let client = &self.clients[place];
        client.backlog == Backlog::NextTurn && client.output.len() < self.max_output()
    }

    /// Updates how much memory a connection takes. If the budget is exceeded, returns the place of the
    /// connection that takes the most.
    pub(crate) fn weigh(&mut self, place: usize) -> Option<usize> {
        let client = &mut self.clients[place];
        self.held_bytes -= client.held_bytes;
        client.held_bytes = client.weigh();
        self.held_bytes += client.held_bytes;
        let answer_bytes = 0;
        self.heaviest(answer_bytes)
    }

    /// The place of the connection that takes the most memory, if the budget is exceeded. `answer_bytes`
    /// is the memory that answers of the cluster take at the moment.
    pub(crate) fn heaviest(&self, answer_bytes: usize) -> Option<usize> {
        let budget = self.settings.max_held_bytes;
        // Without this cap, one huge answer would disconnect all clients, even the idle ones.
        let counted_answer_bytes = answer_bytes.min(budget / 2);
        if self.held_bytes + counted_answer_bytes <= budget {
            return None;
        }
        let (place, _) = self.clients.iter().max_by_key(|(_, client)| client.held_bytes)?;
        Some(place)
    }
}
