//! The task that owns the connection of an asynchronous client.
//!
//! The [`Dispatcher`] decides what to send and when to retry or reconnect, but never waits. This
//! event loop waits on its behalf for the socket, the timer, and new *jobs*: the requests that the
//! client's clones submit.

use std::future::pending;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::sync::Arc;

use raft_model::Time;
use raft_wire::ReplyBody;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::remaining_parts::RemainingParts;
use super::sequence_window::SequenceGuard;
use crate::clock::Clock;
use crate::connection::dial::dial;
use crate::keeper::Keeper;
use crate::request::reply_limits::ReplyLimits;
use crate::request::tracker::RequestTracker;
use crate::request::watch_call::is_cluster_replaced;
use crate::{ClientError, ClientRequest, Connection, DialRequest, Dispatcher};

/// The maximum number of requests in the dispatcher. The job queue holds as many again, and further
/// callers wait for capacity.
pub(super) const MAX_PENDING_REQUESTS: usize = 1024;

/// A request that a client hands to the task.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) request: ClientRequest,
    pub(super) deadline: Time,
    pub(super) limits: ReplyLimits,
    pub(super) responder: Responder,
}

/// The handle through which the task completes a request.
#[derive(Debug)]
pub(super) struct Responder {
    /// Delivers the outcome. It is closed if the caller has dropped its future.
    pub(super) result_tx: oneshot::Sender<Result<(ReplyBody, RemainingParts), ClientError>>,
    /// The write's sequence number. Holding it here keeps it reserved until the request completes,
    /// even if the future is dropped.
    pub(super) seq: Option<Arc<SequenceGuard>>,
}

/// Processes jobs until all clients are dropped and no request is pending.
pub(super) async fn serve(
    mut dispatcher: Dispatcher<AsyncSocket, Responder>,
    mut job_rx: mpsc::Receiver<Job>,
    clock: Clock,
    keeper: Arc<Keeper>,
) {
    let mut new_jobs = Vec::new();
    let mut reported_connection = None;
    // The blocking task that is opening a socket, if any.
    let mut dial_task = None;
    let mut has_clients = true;
    loop {
        // A request whose future was dropped is neither sent nor retried.
        dispatcher.cancel_unsent(|responder| responder.result_tx.is_closed());
        // The dispatcher requests a dial if it has no connection to send on.
        if let Some(target) = dispatcher.send(clock.now()) {
            dial_task = Some(spawn_dial(target, clock));
        }
        if let Some((number, epoch)) = dispatcher.accepted_connection()
            && reported_connection.replace(number) != Some(number)
        {
            keeper.on_connected(dispatcher.endpoint(), epoch);
        }
        if let Some(stranded) = dispatcher.stranded.take() {
            spawn_without_jobs(*stranded, clock, Arc::clone(&keeper));
        }
        deliver_outcomes(&mut dispatcher, &keeper);
        let pending_count = dispatcher.pending_tags().len();
        if !has_clients && pending_count == 0 {
            return;
        }

        let capacity = MAX_PENDING_REQUESTS - pending_count;
        let socket = dispatcher.connection.as_ref().map(Connection::socket);
        let timer = dispatcher.next_deadline().map(|wake_at| sleep(wake_at.since(clock.now())));
        tokio::select! {
            count = job_rx.recv_many(&mut new_jobs, capacity), if has_clients && capacity > 0 => {
                // `recv_many` returns 0 only after the last sender was dropped.
                has_clients = count > 0;
                for Job { request, deadline, limits, responder } in new_jobs.drain(..) {
                    let options = &dispatcher.options;
                    let mut tracker = RequestTracker::new(request, options, deadline, options.timeout);
                    tracker.limits = limits;
                    tracker.owns_seq = responder.seq.is_some();
                    dispatcher.enqueue(tracker, responder);
                }
            }
            join_result = await_or_pending(dial_task.as_mut()) => {
                dial_task = None;
                let stream = join_result.map_err(io::Error::other).flatten();
                dispatcher.on_dialed(stream.and_then(AsyncSocket::new));
            }
            ready = await_or_pending(socket.map(AsyncSocket::ready)) => match ready {
                // If the socket has become writable, the next iteration sends.
                Ok(()) => dispatcher.read(),
                Err(error) => dispatcher.close(error.into()),
            },
            () = await_or_pending(timer) => {
                // Read first, so that a reply that has arrived counts even if this task runs late.
                dispatcher.read();
                dispatcher.handle_timeout(clock.now());
            }
        }
    }
}

/// Serves the requests that a dispatcher already has, on another task.
fn spawn_without_jobs(
    dispatcher: Dispatcher<AsyncSocket, Responder>,
    clock: Clock,
    keeper: Arc<Keeper>,
) {
    let (_, job_rx) = mpsc::channel(1);
    tokio::spawn(serve(dispatcher, job_rx, clock, keeper));
}

/// Dials on a thread for blocking work, because resolving a host name blocks.
pub(super) fn spawn_dial(
    target: DialRequest,
    clock: Clock,
) -> JoinHandle<io::Result<std::net::TcpStream>> {
    spawn_blocking(move || dial(&target.address, clock.instant_at(target.deadline)))
}

fn deliver_outcomes(dispatcher: &mut Dispatcher<AsyncSocket, Responder>, keeper: &Arc<Keeper>) {
    while let Some((responder, result)) = dispatcher.take_completed() {
        if result.as_ref().is_err_and(is_cluster_replaced) {
            keeper.on_cluster_replaced();
        }
        // A large response completes with its first part. The dispatcher then detaches the
        // connection, on which the caller reads the remaining parts. Reading stops at the first
        // such response, so the detached connection belongs to this request.
        let is_part = matches!(result, Ok(ReplyBody::Part { .. }));
        let detached = dispatcher.detached_connection.take_if(|_| is_part);
        let remaining_parts = RemainingParts { detached, idle_timeout: dispatcher.options.timeout };
        // This fails only if the caller has dropped its future.
        let _ = responder.result_tx.send(result.map(|body| (body, remaining_parts)));
    }
}

/// Awaits `future`, or stays pending forever if it is `None`.
pub(super) async fn await_or_pending<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}

/// Adapts a tokio socket to the non-blocking `Read` and `Write` that the dispatcher uses.
#[derive(Debug)]
pub(super) struct AsyncSocket {
    stream: TcpStream,
    /// Whether the last write would have blocked. Only then does the task wait until the socket is
    /// writable. Waiting whenever there is output would spin: during the TLS handshake, output
    /// waits for a read.
    is_write_blocked: bool,
}

impl AsyncSocket {
    /// Wraps a connected stream, and returns it with its peer address.
    pub(super) fn new(stream: std::net::TcpStream) -> io::Result<(AsyncSocket, IpAddr)> {
        stream.set_nonblocking(true)?;
        let peer_ip = stream.peer_addr()?.ip();
        Ok((AsyncSocket { stream: TcpStream::from_std(stream)?, is_write_blocked: false }, peer_ip))
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        self.stream.readable().await
    }

    pub(super) async fn ready(&self) -> io::Result<()> {
        let mut interest = Interest::READABLE;
        if self.is_write_blocked {
            interest |= Interest::WRITABLE;
        }
        self.stream.ready(interest).await?;
        Ok(())
    }
}

impl Read for AsyncSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.try_read(buffer)
    }
}

impl Write for AsyncSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let result = self.stream.try_write(bytes);
        self.is_write_blocked =
            matches!(&result, Err(error) if error.kind() == io::ErrorKind::WouldBlock);
        result
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
