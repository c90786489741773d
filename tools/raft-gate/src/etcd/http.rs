//! HTTP/1.1, as far as clients of etcd's JSON API need it: requests with a body, one after the other.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::sync::Arc;

use httparse::Status;

use super::places::{Place, Places};
use super::pool::Token;
use super::problem::{BUSY, Code, Problem, TOO_LARGE};

/// The most bytes of a request's first line and headers, and of the lines between chunks.
const MAX_HEAD_BYTES: u64 = 16 << 10;
const MAX_HEADERS: usize = 64;

/// The longest body: 1.5 MiB, the limit of etcd, in base64.
pub(super) const MAX_BODY_BYTES: u64 = 2 << 20;

/// Up to this length, a body needs no place.
const SHORT_BODY_BYTES: u64 = 64 << 10;

/// How much of a longer body is read and dropped, so that the client sees why it was refused. Most
/// clients send everything before they read.
const MAX_DROPPED_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) head: Head,
    pub(super) body: Vec<u8>,
    /// The place of a long request, until it is answered.
    place: Option<Place>,
}

/// What the first line and the headers say.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Head {
    pub(super) method: String,
    /// Without the query.
    pub(super) path: String,
    /// The address at which the client reaches the gate.
    pub(super) host: Option<String>,
    /// The token of the client's user.
    pub(super) token: Option<Token>,
    /// Whether a web page has sent it.
    pub(super) is_from_page: bool,
    /// Whether the client wants an error while there is no leader, where it would otherwise wait.
    pub(super) requires_leader: bool,
    asks_to_close: bool,
    asks_to_keep_alive: bool,
    is_old: bool,
    /// Whether the client waits for a sign before it sends the body.
    awaits_sign: bool,
    /// The length of the body; `None` if it comes in chunks.
    length: Option<u64>,
}

/// Why there is no next request. Nothing else can be read from the connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unread {
    #[error("the connection broke: {0}")]
    Cut(#[from] io::Error),
    #[error("{}", .0.text)]
    Refused(Problem),
}

const fn malformed(text: &'static str) -> Unread {
    Unread::Refused(Problem { code: Code::InvalidArgument, text: Cow::Borrowed(text) })
}

#[derive(Debug)]
pub(super) struct Connection<S> {
    stream: BufReader<S>,
    /// Whether the connection ends after the next answer.
    pub(super) is_last: bool,
    /// Whether the client knows only HTTP/1.0, which has no chunks.
    is_old: bool,
    /// Whether the client has asked for the head of the answer alone.
    wants_head: bool,
}

impl<S: Read + Write> Connection<S> {
    pub(super) fn new(stream: S) -> Connection<S> {
        let stream = BufReader::new(stream);
        Connection { stream, is_last: false, is_old: false, wants_head: false }
    }

    pub(super) fn stream(&self) -> &S {
        self.stream.get_ref()
    }

    pub(super) fn stream_mut(&mut self) -> &mut S {
        self.stream.get_mut()
    }

    /// Waits for the first byte of the next request. Returns whether there is one.
    pub(super) fn has_more(&mut self) -> io::Result<bool> {
        self.stream.fill_buf().map(|bytes| !bytes.is_empty())
    }

    /// Reads the next request. If it is long, it takes one of the `places`.
    pub(super) fn read(&mut self, places: &Arc<Places>) -> Result<Request, Unread> {
        // If the request can't be read, nothing that follows can be trusted.
        self.is_last = true;
        let head = self.read_head()?;
        self.is_old = head.is_old;
        // A client of HTTP/1.0 would take the sign for the answer.
        if head.awaits_sign && !head.is_old {
            if head.length.is_some_and(|length| length > MAX_BODY_BYTES) {
                return Err(Unread::Refused(TOO_LARGE));
            }
            self.write(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let length = head.length;
        let mut request = Request { head, body: Vec::new(), place: None };
        match length {
            Some(length) => self.read_part(length, &mut request, places)?,
            None => self.read_chunks(&mut request, places)?,
        }
        self.is_last = request.head.is_last();
        Ok(request)
    }

    fn read_head(&mut self) -> Result<Head, Unread> {
        let mut lines = Vec::new();
        loop {
            let start = lines.len();
            let read = self.read_line(&mut lines);
            // This also holds for a refusal of the head.
            self.wants_head = lines.starts_with(b"HEAD ");
            read?;
            match &lines[start..] {
                // Empty lines before a request don't count.
                b"\r\n" | b"\n" if start == 0 => lines.clear(),
                b"\r\n" | b"\n" => return Head::parse(&lines),
                _ => {}
            }
        }
    }

    /// Appends a line with its end. All lines of a head together are bounded.
    fn read_line(&mut self, lines: &mut Vec<u8>) -> Result<(), Unread> {
        let left = MAX_HEAD_BYTES.saturating_sub(lines.len() as u64);
        let length = self.stream.by_ref().take(left).read_until(b'\n', lines)?;
        match lines.last() {
            Some(b'\n') if length > 0 => Ok(()),
            _ if lines.len() as u64 >= MAX_HEAD_BYTES => {
                Err(malformed("the request's headers are too long"))
            }
            _ => Err(Unread::Cut(ErrorKind::UnexpectedEof.into())),
        }
    }

    /// Appends so many bytes to the body.
    fn read_part(
        &mut self,
        length: u64,
        request: &mut Request,
        places: &Arc<Places>,
    ) -> Result<(), Unread> {
        let had = request.body.len() as u64;
        let all = had.saturating_add(length);
        if all > SHORT_BODY_BYTES && request.place.is_none() {
            request.place = places.take();
        }
        let is_too_long = all > MAX_BODY_BYTES;
        if is_too_long || all > SHORT_BODY_BYTES && request.place.is_none() {
            let dropped = length.min(MAX_DROPPED_BYTES);
            io::copy(&mut self.stream.by_ref().take(dropped), &mut io::sink())?;
            return Err(Unread::Refused(if is_too_long { TOO_LARGE } else { BUSY }));
        }
        self.stream.by_ref().take(length).read_to_end(&mut request.body)?;
        match request.body.len() as u64 == all {
            true => Ok(()),
            false => Err(Unread::Cut(ErrorKind::UnexpectedEof.into())),
        }
    }

    fn read_chunks(&mut self, request: &mut Request, places: &Arc<Places>) -> Result<(), Unread> {
        const MALFORMED: Unread = malformed("the body's chunks can't be read");
        let mut line = Vec::new();
        loop {
            line.clear();
            self.read_line(&mut line)?;
            let Ok(Status::Complete((_, length))) = httparse::parse_chunk_size(&line) else {
                return Err(MALFORMED);
            };
            if length == 0 {
                break;
            }
            self.read_part(length, request, places)?;
            line.clear();
            self.read_line(&mut line)?;
            if line != b"\r\n" {
                return Err(MALFORMED);
            }
        }
        // Trailers may follow, up to an empty line.
        let mut trailers = Vec::new();
        loop {
            let start = trailers.len();
            self.read_line(&mut trailers)?;
            if matches!(&trailers[start..], b"\r\n" | b"\n") {
                return Ok(());
            }
        }
    }

    pub(super) fn answer(&mut self, status: u16, kind: &str, body: &[u8]) -> io::Result<()> {
        let mut answer = head(status, kind);
        answer.extend(format!("Content-Length: {}\r\n", body.len()).bytes());
        answer.extend_from_slice(match (self.is_last, self.is_old) {
            (true, _) => CLOSE,
            (false, true) => b"Connection: keep-alive\r\n\r\n",
            (false, false) => b"\r\n",
        });
        if !self.wants_head {
            answer.extend_from_slice(body);
        }
        self.write(&answer)
    }

    /// Begins an answer that consists of parts. The connection ends after it.
    ///
    /// Only an old client is told that before. With `Connection: close` in the answer, Python's
    /// http.client gives up its socket, and Patroni couldn't end a watch any more.
    pub(super) fn begin_parts(&mut self) -> io::Result<()> {
        self.is_last = true;
        let mut answer = head(200, JSON);
        answer.extend_from_slice(match self.is_old {
            true => CLOSE,
            false => b"Transfer-Encoding: chunked\r\n\r\n",
        });
        self.write(&answer)
    }

    pub(super) fn part(&mut self, part: &[u8]) -> io::Result<()> {
        if self.is_old {
            return self.write(part);
        }
        let mut chunk = format!("{:x}\r\n", part.len()).into_bytes();
        chunk.extend_from_slice(part);
        chunk.extend_from_slice(b"\r\n");
        self.write(&chunk)
    }

    pub(super) fn end_parts(&mut self) -> io::Result<()> {
        if self.is_old { Ok(()) } else { self.write(b"0\r\n\r\n") }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }
}

pub(super) const JSON: &str = "application/json";
pub(super) const TEXT: &str = "text/plain; version=0.0.4";

const CLOSE: &[u8] = b"Connection: close\r\n\r\n";

fn head(status: u16, kind: &str) -> Vec<u8> {
    let reason = match status {
        200 => "OK",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        412 => "Precondition Failed",
        429 => "Too Many Requests",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        _ => "Internal Server Error",
    };
    format!("HTTP/1.1 {status} {reason}\r\nContent-Type: {kind}\r\n").into_bytes()
}

/// The host and the path of a target. It has a host in the absolute form, which proxies get.
fn split_target(target: &str) -> (Option<&str>, &str) {
    let target = target.split('?').next().unwrap_or_default();
    match target.split_once("://").filter(|_| !target.starts_with('/')) {
        Some((_, rest)) => {
            let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            (Some(host), path)
        }
        None => (None, target),
    }
}

impl Head {
    fn parse(lines: &[u8]) -> Result<Head, Unread> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut request = httparse::Request::new(&mut headers);
        if !matches!(request.parse(lines), Ok(Status::Complete(_))) {
            return Err(malformed("this isn't a request of HTTP/1.1 with at most 64 headers"));
        }
        let (host, path) = split_target(request.path.unwrap_or_default());
        let mut head = Head {
            method: request.method.unwrap_or_default().to_owned(),
            path: path.to_owned(),
            host: host.map(str::to_owned),
            is_old: request.version == Some(0),
            length: Some(0),
            ..Head::default()
        };
        let mut lengths = 0;
        for header in request.headers.iter() {
            // Values that aren't text are in headers that nobody reads here.
            let value = std::str::from_utf8(header.value).unwrap_or_default().trim();
            lengths += usize::from(head.take(&header.name.to_ascii_lowercase(), value)?);
        }
        match lengths {
            0 | 1 => Ok(head),
            // Proxies may understand another one of them.
            _ => Err(malformed("the request has several lengths")),
        }
    }

    /// Whether the connection ends after the answer.
    fn is_last(&self) -> bool {
        // HTTP/1.0 has no chunks, so a proxy may see the end of such a request elsewhere.
        self.asks_to_close || self.is_old && (!self.asks_to_keep_alive || self.length.is_none())
    }

    /// Takes note of a header. Returns whether it says how long the body is.
    fn take(&mut self, name: &str, value: &str) -> Result<bool, Unread> {
        match name {
            "content-length" => {
                let is_number = value.bytes().all(|byte| byte.is_ascii_digit());
                let length = value.parse().ok().filter(|_| is_number);
                self.length = Some(length.ok_or(malformed("Content-Length isn't a number"))?);
            }
            "transfer-encoding" if value.eq_ignore_ascii_case("chunked") => self.length = None,
            "transfer-encoding" => {
                return Err(malformed("the only Transfer-Encoding is chunked"));
            }
            // The host in a target counts more.
            "host" if self.host.is_none() => self.host = Some(value.to_owned()),
            "grpc-metadata-hasleader" => self.requires_leader = value == "true",
            "authorization" => self.token = (!value.is_empty()).then(|| Token::from(value)),
            "origin" => self.is_from_page = true,
            "expect" if value.eq_ignore_ascii_case("100-continue") => self.awaits_sign = true,
            "expect" => return Err(malformed("the only Expect is 100-continue")),
            "connection" => {
                let has =
                    |option| value.split(',').any(|it| it.trim().eq_ignore_ascii_case(option));
                self.asks_to_close |= has("close");
                self.asks_to_keep_alive |= has("keep-alive");
            }
            _ => {}
        }
        Ok(matches!(name, "content-length" | "transfer-encoding"))
    }
}
