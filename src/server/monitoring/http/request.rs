//! Requests and responses, as bytes and as what they mean.

use httparse::{EMPTY_HEADER, Error, Status};

/// The longest head of a request. Scrapers send a few hundred bytes.
pub(super) const HEAD_BYTES: usize = 8 << 10;

/// The most headers of a request.
const HEADERS: usize = 64;

/// A page that the node has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Page {
    Metrics,
    /// The metrics by the names of etcd, for its dashboards and alerts.
    EtcdMetrics,
    /// Whether the process works.
    Live,
    /// Whether the node can serve clients.
    Ready,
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
    /// The number and the name, as the status line has them.
    const fn text(self) -> &'static str {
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
pub(crate) struct Response {
    pub(super) status: StatusCode,
    pub(super) content_type: &'static str,
    pub(super) body: String,
}

impl Response {
    /// A response of one line of plain text.
    pub(super) fn line(status: StatusCode, line: &str) -> Response {
        Response { status, content_type: "text/plain; charset=utf-8", body: format!("{line}\n") }
    }

    /// The response as bytes, without the body if only the head is wanted.
    pub(super) fn encode(&self, is_head: bool) -> Vec<u8> {
        let Response { status, content_type, body } = self;
        let length = body.len();
        let allow =
            if *status == StatusCode::MethodNotAllowed { "Allow: GET, HEAD\r\n" } else { "" };
        let status = status.text();
        let body = if is_head { "" } else { body };
        let text = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\
             Cache-Control: no-store\r\nConnection: close\r\n{allow}\r\n{body}"
        );
        text.into_bytes()
    }
}

/// Reads the head of a request: the page that it asks for, or its refusal. `None` if it is incomplete.
pub(super) fn parse(head: &[u8]) -> Option<Result<Page, Response>> {
    let refused = |status, line: &str| Some(Err(Response::line(status, line)));
    let mut headers = [EMPTY_HEADER; HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(head) {
        Ok(Status::Complete(_)) => {}
        Ok(Status::Partial) if head.len() < HEAD_BYTES => return None,
        Ok(Status::Partial) | Err(Error::TooManyHeaders) => {
            let line = "the request's headers are too long";
            return refused(StatusCode::HeadersTooLarge, line);
        }
        Err(error) => return refused(StatusCode::BadRequest, &format!("not HTTP/1.1: {error}")),
    }
    if !matches!(request.method, Some("GET" | "HEAD")) {
        return refused(StatusCode::MethodNotAllowed, "only GET and HEAD are possible");
    }
    Some(page(request.path.unwrap_or_default()))
}

/// Whether a request that begins like this wants only the head of the response, even of a refusal.
pub(super) fn is_head(request: &[u8]) -> bool {
    request.trim_ascii_start().starts_with(b"HEAD ")
}

/// The page at a target such as `/metrics?names=etcd`.
fn page(target: &str) -> Result<Page, Response> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    // A proxy may name the whole address.
    let path = match path.split_once("://").filter(|_| !path.starts_with('/')) {
        Some((_, rest)) => rest.find('/').map_or("", |at| &rest[at..]),
        None => path,
    };
    match (path, query.split('&').find_map(|pair| pair.strip_prefix("names="))) {
        ("/livez", _) => Ok(Page::Live),
        ("/readyz" | "/health", _) => Ok(Page::Ready),
        ("/metrics", None | Some("raft")) => Ok(Page::Metrics),
        ("/metrics", Some("etcd")) => Ok(Page::EtcdMetrics),
        ("/metrics", _) => {
            Err(Response::line(StatusCode::BadRequest, "names must be raft or etcd"))
        }
        _ => Err(Response::line(
            StatusCode::NotFound,
            "the pages are /metrics, /livez, /readyz and /health",
        )),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn status(head: &str) -> &'static str {
        &parse(head.as_bytes()).expect(head).expect_err(head).status.text()[..3]
    }

    #[test]
    fn scrapers_and_probes_get_their_pages() {
        for (target, page) in [
            ("/metrics", Page::Metrics),
            ("/metrics?names=etcd", Page::EtcdMetrics),
            ("/metrics?x=1&names=etcd", Page::EtcdMetrics),
            ("/metrics?names=raft", Page::Metrics),
            ("http://10.0.0.1:3112/metrics?x", Page::Metrics),
            ("HTTPS://10.0.0.1:3112/livez", Page::Live),
            ("/livez", Page::Live),
            ("/readyz?verbose", Page::Ready),
            ("/health", Page::Ready),
        ] {
            let head = format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n");
            assert_eq!(parse(head.as_bytes()), Some(Ok(page)), "{target}");
        }
    }

    #[test]
    fn other_requests_are_refused() {
        assert_eq!(status("POST /metrics HTTP/1.1\r\n\r\n"), "405");
        for target in ["/", "/metric", "http://10.0.0.1", "http://10.0.0.1?x=/livez", "*"] {
            assert_eq!(status(&format!("GET {target} HTTP/1.1\r\n\r\n")), "404", "{target}");
        }
        assert_eq!(status("GET /metrics?names=redis HTTP/1.1\r\n\r\n"), "400");
        assert_eq!(status("\u{16}\u{3}\u{1}"), "400", "TLS isn't spoken here");
        let headers = "A: b\r\n".repeat(HEADERS + 1);
        assert_eq!(status(&format!("GET /livez HTTP/1.1\r\n{headers}\r\n")), "431");
        let long = format!("GET /livez HTTP/1.1\r\nA: {}", "b".repeat(HEAD_BYTES));
        assert_eq!(status(&long[..HEAD_BYTES]), "431");
        assert_eq!(parse(&long.as_bytes()[..HEAD_BYTES - 1]), None);
    }

    proptest! {
        /// No beginning of a request is refused if the whole isn't, and no bytes cause a panic.
        #[test]
        fn a_request_may_arrive_in_any_pieces(
            target in "(http://)?[/a-z?=&%]{0,20}",
            noise in proptest::collection::vec(any::<u8>(), 0..60),
        ) {
            let head = format!("GET {target}/ HTTP/1.1\r\nHost: a\r\n\r\n");
            for end in 0..head.len() {
                prop_assert_eq!(parse(&head.as_bytes()[..end]), None);
            }
            prop_assert_ne!(parse(head.as_bytes()), None);
            parse(&noise);
        }
    }
}
