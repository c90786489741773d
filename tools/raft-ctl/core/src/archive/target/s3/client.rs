//! Sends requests to a bucket over HTTP, and repeats those that fail for a transient reason.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};
use rustls::ClientConfig;
use rusty_s3::{Bucket, Credentials};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, AsSendBody, Body, ProxyProtocol};

use super::failure::{Cause, Failure};
use super::request::{Attempt, MAX_SILENCE, Request};
use super::retry::Backoff;
use super::tls::TlsConnector;
use super::xml::Document;

/// Enough for 32 parallel reads or deletions, and the uploads beside them.
const KEPT_CONNECTIONS: usize = 36;

/// The limits of an answer that isn't a file. Its time is a multiple of the allowed silence.
const MAX_TEXT_BYTES: u64 = 10 << 20;
const MAX_TEXT_SILENCES: u32 = 12;

const BUFFER_BYTES: usize = 16 << 10;

pub(super) type Response = http::Response<Body>;

pub(super) struct Client {
    agent: Agent,
    bucket: Bucket,
    credentials: Credentials,
    /// Whether any request has got an answer of S3.
    has_answered: AtomicBool,
}

/// An answer that reports a success.
pub(super) struct Answer<'a> {
    pub(super) headers: &'a HeaderMap,
    pub(super) document: Option<Document<'a>>,
}

impl Client {
    pub(super) fn new(bucket: Bucket, credentials: Credentials, tls: ClientConfig) -> Client {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            // A signature holds for one host only.
            .max_redirects(0)
            .max_idle_connections(KEPT_CONNECTIONS)
            .max_idle_connections_per_host(KEPT_CONNECTIONS)
            .timeout_connect(Some(MAX_SILENCE))
            .build();
        let connector = ConnectProxyConnector::default()
            .chain(TcpConnector::default())
            .chain(TlsConnector(tls.into()));
        let agent = Agent::with_parts(config, connector, DefaultResolver::default());
        Client { agent, bucket, credentials, has_answered: AtomicBool::new(false) }
    }

    pub(super) fn execute(&self, request: &Request<'_>) -> io::Result<()> {
        self.ask(request, |_| Some(()))
    }

    /// Reads the whole answer. `extract` returns `None` if that isn't the expected one.
    pub(super) fn ask<T>(
        &self,
        request: &Request<'_>,
        extract: impl Fn(Answer<'_>) -> Option<T>,
    ) -> io::Result<T> {
        self.stream(request, |mut response| {
            let text = read_text(request, &mut response)?;
            let document = Document::parse(&text);
            // S3 may send the status 200 before it knows the result.
            if document.as_ref().is_some_and(|document| document.root == "Error") {
                return Err(self.refusal(response.status(), document));
            }
            extract(Answer { headers: response.headers(), document })
                .ok_or_else(Failure::unreadable)
        })
    }

    /// Passes a response with a successful status to `receive`, whose failures are retried, too.
    pub(super) fn stream<T>(
        &self,
        request: &Request<'_>,
        mut receive: impl FnMut(Response) -> Result<T, Failure>,
    ) -> io::Result<T> {
        let start = Instant::now();
        let mut backoff = Backoff::new(request.retry_time);
        let mut attempt = Attempt::Usual;
        loop {
            let result = self.send(request, attempt).and_then(&mut receive);
            match &result {
                Err(Failure { cause: Cause::NoAnswer, .. }) => attempt = Attempt::Cautious,
                _ => self.has_answered.store(true, Ordering::Relaxed),
            }
            let failure = match result {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            let has_answered = self.has_answered.load(Ordering::Relaxed);
            match backoff.pause(failure.cause, start.elapsed(), has_answered) {
                Some(pause) => thread::sleep(pause),
                None => return Err(self.error(&failure)),
            }
        }
    }

    fn send(&self, request: &Request<'_>, attempt: Attempt) -> Result<Response, Failure> {
        let head = request.signed_head(&self.bucket, &self.credentials, attempt);
        let max_silence = request.max_silence(attempt);
        let mut response = match request.body {
            Some(body) => self.transmit(head, body, max_silence)?,
            None => self.transmit(head, (), max_silence)?,
        };
        if response.status().is_success() {
            return Ok(response);
        }
        let text = read_text(request, &mut response)?;
        Err(self.refusal(response.status(), Document::parse(&text)))
    }

    fn transmit(
        &self,
        head: http::request::Builder,
        body: impl AsSendBody,
        max_silence: Duration,
    ) -> Result<Response, ureq::Error> {
        let request = self
            .agent
            .configure_request(head.body(body)?)
            .timeout_per_write(Some(max_silence))
            .timeout_recv_response(Some(max_silence))
            .timeout_per_read(Some(max_silence))
            .build();
        self.agent.run(request)
    }

    fn refusal(&self, status: StatusCode, document: Option<Document<'_>>) -> Failure {
        Failure::refusal(status, document.as_ref(), self.credentials.token().is_some())
    }

    fn error(&self, failure: &Failure) -> io::Error {
        let note = self.note_on_proxy().unwrap_or_default();
        io::Error::new(failure.kind(), format!("{}{note}", failure.message))
    }

    /// Leaves out the proxy's user and password.
    fn note_on_proxy(&self) -> Option<String> {
        let server = self.bucket.base_url().as_str().parse().ok()?;
        let proxy = self.agent.config().proxy().filter(|proxy| !proxy.is_no_proxy(&server))?;
        let address = format!("{}:{}", proxy.host(), proxy.port());
        Some(match proxy.protocol() {
            ProxyProtocol::Http | ProxyProtocol::Https => format!(" (through the proxy {address})"),
            _ => format!(" (the proxy {address} can't be used: SOCKS isn't supported)"),
        })
    }
}

fn read_text(request: &Request<'_>, response: &mut Response) -> Result<String, Failure> {
    let deadline = Instant::now() + request.max_silence(Attempt::Usual) * MAX_TEXT_SILENCES;
    let mut body = response.body_mut().with_config().limit(MAX_TEXT_BYTES).reader();
    let mut buffer = [0; BUFFER_BYTES];
    let mut bytes = Vec::new();
    while Instant::now() < deadline {
        match body.read(&mut buffer)? {
            0 => return Ok(String::from_utf8_lossy(&bytes).into_owned()),
            length => bytes.extend_from_slice(&buffer[..length]),
        }
    }
    Err(Failure::no_answer("timeout: the server's answer doesn't end"))
}
