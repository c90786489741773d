//! A blocking client for etcd's gRPC, which logs in and connects again by itself.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use bytes::{Buf, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use percent_encoding::percent_decode;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::{Handle, Runtime};
use tokio_rustls::TlsConnector;

use super::messages::{AuthenticateRequest, AuthenticateResponse};
use crate::codes::Code;
use crate::error::CliError;
use crate::import::remote::Remote;

/// The longest message that is read.
const MAX_MESSAGE_BYTES: usize = 32 << 20;

/// Whether a message is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// How much etcd may send ahead in one call. A watch that isn't read leaves room for other calls.
const WINDOW_BYTES: u32 = 4 << 20;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// gRPC's codes DEADLINE_EXCEEDED, UNAVAILABLE and UNAUTHENTICATED, which an expired token gets.
const PASSING_CODES: [&[u8]; 3] = [b"4", b"14", b"16"];

#[derive(Debug)]
pub(super) enum Problem {
    /// Another connection may help.
    Passing(String),
    Refused(String),
    TooLarge,
}

fn passing(error: impl fmt::Display) -> Problem {
    Problem::Passing(error.to_string())
}

pub(super) struct Client {
    pub(super) remote: Remote,
    /// How long a call may take, and how long it is retried.
    pub(super) timeout: Duration,
    runtime: Runtime,
    connection: Option<SendRequest<Bytes>>,
    token: Option<String>,
}

impl Client {
    pub(super) fn connect(remote: Remote, timeout: Duration) -> Result<Client, CliError> {
        // Its thread answers pings while the import does something else.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|error| CliError::local("can't start a thread", error))?;
        Ok(Client { remote, timeout, runtime, connection: None, token: None })
    }

    pub(super) fn explain(&self, problem: Problem) -> CliError {
        let (why, hint) = match problem {
            Problem::Passing(why) => (
                why,
                "check the address, and whether etcd needs etcds://, --from-ca or --from-cert",
            ),
            Problem::Refused(why) if why.contains("compacted") => (
                why,
                "turn off etcd's compaction during the move, and run the import again with --replace",
            ),
            Problem::Refused(why) => {
                (why, "USER@ in the URL and RAFT_FROM_PASSWORD log in; --prefix reads fewer keys")
            }
            Problem::TooLarge => {
                (format!("a message has more than {MAX_MESSAGE_BYTES} bytes"), "is it etcd?")
            }
        };
        CliError::new(Code::SourceFailed, format!("{} can't be read: {why}", self.remote))
            .hint(hint)
    }

    /// Repeats `attempt` with a new connection while its problem may pass.
    pub(super) fn patiently<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Client) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let begun = Instant::now();
        loop {
            match attempt(self) {
                Err(Problem::Passing(_)) if begun.elapsed() < self.timeout => self.disconnect(),
                result => return result,
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    pub(super) fn disconnect(&mut self) {
        (self.connection, self.token) = (None, None);
    }

    /// Makes a call with one request and one answer, once.
    pub(super) fn call<A: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, Problem> {
        let mut stream = self.open(method)?;
        // If etcd has answered already, that tells more than the failure to send.
        let _ = stream.requests.send_data(framed(request), true);
        stream.receive(self.timeout)?.ok_or_else(|| passing("it doesn't answer"))
    }

    pub(super) fn open(&mut self, method: &str) -> Result<Stream, Problem> {
        let connection = match self.connection.clone() {
            Some(connection) => connection,
            None => self.log_in()?,
        };
        let scheme = if self.remote.tls.is_some() { "https" } else { "http" };
        let uri = format!("{scheme}://{}/etcdserverpb.{method}", self.remote.address());
        let request =
            Request::post(uri).header("content-type", "application/grpc").header("te", "trailers");
        // A member without a leader would leave a watch silent.
        let request = request.header("hasleader", "true");
        let request = self.token.iter().fold(request, |it, token| it.header("token", token));
        let request = request.body(()).map_err(|error| Problem::Refused(error.to_string()))?;
        let mut connection = self.in_time(async { connection.ready().await.map_err(passing) })?;
        let (response, requests) = connection.send_request(request, false).map_err(passing)?;
        let runtime = self.runtime.handle().clone();
        Ok(Stream { runtime, requests, response, body: None, buffer: BytesMut::new() })
    }

    fn log_in(&mut self) -> Result<SendRequest<Bytes>, Problem> {
        let connection = self.in_time(dial(&self.remote))?;
        self.connection = Some(connection.clone());
        if let Some(name) = self.remote.user.clone() {
            let request = AuthenticateRequest {
                name,
                password: self.remote.password.clone().unwrap_or_default(),
            };
            match self.call("Auth/Authenticate", &request) {
                Ok(AuthenticateResponse { token }) => self.token = Some(token),
                Err(Problem::Refused(why)) if why.contains("authentication is not enabled") => {}
                Err(problem) => return Err(problem),
            }
        }
        Ok(connection)
    }

    fn in_time<T>(&self, task: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
        within(self.runtime.handle(), self.timeout, task)
            .unwrap_or_else(|| Err(passing("it doesn't answer")))
    }
}

fn within<T>(runtime: &Handle, time: Duration, task: impl Future<Output = T>) -> Option<T> {
    runtime.block_on(async { tokio::time::timeout(time, task).await.ok() })
}

async fn dial(remote: &Remote) -> Result<SendRequest<Bytes>, Problem> {
    let socket = TcpStream::connect((&*remote.host, remote.port)).await.map_err(passing)?;
    socket.set_nodelay(true).map_err(passing)?;
    let Some((config, name)) = remote.tls.clone() else { return handshake(socket).await };
    let mut config = Arc::unwrap_or_clone(config);
    config.alpn_protocols = vec![b"h2".to_vec()];
    handshake(TlsConnector::from(Arc::new(config)).connect(name, socket).await.map_err(passing)?)
        .await
}

async fn handshake(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Bytes>, Problem> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(2 * WINDOW_BYTES);
    let (requests, connection) = builder.handshake(socket).await.map_err(passing)?;
    tokio::spawn(connection);
    Ok(requests)
}

/// A call in progress.
pub(super) struct Stream {
    runtime: Handle,
    requests: SendStream<Bytes>,
    response: ResponseFuture,
    body: Option<RecvStream>,
    buffer: BytesMut,
}

impl Stream {
    pub(super) fn send(&mut self, request: &impl Message) -> Result<(), Problem> {
        self.requests.send_data(framed(request), false).map_err(passing)
    }

    /// The next message; `None` if it hasn't arrived within `time`.
    pub(super) fn receive<A: Message + Default>(
        &mut self,
        time: Duration,
    ) -> Result<Option<A>, Problem> {
        let Some(message) = within(&self.runtime.clone(), time, self.next()) else {
            return Ok(None);
        };
        A::decode(message?).map(Some).map_err(|error| Problem::Refused(error.to_string()))
    }

    async fn next(&mut self) -> Result<Bytes, Problem> {
        let body = match &mut self.body {
            Some(body) => body,
            none => {
                let response = (&mut self.response).await.map_err(passing)?;
                status(response.headers())?;
                none.insert(response.into_body())
            }
        };
        loop {
            if let Some(&[_, ref length @ ..]) = self.buffer.first_chunk::<PREFIX_BYTES>() {
                let length = u32::from_be_bytes(*length) as usize;
                if length > MAX_MESSAGE_BYTES {
                    return Err(Problem::TooLarge);
                } else if self.buffer.len() >= PREFIX_BYTES + length {
                    self.buffer.advance(PREFIX_BYTES);
                    return Ok(self.buffer.split_to(length).freeze());
                }
            }
            let Some(data) = body.data().await.transpose().map_err(passing)? else {
                status(&body.trailers().await.map_err(passing)?.unwrap_or_default())?;
                return Err(passing("it has ended the call"));
            };
            body.flow_control().release_capacity(data.len()).map_err(passing)?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

fn framed(message: &impl Message) -> Bytes {
    let message = message.encode_to_vec();
    [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat().into()
}

fn status(headers: &HeaderMap) -> Result<(), Problem> {
    let field = |name| headers.get(name).map(|it| it.as_bytes());
    let text =
        percent_decode(field("grpc-message").unwrap_or_default()).decode_utf8_lossy().into_owned();
    match field("grpc-status") {
        None | Some(b"0") => Ok(()),
        Some(code)
            if PASSING_CODES.contains(&code) || text.contains("revision of auth store is old") =>
        {
            Err(Problem::Passing(text))
        }
        Some(_) => Err(Problem::Refused(text)),
    }
}
