//! The connections to peers and clients.

use std::thread;
use std::time::Duration;

use mio::net::TcpListener;
use mio::{Interest, Poll, Token};
use protobuf::{CodedOutputStream, Message as _};
use raft::prelude::Message;
use raft_peers::{Connection, NODE_IDS, Result, ServerArgs};

pub const WAKER: Token = Token(usize::MAX - 1);
pub const CLIENT_LISTENER: Token = Token(usize::MAX - 2);
pub const PEER_LISTENER: Token = Token(usize::MAX - 3);

const CONNECT_ATTEMPTS: usize = 3000;
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);

pub struct Link {
    pub connection: Connection,
    pub is_peer: bool,
}

pub struct Network {
    pub poll: Poll,
    /// Indexed by token. The token of the outgoing connection to a node is that node's id.
    pub links: Vec<Option<Link>>,
    peer_listener: TcpListener,
    client_listener: TcpListener,
}

impl Network {
    /// Blocks until the other nodes are listening.
    pub fn connect(args: &ServerArgs) -> Result<Self> {
        let poll = Poll::new()?;
        let mut peer_listener = TcpListener::bind(args.peer_address(args.id))?;
        poll.registry().register(&mut peer_listener, PEER_LISTENER, Interest::READABLE)?;
        let mut links: Vec<_> = (0..=NODE_IDS.len()).map(|_| None).collect();
        for id in args.other_ids() {
            let attempt = |_| {
                thread::sleep(CONNECT_INTERVAL);
                Connection::connect(args.peer_address(id), &poll, Token(id as usize)).ok()
            };
            let connection = (0..CONNECT_ATTEMPTS).find_map(attempt).ok_or("a peer is down")?;
            links[id as usize] = Some(Link { connection, is_peer: true });
        }
        let mut client_listener = TcpListener::bind(args.client_address)?;
        poll.registry().register(&mut client_listener, CLIENT_LISTENER, Interest::READABLE)?;
        Ok(Self { poll, links, peer_listener, client_listener })
    }

    pub fn accept(&mut self, token: Token) -> Result<()> {
        let is_peer = token == PEER_LISTENER;
        let listener = if is_peer { &self.peer_listener } else { &self.client_listener };
        while let Ok((socket, _)) = listener.accept() {
            let connection = Connection::register(socket, &self.poll, Token(self.links.len()))?;
            self.links.push(Some(Link { connection, is_peer }));
        }
        Ok(())
    }

    pub fn send(&mut self, messages: Vec<Message>) -> Result<()> {
        for message in messages {
            let link = self.links[message.to as usize].as_mut().ok_or("a peer is down")?;
            let output = &mut link.connection.output;
            let size = message.compute_size();
            output.extend_from_slice(&size.to_le_bytes());
            let start = output.len();
            output.resize(start + size as usize, 0);
            message
                .write_to_with_cached_sizes(&mut CodedOutputStream::bytes(&mut output[start..]))?;
        }
        for id in NODE_IDS {
            self.flush(Token(id as usize));
        }
        Ok(())
    }

    /// Buffers the same reply for `count` requests.
    pub fn reply(&mut self, client: Token, reply: u64, count: usize) {
        let Some(link) = &mut self.links[client.0] else { return };
        for _ in 0..count {
            link.connection.output.extend_from_slice(&reply.to_le_bytes());
        }
    }

    pub fn flush(&mut self, token: Token) {
        if let Some(link) = &mut self.links[token.0] {
            link.connection.flush();
        }
    }
}
