//! A node that does what a test says. The tests of raft-ctl use it, too.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use bytes::BytesMut;

use super::model::{Boot, Epoch, Incarnation, Index, LogId, Member, NodeId, StartNumber, Term};
use super::wire::{
    FillEnd, FrameReader, Hello, HelloAnswer, HelloRefusal, Incoming, PROTOCOL, Party, Reply,
    ReplyBody, Request, Verdict, encode_goodbye,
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
    /// Closes the connection in the middle of this reply.
    CutIn(ReplyBody),
}

type Handler = dyn FnMut(&Request) -> Reaction + Send;

/// An accepted connection: its socket, or a TLS session over it.
pub(super) trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

/// Makes the stream of an accepted connection.
pub(super) type Accept = dyn Fn(TcpStream) -> Box<dyn Stream> + Send + Sync;

/// A node that does what a test says.
pub(super) struct FakeNode {
    port: u16,
    hellos: Arc<Mutex<Vec<Hello>>>,
    requests: Arc<Mutex<Vec<Request>>>,
    stop: Arc<AtomicBool>,
    streams: Arc<Mutex<Vec<TcpStream>>>,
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
        let accept: Arc<Accept> = Arc::new(accept);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        let node = FakeNode {
            port: listener.local_addr().unwrap().port(),
            hellos: Arc::default(),
            requests: Arc::default(),
            stop: Arc::default(),
            streams: Arc::default(),
        };
        let handler: Arc<Mutex<Box<Handler>>> = Arc::new(Mutex::new(Box::new(handler)));
        let (requests, stop) = (Arc::clone(&node.requests), Arc::clone(&node.stop));
        let hellos = Arc::clone(&node.hellos);
        let streams = Arc::clone(&node.streams);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let stream = stream.unwrap();
                if stop.load(Ordering::SeqCst) {
                    return;
                }
                streams.lock().unwrap().push(stream.try_clone().unwrap());
                let (requests, handler) = (Arc::clone(&requests), Arc::clone(&handler));
                let (accept, hellos) = (Arc::clone(&accept), Arc::clone(&hellos));
                thread::spawn(move || {
                    let socket = stream.try_clone().unwrap();
                    let mut stream = accept(stream);
                    serve(&mut *stream, refusal, (&hellos, &requests), &handler);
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
        self.requests.lock().unwrap().len()
    }

    /// The hellos that have arrived.
    pub(super) fn hellos(&self) -> Vec<Hello> {
        self.hellos.lock().unwrap().clone()
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    /// Closes every connection, and the port.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
        // The accepting thread checks the flag when it wakes up.
        drop(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)));
        self.cut();
    }

    /// Stops like a node that shuts down.
    pub(super) fn leave(&self) {
        let mut goodbye = BytesMut::new();
        encode_goodbye("the node has stopped", &mut goodbye);
        for mut stream in self.streams.lock().unwrap().iter() {
            let _ = stream.write_all(&goodbye);
        }
        self.stop();
    }

    /// Closes every connection.
    pub(super) fn cut(&self) {
        for stream in self.streams.lock().unwrap().drain(..) {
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
    stream: &mut dyn Stream,
    refusal: Option<HelloRefusal>,
    (hellos, requests): (&Mutex<Vec<Hello>>, &Mutex<Vec<Request>>),
    handler: &Mutex<Box<Handler>>,
) {
    let mut reader = FrameReader::accepting();
    let mut later = VecDeque::new();
    let mut greeted = false;
    loop {
        let mut once = Once(&mut *stream, false);
        match reader.fill(&mut once, 64 << 10) {
            Ok(filled) if filled.end != FillEnd::Closed => {}
            _ => return,
        }
        if !greeted {
            // Like a node, it closes a connection that begins with something else.
            let Ok(hello) = reader.hello() else { return };
            let Some(hello) = hello else { continue };
            let mut out = BytesMut::new();
            answer(&hello, refusal).encode(&mut out);
            hellos.lock().unwrap().push(hello);
            if stream.write_all(&out).is_err() {
                return;
            }
            greeted = true;
        }
        while let Some(frame) = reader.frame().unwrap() {
            let Incoming::Request(request) = frame.decode().unwrap() else { panic!("no request") };
            requests.lock().unwrap().push(request.clone());
            let reaction = (handler.lock().unwrap())(&request);
            let mut out = BytesMut::new();
            match reaction {
                Reaction::Reply(body) => {
                    Reply { id: request.id, body }.encode(&mut out);
                    for reply in later.drain(..) {
                        let reply: Reply = reply;
                        reply.encode(&mut out);
                    }
                }
                Reaction::ReplyLater(body) => later.push_back(Reply { id: request.id, body }),
                Reaction::Silence => {}
                Reaction::Last(body) => {
                    Reply { id: request.id, body }.encode(&mut out);
                    encode_goodbye("it has too many clients", &mut out);
                    let _ = stream.write_all(&out);
                    return;
                }
                Reaction::Cut => return,
                Reaction::CutIn(body) => {
                    Reply { id: request.id, body }.encode(&mut out);
                    let _ = stream.write_all(&out[..out.len() / 2]);
                    return;
                }
            }
            if stream.write_all(&out).is_err() {
                return;
            }
        }
    }
}

struct Once<'a, S: ?Sized>(&'a mut S, bool);

impl<S: Read + ?Sized> Read for Once<'_, S> {
    fn read(&mut self, room: &mut [u8]) -> std::io::Result<usize> {
        if std::mem::replace(&mut self.1, true) {
            return Err(std::io::Error::from(std::io::ErrorKind::WouldBlock));
        }
        self.0.read(room)
    }
}

fn answer(hello: &Hello, refusal: Option<HelloRefusal>) -> HelloAnswer {
    let member = Member { id: NodeId::new(1).unwrap(), incarnation: Incarnation(7) };
    HelloAnswer {
        party: Party {
            protocol: PROTOCOL,
            features: hello.party.features,
            cluster: None,
            epoch: Epoch(0),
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
