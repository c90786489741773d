//! A node that does what a test says. The tests of raft-ctl use it, too.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use bytes::BytesMut;

use super::model::{
    Boot, ClusterId, Epoch, Incarnation, Index, LogId, Member, NodeId, StartNumber, Term,
};
use super::wire::{
    FrameReader, Hello, HelloAnswer, HelloRefusal, Incoming, PROTOCOL, Party, Reply, ReplyBody,
    Request, Verdict, encode_goodbye,
};

/// What the node does with a request.
#[derive(Clone, Debug)]
pub(super) enum Reaction {
    Reply(ReplyBody),
    /// Replies to this request only after the next one's reply.
    ReplyLater(ReplyBody),
    /// Says goodbye after this reply, and closes the connection.
    Last(ReplyBody),
    /// Never replies.
    Silence,
    /// Closes the connection.
    Cut,
    /// Closes the connection after this reply, without a goodbye.
    CutAfter(ReplyBody),
    /// Closes the connection in the middle of this reply.
    CutIn(ReplyBody),
}

/// An accepted connection: its socket, or a TLS session over it.
pub(super) trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

/// A node that does what a test says.
pub(super) struct FakeNode {
    port: u16,
    shared: Arc<Shared>,
}

/// What the test and the node's threads share.
#[derive(Default)]
struct Shared {
    hellos: Mutex<Vec<Hello>>,
    requests: Mutex<Vec<Request>>,
    stop: AtomicBool,
    streams: Mutex<Vec<TcpStream>>,
}

impl FakeNode {
    pub(super) fn start(handler: impl FnMut(&Request) -> Reaction + Send + 'static) -> FakeNode {
        FakeNode::start_at(0, None, handler)
    }

    /// A node that refuses every connection.
    pub(super) fn refusing(code: HelloRefusal) -> FakeNode {
        FakeNode::start_at(0, Some(code), |_| Reaction::Silence)
    }

    pub(super) fn start_at(
        port: u16,
        refusal: Option<HelloRefusal>,
        handler: impl FnMut(&Request) -> Reaction + Send + 'static,
    ) -> FakeNode {
        FakeNode::accepting(port, refusal, |socket| Box::new(socket), handler)
    }

    /// A node with other streams than plain sockets.
    pub(super) fn accepting(
        port: u16,
        refusal: Option<HelloRefusal>,
        accept: impl Fn(TcpStream) -> Box<dyn Stream> + Send + Sync + 'static,
        handler: impl FnMut(&Request) -> Reaction + Send + 'static,
    ) -> FakeNode {
        crate::deadline::start();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        let node = FakeNode { port: listener.local_addr().unwrap().port(), shared: Arc::default() };
        let parts = Arc::new((Arc::clone(&node.shared), accept, Mutex::new(handler)));
        thread::spawn(move || {
            for socket in listener.incoming() {
                let (socket, parts) = (socket.unwrap(), Arc::clone(&parts));
                if parts.0.stop.load(Ordering::SeqCst) {
                    return;
                }
                parts.0.streams.lock().unwrap().push(socket.try_clone().unwrap());
                thread::spawn(move || {
                    let (shared, accept, handler) = &*parts;
                    let _ = serve(accept(socket.try_clone().unwrap()), refusal, shared, handler);
                    let _ = socket.shutdown(Shutdown::Both);
                });
            }
        });
        node
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// How many requests have arrived.
    pub(super) fn count(&self) -> usize {
        self.shared.requests.lock().unwrap().len()
    }

    /// The hellos that have arrived.
    pub(super) fn hellos(&self) -> Vec<Hello> {
        self.shared.hellos.lock().unwrap().clone()
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.shared.requests.lock().unwrap().clone()
    }

    /// Closes every connection, and the port.
    pub(super) fn stop(&self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        // The accepting thread checks the flag when it wakes up.
        drop(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)));
        self.cut();
    }

    /// Stops like a node that shuts down.
    pub(super) fn leave(&self) {
        let mut goodbye = BytesMut::new();
        encode_goodbye("the node has stopped", &mut goodbye);
        for mut stream in self.shared.streams.lock().unwrap().iter() {
            let _ = stream.write_all(&goodbye);
        }
        self.stop();
    }

    /// Closes every connection.
    pub(super) fn cut(&self) {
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
    stream: Box<dyn Stream>,
    refusal: Option<HelloRefusal>,
    shared: &Shared,
    handler: &Mutex<impl FnMut(&Request) -> Reaction>,
) -> io::Result<()> {
    let mut stream = BufReader::with_capacity(64 << 10, stream);
    let (mut reader, mut later, mut greeted) = (FrameReader::accepting(), BytesMut::new(), false);
    // The reader takes only what has arrived, since a further read might wait for nothing.
    while let arrived @ 1.. = stream.fill_buf()?.len() {
        reader.fill(&mut stream, arrived)?;
        if !greeted {
            // Like a node, it closes a connection that begins with something else.
            let Some(hello) = reader.hello().map_err(io::Error::other)? else { continue };
            let mut out = BytesMut::new();
            answer(&hello, refusal).encode(&mut out);
            shared.hellos.lock().unwrap().push(hello);
            stream.get_mut().write_all(&out)?;
            greeted = true;
        }
        while let Some(frame) = reader.frame().unwrap() {
            let Incoming::Request(request) = frame.decode().unwrap() else { panic!("no request") };
            shared.requests.lock().unwrap().push(request.clone());
            let reaction = (handler.lock().unwrap())(&request);
            let (id, mut out) = (request.id, BytesMut::new());
            match reaction {
                Reaction::Reply(body) => {
                    Reply { id, body }.encode(&mut out);
                    out.unsplit(later.split());
                    stream.get_mut().write_all(&out)?;
                }
                Reaction::ReplyLater(body) => Reply { id, body }.encode(&mut later),
                Reaction::Silence => {}
                Reaction::Last(body) => {
                    Reply { id, body }.encode(&mut out);
                    encode_goodbye("it has too many clients", &mut out);
                    return stream.get_mut().write_all(&out);
                }
                Reaction::Cut => return Ok(()),
                Reaction::CutAfter(body) => {
                    Reply { id, body }.encode(&mut out);
                    return stream.get_mut().write_all(&out);
                }
                Reaction::CutIn(body) => {
                    Reply { id, body }.encode(&mut out);
                    return stream.get_mut().write_all(&out[..out.len() / 2]);
                }
            }
        }
    }
    Ok(())
}

fn answer(hello: &Hello, refusal: Option<HelloRefusal>) -> HelloAnswer {
    let member = Member { id: NodeId::new(1).unwrap(), incarnation: Incarnation(7) };
    HelloAnswer {
        party: Party {
            protocol: PROTOCOL,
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
        verdict: match refusal {
            None => Verdict::Accepted { protocol: 1, feature_level: 1 },
            Some(code) => {
                Verdict::Refused { code, index: Index(0), text: code.meaning().to_owned() }
            }
        },
    }
}
