//! The real [`Io`].

use std::io;
use std::net::{IpAddr, Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mio::{Interest, Token, Waker};
use raft_client::rules;
use raft_model::Time;
use raft_ops::config::Address;
use rustix::time::{ClockId, clock_gettime};
use socket2::Socket;

use super::listener::{Listener, register};
use super::poller::Poller;
use crate::redis::gate::ClockReading;
use crate::redis::io::{AcceptedConnection, DialResult, Io};

/// These tokens are below those of the event loop's sockets.
pub(super) const SIGNAL_TOKEN: Token = Token(0);
pub(super) const DIAL_TOKEN: Token = Token(1);
pub(super) const LISTENER_TOKEN: Token = Token(2);

pub(super) struct SystemIo {
    pub(super) poller: Poller,
    pub(super) listeners: Vec<Listener>,
    /// Causes an event with [`DIAL_TOKEN`] after a dial result was sent.
    waker: Arc<Waker>,
    sender: Sender<DialResult<TcpStream>>,
    receiver: Receiver<DialResult<TcpStream>>,
}

impl SystemIo {
    pub(super) fn new(listeners: Vec<Listener>) -> io::Result<SystemIo> {
        let poller = Poller::new()?;
        for listener in &listeners {
            listener.register(poller.main.registry(), LISTENER_TOKEN)?;
        }
        let waker = Arc::new(Waker::new(poller.main.registry(), DIAL_TOKEN)?);
        let (sender, receiver) = mpsc::channel();
        Ok(SystemIo { poller, listeners, waker, sender, receiver })
    }

    /// Takes the result of a finished dial, if there is one.
    pub(super) fn poll_dial_result(&self) -> Option<DialResult<TcpStream>> {
        self.receiver.try_recv().ok()
    }
}

impl Io for SystemIo {
    type ConnectedSocket = TcpStream;
    type Socket = mio::net::TcpStream;
    type ClientStream = Socket;

    /// Each socket is opened on a separate thread, since name resolution can block.
    fn dial(&self, upstream: usize, attempt: u64, address: Address, timeout: Duration) {
        let sender = self.sender.clone();
        let waker = Arc::clone(&self.waker);
        let deadline = Instant::now() + timeout;
        let spawn_result = thread::Builder::new().name("connect".to_owned()).spawn(move || {
            let result = rules::dial(&address, deadline);
            // Sending fails only if the event loop has exited, and then the socket isn't needed.
            let _ = sender.send(DialResult { upstream, attempt, result });
            let _ = waker.wake();
        });
        // If no thread can be started, the dial fails like any other.
        if let Err(error) = spawn_result {
            let _ = self.sender.send(DialResult { upstream, attempt, result: Err(error) });
            let _ = self.waker.wake();
        }
    }

    fn register(&self, socket: TcpStream, token: Token) -> io::Result<(Self::Socket, IpAddr)> {
        socket.set_nonblocking(true)?;
        let peer_ip = socket.peer_addr()?.ip();
        let mut socket = mio::net::TcpStream::from_std(socket);
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poller.main.registry().register(&mut socket, token, interest)?;
        Ok((socket, peer_ip))
    }

    fn listener_count(&self) -> usize {
        self.listeners.len()
    }

    fn is_sentinel_listener(&self, listener: usize) -> bool {
        self.listeners[listener].is_sentinel
    }

    fn accept(&mut self, listener: usize) -> io::Result<AcceptedConnection<Socket>> {
        self.listeners[listener].accept()
    }

    fn register_client(&mut self, stream: &Socket, token: Token) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        register(stream, self.poller.clients.registry(), token, interest)
    }

    fn shutdown(stream: &Socket, direction: Shutdown) -> io::Result<()> {
        stream.shutdown(direction)
    }

    fn now(&self) -> Time {
        now().time
    }

    fn start_stopwatch() -> impl Fn() -> Duration + 'static {
        let started_at = Instant::now();
        move || started_at.elapsed()
    }
}

/// Reads the clocks. As on the nodes, the clock for deadlines keeps running while the host is
/// suspended.
pub(super) fn now() -> ClockReading {
    let since_boot = clock_gettime(ClockId::Boottime);
    let time = Time::ZERO + Duration::new(since_boot.tv_sec as u64, since_boot.tv_nsec as u32);
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    ClockReading { time, unix_millis: since_epoch.as_millis() as i64 }
}
