//! Sends the requests for S3 over HTTP, and repeats those that fail for a passing reason.

use std::io::{self, ErrorKind};
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{Request, StatusCode, request};
use md5::{Digest, Md5};
use rusty_s3::S3Action;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body};

/// How long a signature is valid. The clocks of client and server may differ by about as much.
const SIGNATURE_TIME: Duration = Duration::from_secs(15 * 60);

/// How long the server may be silent. No limit covers a whole download, since a base may have any size.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(10);

/// A request is repeated after each of these. S3 fails a few in a million, which mustn't cost a whole base.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

/// At least as many as there are parallel reads.
const KEPT_CONNECTIONS: usize = 16;

/// How much of the server's description of an error is shown.
const MAX_SHOWN_CHARS: usize = 200;

const CONTENT_MD5: &str = "content-md5";

type Response = http::Response<Body>;

pub(super) struct Transport(Agent);

impl Transport {
    pub(super) fn new() -> Transport {
        let config = Agent::config_builder()
            .tls_config(tls_config())
            .http_status_as_error(false)
            // A signature holds for one host only.
            .max_redirects(0)
            .max_idle_connections(KEPT_CONNECTIONS)
            .max_idle_connections_per_host(KEPT_CONNECTIONS)
            .timeout_connect(Some(MAX_SILENCE))
            .timeout_per_read(Some(MAX_SILENCE))
            .timeout_per_write(Some(MAX_SILENCE))
            .build();
        Transport(config.into())
    }

    /// Sends a request that has no body.
    pub(super) fn send<'a>(&self, action: &impl S3Action<'a>) -> io::Result<Response> {
        with_retries(|| self.0.run(signed(action).body(())?))
    }

    /// The server checks the body by its MD5. A bucket with Object Lock demands that.
    pub(super) fn send_body<'a>(
        &self,
        mut action: impl S3Action<'a>,
        body: &[u8],
        max_silence: Duration,
    ) -> io::Result<Response> {
        let digest = BASE64_STANDARD.encode(Md5::digest(body));
        action.headers_mut().insert(CONTENT_MD5, digest.clone());
        with_retries(|| {
            let request = signed(&action).header(CONTENT_MD5, &digest).body(body)?;
            let request = self.0.configure_request(request).timeout_per_read(Some(max_silence));
            self.0.run(request.build())
        })
    }
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange, as for the nodes")]
fn tls_config() -> TlsConfig {
    let authorities = rustls_native_certs::load_native_certs().certs;
    let roots = authorities.iter().map(|authority| Certificate::from_der(authority).to_owned());
    TlsConfig::builder()
        .root_certs(RootCerts::from(roots))
        .unversioned_rustls_crypto_provider(rustls::crypto::ring::default_provider().into())
        .build()
}

fn signed<'a, A: S3Action<'a>>(action: &A) -> request::Builder {
    Request::builder().method(A::METHOD.to_str()).uri(action.sign(SIGNATURE_TIME).as_str())
}

/// Returns only a response that reports a success.
fn with_retries(attempt: impl Fn() -> Result<Response, ureq::Error>) -> io::Result<Response> {
    let mut result = attempt();
    for pause in RETRY_PAUSES {
        if !is_passing_failure(&result) {
            break;
        }
        thread::sleep(pause);
        result = attempt();
    }
    let response = result.map_err(io::Error::other)?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    Err(refusal(status, &text_of(response).unwrap_or_default()))
}

/// A timeout isn't one: the caller has waited long enough to hear of it.
fn is_passing_failure(result: &Result<Response, ureq::Error>) -> bool {
    match result.as_ref().map(Response::status) {
        Ok(status) => status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
        Err(error) => matches!(error, ureq::Error::Io(_)),
    }
}

/// `ureq` refuses a text of more than 10 MiB.
pub(super) fn text_of(response: Response) -> io::Result<String> {
    response.into_body().read_to_string().map_err(io::Error::other)
}

/// Shows only the code and the message of an error. The rest may repeat the request with its credentials.
pub(super) fn refusal(status: StatusCode, xml: &str) -> io::Error {
    let code = element(xml, "Code").or(status.canonical_reason()).unwrap_or_default();
    let description = match element(xml, "Message") {
        Some(message) => format!("{code}: {message}"),
        None => code.to_owned(),
    };
    let printable = description.chars().filter(|letter| matches!(letter, ' '..='~'));
    let shown: String = printable.take(MAX_SHOWN_CHARS).collect();
    // A missing bucket, or a proxy without its server, has the same status as a missing file.
    let kind = if code == "NoSuchKey" { ErrorKind::NotFound } else { ErrorKind::Other };
    io::Error::new(kind, format!("the server answers {} {shown}", status.as_u16()))
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split('<').next()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_refusal_shows_no_credentials_and_only_a_missing_key_is_a_missing_file() {
        let xml =
            "<Error><Code>NoSuchKey</Code><Message>gone\x1b\n</Message><Token>t</Token></Error>";
        let missing = refusal(StatusCode::NOT_FOUND, xml);
        assert_eq!(missing.to_string(), "the server answers 404 NoSuchKey: gone");
        assert_eq!(missing.kind(), ErrorKind::NotFound);
        assert_eq!(refusal(StatusCode::NOT_FOUND, "<html>").kind(), ErrorKind::Other);
    }

    #[test]
    fn a_request_is_repeated_after_a_failure_of_the_server_but_not_after_a_refusal() {
        for (first_status, succeeds) in [(503, true), (429, true), (403, false), (301, false)] {
            let status = Cell::new(first_status);
            let response = || http::Response::builder().status(status.replace(200));
            let result = with_retries(|| Ok(response().body(Body::builder().data(""))?));
            assert_eq!(result.is_ok(), succeeds, "{first_status}");
        }
    }
}
