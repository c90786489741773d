//! The HTTP server of `raft-ctl ui`. Any local client can fetch the static files, but data requires
//! a secret token. A browser gets the token from `/api/enter`, in exchange for the one-time ticket
//! in the printed link.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use std::{io, net, thread};

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::{self, JoinHandle};
use tokio::time;

use super::auth::{self, TicketExchange, UiAuthenticator};
use super::keys::{self, QueryParams};
use super::live::LiveState;
use super::peer::LoopbackPeer;

/// Beyond this many connections, the oldest is closed. Each carries one request.
const MAX_CONNECTIONS: usize = 128;

/// The limits on a request's size, which allows for two escaped keys, and on the time to send it.
const MAX_REQUEST_BYTES: usize = 128 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How many requests may read keys at once.
const MAX_CONCURRENT_READS: usize = 8;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

const OTHER_USER_MESSAGE: &str = "/proc/net/tcp doesn't show that this connection belongs to the \
                                  user who runs `raft-ctl ui`; run the browser, or log in with \
                                  ssh, as that user";

const MIME_JSON: &str = "application/json";
const MIME_JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, content type and text of each file.
const STATIC_FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/api.js", MIME_JAVASCRIPT, include_str!("page/api.js")),
    ("/dom.js", MIME_JAVASCRIPT, include_str!("page/dom.js")),
    ("/format.js", MIME_JAVASCRIPT, include_str!("page/format.js")),
    ("/keys.js", MIME_JAVASCRIPT, include_str!("page/keys.js")),
    ("/main.js", MIME_JAVASCRIPT, include_str!("page/main.js")),
    ("/messages.js", MIME_JAVASCRIPT, include_str!("page/messages.js")),
    ("/nodes.js", MIME_JAVASCRIPT, include_str!("page/nodes.js")),
    ("/plots.js", MIME_JAVASCRIPT, include_str!("page/plots.js")),
    ("/timeline.js", MIME_JAVASCRIPT, include_str!("page/timeline.js")),
];

/// Sent with every response. They make the browser run only the static files, never turn strings
/// into markup, cache nothing, and let no other site frame or embed the page.
const SECURITY_HEADERS: &[(&str, &str)] = &[
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

type Response = hyper::Response<Full<Bytes>>;

pub(super) struct UiServer {
    auth: UiAuthenticator,
    /// The latest report about the cluster, which another thread publishes.
    live_state: watch::Receiver<LiveState>,
    context: Context,
    /// Limits the number of requests that read keys concurrently.
    read_permits: Arc<Semaphore>,
}

impl UiServer {
    pub(super) fn new(
        auth: UiAuthenticator,
        live_state: watch::Receiver<LiveState>,
        context: Context,
    ) -> UiServer {
        UiServer {
            auth,
            live_state,
            context,
            read_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_READS)),
        }
    }

    /// Starts serving on a dedicated thread.
    pub(super) fn start(self, listener: net::TcpListener) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        listener.set_nonblocking(true)?;
        // tokio can register a socket only from within its runtime.
        let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
        let serve = move || runtime.block_on(Arc::new(self).accept_loop(listener));
        thread::Builder::new().spawn(serve)?;
        Ok(())
    }

    async fn accept_loop(self: Arc<Self>, listener: TcpListener) {
        let mut connections: VecDeque<JoinHandle<()>> = VecDeque::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            connections.retain(|connection| !connection.is_finished());
            connections.push_back(tokio::spawn(Arc::clone(&self).serve_connection(stream)));
            if connections.len() > MAX_CONNECTIONS
                && let Some(oldest) = connections.pop_front()
            {
                oldest.abort();
            }
        }
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream) {
        let (Ok(client), Ok(server)) = (stream.peer_addr(), stream.local_addr()) else { return };
        let peer = LoopbackPeer { client, server };
        let service = service_fn(|request: Request<_>| async {
            let (head, _body) = request.into_parts();
            Ok::<_, Infallible>(self.handle_request(head, peer).await)
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
        http.keep_alive(false).max_buf_size(MAX_REQUEST_BYTES);
        // A client that disconnects or sends invalid HTTP doesn't make this command fail.
        let _ = http.serve_connection(TokioIo::new(stream), service).await;
    }

    /// Routes a request. The order matters: each route is protected by all checks above it.
    async fn handle_request(&self, request: Parts, peer: LoopbackPeer) -> Response {
        if !auth::is_local_request(&request.headers) {
            let message = "the page is served only as localhost, and to no other site";
            return error_response(StatusCode::FORBIDDEN, ErrorCode::PermissionDenied, message);
        }
        if request.method != Method::GET {
            return error_response(
                StatusCode::METHOD_NOT_ALLOWED,
                ErrorCode::Usage,
                "the web UI is read-only",
            );
        }
        let path = request.uri.path();
        if let Some((_, content_type, text)) = STATIC_FILES.iter().find(|(file, ..)| *file == path)
        {
            return build_response(StatusCode::OK, content_type, *text);
        }
        if path == "/api/enter" {
            match self.auth.exchange_ticket(&request.headers, peer) {
                TicketExchange::Token(token) => {
                    return json_response(Ok(json!({ "token": token })));
                }
                TicketExchange::OtherUser => {
                    return error_response(
                        StatusCode::FORBIDDEN,
                        ErrorCode::PermissionDenied,
                        OTHER_USER_MESSAGE,
                    );
                }
                // Rejected below, like any other request without the token.
                TicketExchange::InvalidTicket => {}
            }
        }
        if !self.auth.has_token(&request.headers) {
            let message = "open the last link that `raft-ctl ui` has printed";
            return error_response(StatusCode::UNAUTHORIZED, ErrorCode::PermissionDenied, message);
        }
        let query = request.uri.query().unwrap_or_default().as_bytes();
        let query: QueryParams = form_urlencoded::parse(query).into_owned().collect();
        match path {
            "/api/live" => self.next_report(&query).await,
            "/api/prefixes" => self.read_keys(keys::list_prefixes, query).await,
            "/api/keys" => self.read_keys(keys::list_keys, query).await,
            "/api/key" => self.read_keys(keys::get_key, query).await,
            _ => error_response(StatusCode::NOT_FOUND, ErrorCode::Usage, "there is no such page"),
        }
    }

    /// Waits for a report that the browser doesn't have yet. The `after` parameter is the number of
    /// its last report.
    async fn next_report(&self, query: &QueryParams) -> Response {
        let last_seen = query.get("after").and_then(|number| number.parse().ok()).unwrap_or(0);
        let mut receiver = self.live_state.clone();
        let report = match receiver.wait_for(|state| state.has_update(last_seen)).await {
            Ok(state) => Ok(state.changes_since(last_seen)),
            Err(error) => Err(CliError::local_io("the cluster monitor has stopped", error)),
        };
        json_response(report)
    }

    /// Runs the handler on another thread, since the cluster client is blocking.
    async fn read_keys(&self, handler: keys::KeyHandler, query: QueryParams) -> Response {
        let Ok(permit) = Arc::clone(&self.read_permits).try_acquire_owned() else {
            let message = "too many requests read keys at once; try again";
            return error_response(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy, message);
        };
        let context = self.context.clone();
        let has_quorum = self.live_state.borrow().has_quorum;
        let (sender, receiver) = oneshot::channel();
        task::spawn_blocking(move || {
            // If the browser disconnects, hyper drops this method's future, and with it the
            // receiver.
            let is_abandoned = || sender.is_closed();
            let request = keys::KeyRequest { query, is_abandoned: &is_abandoned };
            let result = keys::read_with_stale_fallback(handler, &request, context, has_quorum);
            drop(permit);
            let _ = sender.send(result);
        });
        match receiver.await {
            Ok(result) => json_response(result),
            Err(error) => json_response(Err(CliError::local_io("the read failed", error))),
        }
    }
}

fn json_response(result: Result<Value, CliError>) -> Response {
    let error = match result {
        Ok(value) => return build_response(StatusCode::OK, MIME_JSON, value.to_string()),
        Err(error) => error,
    };
    let status = match error.code() {
        ErrorCode::PermissionDenied => StatusCode::FORBIDDEN,
        ErrorCode::Usage | ErrorCode::TooLarge => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    build_response(status, MIME_JSON, error.to_json())
}

fn error_response(status: StatusCode, code: ErrorCode, message: &str) -> Response {
    build_response(status, MIME_JSON, CliError::new(code, message).to_json())
}

fn build_response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(*name, HeaderValue::from_static(value));
    }
    response
}
