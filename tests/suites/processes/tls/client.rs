//! A test client that uses TLS with nodes that support it, and falls back to plaintext otherwise.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::rules::{
    Call, CallAction, CallEvent, Channel, ChannelEvent, ClientRequest, ConnectError,
    ConnectionLostError, HandshakeOptions, LeaderFinder, dial,
};
use raft_client::tls::{self, Credentials, ExpectedPeer};
use raft_client::{ClientError, Endpoint, Options};
use raft_model::{StartNumber, Time};
use raft_state::kv::{Command, Operation};
use raft_wire::{FillStopReason, HelloReply, HelloResult, ReplyBody, RequestBody, StatusReply};

pub(crate) struct FallbackClient {
    options: Options,
    leader_finder: LeaderFinder,
    credentials: Credentials,
    connection: Option<NodeConnection>,
    last_request_id: u64,
    created_at: Instant,
}

/// A connection to a node.
pub(crate) struct NodeConnection {
    endpoint: Endpoint,
    channel: Channel,
    socket: Box<dyn Socket>,
    is_encrypted: bool,
}

trait Socket: Read + Write + Send {}

impl<S: Read + Write + Send> Socket for S {}

impl FallbackClient {
    pub(crate) fn new(options: Options, credentials: Credentials) -> FallbackClient {
        let leader_finder = LeaderFinder::new(options.endpoints.clone(), options.fixed, 7);
        FallbackClient {
            options,
            leader_finder,
            credentials,
            connection: None,
            last_request_id: 0,
            created_at: Instant::now(),
        }
    }

    pub(crate) fn put(&mut self, key: &str, value: &str) -> Result<(), ClientError> {
        let operation = Operation::Put { key: key.as_bytes(), value: value.as_bytes() };
        let request = ClientRequest::command(&Command::Change { session: None, operation })?;
        self.send_request(request).map(drop)
    }

    pub(crate) fn status(&mut self) -> Result<StatusReply, ClientError> {
        match self.send_request(ClientRequest::status())? {
            ReplyBody::Status(status) => Ok(*status),
            other => panic!("not a status: {other:?}"),
        }
    }

    /// Closes the connection, so that the next request opens a new one.
    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Whether the latest request was sent with TLS.
    pub(crate) fn uses_tls(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.is_encrypted)
    }

    fn now(&self) -> Time {
        Time::ZERO + self.created_at.elapsed()
    }

    /// Performs the I/O for a `Call`, the client library's state machine for one request and its
    /// retries.
    fn send_request(&mut self, request: ClientRequest) -> Result<ReplyBody, ClientError> {
        let now = self.now();
        let (mut call, mut action) =
            Call::begin(request, &self.options, &mut self.leader_finder, now);
        loop {
            let event = match action {
                CallAction::Connect { endpoint, until: deadline } => {
                    self.connect(&endpoint, self.created_at + deadline.since(Time::ZERO))
                }
                CallAction::Send { .. } => self.exchange(&call),
                CallAction::Pause { until: deadline } => {
                    thread::sleep(deadline.since(self.now())); // polls
                    CallEvent::TimePassed
                }
                CallAction::End(result) => return result,
            };
            let now = self.now();
            action = call.handle(&mut self.leader_finder, now, event);
        }
    }

    fn connect(&mut self, endpoint: &Endpoint, deadline: Instant) -> CallEvent {
        if self
            .connection
            .as_ref()
            .is_some_and(|connection| connection.endpoint.address == endpoint.address)
        {
            return CallEvent::Connected;
        }
        match NodeConnection::connect(endpoint, &self.credentials, deadline) {
            Ok((connection, hello_reply)) => match hello_reply.verdict {
                HelloResult::Accepted { .. } => {
                    self.connection = Some(connection);
                    CallEvent::Connected
                }
                HelloResult::Refused { code, text, .. } => {
                    CallEvent::Unopened(ConnectError::Refused { code, text })
                }
            },
            Err(error) => CallEvent::Unopened(ConnectError::Unreachable(error)),
        }
    }

    /// Sends the call's request on the current connection, and waits for the reply.
    fn exchange(&mut self, call: &Call) -> CallEvent {
        let mut connection = self.connection.take().expect("the client is connected");
        self.last_request_id += 1;
        call.write_request(&mut connection.channel, self.last_request_id);
        loop {
            match connection.next_event() {
                Ok(ChannelEvent::Reply(reply)) if reply.id == self.last_request_id => {
                    self.connection = Some(connection);
                    return CallEvent::Replied(reply.body);
                }
                Ok(ChannelEvent::Goodbye(text)) => {
                    return CallEvent::Lost(ConnectionLostError::Goodbye(text));
                }
                Ok(_) => {}
                Err(_) => return CallEvent::Lost(ConnectionLostError::Cut),
            }
        }
    }
}

impl NodeConnection {
    /// Connects to `endpoint`, with TLS if the node supports it. Also returns the node's handshake
    /// reply, which may be a rejection.
    pub(crate) fn connect(
        endpoint: &Endpoint,
        credentials: &Credentials,
        deadline: Instant,
    ) -> io::Result<(NodeConnection, HelloReply)> {
        let open_socket = || -> io::Result<TcpStream> {
            let socket = dial(&endpoint.address, deadline)?;
            socket.set_read_timeout(Some(Duration::from_secs(20)))?;
            Ok(socket)
        };
        let expected_peer = ExpectedPeer::new(Some("test"), endpoint.node)
            .expect("the cluster name is a valid DNS name");
        let mut stream = tls::TlsStream::new(credentials.connect(&expected_peer), open_socket()?);
        let (socket, is_encrypted): (Box<dyn Socket>, _) = match stream.complete_handshake() {
            Ok(()) => (Box::new(stream), true),
            Err(error) if tls::TlsError::from_io(&error) == Some(&tls::TlsError::NoTls) => {
                (Box::new(open_socket()?), false)
            }
            Err(error) => return Err(error),
        };
        let channel = Channel::new(&HandshakeOptions::new(None, StartNumber(7)), endpoint.node);
        let mut connection =
            NodeConnection { endpoint: endpoint.clone(), channel, socket, is_encrypted };
        match connection.next_event()? {
            ChannelEvent::Greeted(hello_reply) => Ok((connection, *hello_reply)),
            other => panic!("expected a hello reply, got {other:?}"),
        }
    }

    /// Sends a ping and waits for the response.
    pub(crate) fn ping(&mut self) -> io::Result<()> {
        self.channel.queue_request(1, Duration::from_secs(5), RequestBody::Ping);
        self.next_event().map(drop)
    }

    /// Flushes pending output and waits for the next event.
    pub(crate) fn next_event(&mut self) -> io::Result<ChannelEvent> {
        self.channel.write_to(&mut self.socket)?;
        loop {
            if let Some(event) = self.channel.next_event().map_err(io::Error::other)? {
                return Ok(event);
            }
            // Read one byte at a time, because the socket blocks when no more data is available.
            if self.channel.read_from(&mut self.socket, 1)? == FillStopReason::Closed {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
