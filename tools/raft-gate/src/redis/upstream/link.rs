//! An open connection to a node.

use std::io;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use raft_node::client::Endpoint;
use raft_node::client::rules::{Call, ChannelEvent, Connection, Greeting, Lost, Unopened};
use raft_node::wire::{FillEnd, ReplyBody, Verdict};

/// The most bytes that are read before the replies in them are processed.
const READ_BYTES: usize = 1 << 20;

/// An open connection to a node.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) endpoint: Endpoint,
    /// Whether the node has accepted the handshake.
    pub(super) is_greeted: bool,
    connection: Connection<TcpStream>,
    /// The number of the last request. Replies to earlier ones are late: they were given up.
    last: u64,
}

/// What a node has said.
#[derive(Debug)]
pub(super) enum Said {
    Greeted,
    Refused(Unopened),
    Replied(ReplyBody),
    Lost(Lost),
}

impl Link {
    pub(super) fn open(
        stream: std::net::TcpStream,
        endpoint: Endpoint,
        greeting: &Greeting,
        registry: &Registry,
        token: Token,
    ) -> Result<Link, Unopened> {
        stream.set_nonblocking(true)?;
        let address = stream.peer_addr()?.ip();
        let mut stream = TcpStream::from_std(stream);
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        let connection = Connection::begin(greeting, endpoint.node, stream, address)?;
        Ok(Link { endpoint, is_greeted: false, connection, last: 0 })
    }

    /// Whether the gate's token or certificate has changed since it was opened.
    pub(super) fn is_outdated(&self) -> bool {
        self.connection.is_outdated()
    }

    /// Sends the request of a call.
    pub(super) fn send(&mut self, call: &Call) -> io::Result<()> {
        self.last += 1;
        call.gather(&mut self.connection.channel, self.last);
        self.flush()
    }

    /// Sends what the socket takes.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.connection.write().map(drop)
    }

    /// What the end of the connection by this error means.
    pub(super) fn ended(&self, error: io::Error) -> Said {
        match self.is_greeted {
            true => Said::Lost(error.into()),
            false => Said::Refused(error.into()),
        }
    }

    /// Reads until the node has said something, or nothing more has arrived.
    pub(super) fn hear(&mut self) -> Option<Said> {
        loop {
            let said = self.parse();
            if said.is_some() {
                return said;
            }
            match self.connection.read(READ_BYTES) {
                Ok(FillEnd::Budget) => {}
                Ok(FillEnd::Blocked) => return self.parse(),
                Ok(FillEnd::Closed) => {
                    let end = io::Error::from(io::ErrorKind::ConnectionReset);
                    return Some(self.parse().unwrap_or_else(|| self.ended(end)));
                }
                Err(error) => return Some(self.parse().unwrap_or_else(|| self.ended(error))),
            }
        }
    }

    /// What has arrived completely.
    fn parse(&mut self) -> Option<Said> {
        loop {
            return Some(match self.connection.channel.next_event() {
                Ok(Some(ChannelEvent::Greeted(answer))) => match answer.verdict {
                    Verdict::Accepted { .. } => {
                        self.is_greeted = true;
                        Said::Greeted
                    }
                    Verdict::Refused { code, text, .. } => {
                        Said::Refused(Unopened::Refused { code, text })
                    }
                },
                Ok(Some(ChannelEvent::Reply(reply))) if reply.id == self.last => {
                    Said::Replied(reply.body)
                }
                Ok(Some(ChannelEvent::Reply(_))) => continue,
                Ok(Some(ChannelEvent::Goodbye(text))) => Said::Lost(Lost::Goodbye(text)),
                Ok(None) => return None,
                Err(error) if self.is_greeted => Said::Lost(Lost::Malformed(error)),
                Err(error) => Said::Refused(Unopened::Foreign(error)),
            });
        }
    }
}
