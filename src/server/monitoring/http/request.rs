//! HTTP request parsing and response encoding.

use httparse::{EMPTY_HEADER, Error, Status};

/// The maximum size of a request head. Scrapers send a few hundred bytes.
pub(super) const MAX_HEAD_BYTES: usize = 8 << 10;

/// The maximum number of headers in a request.
const MAX_HEADERS: usize = 64;

/// An HTTP endpoint of the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HttpEndpoint {
    Metrics,
    /// Metrics with etcd's names, for dashboards and alerts made for etcd.
    EtcdMetrics,
    /// Whether the process is alive.
    Liveness,
    /// Whether the node can serve clients.
    Readiness,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StatusCode {
    Ok,
    BadRequest,
    NotFound,
    MethodNotAllowed,
    HeadersTooLarge,
    Unavailable,
}

impl StatusCode {
    /// Returns the code and reason phrase for the status line.
    const fn as_str(self) -> &'static str {
        match self {
            StatusCode::Ok => "200 OK",
            StatusCode::BadRequest => "400 Bad Request",
            StatusCode::NotFound => "404 Not Found",
            StatusCode::MethodNotAllowed => "405 Method Not Allowed",
            StatusCode::HeadersTooLarge => "431 Request Header Fields Too Large",
            StatusCode::Unavailable => "503 Service Unavailable",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HttpResponse {
    pub(super) status: StatusCode,
    pub(super) content_type: &'static str,
    pub(super) body: String,
}

impl HttpResponse {
    /// Creates a response with one line of plain text.
    pub(super) fn plain_text(status: StatusCode, line: &str) -> HttpResponse {
        HttpResponse {
            status,
            content_type: "text/plain; charset=utf-8",
            body: format!("{line}\n"),
        }
    }

    /// Encodes the response, omitting the body for a `HEAD` request.
    pub(super) fn encode(&self, is_head: bool) -> Vec<u8> {
        let HttpResponse { status, content_type, body } = self;
        let length = body.len();
        let allow =
            if *status == StatusCode::MethodNotAllowed { "Allow: GET, HEAD\r\n" } else { "" };
        let status = status.as_str();
        let body = if is_head { "" } else { body };
        let text = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\
             Cache-Control: no-store\r\nConnection: close\r\n{allow}\r\n{body}"
        );
        text.into_bytes()
    }
}

/// Parses a request head into the requested endpoint or an error response. Returns `None` if the
/// head is incomplete.
pub(super) fn parse_request(head: &[u8]) -> Option<Result<HttpEndpoint, HttpResponse>> {
    let reject = |status, message: &str| Some(Err(HttpResponse::plain_text(status, message)));
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(head) {
        Ok(Status::Complete(_)) => {}
        Ok(Status::Partial) if head.len() < MAX_HEAD_BYTES => return None,
        Ok(Status::Partial) | Err(Error::TooManyHeaders) => {
            let message = "the request's headers are too long";
            return reject(StatusCode::HeadersTooLarge, message);
        }
        Err(error) => return reject(StatusCode::BadRequest, &format!("not HTTP/1.1: {error}")),
    }
    if !matches!(request.method, Some("GET" | "HEAD")) {
        return reject(StatusCode::MethodNotAllowed, "only GET and HEAD are allowed");
    }
    Some(route(request.path.unwrap_or_default()))
}

/// Returns whether the possibly incomplete `request` uses `HEAD`, in which case even an error
/// response has no body.
pub(super) fn is_head_request(request: &[u8]) -> bool {
    request.trim_ascii_start().starts_with(b"HEAD ")
}

/// Maps a request target such as `/metrics?names=etcd` to its endpoint.
fn route(target: &str) -> Result<HttpEndpoint, HttpResponse> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    // A proxy may send an absolute URL.
    let path = match path.split_once("://").filter(|_| !path.starts_with('/')) {
        Some((_, rest)) => rest.find('/').map_or("", |path_start| &rest[path_start..]),
        None => path,
    };
    match (path, query.split('&').find_map(|pair| pair.strip_prefix("names="))) {
        ("/livez", _) => Ok(HttpEndpoint::Liveness),
        ("/readyz" | "/health", _) => Ok(HttpEndpoint::Readiness),
        ("/metrics", None | Some("raft")) => Ok(HttpEndpoint::Metrics),
        ("/metrics", Some("etcd")) => Ok(HttpEndpoint::EtcdMetrics),
        ("/metrics", _) => {
            Err(HttpResponse::plain_text(StatusCode::BadRequest, "names must be raft or etcd"))
        }
        _ => Err(HttpResponse::plain_text(
            StatusCode::NotFound,
            "the pages are /metrics, /livez, /readyz and /health",
        )),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn error_status(head: &str) -> &'static str {
        &parse_request(head.as_bytes()).expect(head).expect_err(head).status.as_str()[..3]
    }

    #[test]
    fn known_targets_are_routed_to_endpoints() {
        for (target, endpoint) in [
            ("/metrics", HttpEndpoint::Metrics),
            ("/metrics?names=etcd", HttpEndpoint::EtcdMetrics),
            ("/metrics?x=1&names=etcd", HttpEndpoint::EtcdMetrics),
            ("/metrics?names=raft", HttpEndpoint::Metrics),
            ("http://10.0.0.1:3112/metrics?x", HttpEndpoint::Metrics),
            ("HTTPS://10.0.0.1:3112/livez", HttpEndpoint::Liveness),
            ("/livez", HttpEndpoint::Liveness),
            ("/readyz?verbose", HttpEndpoint::Readiness),
            ("/health", HttpEndpoint::Readiness),
        ] {
            let head = format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n");
            assert_eq!(parse_request(head.as_bytes()), Some(Ok(endpoint)), "{target}");
        }
    }

    #[test]
    fn invalid_requests_are_rejected() {
        assert_eq!(error_status("POST /metrics HTTP/1.1\r\n\r\n"), "405");
        for target in ["/", "/metric", "http://10.0.0.1", "http://10.0.0.1?x=/livez", "*"] {
            assert_eq!(error_status(&format!("GET {target} HTTP/1.1\r\n\r\n")), "404", "{target}");
        }
        assert_eq!(error_status("GET /metrics?names=redis HTTP/1.1\r\n\r\n"), "400");
        assert_eq!(error_status("\u{16}\u{3}\u{1}"), "400", "TLS is not supported");
        let headers = "A: b\r\n".repeat(MAX_HEADERS + 1);
        assert_eq!(error_status(&format!("GET /livez HTTP/1.1\r\n{headers}\r\n")), "431");
        let oversized = format!("GET /livez HTTP/1.1\r\nA: {}", "b".repeat(MAX_HEAD_BYTES));
        assert_eq!(error_status(&oversized[..MAX_HEAD_BYTES]), "431");
        assert_eq!(parse_request(&oversized.as_bytes()[..MAX_HEAD_BYTES - 1]), None);
    }

    proptest! {
        /// No prefix of a valid request is rejected, and arbitrary bytes cause no panic.
        #[test]
        fn request_can_be_split_at_any_byte(
            target in "(http://)?[/a-z?=&%]{0,20}",
            noise in proptest::collection::vec(any::<u8>(), 0..60),
        ) {
            let head = format!("GET {target}/ HTTP/1.1\r\nHost: a\r\n\r\n");
            for end in 0..head.len() {
                prop_assert_eq!(parse_request(&head.as_bytes()[..end]), None);
            }
            prop_assert_ne!(parse_request(head.as_bytes()), None);
            parse_request(&noise);
        }
    }
}
