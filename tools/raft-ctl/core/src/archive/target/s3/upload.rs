//! Uploads an S3 object: a small one with a single PUT, and a large one as a multipart upload.

use std::io::{self, Write};

use http::header::ETAG;
use quick_xml::escape::partial_escape;
use rusty_s3::Method;
use serde::Deserialize;

use super::client::S3Client;
use super::request::S3Request;
use super::{Upload, listing, xml};

/// One part is buffered at a time. S3 allows at most `MAX_PARTS` parts, which limits a full backup
/// to 156 GiB.
const PART_BYTES: usize = 16 << 20;
const MAX_PARTS: usize = 10_000;

pub(super) struct ObjectUpload<'a> {
    client: &'a S3Client,
    key: String,
    buffer: Vec<u8>,
    sent_bytes: u64,
    /// Set while a multipart upload is in progress.
    upload_id: Option<String>,
    /// The ETag of each uploaded part.
    etags: Vec<String>,
}

impl ObjectUpload<'_> {
    pub(super) const fn new(client: &S3Client, key: String) -> ObjectUpload<'_> {
        ObjectUpload {
            client,
            key,
            buffer: Vec::new(),
            sent_bytes: 0,
            upload_id: None,
            etags: Vec::new(),
        }
    }

    /// Returns the id of the multipart upload, and starts the upload if necessary.
    fn ensure_multipart_upload(&mut self) -> io::Result<String> {
        if let Some(upload_id) = &self.upload_id {
            return Ok(upload_id.clone());
        }
        let mut request = S3Request::post(&self.key, "");
        request.query.insert("uploads", "");
        let upload_id = self.client.fetch(&request, |response| {
            let started: StartedUpload = xml::parse(response.text)?;
            Some(started.upload_id.trim().to_owned()).filter(|id| !id.is_empty())
        })?;
        self.upload_id = Some(upload_id.clone());
        Ok(upload_id)
    }

    fn send_part(&mut self) -> io::Result<()> {
        let part_number = self.etags.len() + 1;
        if part_number > MAX_PARTS {
            return Err(io::Error::other(format!("it has more than {MAX_PARTS} parts")));
        }
        let upload_id = self.ensure_multipart_upload()?;
        let mut request = S3Request::put(&self.key, &self.buffer).with_upload_id(&upload_id);
        request.query.insert("partNumber", part_number.to_string());
        let etag = self.client.fetch(&request, |response| {
            response.headers.get(ETAG)?.to_str().ok().map(str::to_owned)
        })?;
        self.etags.push(etag);
        self.sent_bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn complete_multipart_upload(&mut self) -> io::Result<()> {
        let upload_id = self.ensure_multipart_upload()?;
        let body = completion_xml(&self.etags);
        let mut request = S3Request::post(&self.key, &body).with_upload_id(&upload_id);
        request.headers.insert("content-type", "application/xml");
        let result = self
            .client
            .fetch(&request, |response| xml::parse::<CompletedUpload>(response.text).map(drop));
        // If the response to a successful attempt was lost, the retry fails because the upload no
        // longer exists.
        if result.is_err() && !self.is_stored() {
            return result;
        }
        self.upload_id = None;
        Ok(())
    }

    /// Whether the object exists. Comparing sizes is enough, since an archive never reuses a name
    /// for different content.
    fn is_stored(&self) -> bool {
        listing::has_object(self.client, &self.key, self.sent_bytes).unwrap_or(false)
    }
}

impl Write for ObjectUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == PART_BYTES && !bytes.is_empty() {
            self.send_part()?;
        }
        let length = bytes.len().min(PART_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for ObjectUpload<'_> {
    fn finish(mut self: Box<Self>) -> io::Result<u64> {
        let bytes = self.sent_bytes + self.buffer.len() as u64;
        if self.etags.is_empty() {
            return self.client.execute(&S3Request::put(&self.key, &self.buffer)).map(|()| bytes);
        }
        self.send_part()?;
        self.complete_multipart_upload().map(|()| bytes)
    }
}

impl Drop for ObjectUpload<'_> {
    fn drop(&mut self) {
        let Some(upload_id) = &self.upload_id else { return };
        let mut request = S3Request::new(Method::Delete, &self.key);
        request.query.insert("uploadId", upload_id);
        // If the abort fails too, the parts use space until a lifecycle rule of the bucket removes
        // them.
        let _ = self.client.execute(&request);
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StartedUpload {
    upload_id: String,
}

#[derive(Deserialize)]
enum CompletedUpload {
    CompleteMultipartUploadResult {},
}

fn completion_xml(etags: &[String]) -> String {
    let mut parts = String::new();
    for (part_number, etag) in (1..).zip(etags) {
        let etag = partial_escape(etag);
        parts += &format!("<Part><PartNumber>{part_number}</PartNumber><ETag>{etag}</ETag></Part>");
    }
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_result_completes_an_upload() {
        let is_completed = |text: &str| xml::parse::<CompletedUpload>(text).is_some();
        let text = " <CompleteMultipartUploadResult><Key>a</Key></CompleteMultipartUploadResult>";
        assert!(is_completed(text) && !is_completed("<html/>"));
        assert!((0..text.len()).all(|length| !is_completed(&text[..length])));
    }
}
