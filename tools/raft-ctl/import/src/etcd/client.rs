//! A blocking client for etcd's gRPC API. It connects and authenticates lazily.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use prost::Message;
use raft_commands::etcd::messages::{AuthenticateRequest, AuthenticateResponse};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::{self, Runtime};
use tokio_rustls::TlsConnector;

use super::grpc::{
    GrpcStream, MAX_MESSAGE_BYTES, RpcError, block_on_with_timeout, transient_error,
};
use crate::remote::RemoteServer;

/// The HTTP/2 flow-control window of one call.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// The flow-control window of the whole connection. It is larger, so an unread watch can't block
/// other calls.
const CONNECTION_WINDOW_BYTES: u32 = 2 * STREAM_WINDOW_BYTES;

const RETRY_DELAY: Duration = Duration::from_millis(200);

const NO_RESPONSE_MESSAGE: &str = "it doesn't respond";

type H2Connection = SendRequest<Bytes>;

pub(super) struct EtcdClient {
    pub(super) remote: RemoteServer,
    /// How long a call may take, and how long it is retried.
    pub(super) timeout: Duration,
    runtime: Runtime,
    /// `None` before the first call, and after `disconnect`.
    connection: Option<H2Connection>,
    /// The auth token from etcd, which is sent with every call.
    token: Option<String>,
}

impl EtcdClient {
    /// Creates a client that connects on its first call.
    pub(super) fn new(remote: RemoteServer, timeout: Duration) -> Result<EtcdClient, CliError> {
        // The runtime has its own thread, which responds to etcd's pings between calls.
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .map_err(|error| CliError::local_io("can't start a thread", error))?;
        Ok(EtcdClient { remote, timeout, runtime, connection: None, token: None })
    }

    /// Converts an RPC error into a CLI error with a hint.
    pub(super) fn to_cli_error(&self, error: RpcError) -> CliError {
        let hint = match &error {
            RpcError::Transient(_) => {
                "check the address, and whether etcd needs etcds://, --from-ca or --from-cert"
            }
            RpcError::Permanent(reason) if reason.contains("compacted") => {
                "turn off etcd's compaction during the migration, and run the import again with \
                 --replace and its range"
            }
            RpcError::Permanent(_) => {
                "log in with USER@ in the URL and RAFT_FROM_PASSWORD; --prefix reads fewer keys"
            }
            RpcError::TooLarge => "check that the server is etcd",
        };
        let reason = match error {
            RpcError::Transient(reason) | RpcError::Permanent(reason) => reason,
            RpcError::TooLarge => format!("a message has more than {MAX_MESSAGE_BYTES} bytes"),
        };
        let message = format!("{} can't be read: {reason}", self.remote);
        CliError::new(ErrorCode::SourceFailed, message).hint(hint)
    }

    /// Repeats `attempt` on a new connection after each transient error, until the timeout.
    pub(super) fn with_retries<T>(
        &mut self,
        mut attempt: impl FnMut(&mut EtcdClient) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let started_at = Instant::now();
        loop {
            match attempt(self) {
                Err(RpcError::Transient(_)) if started_at.elapsed() < self.timeout => {
                    self.disconnect();
                    thread::sleep(RETRY_DELAY);
                }
                result => return result,
            }
        }
    }

    /// Makes the next call connect and log in again.
    pub(super) fn disconnect(&mut self) {
        self.connection = None;
        self.token = None;
    }

    /// Makes a unary call, without retries.
    pub(super) fn call<M: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<M, RpcError> {
        let mut stream = self.open_stream(method)?;
        // Sending fails if etcd has already rejected the call. Its response is then more
        // informative than this error.
        let _ = stream.send_last(request);
        let response = stream.receive(self.timeout)?;
        response.ok_or_else(|| transient_error(NO_RESPONSE_MESSAGE))
    }

    /// Starts a call to a method such as `KV/Range`.
    pub(super) fn open_stream(&mut self, method: &str) -> Result<GrpcStream, RpcError> {
        let connection = match self.connection.clone() {
            Some(connection) => connection,
            None => self.connect_and_authenticate()?,
        };
        let headers = self.request_headers(method)?;
        let connection =
            self.block_on(async { connection.ready().await.map_err(transient_error) })?;
        GrpcStream::open(connection, headers, self.runtime.handle().clone())
    }

    fn request_headers(&self, method: &str) -> Result<Request<()>, RpcError> {
        let scheme = if self.remote.tls.is_some() { "https" } else { "http" };
        let uri = format!("{scheme}://{}/etcdserverpb.{method}", self.remote.address());
        let mut request = Request::post(uri)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            // This makes a member without a leader fail the call, instead of leaving a watch
            // silent.
            .header("hasleader", "true");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        request.body(()).map_err(|error| RpcError::Permanent(error.to_string()))
    }

    fn connect_and_authenticate(&mut self) -> Result<H2Connection, RpcError> {
        let connection = self.block_on(connect(&self.remote))?;
        // Store the connection first, since authentication is itself a call.
        self.connection = Some(connection.clone());
        if let Some(name) = self.remote.user.clone() {
            let password = self.remote.password.clone().unwrap_or_default();
            match self.call("Auth/Authenticate", &AuthenticateRequest { name, password }) {
                Ok(AuthenticateResponse { token, .. }) => self.token = Some(token),
                Err(RpcError::Permanent(reason))
                    if reason.contains("authentication is not enabled") => {}
                Err(error) => return Err(error),
            }
        }
        Ok(connection)
    }

    /// Runs a future until it completes or the timeout elapses.
    fn block_on<T>(
        &self,
        future: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<T, RpcError> {
        let result = block_on_with_timeout(self.runtime.handle(), self.timeout, future);
        result.unwrap_or_else(|| Err(transient_error(NO_RESPONSE_MESSAGE)))
    }
}

async fn connect(remote: &RemoteServer) -> Result<H2Connection, RpcError> {
    let socket =
        TcpStream::connect((remote.host.as_str(), remote.port)).await.map_err(transient_error)?;
    socket.set_nodelay(true).map_err(transient_error)?;
    let Some((config, server_name)) = remote.tls.clone() else {
        return start_http2(socket).await;
    };
    let mut config = Arc::unwrap_or_clone(config);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    let tls_stream = connector.connect(server_name, socket).await.map_err(transient_error)?;
    start_http2(tls_stream).await
}

async fn start_http2(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<H2Connection, RpcError> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(STREAM_WINDOW_BYTES);
    builder.initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let (connection, socket_driver) = builder.handshake(socket).await.map_err(transient_error)?;
    tokio::spawn(socket_driver);
    Ok(connection)
}
