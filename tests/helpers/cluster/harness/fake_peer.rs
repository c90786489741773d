//! A fake peer, with which a test controls how a real node bootstraps a cluster.
//!
//! One node creates the bootstrap entry, and offers it to its peers in a `Founding` frame.

use std::io::Write;
use std::net::{IpAddr, TcpListener, TcpStream};

use bytes::BytesMut;
use raft_model::{
    Boot, BootstrapEntry, ClusterId, Epoch, Index, LogId, Member, MessageBody, StartNumber, Term,
};
use raft_wire::{
    BootstrapReply, ConnectionKind, DecodedFrame, Frame, FrameReader, Hello, HelloReply,
    HelloResult, HelloTags, PeerInfo, PeerState, Recipient, encode_message,
};

use super::raw::fill_reader;
use super::{WAIT_TIMEOUT, wait_for};

/// A fake member that listens on the address of a node that isn't running.
pub struct FakePeer {
    listener: TcpListener,
    member: Member,
    /// Set once the peer has accepted a bootstrap entry.
    cluster_id: Option<ClusterId>,
}

impl FakePeer {
    pub fn new(address: (IpAddr, u16), member: Member) -> FakePeer {
        let listener = TcpListener::bind(address).expect("failed to bind the node's address");
        listener.set_nonblocking(true).expect("failed to make the listener non-blocking");
        FakePeer { listener, member, cluster_id: None }
    }

    /// Acts as an empty node until another node offers it a bootstrap entry. Never replies to the
    /// offer.
    pub fn wait_for_offer(self) -> BootstrapEntry {
        loop {
            let mut connection = self.accept();
            while let Some(frame) = connection.receive() {
                if let DecodedFrame::Founding(offer) = frame {
                    return offer;
                }
            }
        }
    }

    /// Accepts the offered bootstrap entry, and votes for the node that created it. Returns the
    /// connection.
    pub fn join_and_vote(mut self) -> TcpStream {
        loop {
            let mut connection = self.accept();
            while let Some(frame) = connection.receive() {
                match frame {
                    DecodedFrame::Founding(offer) => {
                        let cluster = offer.bootstrap().cluster;
                        self.cluster_id = Some(cluster);
                        let mut bytes = BytesMut::new();
                        BootstrapReply::Stored { cluster }.encode(&mut bytes);
                        connection.send_bytes(&bytes);
                        // Both sides repeat the handshake, now as members.
                        break;
                    }
                    DecodedFrame::Message {
                        body: MessageBody::PreVote { candidate_term, .. },
                        ..
                    } => {
                        let body = MessageBody::PreVoteReply { candidate_term, granted: true };
                        connection.send(Term::ZERO, &body);
                    }
                    DecodedFrame::Message { term, body: MessageBody::Vote { .. } } => {
                        connection.send(term, &MessageBody::VoteReply { granted: true });
                        return connection.stream;
                    }
                    _ => {}
                }
            }
        }
    }

    /// Accepts the next connection and completes the handshake.
    fn accept(&self) -> InboundConnection {
        let (stream, _) = wait_for("an inbound connection", || self.listener.accept().ok());
        stream.set_nonblocking(false).expect("failed to make the socket blocking");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
        let mut connection = InboundConnection { stream, reader: FrameReader::inbound() };
        let hello = loop {
            if let Some(hello) = connection.reader.read_hello().expect("invalid hello") {
                break hello;
            }
            assert!(
                fill_reader(&mut connection.reader, &connection.stream),
                "the connection closed before the hello"
            );
        };
        let mut bytes = BytesMut::new();
        let reply = self.hello_reply(&hello);
        // A member reports its state in the handshake, and again in its first frame.
        let state =
            self.cluster_id.map(|_| PeerState { last: reply.party.last, ..PeerState::default() });
        let mut tags = HelloTags::default();
        tags.identity.history = connection.reader.identity().history.filter(|_| state.is_some());
        tags.identity.state.clone_from(&state);
        reply.encode_with_tags(&tags, &mut bytes);
        if let Some(state) = state {
            state.encode_frame(&mut bytes);
        }
        connection.send_bytes(&bytes);
        connection
    }

    /// Builds the handshake reply that a node with the same configuration file would send.
    fn hello_reply(&self, hello: &Hello) -> HelloReply {
        let dialer = hello.party.member.expect("the hello is from a node");
        let peer_info = PeerInfo {
            cluster: self.cluster_id,
            epoch: self.cluster_id.map_or(Epoch::ZERO, |_| Epoch(1)),
            member: Some(self.member),
            boot: Boot(1),
            start: StartNumber(7),
            term: Term::ZERO,
            last: LogId::new(Term::ZERO, Index(u64::from(self.cluster_id.is_some()))),
            ..hello.party.clone()
        };
        HelloReply {
            party: peer_info,
            to: Recipient { id: Some(dialer.id), incarnation: Some(dialer.incarnation) },
            purpose: ConnectionKind::Peer,
            verdict: HelloResult::Accepted {
                protocol: hello.party.protocol.highest,
                feature_level: hello.party.features.highest,
            },
        }
    }
}

/// A connection that another node has opened.
struct InboundConnection {
    stream: TcpStream,
    reader: FrameReader,
}

impl InboundConnection {
    /// Returns the next message, or `None` once the other node has closed the connection.
    fn receive(&mut self) -> Option<DecodedFrame> {
        loop {
            let frame: Option<Frame> = self.reader.next_frame().expect("invalid frame");
            if let Some(frame) = frame {
                return Some(frame.decode().expect("invalid frame body"));
            }
            if !fill_reader(&mut self.reader, &self.stream) {
                return None;
            }
        }
    }

    fn send(&mut self, term: Term, body: &MessageBody) {
        let mut bytes = BytesMut::new();
        encode_message(term, body, &mut bytes);
        self.send_bytes(&bytes);
    }

    fn send_bytes(&mut self, bytes: &[u8]) {
        // The other node may have closed the connection, in which case it reconnects.
        let _ = self.stream.write_all(bytes);
    }
}
