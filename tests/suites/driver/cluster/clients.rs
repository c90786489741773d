//! The clients of the test cluster: their requests and replies.

use bytes::{Buf, BytesMut};
use raft_server::driver::{ClientId, DriverInput, Identity};
use raft_state::kv::{Answer, Operation, Query};
use raft_wire::{
    Consistency, Frame, FrameReader, Incoming, Reply, ReplyBody, Request, RequestBody, Traffic,
};

use super::{CLIENT, Cluster};
use crate::permissions::{encoded, write};

impl Cluster {
    /// The client reads its replies again, beginning with those that wait for it.
    pub(crate) fn listen(&mut self, client: ClientId) {
        self.silent.remove(&client);
        for (number, of, piece) in std::mem::take(&mut self.held) {
            match of == client {
                true => self.read_replies(number, client, &piece),
                false => self.held.push((number, of, piece)),
            }
        }
    }

    /// How many bytes of replies wait for clients that don't read them.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held.iter().map(|(_, _, piece)| piece.len()).sum()
    }

    pub(crate) fn read_replies(&mut self, number: u16, client: ClientId, bytes: &[u8]) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&number) else { return };
        let Some(reader) = node.clients.get_mut(&client) else { return };
        let sent = DriverInput::ClientSent { client, bytes: bytes.len() };
        node.driver.handle(now, sent);
        let mut bytes = BytesMut::from(bytes);
        while let Some(frame) = next_frame(reader, &mut bytes) {
            let Ok(Incoming::Reply(reply)) = frame.decode() else { panic!("nodes send replies") };
            let is_over = !self.replies.contains_key(&reply.id);
            assert!(is_over, "a request was answered twice: {reply:?}");
            if matches!(reply.body, ReplyBody::Part { .. } | ReplyBody::Events { .. }) {
                self.parts.entry(reply.id).or_default().push(reply);
            } else {
                self.replies.insert(reply.id, reply);
            }
        }
    }

    /// All replies to a request so far.
    pub(crate) fn streamed(&self, request: u64) -> Vec<Reply> {
        let parts = self.parts.get(&request).into_iter().flatten();
        parts.chain(self.replies.get(&request)).cloned().collect()
    }

    /// Disconnects the client from the node.
    pub(crate) fn leave(&mut self, number: u16, client: ClientId) {
        let (now, node) = (self.now, self.node(number));
        if node.clients.remove(&client).is_some() {
            node.driver.handle(now, DriverInput::ClientGone(client));
        }
    }

    /// Sends a request to a node. Returns the request's number.
    pub(crate) fn ask(&mut self, number: u16, timeout_ms: u32, body: RequestBody) -> u64 {
        self.ask_as(CLIENT, number, timeout_ms, body)
    }

    /// Like [`Cluster::ask`], for another client.
    pub(crate) fn ask_as(
        &mut self,
        client: ClientId,
        number: u16,
        timeout_ms: u32,
        body: RequestBody,
    ) -> u64 {
        self.last_request += 1;
        let request = Request { id: self.last_request, timeout_ms, body };
        let (now, node) = (self.now, self.node(number));
        node.clients.entry(client).or_insert_with(|| {
            node.driver.handle(now, DriverInput::ClientConnected(client));
            FrameReader::behind_greeting(Traffic::Replies)
        });
        node.driver.handle(now, DriverInput::Request { client, request });
        self.last_request
    }

    /// Tells the node how the client has proved who it is.
    pub(crate) fn identify(&mut self, client: ClientId, number: u16, is: &Identity) {
        self.ask_as(client, number, 0, RequestBody::Ping);
        let address = format!("10.0.0.{}:7", client.0);
        self.handle(number, DriverInput::ClientIs { client, identity: is.clone(), address });
    }

    pub(crate) fn put(&mut self, number: u16, key: &str, value: &str) -> u64 {
        self.change(number, Operation::Put { key: key.as_bytes(), value: value.as_bytes() })
    }

    pub(crate) fn change(&mut self, number: u16, operation: Operation<'_>) -> u64 {
        self.ask(number, 0, write(operation))
    }

    pub(crate) fn get(&mut self, number: u16, key: &str, consistency: Consistency) -> u64 {
        let query = encoded(|out| Query::Get { keys: vec![key.as_bytes()] }.encode(out));
        self.ask(number, 0, RequestBody::Read { consistency, query })
    }

    /// The outcome of a request in a word, if it has one yet: `done`, the value that was read
    /// (`absent` if there is none), `unknown`, or the name of the refusal.
    pub(crate) fn outcome(&self, request: u64) -> Option<String> {
        Some(match &self.replies.get(&request)?.body {
            ReplyBody::Done { .. } => "done".to_owned(),
            ReplyBody::Answer { answer, .. } => value_of(answer),
            ReplyBody::Refused { code, .. } => code.name().to_owned(),
            ReplyBody::Unknown { .. } => "unknown".to_owned(),
            ReplyBody::Transferred { leader, .. } => format!("leader {leader}"),
            other => format!("{other:?}"),
        })
    }

    #[track_caller]
    pub(crate) fn wait_for(&mut self, request: u64) -> String {
        self.reply(request);
        self.outcome(request).expect("there is a reply")
    }

    /// Waits for the last reply to a request.
    #[track_caller]
    pub(crate) fn reply(&mut self, request: u64) -> ReplyBody {
        self.until("a reply", |cluster| cluster.replies.contains_key(&request));
        self.replies[&request].body.clone()
    }

    /// Sends a request, and waits for its reply.
    #[track_caller]
    pub(crate) fn call(&mut self, number: u16, body: RequestBody) -> ReplyBody {
        let request = self.ask(number, 0, body);
        self.reply(request)
    }

    /// Sends a request, and waits for its outcome.
    #[track_caller]
    pub(crate) fn request(&mut self, number: u16, body: RequestBody) -> String {
        let request = self.ask(number, 0, body);
        self.wait_for(request)
    }

    /// Puts a value, and waits for the outcome.
    #[track_caller]
    pub(crate) fn write(&mut self, number: u16, key: &str, value: &str) -> String {
        let request = self.put(number, key, value);
        self.wait_for(request)
    }

    /// Gets a value, and waits for the outcome.
    #[track_caller]
    pub(crate) fn read(&mut self, number: u16, key: &str, consistency: Consistency) -> String {
        let request = self.get(number, key, consistency);
        self.wait_for(request)
    }
}

pub(super) fn next_frame(reader: &mut FrameReader, bytes: &mut BytesMut) -> Option<Frame> {
    loop {
        if let Some(frame) = reader.frame().expect("drivers send good frames") {
            return Some(frame);
        }
        let filled = reader.fill(&mut &bytes[..], usize::MAX).expect("memory can be read");
        bytes.advance(filled.bytes);
        if filled.bytes == 0 {
            return None;
        }
    }
}

fn value_of(answer: &[u8]) -> String {
    let Ok(Answer::Values(items)) = Answer::decode(answer) else {
        panic!("a get is answered with items")
    };
    match items.first() {
        Some(Some(item)) => String::from_utf8_lossy(item.value).into_owned(),
        _ => "absent".to_owned(),
    }
}
