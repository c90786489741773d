//! Raw wire-protocol connections, for behaviour that the client library can't produce.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::BytesMut;
use raft_client::rules::{Channel, HandshakeOptions};
use raft_model::StartNumber;
use raft_wire::{
    ConnectionKind, DecodedFrame, FrameReader, Hello, HelloReply, HelloResult, Reply, Request,
    RequestBody,
};

use super::{Cluster, WAIT_TIMEOUT, wait_for};

/// Encodes a client's hello.
pub fn client_hello() -> BytesMut {
    client_hello_with(|_| {})
}

/// Encodes a client's hello after applying `modify` to it.
pub fn client_hello_with(modify: impl FnOnce(&mut Hello)) -> BytesMut {
    let (mut bytes, mut reader) = (Vec::new(), FrameReader::inbound());
    let mut channel = Channel::new(&HandshakeOptions::new(None, StartNumber(1)), None);
    channel.write_to(&mut bytes).expect("writing to a Vec can't fail");
    reader.fill(&mut &bytes[..], usize::MAX).expect("reading from a slice can't fail");
    let mut hello = reader.read_hello().expect("invalid hello").expect("incomplete hello");
    modify(&mut hello);
    let mut bytes = BytesMut::new();
    hello.encode(&mut bytes);
    bytes
}

/// Connects to node `id` without sending anything.
pub fn connect(cluster: &Cluster, id: u16) -> TcpStream {
    let stream = TcpStream::connect(cluster.address(id)).expect("failed to connect");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
    stream
}

/// Connects to node `id` and sends a client's hello.
pub fn connect_with_hello(cluster: &Cluster, id: u16) -> TcpStream {
    let mut stream = connect(cluster, id);
    stream.write_all(&client_hello()).expect("failed to send the hello");
    stream
}

/// Encodes `count` copies of a request, with consecutive ids.
pub fn repeat_request(count: u64, body: &RequestBody) -> BytesMut {
    let mut bytes = BytesMut::new();
    (0..count).for_each(|id| Request { id, timeout_ms: 0, body: body.clone() }.encode(&mut bytes));
    bytes
}

/// Blocks until bytes arrive, and feeds them to `reader`. Returns false once the peer has closed
/// the connection.
#[track_caller]
pub(super) fn fill_reader(reader: &mut FrameReader, mut stream: &TcpStream) -> bool {
    match stream.peek(&mut [0; 64 << 10]) {
        Err(error) if error.kind() == ErrorKind::ConnectionReset => false,
        available => reader
            .fill(&mut stream, available.expect("the read failed or timed out"))
            .is_ok_and(|result| result.bytes > 0),
    }
}

/// A client that never retries, and reads replies only on demand.
pub struct Client {
    stream: TcpStream,
    reader: FrameReader,
    last_request_id: u64,
}

impl Client {
    /// Connects to node `id`, which must accept this hello.
    pub fn connect(cluster: &Cluster, id: u16, hello: &[u8]) -> Client {
        let (mut stream, mut reader) =
            (connect(cluster, id), FrameReader::outbound(ConnectionKind::Client));
        stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
        stream.write_all(hello).expect("failed to send the hello");
        let hello_reply = wait_for("the hello reply", || {
            assert!(fill_reader(&mut reader, &stream), "the node has closed the connection");
            reader.read_hello_reply().expect("invalid hello reply")
        });
        assert!(matches!(hello_reply.verdict, HelloResult::Accepted { .. }), "{hello_reply:?}");
        Client { stream, reader, last_request_id: 0 }
    }

    /// Sends a request, and returns its id.
    pub fn send(&mut self, body: RequestBody) -> u64 {
        self.last_request_id += 1;
        let (mut bytes, timeout_ms) = (BytesMut::new(), WAIT_TIMEOUT.as_millis() as u32);
        Request { id: self.last_request_id, timeout_ms, body }.encode(&mut bytes);
        self.stream.write_all(&bytes).expect("failed to send the request");
        self.last_request_id
    }

    pub fn read_reply(&mut self) -> Reply {
        loop {
            match self.reader.next_frame().expect("invalid frame").map(|frame| frame.decode()) {
                Some(Ok(DecodedFrame::Reply(reply))) => return reply,
                Some(other) => panic!("not a reply: {other:?}"),
                None => assert!(
                    fill_reader(&mut self.reader, &self.stream),
                    "the node has closed the connection"
                ),
            }
        }
    }
}

/// Waits for the hello reply. If the node rejects the hello, returns its message as the error.
#[track_caller]
pub fn read_hello_reply(stream: &mut TcpStream) -> Result<(), String> {
    stream.set_read_timeout(Some(Duration::from_millis(20))).expect("failed to set the timeout");
    let mut reader = FrameReader::outbound(ConnectionKind::Client);
    let hello_reply: HelloReply = wait_for("the hello reply", || {
        reader.fill(stream, 64 << 10).expect("failed to read the hello reply");
        reader.read_hello_reply().expect("invalid hello reply")
    });
    match hello_reply.verdict {
        HelloResult::Refused { text, .. } => Err(text),
        _ => Ok(()),
    }
}
