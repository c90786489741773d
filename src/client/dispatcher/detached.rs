//! Hands the connection over to a request whose response is too large to buffer.
//!
//! The caller reads the rest at its own pace, and TCP backpressure throttles the node. The other
//! requests must not wait for that, so they are resent on a new connection.

use std::io::{Read, Write};
use std::mem::take;

use raft_wire::ReplyBody;

use super::Dispatcher;
use crate::connection::{Connection, ConnectionLostError};
use crate::request::tracker::AttemptDecision;

/// A connection on which the rest of a response arrives.
#[derive(Debug)]
#[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the async client reads it"))]
pub(crate) struct DetachedConnection<S> {
    pub(crate) connection: Connection<S>,
    /// The request being streamed. Replies to other requests may still arrive too.
    pub(crate) request_id: u64,
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Completes the request at `index` with a single part that holds its response so far,
    /// including `part`.
    pub(super) fn detach_connection(&mut self, index: usize, mut part: ReplyBody) {
        let request = &mut self.requests[index];
        let request_id = request.id;
        if let ReplyBody::Part { answer, .. } = &mut part {
            request.partial_response.extend_from_slice(answer);
            *answer = take(&mut request.partial_response).into();
        }
        let connection = self.connection.take().expect("the part arrived on this connection");
        self.detached_connection = Some(Box::new(DetachedConnection { connection, request_id }));
        self.finish_attempt(index, AttemptDecision::Complete(Ok(part)));
        // The other requests may have waited behind several large responses, each of which forced a
        // reconnect.
        for request in self.requests.iter_mut().filter(|request| request.is_in_flight()) {
            request.tracker.extend_for_reconnect();
        }
        self.fail_in_flight(&ConnectionLostError::Goodbye(
            "a large response has taken over the connection".to_owned(),
        ));
        // The node hasn't failed, so the other requests are resent to it.
        self.retry_target = None;
        self.finder.on_success(&self.endpoint);
    }
}
