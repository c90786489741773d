//! A fake node for client tests. It speaks the wire protocol, and the test decides how it reacts to
//! each request.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use raft_model::{
    Boot, ClusterId, Configuration, Epoch, Incarnation, Index, LogId, LogTime, Member, NodeId,
    StartNumber, Term,
};
use raft_wire::{
    DecodedFrame, FrameReader, Hello, HelloRejection, HelloReply, HelloResult, PROTOCOL_VERSIONS,
    PeerInfo, Reply, ReplyBody, Request, StatusReply, StatusRole, StorageKind, encode_goodbye,
};

use crate::driver_setup::{member, voter};

/// What the node does with a request.
#[derive(Clone, Debug)]
pub enum Reaction {
    Reply(ReplyBody),
    /// Defers this reply until the reply to the next request has been sent.
    ReplyLater(ReplyBody),
    /// Sends this reply and a goodbye frame, and closes the connection.
    ReplyThenGoodbye(ReplyBody),
    /// Never replies.
    Ignore,
    /// Closes the connection.
    Disconnect,
    /// Sends this reply, and closes the connection without a goodbye frame.
    ReplyThenDisconnect(ReplyBody),
    /// Closes the connection in the middle of this reply.
    DisconnectMidReply(ReplyBody),
}

/// An accepted connection: its socket, or a TLS session over it.
pub trait AcceptedStream: Read + Write {}

impl<S: Read + Write> AcceptedStream for S {}

/// A fake node that passes each request to a handler supplied by the test.
pub struct FakeNode {
    port: u16,
    shared: Arc<SharedState>,
}

/// The state shared between the test and the node's threads.
#[derive(Default)]
struct SharedState {
    /// The cluster name in the node's hello replies, unless it is the default.
    cluster_name: OnceLock<&'static str>,
    hellos: Mutex<Vec<Hello>>,
    requests: Mutex<Vec<Request>>,
    is_stopped: AtomicBool,
    streams: Mutex<Vec<TcpStream>>,
}

impl FakeNode {
    pub fn start(handler: impl FnMut(&Request) -> Reaction + Send + 'static) -> FakeNode {
        FakeNode::start_on_port(0, None, handler)
    }

    /// Starts a node that rejects every handshake.
    pub fn rejecting(code: HelloRejection) -> FakeNode {
        FakeNode::start_on_port(0, Some(code), |_| Reaction::Ignore)
    }

    /// Starts a node on `port`, or on a free port if `port` is 0. With a `rejection`, the node
    /// rejects every handshake.
    pub fn start_on_port(
        port: u16,
        rejection: Option<HelloRejection>,
        handler: impl FnMut(&Request) -> Reaction + Send + 'static,
    ) -> FakeNode {
        FakeNode::start_with_acceptor(port, rejection, |socket| Box::new(socket), handler)
    }

    /// Sets the cluster name in the node's hello replies.
    #[must_use]
    pub fn named(self, cluster_name: &'static str) -> FakeNode {
        self.shared.cluster_name.get_or_init(|| cluster_name);
        self
    }

    /// Starts a node that wraps each accepted socket with `accept`, for example in a TLS session.
    pub fn start_with_acceptor(
        port: u16,
        rejection: Option<HelloRejection>,
        accept: impl Fn(TcpStream) -> Box<dyn AcceptedStream> + Send + Sync + 'static,
        handler: impl FnMut(&Request) -> Reaction + Send + 'static,
    ) -> FakeNode {
        raft_test_support::deadline::start();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        let node = FakeNode { port: listener.local_addr().unwrap().port(), shared: Arc::default() };
        let context = Arc::new((Arc::clone(&node.shared), accept, Mutex::new(handler)));
        thread::spawn(move || {
            for socket in listener.incoming() {
                let (socket, context) = (socket.unwrap(), Arc::clone(&context));
                if context.0.is_stopped.load(Ordering::SeqCst) {
                    return;
                }
                context.0.streams.lock().unwrap().push(socket.try_clone().unwrap());
                thread::spawn(move || {
                    let (shared, accept, handler) = &*context;
                    let _ = serve(accept(socket.try_clone().unwrap()), rejection, shared, handler);
                    let _ = socket.shutdown(Shutdown::Both);
                });
            }
        });
        node
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The number of requests received so far.
    pub fn request_count(&self) -> usize {
        self.shared.requests.lock().unwrap().len()
    }

    /// The hellos received so far.
    pub fn hellos(&self) -> Vec<Hello> {
        self.shared.hellos.lock().unwrap().clone()
    }

    pub fn requests(&self) -> Vec<Request> {
        self.shared.requests.lock().unwrap().clone()
    }

    /// Closes the listener and all connections.
    pub fn stop(&self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        // The accepting thread checks the flag when it wakes up.
        drop(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)));
        self.close_connections();
    }

    /// Sends a goodbye frame on each connection and stops, like a node that shuts down gracefully.
    pub fn shut_down(&self) {
        let mut goodbye = BytesMut::new();
        encode_goodbye("the node has stopped", &mut goodbye);
        for mut stream in self.shared.streams.lock().unwrap().iter() {
            let _ = stream.write_all(&goodbye);
        }
        self.stop();
    }

    /// Closes all connections, but keeps listening.
    pub fn close_connections(&self) {
        for stream in self.shared.streams.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Serves a connection until the node closes it or it is lost.
fn serve(
    stream: Box<dyn AcceptedStream>,
    rejection: Option<HelloRejection>,
    shared: &SharedState,
    handler: &Mutex<impl FnMut(&Request) -> Reaction>,
) -> io::Result<()> {
    let mut stream = BufReader::with_capacity(64 << 10, stream);
    let (mut reader, mut deferred_replies, mut is_established) =
        (FrameReader::inbound(), BytesMut::new(), false);
    // Read only the buffered bytes, since another read might block forever.
    while let available @ 1.. = stream.fill_buf()?.len() {
        reader.fill(&mut stream, available)?;
        if !is_established {
            // Like a real node, close a connection that doesn't start with a hello.
            let Some(hello) = reader.read_hello().map_err(io::Error::other)? else { continue };
            let mut out = BytesMut::new();
            let mut reply = hello_reply(&hello, rejection);
            if let Some(name) = shared.cluster_name.get() {
                reply.party.cluster_name = (*name).to_owned();
            }
            reply.encode(&mut out);
            shared.hellos.lock().unwrap().push(hello);
            stream.get_mut().write_all(&out)?;
            is_established = true;
        }
        while let Some(frame) = reader.next_frame().unwrap() {
            let DecodedFrame::Request(request) = frame.decode().unwrap() else {
                panic!("expected a request")
            };
            shared.requests.lock().unwrap().push(request.clone());
            let reaction = (handler.lock().unwrap())(&request);
            let (id, mut out) = (request.id, BytesMut::new());
            match reaction {
                Reaction::Reply(body) => {
                    Reply { id, body }.encode(&mut out);
                    out.unsplit(deferred_replies.split());
                    stream.get_mut().write_all(&out)?;
                }
                Reaction::ReplyLater(body) => Reply { id, body }.encode(&mut deferred_replies),
                Reaction::Ignore => {}
                Reaction::ReplyThenGoodbye(body) => {
                    Reply { id, body }.encode(&mut out);
                    encode_goodbye("it has too many clients", &mut out);
                    return stream.get_mut().write_all(&out);
                }
                Reaction::Disconnect => return Ok(()),
                Reaction::ReplyThenDisconnect(body) => {
                    Reply { id, body }.encode(&mut out);
                    return stream.get_mut().write_all(&out);
                }
                Reaction::DisconnectMidReply(body) => {
                    Reply { id, body }.encode(&mut out);
                    return stream.get_mut().write_all(&out[..out.len() / 2]);
                }
            }
        }
    }
    Ok(())
}

fn hello_reply(hello: &Hello, rejection: Option<HelloRejection>) -> HelloReply {
    let member = Member { id: NodeId::new(1).unwrap(), incarnation: Incarnation(7) };
    HelloReply {
        party: PeerInfo {
            protocol: PROTOCOL_VERSIONS,
            features: hello.party.features,
            cluster: Some(ClusterId(5)),
            epoch: Epoch(1),
            member: Some(member),
            boot: Boot(1),
            start: StartNumber(1),
            term: Term(1),
            last: LogId::ORIGIN,
            nodes_hash: 0,
            cluster_name: "raft".to_owned(),
            address: String::new(),
            restores: None,
        },
        to: hello.to,
        purpose: hello.purpose,
        verdict: match rejection {
            None => HelloResult::Accepted { protocol: 1, feature_level: 1 },
            Some(code) => {
                HelloResult::Refused { code, index: Index(0), text: code.meaning().to_owned() }
            }
        },
    }
}

/// Returns the status of node 1 as the leader of a new three-node cluster.
pub fn leader_status() -> StatusReply {
    StatusReply {
        node: member(1),
        label: "A".to_owned(),
        address: voter(1).address,
        version: "0.1.0".to_owned(),
        boot: Boot(3),
        uptime: Duration::from_secs(3600),
        cluster_name: "raft".to_owned(),
        cluster: Some(ClusterId(7)),
        epoch: Epoch(1),
        role: StatusRole::Leader,
        role_for: Duration::from_secs(76 * 3600),
        term: Term(7),
        leader: Some(member(1).id),
        heard_ago: Some(Duration::ZERO),
        voter: true,
        first: Index(1),
        last: Index(1),
        durable: Index(1),
        commit: Index(1),
        applied: Index(1),
        applied_time: LogTime(0),
        log_time: LogTime(0),
        snapshot: Index(0),
        snapshot_time: LogTime(0),
        log_bytes: 16 << 20,
        segments: 1,
        writes: 2,
        storage: StorageKind::Synced,
        disk_ok: true,
        sync_p99: Some(Duration::from_micros(250)),
        feature_level: 1,
        state_hash: 0x1234,
        state_hash_index: Index(1),
        keys: 0,
        state_bytes: 0,
        clients: 1,
        configuration_index: Index(1),
        configuration: Configuration::new((1..=3).map(voter).collect()),
        peers: Vec::new(),
        waits_for: Vec::new(),
        reasons: Vec::new(),
    }
}
