//! Tests the event loop of one node over a real socket, with the binary protocol.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_model::{Boot, Epoch, LogId, StartNumber, Term};
use raft_server::ExitReason;
use raft_state::kv::{Command, Operation, Query};
use raft_test_cluster::lone_node;
use raft_wire::{
    Authentication, ConnectionKind, Consistency, DecodedFrame, FrameReader, Hello, HelloRejection,
    HelloReply, HelloResult, PROTOCOL_VERSIONS, PeerInfo, Recipient, RejectionCode, Reply,
    ReplyBody, Request, RequestBody, VersionRange,
};
use rustix::process::{Signal, getpid, kill_process};

/// The timeout for every operation in this test.
const IO_TIMEOUT: Duration = Duration::from_secs(20);

struct RawClient {
    stream: TcpStream,
    reader: FrameReader,
    last_request_id: u64,
}

impl RawClient {
    fn connect(address: SocketAddr) -> (RawClient, HelloReply) {
        let stream = TcpStream::connect(address).expect("failed to connect");
        stream.set_read_timeout(Some(IO_TIMEOUT)).expect("failed to set the timeout");
        stream.set_write_timeout(Some(IO_TIMEOUT)).expect("failed to set the timeout");
        let reader = FrameReader::outbound(ConnectionKind::Client);
        let mut client = RawClient { stream, reader, last_request_id: 0 };
        let mut bytes = BytesMut::new();
        client_hello().encode(&mut bytes);
        client.stream.write_all(&bytes).expect("failed to send the hello");
        let hello_reply = loop {
            if let Some(hello_reply) =
                client.reader.read_hello_reply().expect("invalid hello reply")
            {
                break hello_reply;
            }
            client.fill_reader();
        };
        (client, hello_reply)
    }

    /// Blocks until bytes arrive, and feeds them to the frame reader.
    fn fill_reader(&mut self) {
        let available = self.stream.peek(&mut [0; 64 << 10]).expect("the node didn't respond");
        assert!(available > 0, "the node has closed the connection");
        self.reader.fill(&mut self.stream, available).expect("failed to read the available bytes");
    }

    fn send(&mut self, body: RequestBody) -> u64 {
        self.last_request_id += 1;
        let mut bytes = BytesMut::new();
        Request { id: self.last_request_id, timeout_ms: 0, body }.encode(&mut bytes);
        self.stream.write_all(&bytes).expect("failed to send the request");
        self.last_request_id
    }

    fn receive(&mut self) -> Reply {
        loop {
            if let Some(frame) = self.reader.next_frame().expect("invalid frame") {
                let DecodedFrame::Reply(reply) = frame.decode().expect("invalid frame body") else {
                    panic!("expected a reply")
                };
                return reply;
            }
            self.fill_reader();
        }
    }
}

/// A client's handshake message.
fn client_hello() -> Hello {
    Hello {
        party: PeerInfo {
            protocol: PROTOCOL_VERSIONS,
            features: VersionRange { lowest: 1, highest: 1 },
            cluster: None,
            epoch: Epoch(0),
            member: None,
            boot: Boot(0),
            start: StartNumber(5),
            term: Term(0),
            last: LogId::ORIGIN,
            nodes_hash: 0,
            cluster_name: "test".to_owned(),
            address: String::new(),
            restores: None,
        },
        to: Recipient::default(),
        purpose: ConnectionKind::Client,
        authentication: Authentication::default(),
    }
}

fn put(key: &str, value: &[u8]) -> RequestBody {
    let mut command = BytesMut::new();
    let operation = Operation::Put { key: key.as_bytes(), value };
    Command::Change { session: None, operation }.encode(&mut command);
    RequestBody::Write(command.freeze())
}

fn get(key: &str) -> RequestBody {
    let mut query = BytesMut::new();
    Query::Get { keys: vec![key.as_bytes()] }.encode(&mut query);
    RequestBody::Read { consistency: Consistency::Linearizable, query: query.freeze() }
}

/// Retries a put until it is acknowledged. The node rejects it while there is no leader.
fn put_until_acked(client: &mut RawClient, key: &str, value: &[u8]) {
    let started_at = Instant::now();
    loop {
        client.send(put(key, value));
        match client.receive().body {
            ReplyBody::Done { .. } => return,
            ReplyBody::Refused { code, .. } if code.retry_safe() => {
                assert!(started_at.elapsed() < IO_TIMEOUT, "still rejected: {}", code.name());
                thread::sleep(Duration::from_millis(5)); // polls
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Discards incoming data until the node closes the connection.
fn wait_until_closed(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
}

#[test]
fn node_serves_clients_limits_connections_and_shuts_down_cleanly() {
    let config =
        lone_node::config_text(lone_node::free_port(), "", "[Client]\nMaxConnections = 3\n");
    let (address, node_thread) =
        lone_node::start_with_config(&config, lone_node::BootstrapMode::AllNodes);
    let (mut client, hello_reply) = RawClient::connect(address);
    assert!(matches!(hello_reply.verdict, HelloResult::Accepted { .. }));
    let value = vec![b'x'; 100 << 10];
    put_until_acked(&mut client, "k", &value);

    // These responses far exceed the node's buffer. The node reads more requests as the client
    // consumes the responses.
    let request_ids: Vec<u64> = (0..300).map(|_| client.send(get("k"))).collect();
    for _ in &request_ids {
        let ReplyBody::Answer { answer: response, .. } = client.receive().body else {
            panic!("expected a read response")
        };
        assert!(response.len() > value.len());
    }

    // A silent connection is closed after a timeout, and one that speaks another protocol
    // immediately.
    let mut silent_client = TcpStream::connect(address).expect("failed to connect");
    silent_client.set_read_timeout(Some(IO_TIMEOUT)).expect("failed to set the timeout");
    let mut http_client = TcpStream::connect(address).expect("failed to connect");
    http_client.set_read_timeout(Some(IO_TIMEOUT)).expect("failed to set the timeout");
    http_client.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("failed to send the request");
    wait_until_closed(&mut http_client);
    wait_until_closed(&mut silent_client);

    // The node notices a client that disconnects right after a request, even if one event reports
    // both.
    for _ in 0..20 {
        let (mut short_lived_client, _) = RawClient::connect(address);
        short_lived_client.send(RequestBody::Ping);
        short_lived_client
            .stream
            .shutdown(Shutdown::Write)
            .expect("failed to shut down the socket");
        wait_until_closed(&mut short_lived_client.stream);
    }

    // A client beyond `MaxConnections` (3 here) can request the node's status, but can neither
    // write nor read until another client disconnects.
    let other_clients = [RawClient::connect(address), RawClient::connect(address)];
    for body in [get("k"), put("k", b"v")] {
        let (mut excess_client, _) = RawClient::connect(address);
        excess_client.send(RequestBody::Status);
        assert!(matches!(excess_client.receive().body, ReplyBody::Status(_)));
        excess_client.send(body);
        let reply = excess_client.receive().body;
        assert!(matches!(reply, ReplyBody::Refused { code: RejectionCode::Busy, .. }), "{reply:?}");
        wait_until_closed(&mut excess_client.stream);
    }
    let (mut excess_client, _) = RawClient::connect(address);
    for (mut other_client, _) in other_clients {
        other_client.stream.shutdown(Shutdown::Write).expect("failed to shut down the socket");
        wait_until_closed(&mut other_client.stream);
    }
    excess_client.send(get("k"));
    assert!(matches!(excess_client.receive().body, ReplyBody::Answer { .. }));

    // The number of such excess clients is limited too, and the rejection code reports that.
    let connections: Vec<(RawClient, HelloReply)> =
        (0..20).map(|_| RawClient::connect(address)).collect();
    let rejected = connections.iter().filter(|(_, hello_reply)| {
        matches!(&hello_reply.verdict, HelloResult::Refused { code, .. } if *code == HelloRejection::TOO_MANY)
    });
    assert_eq!(rejected.count(), 3, "1 regular client and 16 excess clients are admitted");

    client.send(RequestBody::Ping);
    assert_eq!(client.receive().body, ReplyBody::Pong);
    kill_process(getpid(), Signal::TERM).expect("failed to send SIGTERM");
    let exit_reason = node_thread.join().expect("the node panicked");
    assert!(matches!(exit_reason, ExitReason::Clean), "{exit_reason}");
    wait_until_closed(&mut client.stream);
}
