//! Lets watches share the dispatcher's connection. They bypass its retries, and end with the
//! connection.

use std::io::{Read, Write};
use std::mem::take;

use raft_model::Epoch;
use raft_wire::Reply;

use super::Dispatcher;
use crate::ClientRequest;

impl<S: Read + Write, T> Dispatcher<S, T> {
    /// The number of the connection, if a node has accepted it, and that node's epoch.
    pub(crate) fn accepted_connection(&self) -> Option<(u64, Epoch)> {
        let connection = self.connection.as_ref().filter(|connection| connection.is_accepted())?;
        Some((self.dial_count, connection.node.as_ref()?.epoch))
    }

    /// Sends a request on the current connection, if that is usable. Returns the id of its replies.
    pub(crate) fn open_stream(&mut self, request: &ClientRequest) -> Option<u64> {
        let is_usable = self.is_connection_usable();
        let connection = self.connection.as_mut().filter(|_| is_usable)?;
        self.last_request_id += 1;
        request.write_request(&mut connection.channel, self.last_request_id, self.options.timeout);
        self.stream_replies.get_or_insert_default();
        Some(self.last_request_id)
    }

    /// Takes the replies that belong to no pending request.
    pub(crate) fn take_stream_replies(&mut self) -> Vec<Reply> {
        self.stream_replies.as_mut().map(take).unwrap_or_default()
    }

    /// Ends all streams. The next connection goes to the same node.
    pub(crate) fn close_streams(&mut self) {
        self.disconnect();
        self.retry_target = None;
        self.finder.on_success(&self.endpoint);
    }
}
