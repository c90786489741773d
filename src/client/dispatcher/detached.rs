//! Gives the connection away to a request whose answer is too long to be joined.
//!
//! Its caller reads the rest at its own pace, and TCP slows the node down to that. The other requests must not wait
//! for this, so they are sent again on a new connection.

use std::io::{Read, Write};
use std::mem::take;

use raft_wire::ReplyBody;

use super::Dispatcher;
use crate::connection::{Connection, Lost};
use crate::run::Judged;

/// A connection on which the rest of an answer arrives.
#[derive(Debug)]
#[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the async client reads it"))]
pub(crate) struct Detached<S> {
    pub(crate) connection: Connection<S>,
    /// The id of the request. Replies to others may still arrive, too.
    pub(crate) id: u64,
}

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// Ends the request at this position with one part that has its answer so far, up to the end of `part`.
    pub(super) fn detach(&mut self, at: usize, mut part: ReplyBody) {
        let request = &mut self.requests[at];
        let id = request.id;
        if let ReplyBody::Part { answer, .. } = &mut part {
            request.partial_answer.extend_from_slice(answer);
            *answer = take(&mut request.partial_answer).into();
        }
        let connection = self.connection.take().expect("the part has arrived on it");
        self.detached = Some(Box::new(Detached { connection, id }));
        self.end_attempt(at, Judged::End(Ok(part)));
        // The others may have waited behind several long answers, each of which has cost them a connection.
        for request in self.requests.iter_mut().filter(|request| request.is_in_flight()) {
            request.run.allow_for_new_connection();
        }
        self.end_attempts(&Lost::Goodbye("a long answer has taken the connection".to_owned()));
        // The node hasn't failed, so the other requests stay with it.
        self.retry = None;
        self.finder.found(&self.endpoint);
    }
}
