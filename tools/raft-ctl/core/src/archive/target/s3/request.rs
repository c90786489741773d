//! A request for S3: its content, its signature, and how long it may take.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Credentials, Map, Method, signing};

use super::retry::{RETRY_TIME, RETRY_TIME_OF_TRANSFERS};

/// How long a signature is valid. The clocks of client and server may differ by about as much.
const SIGNATURE_TIME: Duration = Duration::from_secs(15 * 60);

/// How long the server may be silent. No limit covers a whole download, since a base may have any size.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(10);

/// How long the server may take to store a part, or to join all of them. No new entry waits for that.
const MAX_SILENCE_OF_PARTS: Duration = Duration::from_secs(300);

/// Sockets and proxies buffer megabytes, so a server that still reads a body looks silent. It gets the
/// time to read at the first rate, which detects a dead connection soon, and in a retry at the second.
const EXPECTED_BYTES_PER_SECOND: usize = 100_000;
const MIN_BYTES_PER_SECOND: usize = 5_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    Usual,
    /// An earlier one got no answer.
    Cautious,
}

pub(super) struct Request<'a> {
    method: Method,
    /// Empty for the bucket itself.
    key: &'a str,
    pub(super) query: Map<'a>,
    /// The names are in lower case.
    pub(super) headers: Map<'a>,
    pub(super) body: Option<&'a [u8]>,
    pub(super) retry_time: Duration,
    processing_time: Duration,
}

impl<'a> Request<'a> {
    pub(super) const fn new(method: Method, key: &'a str) -> Request<'a> {
        Request {
            method,
            key,
            query: Map::new(),
            headers: Map::new(),
            body: None,
            retry_time: RETRY_TIME,
            processing_time: MAX_SILENCE,
        }
    }

    /// The server checks the body by its MD5. A bucket with Object Lock demands that.
    pub(super) fn put(key: &'a str, body: &'a [u8]) -> Request<'a> {
        let mut request = Request { body: Some(body), ..Request::new(Method::Put, key) };
        request.headers.insert("content-md5", BASE64_STANDARD.encode(Md5::digest(body)));
        request
    }

    pub(super) fn post(key: &'a str, body: &'a str) -> Request<'a> {
        Request { body: Some(body.as_bytes()), ..Request::new(Method::Post, key) }
    }

    /// Makes it a step of a multipart upload.
    pub(super) fn within_upload(mut self, id: &'a str) -> Request<'a> {
        self.query.insert("uploadId", id);
        self.retry_time = RETRY_TIME_OF_TRANSFERS;
        self.processing_time = MAX_SILENCE_OF_PARTS;
        self
    }

    pub(super) fn max_silence(&self, attempt: Attempt) -> Duration {
        let rate = match attempt {
            Attempt::Usual => EXPECTED_BYTES_PER_SECOND,
            Attempt::Cautious => MIN_BYTES_PER_SECOND,
        };
        self.processing_time + Duration::from_secs((self.body_bytes() / rate) as u64)
    }

    pub(super) fn signed_head(
        &self,
        bucket: &Bucket,
        credentials: &Credentials,
        attempt: Attempt,
    ) -> http::request::Builder {
        let url = signing::sign(
            &Timestamp::now(),
            self.method,
            bucket.object_url(self.key),
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            bucket.region(),
            SIGNATURE_TIME.as_secs(),
            self.query.iter(),
            self.headers.iter(),
        );
        let mut head = http::Request::builder().method(self.method.to_str()).uri(url.as_str());
        for (name, value) in self.headers.iter() {
            head = head.header(name, value);
        }
        // A server that refuses a long body disconnects, which hides its reason. Asking first costs a round trip.
        if attempt == Attempt::Cautious && self.body_bytes() > 0 {
            head = head.header(http::header::EXPECT, "100-continue");
        }
        head
    }

    fn body_bytes(&self) -> usize {
        self.body.unwrap_or_default().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_gets_time_to_read_a_body() {
        let body = "x".repeat(3_000_000);
        let request = Request::post("key", &body);
        assert_eq!(request.max_silence(Attempt::Usual), Duration::from_secs(40));
        assert_eq!(request.max_silence(Attempt::Cautious), Duration::from_secs(610));
        assert_eq!(Request::put("key", b"short").max_silence(Attempt::Cautious), MAX_SILENCE);
    }
}
