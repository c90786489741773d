//! Accepts connections, and answers their requests one after the other.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use log::warn;
use raft_node::client::{Access, Options};
use raft_node::config;
use raft_node::tls::ServerCertificate;
use socket2::SockRef;

use super::api::Api;
use super::header::Headers;
use super::http::{Connection, JSON, Request, TEXT, Unread};
use super::members::Members;
use super::metrics::Metrics;
use super::places::{Place, Places};
use super::pool::Pool;
use super::problem::{BUSY, Code, Problem, TIMED_OUT};
use super::socket::Socket;
use super::watch::Watched;
use crate::cluster::Cluster;
use crate::exit::Exit;
use crate::files::certificate_metrics;
use crate::metrics::prometheus;

/// The most connections at a time.
const MAX_CONNECTIONS: usize = 1000;

/// How many more connections are told that there are too many.
const MAX_REFUSED: usize = 32;

/// The most watches at a time. Each has a connection to a node of its own.
const MAX_WATCHES: usize = 256;

/// How many long answers are sent at a time, and from which length on an answer is long.
const MAX_LONG_ANSWERS: usize = 8;
const LONG_ANSWER_BYTES: usize = 1 << 20;

/// How many long requests are read and carried out at a time.
const MAX_LONG_REQUESTS: usize = 64;

/// The file descriptors that all of this takes at most.
pub(crate) const DESCRIPTORS: u64 = 1400;

/// How long a connection may be idle between two requests.
const IDLE_TIME: Duration = Duration::from_secs(300);

/// How long a client may take to send a request, or to read an answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// The pause after a failure to accept a connection.
const PAUSE: Duration = Duration::from_secs(1);

/// The server for clients of etcd.
#[derive(Debug)]
pub(crate) struct Etcd {
    listener: TcpListener,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// What clients are shown if they must use TLS.
    certificate: Option<ServerCertificate>,
    api: Api,
    metrics: Arc<Metrics>,
    refusals: Arc<Places>,
    /// Requests that are read and answered. Watches are among them.
    requests: Arc<Places>,
    long_requests: Arc<Places>,
    long_answers: Arc<Places>,
    is_stopping: AtomicBool,
}

impl Etcd {
    /// Starts to accept connections.
    pub(crate) fn start(
        (listener, certificate): (TcpListener, Option<ServerCertificate>),
        (options, access): (&Options, &Access),
        settings: &config::Gate,
        cluster: Arc<Cluster>,
    ) -> Result<Etcd, Exit> {
        let refused = |error| Exit::System { what: "a thread", error };
        let address = listener.local_addr().map_err(refused)?;
        let api = Api {
            pool: Pool::new(options.clone(), access.clone()),
            headers: Headers::new(cluster),
            members: Members {
                scheme: if certificate.is_some() { "https" } else { "http" },
                address: address.to_string(),
                urls: settings.etcd_urls.clone(),
            },
            requires_login: settings.require_login,
        };
        let (connections, watches) = (Places::new(MAX_CONNECTIONS), Places::new(MAX_WATCHES));
        let shared = Arc::new(Shared {
            certificate,
            api,
            metrics: Arc::new(Metrics::new(connections, watches)),
            refusals: Places::new(MAX_REFUSED),
            requests: Places::new(MAX_CONNECTIONS + MAX_REFUSED),
            long_requests: Places::new(MAX_LONG_REQUESTS),
            long_answers: Places::new(MAX_LONG_ANSWERS),
            is_stopping: AtomicBool::new(false),
        });
        let (accepting, accepted) = (listener.try_clone().map_err(refused)?, Arc::clone(&shared));
        let accept = move || accept(&accepting, &accepted);
        thread::Builder::new().name("etcd".to_owned()).spawn(accept).map_err(refused)?;
        Ok(Etcd { listener, shared })
    }

    pub(crate) fn metrics(&self) -> Arc<Metrics> {
        Arc::clone(&self.shared.metrics)
    }

    /// Accepts no more connections, and ends the watches.
    pub(crate) fn begin_to_stop(&self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        // This wakes the thread that waits for connections.
        let _ = SockRef::from(&self.listener).shutdown(Shutdown::Both);
    }

    /// Whether every request is answered. If so, no more are begun.
    pub(crate) fn has_stopped(&self) -> bool {
        self.shared.requests.close()
    }

    /// The sessions that the gate has opened for the changes of clients.
    pub(crate) fn sessions(&self) -> Vec<(Access, Vec<u8>)> {
        self.shared.api.pool.sessions()
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>) {
    while !shared.is_stopping.load(Ordering::Relaxed) {
        let begun = listener.accept().and_then(|(stream, _)| shared.admit(stream));
        if let Err(error) = begun
            && !shared.is_stopping.load(Ordering::Relaxed)
        {
            warn!(reason:% = error; "accept_failed");
            thread::sleep(PAUSE);
        }
    }
}

impl Shared {
    /// Serves a connection in a thread of its own.
    fn admit(self: &Arc<Shared>, stream: TcpStream) -> io::Result<()> {
        let place = self.metrics.connections.take();
        let is_refused = place.is_none();
        let counter = if is_refused { &self.metrics.refused } else { &self.metrics.accepted };
        counter.fetch_add(1, Ordering::Relaxed);
        // If there are too many even for a refusal, the connection just ends.
        let Some(place) = place.or_else(|| self.refusals.take()) else { return Ok(()) };
        let session = self.certificate.as_ref().map(ServerCertificate::accept);
        let mut connection = Connection::new(Socket::new(stream, session)?);
        let shared = Arc::clone(self);
        let serve = move || {
            let _place = place;
            // A connection that breaks concerns only its client.
            let _ = shared.serve(&mut connection, is_refused);
        };
        thread::Builder::new().name("etcd-client".to_owned()).spawn(serve).map(drop)
    }

    fn serve(&self, connection: &mut Connection<Socket>, is_refused: bool) -> io::Result<()> {
        loop {
            connection.stream().allow(IDLE_TIME);
            if !connection.has_more()? {
                return Ok(());
            }
            let Some(_request) = self.requests.take() else { return Ok(()) };
            connection.stream().allow(PATIENCE);
            let answer = match connection.read(&self.long_requests) {
                Err(Unread::Cut(error)) => return Err(error),
                Err(Unread::Refused(problem)) => Err(problem),
                Ok(_) if is_refused => {
                    connection.is_last = true;
                    Err(BUSY)
                }
                // A gate that stood still finds requests that were sent to another one since. Carried out so
                // late, one of Patroni's could delete the key of a leader that goes on.
                Ok(request)
                    if request.head.method == "POST" && connection.stream_mut().is_closed() =>
                {
                    return Ok(());
                }
                Ok(request) if request.head.is_from_page => {
                    Err(Problem::new(Code::PermissionDenied, "web pages can't use this API"))
                }
                Ok(request) if is_watch(&request) => match self.begin_watch(&request) {
                    Ok((watched, _place)) => {
                        return watched.serve(&self.api, connection, &self.is_stopping);
                    }
                    Err(problem) => Err(problem),
                },
                Ok(request) => self.answer(&request),
            };
            self.tell(connection, answer)?;
            if connection.is_last || self.is_stopping.load(Ordering::Relaxed) {
                return Ok(());
            }
        }
    }

    fn answer(&self, request: &Request) -> Result<(&'static str, Vec<u8>), Problem> {
        match (request.head.method.as_str(), request.head.path.as_str()) {
            ("GET" | "HEAD", "/metrics") => {
                let metrics = [&self.metrics.list()[..], &certificate_metrics()].concat();
                Ok((TEXT, prometheus(&metrics).into_bytes()))
            }
            _ => self.api.answer(&request.head, &request.body).map(|body| (JSON, body)),
        }
    }

    fn begin_watch(&self, request: &Request) -> Result<(Watched, Place), Problem> {
        let place = self.metrics.watches.take().ok_or(BUSY)?;
        Watched::begin(&self.api, request).map(|watched| (watched, place))
    }

    fn tell(
        &self,
        connection: &mut Connection<Socket>,
        answer: Result<(&str, Vec<u8>), Problem>,
    ) -> io::Result<()> {
        self.metrics.requests.fetch_add(1, Ordering::Relaxed);
        let is_long = answer.as_ref().is_ok_and(|(_, body)| body.len() > LONG_ANSWER_BYTES);
        let place = if is_long { self.long_answers.take() } else { None };
        // What was asked may be done.
        let answer = if is_long && place.is_none() { Err(TIMED_OUT) } else { answer };
        connection.stream().allow(PATIENCE);
        match answer {
            Ok((kind, body)) => connection.answer(200, kind, &body),
            Err(problem) => {
                self.metrics.errors.fetch_add(1, Ordering::Relaxed);
                connection.answer(problem.status(), JSON, &problem.to_json())
            }
        }
    }
}

fn is_watch(request: &Request) -> bool {
    request.head.path == "/v3/watch" && request.head.method == "POST"
}
