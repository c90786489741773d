//! The subset of HTTP that the mock S3 server needs.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::thread;
use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::archive::s3::KEY_PREFIX;

const READ_CHUNK_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    List,
    Get,
    Put,
    Delete,
    CreateUpload,
    PutPart,
    CompleteUpload,
    AbortUpload,
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) operation: Operation,
    /// The path of the file or the listed directory, relative to the archive.
    pub(crate) path: String,
    /// The URL without the query. It includes the scheme and the host only in a proxy request.
    pub(crate) url: String,
    /// The headers, with lowercase names.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) query: BTreeMap<String, String>,
}

pub(super) struct Response {
    head: String,
    body: Vec<u8>,
}

impl Operation {
    fn from_request(method: &str, query: &BTreeMap<String, String>) -> Option<Operation> {
        Some(match (method, query.contains_key("uploadId")) {
            ("GET", _) if query.contains_key("list-type") => Operation::List,
            ("GET", false) => Operation::Get,
            ("PUT", false) => Operation::Put,
            ("DELETE", false) => Operation::Delete,
            ("POST", false) => Operation::CreateUpload,
            ("PUT", true) => Operation::PutPart,
            ("POST", true) => Operation::CompleteUpload,
            ("DELETE", true) => Operation::AbortUpload,
            _ => return None,
        })
    }
}

impl Request {
    /// Reads the request line and the headers. Returns `None` if no valid request arrives.
    pub(super) fn read(stream: &mut impl BufRead) -> Option<Request> {
        let mut lines = stream.lines().map_while(Result::ok);
        let request_line = lines.next()?;
        let mut fields = request_line.split(' ');
        let method = fields.next()?;
        let (url, query) = fields.next()?.split_once('?')?;
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let query =
            pairs.map(|(name, value)| (percent_decode(name), percent_decode(value))).collect();
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = lines.next()?.split_once(": ") {
            headers.insert(name.to_lowercase(), value.to_owned());
        }
        let operation = Operation::from_request(method, &query)?;
        let key = query.get("prefix").cloned().unwrap_or_else(|| percent_decode(url));
        let (_, path) = key.split_once(KEY_PREFIX)?;
        Some(Request { operation, path: path.to_owned(), url: url.to_owned(), headers, query })
    }

    /// Reads the body, throttled to `bytes_per_second` if that is set.
    pub(super) fn read_body(
        &self,
        stream: &mut BufReader<impl Read + Write>,
        bytes_per_second: Option<usize>,
    ) -> io::Result<Vec<u8>> {
        if self.headers.contains_key("expect") {
            stream.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let length = self.headers.get("content-length").and_then(|text| text.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        for chunk in body.chunks_mut(READ_CHUNK_BYTES) {
            stream.read_exact(chunk)?;
            if let Some(rate) = bytes_per_second {
                let delay = Duration::from_secs_f64(chunk.len() as f64 / rate as f64);
                thread::sleep(delay); // is the work of a slow machine
            }
        }
        Ok(body)
    }
}

impl Response {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> Response {
        let body = body.into();
        let head = format!("HTTP/1.1 {status} Mock\r\nContent-Length: {}\r\n", body.len());
        Response { head, body }
    }

    pub(super) fn error(status: u16, code: &str) -> Response {
        Response::new(status, format!("<Error><Code>{code}</Code></Error>"))
    }

    pub(super) fn header(mut self, name: &str, value: &str) -> Response {
        self.head += &format!("{name}: {value}\r\n");
        self
    }

    /// Truncates the body to `len` bytes. `Content-Length` still announces the whole body.
    pub(super) fn truncate(mut self, len: usize) -> Response {
        self.body.truncate(len);
        self
    }

    pub(super) fn write_to(&self, stream: &mut impl Write) -> io::Result<()> {
        stream.write_all(&[self.head.as_bytes(), b"\r\n", &self.body].concat())?;
        stream.flush()
    }
}

fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
