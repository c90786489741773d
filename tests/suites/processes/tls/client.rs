//! A client that uses TLS with every node that speaks it, and none with the others.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::rules::{
    Ask, Call, Channel, ChannelEvent, Event, Finder, Greeting, Lost, Next, Unopened, dial,
};
use raft_client::tls::{self, Credentials, Expected};
use raft_client::{Endpoint, Failure, Options};
use raft_model::{StartNumber, Time};
use raft_state::kv::{Command, Operation};
use raft_wire::{FillEnd, HelloAnswer, ReplyBody, RequestBody, StatusReply, Verdict};

pub(crate) struct Client {
    options: Options,
    finder: Finder,
    credentials: Credentials,
    open: Option<Open>,
    last_id: u64,
    start: Instant,
}

/// A connection to a node.
pub(crate) struct Open {
    endpoint: Endpoint,
    channel: Channel,
    socket: Box<dyn Socket>,
    is_encrypted: bool,
}

trait Socket: Read + Write + Send {}

impl<S: Read + Write + Send> Socket for S {}

impl Client {
    pub(crate) fn new(options: Options, credentials: Credentials) -> Client {
        let finder = Finder::new(options.endpoints.clone(), options.fixed, 7);
        Client { options, finder, credentials, open: None, last_id: 0, start: Instant::now() }
    }

    pub(crate) fn put(&mut self, key: &str, value: &str) -> Result<(), Failure> {
        let operation = Operation::Put { key: key.as_bytes(), value: value.as_bytes() };
        let ask = Ask::command(&Command::Change { session: None, operation })?;
        self.run(ask).map(drop)
    }

    pub(crate) fn status(&mut self) -> Result<StatusReply, Failure> {
        match self.run(Ask::status())? {
            ReplyBody::Status(status) => Ok(*status),
            other => panic!("not a status: {other:?}"),
        }
    }

    /// Has the next request open another connection.
    pub(crate) fn disconnect(&mut self) {
        self.open = None;
    }

    /// Whether the latest request was sent with TLS.
    pub(crate) fn uses_tls(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.is_encrypted)
    }

    fn now(&self) -> Time {
        Time::ZERO + self.start.elapsed()
    }

    fn run(&mut self, ask: Ask) -> Result<ReplyBody, Failure> {
        let now = self.now();
        let (mut call, mut next) = Call::begin(ask, &self.options, &mut self.finder, now);
        loop {
            let event = match next {
                Next::Connect { endpoint, until } => {
                    self.connect(&endpoint, self.start + until.since(Time::ZERO))
                }
                Next::Send { .. } => self.exchange(&call),
                Next::Pause { until } => {
                    thread::sleep(until.since(self.now())); // polls
                    Event::TimePassed
                }
                Next::End(result) => return result,
            };
            let now = self.now();
            next = call.handle(&mut self.finder, now, event);
        }
    }

    fn connect(&mut self, endpoint: &Endpoint, until: Instant) -> Event {
        if self.open.as_ref().is_some_and(|open| open.endpoint.address == endpoint.address) {
            return Event::Connected;
        }
        match Open::new(endpoint, &self.credentials, until) {
            Ok((open, answer)) => match answer.verdict {
                Verdict::Accepted { .. } => {
                    self.open = Some(open);
                    Event::Connected
                }
                Verdict::Refused { code, text, .. } => {
                    Event::Unopened(Unopened::Refused { code, text })
                }
            },
            Err(error) => Event::Unopened(Unopened::Unreachable(error)),
        }
    }

    fn exchange(&mut self, call: &Call) -> Event {
        let mut open = self.open.take().expect("it is connected");
        self.last_id += 1;
        call.write_request(&mut open.channel, self.last_id);
        loop {
            match open.next_event() {
                Ok(ChannelEvent::Reply(reply)) if reply.id == self.last_id => {
                    self.open = Some(open);
                    return Event::Replied(reply.body);
                }
                Ok(ChannelEvent::Goodbye(text)) => return Event::Lost(Lost::Goodbye(text)),
                Ok(_) => {}
                Err(_) => return Event::Lost(Lost::Cut),
            }
        }
    }
}

impl Open {
    /// Connects, with TLS if the node speaks it.
    pub(crate) fn new(
        endpoint: &Endpoint,
        credentials: &Credentials,
        until: Instant,
    ) -> io::Result<(Open, HelloAnswer)> {
        let connect = || -> io::Result<TcpStream> {
            let socket = dial(&endpoint.address, until)?;
            socket.set_read_timeout(Some(Duration::from_secs(20)))?;
            Ok(socket)
        };
        let expected = Expected::new(Some("test"), endpoint.node).expect("it is a DNS name");
        let mut stream = tls::Stream::new(credentials.call(&expected), connect()?);
        let (socket, is_encrypted): (Box<dyn Socket>, _) = match stream.establish() {
            Ok(()) => (Box::new(stream), true),
            Err(error) if tls::Failure::of(&error) == Some(&tls::Failure::NoTls) => {
                (Box::new(connect()?), false)
            }
            Err(error) => return Err(error),
        };
        let channel = Channel::new(&Greeting::new(None, StartNumber(7)), endpoint.node);
        let mut open = Open { endpoint: endpoint.clone(), channel, socket, is_encrypted };
        match open.next_event()? {
            ChannelEvent::Greeted(answer) => Ok((open, *answer)),
            other => panic!("the answer to the hello comes first, not {other:?}"),
        }
    }

    /// Sends a small request and waits for the answer.
    pub(crate) fn ping(&mut self) -> io::Result<()> {
        self.channel.request(1, Duration::from_secs(5), RequestBody::Ping);
        self.next_event().map(drop)
    }

    /// Sends what waits, and waits for what comes next.
    pub(crate) fn next_event(&mut self) -> io::Result<ChannelEvent> {
        self.channel.write_to(&mut self.socket)?;
        loop {
            if let Some(event) = self.channel.next_event().map_err(io::Error::other)? {
                return Ok(event);
            }
            // One byte at a time, since the socket blocks if it has no more.
            if self.channel.read_from(&mut self.socket, 1)? == FillEnd::Closed {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
