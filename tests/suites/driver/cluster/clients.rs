//! The clients of the test cluster: their requests and replies.

use std::slice;

use bytes::{Buf, BytesMut};
use raft_server::driver::{ClientId, ClientIdentity, Driver, DriverInput};
use raft_state::kv::{Operation, Query, Response};
use raft_wire::{
    Consistency, DecodedFrame, Frame, FrameReader, Reply, ReplyBody, Request, RequestBody,
    TrafficKind,
};

use super::{CLIENT, Cluster};
use crate::permissions::{encoded, write};

/// A receive buffer with these requests, or with as many as one read returns.
pub(crate) fn buffered(requests: &[Request]) -> FrameReader {
    let mut stream = BytesMut::new();
    requests.iter().for_each(|request| request.encode(&mut stream));
    let mut reader = FrameReader::after_handshake(TrafficKind::Requests);
    reader.fill(&mut &stream[..], usize::MAX).expect("a slice can be read");
    reader
}

impl Cluster {
    /// Makes a stalled client read again, starting with its queued replies.
    pub(crate) fn resume_client(&mut self, client: ClientId) {
        self.stalled_clients.remove(&client);
        for (node_id, recipient, chunk) in std::mem::take(&mut self.unread_replies) {
            if recipient == client {
                self.read_replies(node_id, client, &chunk)
            } else {
                self.unread_replies.push((node_id, recipient, chunk))
            }
        }
    }

    /// Lets the only stalled client read this many bytes.
    pub(crate) fn read_some_replies(&mut self, client: ClientId, mut count: usize) {
        while count > 0 && !self.unread_replies.is_empty() {
            let (node_id, _, chunk) = &mut self.unread_replies[0];
            let (node_id, part) = (*node_id, chunk.split_to(count.min(chunk.len())));
            self.unread_replies.retain(|(_, _, chunk)| !chunk.is_empty());
            count -= part.len();
            self.read_replies(node_id, client, &part);
        }
    }

    /// The total size of the replies queued for stalled clients.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.unread_replies.iter().map(|(_, _, chunk)| chunk.len()).sum()
    }

    /// Delivers reply bytes to a client, and notifies the node that they were sent.
    pub(crate) fn read_replies(&mut self, node_id: u16, client: ClientId, bytes: &[u8]) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&node_id) else { return };
        let Some(reader) = node.clients.get_mut(&client) else { return };
        let input = DriverInput::RepliesSent { client, bytes: bytes.len() };
        node.driver.handle(now, input);
        let mut bytes = BytesMut::from(bytes);
        while let Some(frame) = next_frame(reader, &mut bytes) {
            let Ok(DecodedFrame::Reply(reply)) = frame.decode() else { panic!("expected a reply") };
            let is_pending = !self.replies.contains_key(&reply.id);
            assert!(is_pending, "a reply arrived after the final one: {reply:?}");
            if matches!(reply.body, ReplyBody::Part { .. } | ReplyBody::Events { .. }) {
                self.partial_replies.entry(reply.id).or_default().push(reply);
            } else {
                self.replies.insert(reply.id, reply);
            }
        }
    }

    /// All replies to a request so far.
    pub(crate) fn received_replies(&self, request_id: u64) -> Vec<Reply> {
        let parts = self.partial_replies.get(&request_id).into_iter().flatten();
        parts.chain(self.replies.get(&request_id)).cloned().collect()
    }

    /// Disconnects the client from the node.
    pub(crate) fn disconnect_client(&mut self, node_id: u16, client: ClientId) {
        let (now, node) = (self.now, self.node(node_id));
        if node.clients.remove(&client).is_some() {
            node.driver.handle(now, DriverInput::ClientDisconnected(client));
        }
    }

    /// Sends a request to a node without waiting. Returns the request id. A `timeout_ms` of 0
    /// selects the node's default.
    pub(crate) fn send(&mut self, node_id: u16, timeout_ms: u32, body: RequestBody) -> u64 {
        self.send_as(CLIENT, node_id, timeout_ms, body)
    }

    /// Like [`Cluster::send`], for another client.
    pub(crate) fn send_as(
        &mut self,
        client: ClientId,
        node_id: u16,
        timeout_ms: u32,
        body: RequestBody,
    ) -> u64 {
        self.last_request_id += 1;
        let request = Request { id: self.last_request_id, timeout_ms, body };
        let (now, node) = (self.now, self.node(node_id));
        node.clients.entry(client).or_insert_with(|| {
            node.driver.handle(now, DriverInput::ClientConnected(client));
            FrameReader::after_handshake(TrafficKind::Replies)
        });
        // Like the shell, offer a short write to the direct path first.
        let is_short_write =
            matches!(&request.body, RequestBody::Write(command) if command.len() < 4096);
        let append_directly = |driver: &mut Driver| {
            driver.append_buffered_writes(now, client, &mut buffered(slice::from_ref(&request)), 1)
                == 1
        };
        if !(is_short_write && append_directly(&mut node.driver)) {
            node.driver.handle(now, DriverInput::Request { client, request });
        }
        self.last_request_id
    }

    /// Reports the client's authenticated identity to the node.
    pub(crate) fn authenticate(
        &mut self,
        client: ClientId,
        node_id: u16,
        identity: &ClientIdentity,
    ) {
        self.send_as(client, node_id, 0, RequestBody::Ping);
        let address = format!("10.0.0.{}:7", client.0);
        self.handle(
            node_id,
            DriverInput::ClientAuthenticated { client, identity: identity.clone(), address },
        );
    }

    pub(crate) fn send_put(&mut self, node_id: u16, key: &str, value: &str) -> u64 {
        self.send_write(node_id, Operation::Put { key: key.as_bytes(), value: value.as_bytes() })
    }

    pub(crate) fn send_write(&mut self, node_id: u16, operation: Operation<'_>) -> u64 {
        self.send(node_id, 0, write(operation))
    }

    pub(crate) fn send_get(&mut self, node_id: u16, key: &str, consistency: Consistency) -> u64 {
        let query = encoded(|out| Query::Get { keys: vec![key.as_bytes()] }.encode(out));
        self.send(node_id, 0, RequestBody::Read { consistency, query })
    }

    /// Summarizes the outcome of a request, if it has one yet: `done`, the value that was read
    /// (`absent` if there is none), `unknown`, or the name of the rejection code.
    pub(crate) fn outcome(&self, request_id: u64) -> Option<String> {
        Some(match &self.replies.get(&request_id)?.body {
            ReplyBody::Done { .. } => "done".to_owned(),
            ReplyBody::Answer { answer: response, .. } => decode_value(response),
            ReplyBody::Refused { code, .. } => code.name().to_owned(),
            ReplyBody::Unknown { .. } => "unknown".to_owned(),
            ReplyBody::Transferred { leader, .. } => format!("leader {leader}"),
            other => format!("{other:?}"),
        })
    }

    #[track_caller]
    pub(crate) fn wait_for_outcome(&mut self, request_id: u64) -> String {
        self.wait_for_reply(request_id);
        self.outcome(request_id).expect("there is a reply")
    }

    /// Waits for the final reply to a request.
    #[track_caller]
    pub(crate) fn wait_for_reply(&mut self, request_id: u64) -> ReplyBody {
        self.run_until("a reply", |cluster| cluster.replies.contains_key(&request_id));
        self.replies[&request_id].body.clone()
    }

    /// Sends a request, and waits for its reply.
    #[track_caller]
    pub(crate) fn call(&mut self, node_id: u16, body: RequestBody) -> ReplyBody {
        let request_id = self.send(node_id, 0, body);
        self.wait_for_reply(request_id)
    }

    /// Sends a request, and waits for its outcome.
    #[track_caller]
    pub(crate) fn request(&mut self, node_id: u16, body: RequestBody) -> String {
        let request_id = self.send(node_id, 0, body);
        self.wait_for_outcome(request_id)
    }

    /// Puts a value, and waits for the outcome.
    #[track_caller]
    pub(crate) fn write(&mut self, node_id: u16, key: &str, value: &str) -> String {
        let request_id = self.send_put(node_id, key, value);
        self.wait_for_outcome(request_id)
    }

    /// Gets a value, and waits for the outcome.
    #[track_caller]
    pub(crate) fn read(&mut self, node_id: u16, key: &str, consistency: Consistency) -> String {
        let request_id = self.send_get(node_id, key, consistency);
        self.wait_for_outcome(request_id)
    }
}

pub(super) fn next_frame(reader: &mut FrameReader, bytes: &mut BytesMut) -> Option<Frame> {
    loop {
        if let Some(frame) = reader.next_frame().expect("a driver sent an invalid frame") {
            return Some(frame);
        }
        let fill_result =
            reader.fill(&mut &bytes[..], usize::MAX).expect("reading from a slice can't fail");
        bytes.advance(fill_result.bytes);
        if fill_result.bytes == 0 {
            return None;
        }
    }
}

fn decode_value(response: &[u8]) -> String {
    let Ok(Response::Values(items)) = Response::decode(response) else {
        panic!("expected the response to a get")
    };
    match items.first() {
        Some(Some(item)) => String::from_utf8_lossy(item.value).into_owned(),
        _ => "absent".to_owned(),
    }
}
