//! A fake node, with which a test decides what the node receives and sends.

use std::io::Write;
use std::net::{IpAddr, TcpListener, TcpStream};

use bytes::BytesMut;
use raft_model::{
    Body, Boot, BootstrapEntry, ClusterId, Epoch, Index, LogId, Member, StartNumber, Term,
};
use raft_wire::{
    Addressed, BootstrapReply, Frame, FrameReader, Hello, HelloAnswer, Incoming, Party, Purpose,
    Verdict, encode_message,
};

use super::raw::fill;
use super::{PATIENCE, wait_for};

/// A fake member that listens on the address of a node that doesn't run.
pub struct Pretender {
    listener: TcpListener,
    member: Member,
    cluster: Option<ClusterId>,
}

impl Pretender {
    pub fn new(address: (IpAddr, u16), member: Member) -> Pretender {
        let listener = TcpListener::bind(address).expect("the port is free");
        listener.set_nonblocking(true).expect("a socket can be made not to wait");
        Pretender { listener, member, cluster: None }
    }

    /// Plays an empty node until another node offers it a bootstrap entry. The other node never
    /// gets an answer.
    pub fn wait_for_offer(self) -> BootstrapEntry {
        loop {
            let mut call = self.answer();
            while let Some(incoming) = call.next() {
                if let Incoming::Founding(offer) = incoming {
                    return offer;
                }
            }
        }
    }

    /// Accepts the bootstrap entry that it is offered, and votes for the founder. Returns the
    /// connection.
    pub fn joins_and_votes(mut self) -> TcpStream {
        loop {
            let mut call = self.answer();
            while let Some(incoming) = call.next() {
                match incoming {
                    Incoming::Founding(offer) => {
                        let cluster = offer.bootstrap().cluster;
                        self.cluster = Some(cluster);
                        let mut bytes = BytesMut::new();
                        BootstrapReply::Stored { cluster }.encode(&mut bytes);
                        call.say(&bytes);
                        // Both sides repeat the handshake, now as members.
                        break;
                    }
                    Incoming::Message { body: Body::PreVote { candidate_term, .. }, .. } => {
                        let body = Body::PreVoteReply { candidate_term, granted: true };
                        call.send(Term::ZERO, &body);
                    }
                    Incoming::Message { term, body: Body::Vote { .. } } => {
                        call.send(term, &Body::VoteReply { granted: true });
                        return call.stream;
                    }
                    _ => {}
                }
            }
        }
    }

    /// Accepts the next connection and answers the hello.
    fn answer(&self) -> Call {
        let (stream, _) = wait_for("somebody to call", || self.listener.accept().ok());
        stream.set_nonblocking(false).expect("a socket can be made to wait");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
        let mut call = Call { stream, reader: FrameReader::accepting() };
        let hello = loop {
            if let Some(hello) = call.reader.hello().expect("a node speaks the protocol") {
                break hello;
            }
            assert!(fill(&mut call.reader, &call.stream), "closed before it said hello");
        };
        let mut bytes = BytesMut::new();
        self.accepts(&hello).encode(&mut bytes);
        call.say(&bytes);
        call
    }

    /// The answer of a node with the same configuration file.
    fn accepts(&self, hello: &Hello) -> HelloAnswer {
        let caller = hello.party.member.expect("a node calls");
        let party = Party {
            cluster: self.cluster,
            epoch: self.cluster.map_or(Epoch::ZERO, |_| Epoch(1)),
            member: Some(self.member),
            boot: Boot(1),
            start: StartNumber(7),
            term: Term::ZERO,
            last: LogId::new(Term::ZERO, Index(u64::from(self.cluster.is_some()))),
            ..hello.party.clone()
        };
        HelloAnswer {
            party,
            to: Addressed { id: Some(caller.id), incarnation: Some(caller.incarnation) },
            purpose: Purpose::Peer,
            verdict: Verdict::Accepted {
                protocol: hello.party.protocol.highest,
                feature_level: hello.party.features.highest,
            },
        }
    }
}

/// A connection that another node has opened.
struct Call {
    stream: TcpStream,
    reader: FrameReader,
}

impl Call {
    /// The next message; `None` once the other node has closed the connection.
    fn next(&mut self) -> Option<Incoming> {
        loop {
            let frame: Option<Frame> = self.reader.frame().expect("a node speaks the protocol");
            if let Some(frame) = frame {
                return Some(frame.decode().expect("a node speaks the protocol"));
            }
            if !fill(&mut self.reader, &self.stream) {
                return None;
            }
        }
    }

    fn send(&mut self, term: Term, body: &Body) {
        let mut bytes = BytesMut::new();
        encode_message(term, body, &mut bytes);
        self.say(&bytes);
    }

    fn say(&mut self, bytes: &[u8]) {
        // The other node may have closed the connection. Then it connects again.
        let _ = self.stream.write_all(bytes);
    }
}
