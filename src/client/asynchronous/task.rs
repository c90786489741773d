//! The task that owns the connection of an asynchronous client.
//!
//! The [`Dispatcher`] decides what to send, and when to retry or reconnect, but does no waiting.
//! This loop waits for it: for new jobs, for the socket, and for its timer.

use std::future::pending;
use std::io::{self, Read, Write};
use std::net::IpAddr;

use raft_model::Time;
use raft_wire::ReplyBody;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::parts::RemainingParts;
use super::window::Number;
use crate::clock::Clock;
use crate::run::Run;
use crate::{Ask, Connection, Dispatcher, Failure, dial};

/// The most requests in the dispatcher. The queue holds as many again, and further callers wait for room.
pub(super) const MAX_REQUESTS: usize = 1024;

/// A request that a client hands to the task.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) ask: Ask,
    pub(super) deadline: Time,
    /// See [`Run::max_joined_bytes`].
    pub(super) max_joined_bytes: usize,
    pub(super) caller: Caller,
}

/// The caller's side of a request.
#[derive(Debug)]
pub(super) struct Caller {
    /// Where the outcome goes. It is closed if the caller has dropped its future.
    pub(super) outcome: oneshot::Sender<Result<(ReplyBody, RemainingParts), Failure>>,
    /// The write's sequence number in the session. It is kept here, so that it stays in use until the
    /// request has ended, even if its future is dropped.
    pub(super) number: Option<Number>,
}

/// Carries out the jobs until all clients are dropped and no request is left.
pub(super) async fn serve(
    mut dispatcher: Dispatcher<Socket, Caller>,
    mut queue: mpsc::Receiver<Job>,
    clock: Clock,
) {
    let mut new_jobs = Vec::new();
    // The thread that opens a socket, while there is one.
    let mut dialing = None;
    let mut has_clients = true;
    loop {
        // A request whose future was dropped isn't sent, or sent again.
        dispatcher.abandon(|caller| caller.outcome.is_closed());
        // If the dispatcher has no connection to send on, it asks for one.
        if let Some(target) = dispatcher.send(clock.now()) {
            // Resolving a host name blocks.
            dialing =
                Some(spawn_blocking(move || dial(&target.address, clock.instant(target.until))));
        }
        deliver_outcomes(&mut dispatcher);
        let pending_requests = dispatcher.pending().len();
        if !has_clients && pending_requests == 0 {
            return;
        }

        let room = MAX_REQUESTS - pending_requests;
        let socket = dispatcher.connection.as_ref().map(Connection::socket);
        let timer = dispatcher.timer().map(|due| sleep(due.since(clock.now())));
        tokio::select! {
            received = queue.recv_many(&mut new_jobs, room), if has_clients && room > 0 => {
                // The queue delivers nothing only after its last sender was dropped.
                has_clients = received > 0;
                for Job { ask, deadline, max_joined_bytes, caller } in new_jobs.drain(..) {
                    let options = &dispatcher.options;
                    let mut run = Run::begin(ask, options, deadline, options.timeout);
                    run.max_joined_bytes = max_joined_bytes;
                    run.owns_number = caller.number.is_some();
                    dispatcher.start(run, caller);
                }
            }
            joined = or_never(dialing.as_mut()) => {
                dialing = None;
                let stream = joined.map_err(io::Error::other).flatten();
                dispatcher.dialed(stream.and_then(Socket::new));
            }
            ready = or_never(socket.map(Socket::ready)) => match ready {
                // If the socket has become writable, the next round sends.
                Ok(()) => dispatcher.read(),
                Err(error) => dispatcher.close(error.into()),
            },
            () = or_never(timer) => {
                // A reply that has arrived counts, however late this task runs.
                dispatcher.read();
                dispatcher.handle_timeout(clock.now());
            }
        }
    }
}

fn deliver_outcomes(dispatcher: &mut Dispatcher<Socket, Caller>) {
    while let Some((caller, result)) = dispatcher.take_ended() {
        // A read stops at the first request that ends with a part, so the connection belongs to this one.
        let is_part = matches!(result, Ok(ReplyBody::Part { .. }));
        let detached = dispatcher.detached.take_if(|_| is_part);
        let remaining = RemainingParts { detached, idle_timeout: dispatcher.options.timeout };
        // This fails only if the caller has dropped its future.
        let _ = caller.outcome.send(result.map(|body| (body, remaining)));
    }
}

/// Waits for a future, or for ever if there is none.
async fn or_never<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}

/// Gives a socket of tokio the non-blocking `Read` and `Write` that the dispatcher uses.
#[derive(Debug)]
pub(super) struct Socket {
    stream: TcpStream,
    /// Whether the last write would have blocked. Only then does the task wait until the socket is
    /// writable. Waiting whenever there is output would spin: during the TLS handshake, output
    /// waits for a read.
    is_full: bool,
}

impl Socket {
    /// Also returns the address of the node.
    fn new(stream: std::net::TcpStream) -> io::Result<(Socket, IpAddr)> {
        stream.set_nonblocking(true)?;
        let address = stream.peer_addr()?.ip();
        Ok((Socket { stream: TcpStream::from_std(stream)?, is_full: false }, address))
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        self.stream.readable().await
    }

    async fn ready(&self) -> io::Result<()> {
        let mut interest = Interest::READABLE;
        if self.is_full {
            interest |= Interest::WRITABLE;
        }
        self.stream.ready(interest).await?;
        Ok(())
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.try_read(buffer)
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
