//! Builds and signs S3 requests, and computes their timeouts.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Credentials, Map, Method, signing};

use super::retry::{RETRY_BUDGET, TRANSFER_RETRY_BUDGET};

/// How long a signature is valid. This is also roughly the tolerated clock skew between client and
/// server.
const SIGNATURE_TTL: Duration = Duration::from_secs(15 * 60);

/// How long the server may be idle. A download has no total timeout, since a full backup can be of
/// any size.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the server may take to store a part or to complete a multipart upload. New log entries
/// don't wait for these requests.
const MULTIPART_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Sockets and proxies buffer megabytes, so a server that is still reading a body appears idle. The
/// timeout allows for reading the body at the expected rate, which detects a dead connection
/// quickly, or at the minimum rate on a retry.
const EXPECTED_BYTES_PER_SECOND: usize = 100_000;
const MIN_BYTES_PER_SECOND: usize = 5_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptMode {
    Normal,
    /// An earlier attempt got no response, so this one allows for a slower transfer and sends
    /// `Expect: 100-continue` before a body.
    Cautious,
}

pub(super) struct S3Request<'a> {
    method: Method,
    /// Empty for the bucket itself.
    key: &'a str,
    pub(super) query: Map<'a>,
    /// Header names must be lowercase.
    pub(super) headers: Map<'a>,
    pub(super) body: Option<&'a [u8]>,
    pub(super) retry_budget: Duration,
    /// The idle timeout, not counting the time that the server needs to read the body.
    processing_timeout: Duration,
}

impl<'a> S3Request<'a> {
    pub(super) const fn new(method: Method, key: &'a str) -> S3Request<'a> {
        S3Request {
            method,
            key,
            query: Map::new(),
            headers: Map::new(),
            body: None,
            retry_budget: RETRY_BUDGET,
            processing_timeout: IDLE_TIMEOUT,
        }
    }

    /// Creates a PUT request with a `Content-MD5` header, which buckets with Object Lock require.
    pub(super) fn put(key: &'a str, body: &'a [u8]) -> S3Request<'a> {
        let mut request = S3Request { body: Some(body), ..S3Request::new(Method::Put, key) };
        request.headers.insert("content-md5", BASE64_STANDARD.encode(Md5::digest(body)));
        request
    }

    pub(super) fn post(key: &'a str, body: &'a str) -> S3Request<'a> {
        S3Request { body: Some(body.as_bytes()), ..S3Request::new(Method::Post, key) }
    }

    /// Makes the request part of a multipart upload.
    pub(super) fn with_upload_id(mut self, id: &'a str) -> S3Request<'a> {
        self.query.insert("uploadId", id);
        self.retry_budget = TRANSFER_RETRY_BUDGET;
        self.processing_timeout = MULTIPART_IDLE_TIMEOUT;
        self
    }

    pub(super) fn idle_timeout(&self, mode: AttemptMode) -> Duration {
        let rate = match mode {
            AttemptMode::Normal => EXPECTED_BYTES_PER_SECOND,
            AttemptMode::Cautious => MIN_BYTES_PER_SECOND,
        };
        self.processing_timeout + Duration::from_secs((self.body_len() / rate) as u64)
    }

    pub(super) fn signed_builder(
        &self,
        bucket: &Bucket,
        credentials: &Credentials,
        mode: AttemptMode,
    ) -> http::request::Builder {
        let url = signing::sign(
            &Timestamp::now(),
            self.method,
            bucket.object_url(self.key),
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            bucket.region(),
            SIGNATURE_TTL.as_secs(),
            self.query.iter(),
            self.headers.iter(),
        );
        let mut builder = http::Request::builder().method(self.method.to_str()).uri(url.as_str());
        for (name, value) in self.headers.iter() {
            builder = builder.header(name, value);
        }
        // A server that rejects a large body disconnects, which hides the reason. `Expect` avoids
        // that, but costs a round trip.
        if mode == AttemptMode::Cautious && self.body_len() > 0 {
            builder = builder.header(http::header::EXPECT, "100-continue");
        }
        builder
    }

    fn body_len(&self) -> usize {
        self.body.unwrap_or_default().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_timeout_grows_with_body_size() {
        let body = "x".repeat(3_000_000);
        let request = S3Request::post("key", &body);
        assert_eq!(request.idle_timeout(AttemptMode::Normal), Duration::from_secs(40));
        assert_eq!(request.idle_timeout(AttemptMode::Cautious), Duration::from_secs(610));
        assert_eq!(
            S3Request::put("key", b"short").idle_timeout(AttemptMode::Cautious),
            IDLE_TIMEOUT
        );
    }
}
