//! Reads the node's replies, and passes each to its request.

use std::io::{Read, Write};

use raft_wire::{Reply, ReplyBody};

use super::members::MEMBERS_REQUEST_ID;
use super::stall::PING_ID;
use super::{DispatchState, Dispatcher, LastReplyTime};
use crate::connection::ReplyReader;
use crate::request::tracker::AttemptDecision;

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Reads until the socket would block, and processes the replies.
    pub fn read(&mut self) {
        let mut reader = ReplyReader::until_blocked();
        while let Some(connection) = &mut self.connection {
            let reply = reader.read(connection);
            // That read may have completed the handshake.
            if connection.is_accepted() && self.is_connecting() {
                self.state = DispatchState::Sending;
            }
            let Reply { id, body } = match reply {
                Ok(Some(reply)) => reply,
                Ok(None) => return,
                Err(connection_error) => return self.close(connection_error),
            };
            if id == PING_ID {
                self.last_reply = LastReplyTime::JustNow;
                // The node also uses the ping's id to report which requests are long-running.
                match &body {
                    ReplyBody::Part { answer, .. } => self.mark_long_running(answer),
                    _ => self.stall_detector.on_pong(),
                }
                continue;
            }
            if let (MEMBERS_REQUEST_ID, ReplyBody::Status(status)) = (id, &body) {
                self.update_members(status);
            }
            // Late replies and those of streams match no in-flight attempt.
            let position = self.requests.binary_search_by_key(&id, |request| request.id).ok();
            let Some(index) = position.filter(|index| self.requests[*index].is_in_flight()) else {
                if let Some(replies) = &mut self.stream_replies {
                    replies.push(Reply { id, body });
                }
                continue;
            };
            self.last_reply = LastReplyTime::JustNow;
            // A rejection isn't progress, so keep probing for a leader.
            if !matches!(body, ReplyBody::Refused { .. } | ReplyBody::Unknown { .. }) {
                self.stall_detector.clear();
            }
            // A large response arrives in parts, which are normally joined here. Beyond a limit,
            // the event loop gets the connection and reads the rest itself.
            if self.requests[index].exceeds_join_limit(&body) {
                return self.detach_connection(index, body);
            }
            let Some(body) = self.requests[index].join_parts(body) else { continue };
            if self.requests[index].tracker.request.is_write() {
                self.in_flight.write_limit.on_reply(&body);
            }
            // A `Part` that wasn't consumed by joining is the first page of a scan.
            let has_more_pages = matches!(body, ReplyBody::Part { .. });
            let decision =
                self.requests[index].tracker.on_reply(&mut self.finder, &self.endpoint, body);
            let is_unreadable =
                matches!(&decision, AttemptDecision::Complete(Err(error)) if error.is_unreadable());
            self.finish_attempt(index, decision);
            if is_unreadable {
                // The reply doesn't match the request, so nothing else on this connection can be
                // trusted.
                self.disconnect();
            } else if has_more_pages {
                // The event loop reads the remaining pages directly from the connection.
                return;
            }
        }
    }

    /// Marks the requests that the node reports as long-running. `ids` holds their ids as
    /// little-endian `u64`s. It replaces the previous list, whose requests have finished executing.
    fn mark_long_running(&mut self, ids: &[u8]) {
        let (ids, _) = ids.as_chunks();
        for request in &mut self.requests {
            request.tracker.is_long_running = ids.contains(&request.id.to_le_bytes());
        }
    }
}
