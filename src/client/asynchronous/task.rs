//! The task that owns the connection: tokio's loop around the dispatcher.

use std::future::pending;
use std::io::{self, Read, Write};
use std::net::IpAddr;

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::window::Number;
use crate::client::clock::Clock;
use crate::client::run::Run;
use crate::client::{Ask, Connection, Dispatcher, Failure, dial};
use crate::model::Time;
use crate::wire::ReplyBody;

/// The most requests in the dispatcher. As many can wait in the queue, and further callers wait for that.
pub(super) const MAX_REQUESTS: usize = 1024;

/// A request with its deadline.
pub(super) type Job = (Ask, Time, Waiter);

/// The caller's side of a request.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) outcome: oneshot::Sender<Result<ReplyBody, Failure>>,
    /// The number stays in use until the request has ended, even if its future is dropped.
    pub(super) _number: Option<Number>,
}

/// Carries out the jobs until all clients are dropped and no request is left.
pub(super) async fn serve(
    mut dispatcher: Dispatcher<Socket, Waiter>,
    mut queue: mpsc::Receiver<Job>,
    clock: Clock,
) {
    let (mut jobs, mut dialing, mut has_clients) = (Vec::new(), None, true);
    loop {
        dispatcher.abandon(|waiter| waiter.outcome.is_closed());
        if let Some(to) = dispatcher.send(clock.now()) {
            // Looking up a name blocks.
            dialing = Some(spawn_blocking(move || dial(&to.address, clock.instant(to.until))));
        }
        while let Some((waiter, result)) = dispatcher.take_ended() {
            let _ = waiter.outcome.send(result);
        }
        let room = MAX_REQUESTS - dispatcher.pending().len();
        if !has_clients && room == MAX_REQUESTS {
            return;
        }
        let socket = dispatcher.connection.as_ref().map(Connection::socket);
        let timer = dispatcher.timer().map(|timer| sleep(timer.since(clock.now())));
        tokio::select! {
            count = queue.recv_many(&mut jobs, room), if has_clients && room > 0 => {
                has_clients = count > 0;
                for (ask, deadline, waiter) in jobs.drain(..) {
                    let options = &dispatcher.options;
                    dispatcher.start(Run::begin(ask, options, deadline, options.timeout), waiter);
                }
            }
            dialed = or_never(dialing.as_mut()) => {
                dialing = None;
                dispatcher.dialed(dialed.map_err(io::Error::other).flatten().and_then(Socket::new));
            }
            ready = or_never(socket.map(Socket::ready)) => match ready {
                Ok(()) => dispatcher.read(),
                Err(error) => dispatcher.close(error.into()),
            },
            () = or_never(timer) => {
                // A reply that has arrived counts, however late this task runs.
                dispatcher.read();
                dispatcher.time_passed(clock.now());
            }
        }
    }
}

async fn or_never<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}

/// A socket of tokio as a non-blocking one of the standard library.
#[derive(Debug)]
pub(super) struct Socket {
    stream: TcpStream,
    /// Whether the last write would have blocked. Output alone doesn't tell: during the TLS handshake it
    /// waits for a read, while the socket is writable all the time.
    is_full: bool,
}

impl Socket {
    fn new(stream: std::net::TcpStream) -> io::Result<(Socket, IpAddr)> {
        stream.set_nonblocking(true)?;
        let address = stream.peer_addr()?.ip();
        Ok((Socket { stream: TcpStream::from_std(stream)?, is_full: false }, address))
    }

    async fn ready(&self) -> io::Result<()> {
        let both = Interest::READABLE | Interest::WRITABLE;
        self.stream.ready(if self.is_full { both } else { Interest::READABLE }).await.map(drop)
    }
}

impl Read for Socket {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.stream.try_read(room)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.stream.try_write(bytes);
        self.is_full = matches!(&written, Err(error) if error.kind() == io::ErrorKind::WouldBlock);
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
