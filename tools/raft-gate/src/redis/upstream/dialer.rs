//! The real [`Transport`]. It opens each socket on a separate thread, since name resolution can
//! block.
//!
//! The thread puts its result into a channel and wakes the event loop, which calls [`Dialer::poll_result`].

use std::io;
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use mio::{Interest, Registry, Token, Waker};
use raft_client::rules;
use raft_ops::config::Address;

use super::transport::{DialResult, Transport};

/// Opens connections, and wakes the event loop when one is open.
#[derive(Debug)]
pub(crate) struct Dialer {
    waker: Arc<Waker>,
    sender: Sender<DialResult<TcpStream>>,
    receiver: Receiver<DialResult<TcpStream>>,
}

impl Dialer {
    pub(crate) fn new(waker: Waker) -> Dialer {
        let (sender, receiver) = mpsc::channel();
        Dialer { waker: Arc::new(waker), sender, receiver }
    }

    /// Takes the result of a finished dial, if there is one.
    pub(crate) fn poll_result(&self) -> Option<DialResult<TcpStream>> {
        self.receiver.try_recv().ok()
    }
}

impl Transport for Dialer {
    type ConnectedSocket = TcpStream;
    type Socket = mio::net::TcpStream;
    type Registry = Registry;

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

    fn register(
        registry: &Registry,
        socket: TcpStream,
        token: Token,
    ) -> io::Result<(Self::Socket, IpAddr)> {
        socket.set_nonblocking(true)?;
        let peer_ip = socket.peer_addr()?.ip();
        let mut socket = mio::net::TcpStream::from_std(socket);
        registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok((socket, peer_ip))
    }

    fn start_stopwatch() -> impl Fn() -> Duration {
        let started_at = Instant::now();
        move || started_at.elapsed()
    }
}
