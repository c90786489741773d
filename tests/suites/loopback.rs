//! Tests the event loop of one node over a real socket, with the binary protocol.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_model::{Boot, Epoch, LogId, StartNumber, Term};
use raft_server::Exit;
use raft_state::kv::{Command, Operation, Query};
use raft_test_cluster::lone_node;
use raft_wire::{
    Addressed, Authentication, Consistency, FrameReader, Hello, HelloAnswer, HelloRefusal,
    Incoming, PROTOCOL, Party, Purpose, RefusalCode, Reply, ReplyBody, Request, RequestBody,
    Verdict, VersionRange,
};
use rustix::process::{Signal, getpid, kill_process};

/// How long anything here may take.
const MAX_WAIT: Duration = Duration::from_secs(20);

struct Client {
    stream: TcpStream,
    reader: FrameReader,
    last_request: u64,
}

impl Client {
    fn connect(address: SocketAddr) -> (Client, HelloAnswer) {
        let stream = TcpStream::connect(address).expect("it works");
        stream.set_read_timeout(Some(MAX_WAIT)).expect("it works");
        stream.set_write_timeout(Some(MAX_WAIT)).expect("it works");
        let reader = FrameReader::calling(Purpose::Client);
        let mut client = Client { stream, reader, last_request: 0 };
        let mut bytes = BytesMut::new();
        hello().encode(&mut bytes);
        client.stream.write_all(&bytes).expect("it works");
        let answer = loop {
            if let Some(answer) = client.reader.answer().expect("a good answer") {
                break answer;
            }
            client.fill();
        };
        (client, answer)
    }

    /// Waits for some bytes.
    fn fill(&mut self) {
        let ready = self.stream.peek(&mut [0; 64 << 10]).expect("the node answers");
        assert!(ready > 0, "the node has closed the connection");
        self.reader.fill(&mut self.stream, ready).expect("they have arrived");
    }

    fn send(&mut self, body: RequestBody) -> u64 {
        self.last_request += 1;
        let mut bytes = BytesMut::new();
        Request { id: self.last_request, timeout_ms: 0, body }.encode(&mut bytes);
        self.stream.write_all(&bytes).expect("it works");
        self.last_request
    }

    fn receive(&mut self) -> Reply {
        loop {
            if let Some(frame) = self.reader.frame().expect("good frames") {
                let Incoming::Reply(reply) = frame.decode().expect("good frames") else {
                    panic!("a reply")
                };
                return reply;
            }
            self.fill();
        }
    }
}

fn hello() -> Hello {
    Hello {
        party: Party {
            protocol: PROTOCOL,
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
        to: Addressed::default(),
        purpose: Purpose::Client,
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

/// Repeats a put until it is done. The node refuses it while there is no leader.
fn put_until_done(client: &mut Client, key: &str, value: &[u8]) {
    let begun = Instant::now();
    loop {
        client.send(put(key, value));
        match client.receive().body {
            ReplyBody::Done { .. } => return,
            ReplyBody::Refused { code, .. } if code.retry_safe() => {
                assert!(begun.elapsed() < MAX_WAIT, "still refused: {}", code.name());
                thread::sleep(Duration::from_millis(5)); // polls
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Waits until the other side closes the connection, whatever it sends before.
fn wait_until_closed(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
}

#[test]
fn a_node_serves_its_clients_bounds_them_and_stops_in_good_order() {
    let (address, node) = lone_node::start();
    let (mut client, answer) = Client::connect(address);
    assert!(matches!(answer.verdict, Verdict::Accepted { .. }));
    let value = vec![b'x'; 100 << 10];
    put_until_done(&mut client, "k", &value);

    // These answers are far larger than the node's buffer. It reads further requests as the client
    // takes the answers.
    let asked: Vec<u64> = (0..300).map(|_| client.send(get("k"))).collect();
    for _ in &asked {
        let ReplyBody::Answer { answer, .. } = client.receive().body else { panic!("an answer") };
        assert!(answer.len() > value.len());
    }

    // A silent connection is closed after a while, and one with another protocol at once.
    let mut silent = TcpStream::connect(address).expect("it works");
    silent.set_read_timeout(Some(MAX_WAIT)).expect("it works");
    let mut foreign = TcpStream::connect(address).expect("it works");
    foreign.set_read_timeout(Some(MAX_WAIT)).expect("it works");
    foreign.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it works");
    wait_until_closed(&mut foreign);
    wait_until_closed(&mut silent);

    // The node notices a client that disconnects right after a request, even if one event reports
    // both.
    for _ in 0..20 {
        let (mut hasty, _) = Client::connect(address);
        hasty.send(RequestBody::Ping);
        hasty.stream.shutdown(Shutdown::Write).expect("it works");
        wait_until_closed(&mut hasty.stream);
    }

    // A client beyond the maximum can ask for the node's status, but can neither write nor read
    // until another one disconnects.
    let others = [Client::connect(address), Client::connect(address)];
    for body in [get("k"), put("k", b"v")] {
        let (mut guest, _) = Client::connect(address);
        guest.send(RequestBody::Status);
        assert!(matches!(guest.receive().body, ReplyBody::Status(_)));
        guest.send(body);
        let reply = guest.receive().body;
        assert!(matches!(reply, ReplyBody::Refused { code: RefusalCode::Busy, .. }), "{reply:?}");
        wait_until_closed(&mut guest.stream);
    }
    let (mut guest, _) = Client::connect(address);
    for (mut other, _) in others {
        other.stream.shutdown(Shutdown::Write).expect("it works");
        wait_until_closed(&mut other.stream);
    }
    guest.send(get("k"));
    assert!(matches!(guest.receive().body, ReplyBody::Answer { .. }));

    // The number of these guests is limited, too. The refusal says so.
    let all: Vec<(Client, HelloAnswer)> = (0..20).map(|_| Client::connect(address)).collect();
    let refused = all.iter().filter(|(_, answer)| {
        matches!(&answer.verdict, Verdict::Refused { code, .. } if *code == HelloRefusal::TOO_MANY)
    });
    assert_eq!(refused.count(), 3, "1 client and 16 guests are let in");

    client.send(RequestBody::Ping);
    assert_eq!(client.receive().body, ReplyBody::Pong);
    kill_process(getpid(), Signal::TERM).expect("it works");
    let exit = node.join().expect("it works");
    assert!(matches!(exit, Exit::Clean), "{exit}");
    wait_until_closed(&mut client.stream);
}
