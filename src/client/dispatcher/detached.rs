//! Gives the connection away to a request whose answer is too long to be joined.
//!
//! Its caller reads the rest at its own pace, and TCP slows the node down to that. The other requests must not wait
//! for this, so they are sent again on a new connection.

use std::io::{Read, Write};
use std::mem::take;

use raft_wire::ReplyBody;

use super::Dispatcher;
use crate::connection::{Connection, ConnectionLostError};
use crate::request_tracker::AttemptDecision;

/// A connection on which the rest of an answer arrives.
#[derive(Debug)]
#[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the async client reads it"))]
pub(crate) struct DetachedConnection<S> {
    pub(crate) connection: Connection<S>,
    /// The id of the request. Replies to others may still arrive, too.
    pub(crate) request_id: u64,
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Ends the request at this position with one part that has its answer so far, up to the end of `part`.
    pub(super) fn detach_connection(&mut self, index: usize, mut part: ReplyBody) {
        let request = &mut self.requests[index];
        let request_id = request.id;
        if let ReplyBody::Part { answer, .. } = &mut part {
            request.partial_response.extend_from_slice(answer);
            *answer = take(&mut request.partial_response).into();
        }
        let connection = self.connection.take().expect("the part has arrived on it");
        self.detached = Some(Box::new(DetachedConnection { connection, request_id }));
        self.finish_attempt(index, AttemptDecision::Complete(Ok(part)));
        // The others may have waited behind several long answers, each of which has cost them a connection.
        for request in self.requests.iter_mut().filter(|request| request.is_in_flight()) {
            request.tracker.extend_for_reconnect();
        }
        self.fail_in_flight(&ConnectionLostError::Goodbye(
            "a long answer has taken the connection".to_owned(),
        ));
        // The node hasn't failed, so the other requests stay with it.
        self.retry_target = None;
        self.finder.on_success(&self.endpoint);
    }
}
