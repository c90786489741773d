//! The dispatcher's timer: tracks the next deadline, and expires backoffs, attempts and requests.

use std::io::{Read, Write};

use raft_model::Time;

use super::{DispatchState, Dispatcher, LastReplyTime};
use crate::connection::ConnectError;

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// When to call [`Dispatcher::handle_timeout`].
    pub fn next_deadline(&self) -> Option<Time> {
        let state_deadline = match self.state {
            DispatchState::Backoff { until } | DispatchState::Connecting { until } => Some(until),
            DispatchState::Searching | DispatchState::Sending => None,
        };
        [state_deadline, self.next_timeout, self.stall_detector.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Handles all expired backoffs, attempts and requests.
    pub fn handle_timeout(&mut self, now: Time) {
        match self.state {
            DispatchState::Connecting { until } if until <= now => self.time_out_opening(now),
            DispatchState::Backoff { until } if until <= now => {
                self.state = DispatchState::Searching
            }
            _ => {}
        }
        self.handle_stall(now);
        if self.next_timeout.is_none_or(|timeout| now < timeout) {
            return;
        }
        // The loop below sets the timeout again, for the requests that remain.
        self.next_timeout = None;
        let last_reply_at = self.timestamp_last_reply(now);
        let mut index = 0;
        // Don't advance `index` on expiry: a completed request leaves the queue, and one whose
        // attempt timed out is checked again.
        while let Some(request) = self.requests.get(index) {
            let deadline = request.timeout_at(last_reply_at);
            if now < deadline {
                self.schedule_timeout(deadline);
                index += 1;
            } else if request.is_in_flight() {
                self.time_out_attempt(index);
            } else {
                self.give_up(index);
            }
        }
    }

    fn time_out_opening(&mut self, now: Time) {
        let deadline = self.requests.iter().map(|request| request.tracker.send_deadline()).max();
        let remaining = deadline.unwrap_or(now).since(now);
        let connection = self.connection.as_mut().ok_or_else(ConnectError::timed_out);
        match connection.and_then(|it| it.time_out_opening(&mut self.finder, remaining)) {
            Ok(grace) => self.state = DispatchState::Connecting { until: now + grace },
            Err(error) => self.on_connect_failed(&error),
        }
    }

    /// Fails the attempt of the request at `index`, because the node has been unresponsive for too
    /// long.
    pub(super) fn time_out_attempt(&mut self, index: usize) {
        let decision = self.requests[index].tracker.on_timeout(&self.endpoint);
        self.is_draining = true;
        self.finder.on_failure();
        self.finish_attempt(index, decision);
    }

    /// Returns when the node last replied. A reply without a timestamp is stamped with `now`.
    pub(super) fn timestamp_last_reply(&mut self, now: Time) -> Time {
        let time = match self.last_reply {
            LastReplyTime::At(time) => time,
            LastReplyTime::JustNow => now,
        };
        self.last_reply = LastReplyTime::At(time);
        time
    }

    /// Ensures that the timer fires no later than `deadline`.
    pub(super) fn schedule_timeout(&mut self, deadline: Time) {
        self.next_timeout =
            Some(self.next_timeout.map_or(deadline, |timeout| timeout.min(deadline)));
    }
}
