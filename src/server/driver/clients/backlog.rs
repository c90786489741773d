//! Backpressure on a client with a *backlog*: many replies that it has yet to receive.
//!
//! Its reads are *parked* until most of the backlog is sent. But a connection may carry the requests
//! of many callers, so one with a small reply *passes* the parked reads, as long as those get their
//! turns too. The node stops reading from the connection when further replies or parked reads add up.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_model::Time;

use super::{ClientRead, ClientState, Clients, MAX_PENDING_REQUESTS};
use crate::driver::consensus::ClientId;

/// The size of unsent replies that makes a backlog.
pub(super) const MAX_UNSENT_BYTES: usize = 1 << 20;

/// The size of unsent replies at which a connection's scans and watches pause. This leaves capacity
/// for the responses to its other requests.
const MAX_UNSENT_STREAM_BYTES: usize = MAX_UNSENT_BYTES / 4;

pub(crate) const MAX_PASSING_REPLY_BYTES: usize = 4 << 10;

/// The limit on each of: the replies that are added to a backlog, those that pass between two turns
/// of the large replies, and the parked queries.
const MAX_EXCESS_BYTES: usize = 64 << 10;

impl Clients {
    /// Whether a scan or watch may produce another reply for the client.
    pub fn can_stream(&self, client: ClientId) -> bool {
        self.by_id.get(&client).is_some_and(|state| state.unsent_bytes < MAX_UNSENT_STREAM_BYTES)
    }

    /// Whether the client has so many unsent replies that it shouldn't get another one.
    pub fn has_reply_backlog(&self, client: ClientId) -> bool {
        self.by_id.get(&client).is_some_and(|state| state.excess_bytes >= MAX_EXCESS_BYTES)
    }

    /// Whether to read more requests from the client.
    pub fn can_accept_requests(&self, client: ClientId) -> bool {
        self.by_id.get(&client).is_none_or(|state| {
            state.pending_requests < MAX_PENDING_REQUESTS
                && state.excess_bytes < MAX_EXCESS_BYTES
                && state.parked_bytes < MAX_EXCESS_BYTES
        })
    }

    /// Whether `admit_read` would park the read, although its reply may be small enough to pass.
    #[inline]
    pub(crate) fn may_pass_backlog(&self, read: &ClientRead) -> bool {
        self.by_id.get(&read.client).is_some_and(|state| {
            state.parks_reads()
                && !read.is_large
                && state.excess_bytes.max(state.passed_bytes) < MAX_EXCESS_BYTES
        })
    }

    /// Returns the read if it may be served now, whatever its reply. Otherwise it is parked, or
    /// dropped if its client has disconnected.
    pub(crate) fn admit_read(&mut self, mut read: ClientRead) -> Option<ClientRead> {
        let state = self.by_id.get_mut(&read.client)?;
        if !state.parks_reads() {
            return Some(read);
        }
        if !std::mem::replace(&mut read.was_parked, true) {
            // The query would keep its whole receive buffer alive.
            read.query = Bytes::copy_from_slice(&read.query);
        }
        self.parked_bytes += read.query.len();
        state.parked_bytes += read.query.len();
        state.parked_reads.push_back(read);
        None
    }

    /// Parks a read that has tried to pass the backlog.
    pub(crate) fn park_large_read(&mut self, read: ClientRead) {
        let unparked = self.admit_read(ClientRead { is_large: true, ..read });
        assert!(unparked.is_none(), "the client has a backlog");
    }

    /// Records that `bytes` of the client's replies were written to the socket. Returns the parked
    /// reads that may now be served.
    pub fn on_sent(&mut self, now: Time, client: ClientId, bytes: usize) -> VecDeque<ClientRead> {
        let Some(state) = self.by_id.get_mut(&client) else { return VecDeque::new() };
        self.held_bytes -= state.record_sent(bytes);
        while let Some(&(_, received_at)) =
            state.large_replies.front().filter(|(end, _)| *end <= state.sent_bytes)
        {
            state.large_replies.pop_front();
            self.slow_replies.record(now, now.since(received_at));
        }
        if state.unsent_bytes + state.unencoded_bytes >= MAX_UNSENT_BYTES / 2 {
            return VecDeque::new();
        }
        state.passed_bytes = 0;
        self.parked_bytes -= std::mem::take(&mut state.parked_bytes);
        std::mem::take(&mut state.parked_reads)
    }
}

impl ClientState {
    pub(super) fn parks_reads(&self) -> bool {
        self.unsent_bytes + self.unencoded_bytes >= MAX_UNSENT_BYTES
            || !self.parked_reads.is_empty()
    }
}
