//! Downloads an S3 object, and resumes with a range request if the connection fails.

use std::io::{self, Read};
use std::sync::Arc;

use http::header::{CONTENT_RANGE, ETAG};
use http::{HeaderName, StatusCode};
use rusty_s3::Method;
use ureq::BodyReader;

use super::client::{Response, S3Client};
use super::error::S3Error;
use super::request::S3Request;
use super::retry::TRANSFER_RETRY_BUDGET;

pub(super) struct Download {
    client: Arc<S3Client>,
    key: String,
    /// `None` after a failure.
    body: Option<BodyReader<'static>>,
    progress: DownloadProgress,
}

/// The object's ETag and length, if the first response had them, and the number of bytes received.
struct DownloadProgress {
    etag: Option<String>,
    total_len: Option<u64>,
    position: u64,
}

impl Download {
    pub(super) fn start(client: Arc<S3Client>, key: String) -> io::Result<Download> {
        let response = client.stream(&S3Request::new(Method::Get, &key), Ok)?;
        let etag = strong_etag(&response).map(str::to_owned);
        let progress =
            DownloadProgress { etag, total_len: response.body().content_length(), position: 0 };
        let body = Some(response.into_body().into_reader());
        Ok(Download { client, key, body, progress })
    }

    /// Requests the rest of the object. The first read is part of the attempt, so the retry budget
    /// is renewed only after progress.
    fn resume(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.body = None;
        let mut request = S3Request::new(Method::Get, &self.key);
        if self.progress.position > 0 {
            request.headers.insert("range", format!("bytes={}-", self.progress.position));
            request.retry_budget = TRANSFER_RETRY_BUDGET;
        }
        if let Some(etag) = &self.progress.etag {
            request.headers.insert("if-match", etag.clone());
        }
        self.client.stream(&request, |response| {
            let mut body = self.progress.remaining_body(response)?;
            let length = self.progress.read(&mut body, buffer)?;
            self.body = Some(body);
            Ok(length)
        })
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        match self.body.as_mut().map(|body| self.progress.read(body, buffer)) {
            Some(Ok(length)) => Ok(length),
            Some(Err(_)) | None => self.resume(buffer),
        }
    }
}

impl DownloadProgress {
    fn read(&mut self, body: &mut impl Read, buffer: &mut [u8]) -> Result<usize, S3Error> {
        let length = body.read(buffer)?;
        if length == 0 && self.total_len.is_some_and(|total| self.position < total) {
            return Err(truncated_error());
        }
        self.position += length as u64;
        Ok(length)
    }

    /// Returns the body starting at the current position. The server may have ignored `If-Match` or
    /// `Range`.
    fn remaining_body(&self, response: Response) -> Result<BodyReader<'static>, S3Error> {
        if self.etag.as_deref().zip(strong_etag(&response)).is_some_and(|(old, new)| old != new) {
            return Err(S3Error::permanent("it was replaced during the download"));
        }
        let overlap_bytes =
            range_start(&response).and_then(|start| self.position.checked_sub(start));
        let overlap_bytes =
            overlap_bytes.ok_or_else(|| S3Error::permanent("the server sent the wrong range"))?;
        let mut body = response.into_body().into_reader();
        let skipped_bytes = io::copy(&mut body.by_ref().take(overlap_bytes), &mut io::sink())?;
        if skipped_bytes < overlap_bytes {
            return Err(truncated_error());
        }
        Ok(body)
    }
}

fn truncated_error() -> S3Error {
    S3Error::no_response("the download ended early")
}

fn header(response: &Response, name: HeaderName) -> Option<&str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns the ETag unless it is weak, since a weak ETag never satisfies `If-Match`.
fn strong_etag(response: &Response) -> Option<&str> {
    header(response, ETAG).filter(|etag| !etag.starts_with("W/"))
}

fn range_start(response: &Response) -> Option<u64> {
    match header(response, CONTENT_RANGE) {
        Some(range) => range.strip_prefix("bytes ")?.split('-').next()?.parse().ok(),
        None => (response.status() == StatusCode::OK).then_some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn half_done_progress() -> DownloadProgress {
        DownloadProgress { etag: Some("same".to_owned()), total_len: Some(4), position: 2 }
    }

    fn read_remaining(etag: &str, range: &str, body: &str) -> Option<String> {
        let builder =
            http::Response::builder().status(206).header(ETAG, etag).header(CONTENT_RANGE, range);
        let response = builder.body(ureq::Body::builder().data(body)).unwrap();
        io::read_to_string(half_done_progress().remaining_body(response).ok()?).ok()
    }

    #[test]
    fn download_resumes_only_with_same_etag_and_no_gap() {
        assert_eq!(read_remaining("same", "bytes 2-3/4", "cd").unwrap(), "cd");
        assert_eq!(read_remaining("same", "bytes 1-3/4", "bcd").unwrap(), "cd");
        assert_eq!(read_remaining("same", "bytes 3-3/4", "d"), None);
        assert_eq!(read_remaining("other", "bytes 2-3/4", "cd"), None);
        assert!(half_done_progress().read(&mut io::empty(), &mut [0]).is_err());
    }
}
