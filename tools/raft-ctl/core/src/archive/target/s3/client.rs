//! An HTTP client for one S3 bucket, which retries transient errors.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};
use rustls::ClientConfig;
use rusty_s3::{Bucket, Credentials};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, AsSendBody, Body, ProxyProtocol};

use super::credentials::CredentialProvider;
use super::error::{ErrorBody, ErrorClass, ErrorDocument, S3Error};
use super::request::{AttemptMode, IDLE_TIMEOUT, S3Request};
use super::retry::Backoff;
use super::tls::TlsConnector;
use super::xml;

/// Enough for 32 parallel reads or deletions, plus concurrent uploads.
const MAX_IDLE_CONNECTIONS: usize = 36;

/// The limits for a response body other than an object. Total timeout = idle timeout *
/// `TEXT_TIMEOUT_FACTOR`.
const MAX_TEXT_BYTES: u64 = 10 << 20;
const TEXT_TIMEOUT_FACTOR: u32 = 12;

const BUFFER_BYTES: usize = 16 << 10;

pub(super) type Response = http::Response<Body>;

pub(super) struct S3Client {
    agent: Agent,
    bucket: Bucket,
    credentials: Arc<CredentialProvider>,
    /// Whether any request has received a valid S3 response.
    has_responded: AtomicBool,
}

/// A successful response with its body.
pub(super) struct TextResponse<'a> {
    pub(super) headers: &'a HeaderMap,
    pub(super) text: &'a str,
}

impl S3Client {
    pub(super) fn new(
        bucket: Bucket,
        credentials: CredentialProvider,
        tls: ClientConfig,
    ) -> S3Client {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            // A signature is valid for only one host.
            .max_redirects(0)
            .max_idle_connections(MAX_IDLE_CONNECTIONS)
            .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS)
            .timeout_connect(Some(IDLE_TIMEOUT))
            .build();
        let connector = ConnectProxyConnector::default()
            .chain(TcpConnector::default())
            .chain(TlsConnector(tls.into()));
        let agent = Agent::with_parts(config, connector, DefaultResolver::default());
        let credentials = Arc::new(credentials);
        S3Client { agent, bucket, credentials, has_responded: AtomicBool::new(false) }
    }

    /// Like `fetch`, but discards the response.
    pub(super) fn execute(&self, request: &S3Request<'_>) -> io::Result<()> {
        self.fetch(request, |_| Some(()))
    }

    /// Like `stream`, but reads the whole response. `extract` returns `None` if the response is not
    /// the expected one.
    pub(super) fn fetch<T>(
        &self,
        request: &S3Request<'_>,
        extract: impl Fn(TextResponse<'_>) -> Option<T>,
    ) -> io::Result<T> {
        self.stream(request, |mut response| {
            let text = read_text(request, &mut response)?;
            // S3 may send the status 200 before it knows the result.
            if let Some(ErrorDocument::Error(body)) = xml::parse(&text) {
                return Err(self.response_error(response.status(), &body));
            }
            extract(TextResponse { headers: response.headers(), text: &text })
                .ok_or_else(S3Error::invalid_response)
        })
    }

    /// Sends a request, with retries, and passes a successful response to `receive`. Errors from
    /// `receive` are retried too.
    pub(super) fn stream<T>(
        &self,
        request: &S3Request<'_>,
        mut receive: impl FnMut(Response) -> Result<T, S3Error>,
    ) -> io::Result<T> {
        let start = Instant::now();
        let mut backoff = Backoff::new(request.retry_budget);
        let mut mode = AttemptMode::Normal;
        loop {
            let result = self.send_with_renewal(request, mode).and_then(&mut receive);
            match &result {
                Err(S3Error { class: ErrorClass::NoResponse, .. }) => mode = AttemptMode::Cautious,
                _ => self.has_responded.store(true, Ordering::Relaxed),
            }
            let error = match result {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let has_responded = self.has_responded.load(Ordering::Relaxed);
            match backoff.next_delay(error.class, start.elapsed(), has_responded) {
                Some(delay) => thread::sleep(delay),
                None => return Err(self.to_io_error(&error)),
            }
        }
    }

    /// Makes an attempt, and a second one if it is rejected and there are newer credentials.
    fn send_with_renewal(
        &self,
        request: &S3Request<'_>,
        mode: AttemptMode,
    ) -> Result<Response, S3Error> {
        let credentials = self.credentials.current();
        let result = self.send_once(request, &credentials, mode);
        if result.as_ref().is_err_and(S3Error::may_be_due_to_credentials)
            && let Some(renewed) = self.credentials.replace(&credentials)
        {
            return self.send_once(request, &renewed, mode);
        }
        result
    }

    /// Makes one signed attempt. A `Cautious` attempt allows for a slower transfer, and sends
    /// `Expect: 100-continue` before a body.
    fn send_once(
        &self,
        request: &S3Request<'_>,
        credentials: &Credentials,
        mode: AttemptMode,
    ) -> Result<Response, S3Error> {
        let builder = request.signed_builder(&self.bucket, credentials, mode);
        let idle_timeout = request.idle_timeout(mode);
        let mut response = match request.body {
            Some(body) => self.run_with_timeouts(builder, body, idle_timeout)?,
            None => self.run_with_timeouts(builder, (), idle_timeout)?,
        };
        if response.status().is_success() {
            return Ok(response);
        }
        let text = read_text(request, &mut response)?;
        Err(self.response_error(response.status(), &xml::parse(&text).unwrap_or_default()))
    }

    fn run_with_timeouts(
        &self,
        builder: http::request::Builder,
        body: impl AsSendBody,
        idle_timeout: Duration,
    ) -> Result<Response, ureq::Error> {
        let request = self
            .agent
            .configure_request(builder.body(body)?)
            .timeout_per_write(Some(idle_timeout))
            .timeout_recv_response(Some(idle_timeout))
            .timeout_per_read(Some(idle_timeout))
            .build();
        self.agent.run(request)
    }

    fn response_error(&self, status: StatusCode, body: &ErrorBody) -> S3Error {
        S3Error::from_response(status, body, self.credentials.current().token().is_some())
    }

    fn to_io_error(&self, error: &S3Error) -> io::Error {
        let note = self.proxy_note().unwrap_or_default();
        let kind = match error.kind() {
            // The profile may get new credentials, so this isn't fatal.
            io::ErrorKind::InvalidInput if self.credentials.profile.is_some() => {
                io::ErrorKind::Other
            }
            kind => kind,
        };
        io::Error::new(kind, format!("{}{note}", error.message))
    }

    /// Describes the proxy for error messages, without its user name and password.
    fn proxy_note(&self) -> Option<String> {
        let server = self.bucket.base_url().as_str().parse().ok()?;
        let proxy = self.agent.config().proxy().filter(|proxy| !proxy.is_no_proxy(&server))?;
        let address = format!("{}:{}", proxy.host(), proxy.port());
        Some(match proxy.protocol() {
            ProxyProtocol::Http | ProxyProtocol::Https => format!(" (through the proxy {address})"),
            _ => format!(" (the proxy {address} can't be used: SOCKS isn't supported)"),
        })
    }
}

fn read_text(request: &S3Request<'_>, response: &mut Response) -> Result<String, S3Error> {
    let deadline = Instant::now() + request.idle_timeout(AttemptMode::Normal) * TEXT_TIMEOUT_FACTOR;
    let mut body = response.body_mut().with_config().limit(MAX_TEXT_BYTES).reader();
    let mut buffer = [0; BUFFER_BYTES];
    let mut bytes = Vec::new();
    while Instant::now() < deadline {
        match body.read(&mut buffer)? {
            0 => return Ok(String::from_utf8_lossy(&bytes).into_owned()),
            length => bytes.extend_from_slice(&buffer[..length]),
        }
    }
    Err(S3Error::no_response("timeout while reading the server's response"))
}
