//! Writes an object: a short one with one request, and a long one in parts.

use std::io::{self, Write};
use std::time::Duration;

use http::StatusCode;
use http::header::ETAG;
use rusty_s3::actions::{CompleteMultipartUploadResponse, CreateMultipartUpload};

use super::transport::{MAX_SILENCE, refusal, text_of};
use super::{S3, Upload, unreadable};

/// One part is in memory at a time. S3 takes at most so many parts, which limits a base to 156 GiB.
const PART_BYTES: usize = 16 << 20;
const MAX_PARTS: usize = 10_000;

/// How long the server may take to store a part, or to join all of them. No new entry waits for that.
const MAX_SILENCE_OF_PARTS: Duration = Duration::from_secs(300);

pub(super) struct Object<'a> {
    s3: &'a S3,
    key: String,
    unsent: Vec<u8>,
    /// Set while a multipart upload is under way.
    upload_id: Option<String>,
    /// The server's receipt for each part.
    etags: Vec<String>,
}

impl Object<'_> {
    pub(super) const fn new(s3: &S3, key: String) -> Object<'_> {
        Object { s3, key, unsent: Vec::new(), upload_id: None, etags: Vec::new() }
    }

    fn send_whole(&self) -> io::Result<()> {
        let S3 { bucket, credentials, transport, .. } = self.s3;
        let action = bucket.put_object(Some(credentials), &self.key);
        transport.send_body(action, &self.unsent, MAX_SILENCE).map(drop)
    }

    /// Returns the id of the multipart upload, which it begins if there is none.
    fn multipart_upload(&mut self) -> io::Result<String> {
        if let Some(id) = &self.upload_id {
            return Ok(id.clone());
        }
        let S3 { bucket, credentials, transport, .. } = self.s3;
        let action = bucket.create_multipart_upload(Some(credentials), &self.key);
        let text = text_of(transport.send_body(action, &[], MAX_SILENCE)?)?;
        let created = CreateMultipartUpload::parse_response(&text).map_err(|_| unreadable())?;
        let id = created.upload_id().to_owned();
        self.upload_id = Some(id.clone());
        Ok(id)
    }

    fn send_part(&mut self) -> io::Result<()> {
        let number = self.etags.len() + 1;
        if number > MAX_PARTS {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let id = self.multipart_upload()?;
        let S3 { bucket, credentials, transport, .. } = self.s3;
        let action = bucket.upload_part(Some(credentials), &self.key, number as u16, &id);
        let response = transport.send_body(action, &self.unsent, MAX_SILENCE_OF_PARTS)?;
        let etag = response.headers().get(ETAG).and_then(|value| value.to_str().ok());
        self.etags.push(etag.ok_or_else(unreadable)?.to_owned());
        self.unsent.clear();
        Ok(())
    }

    fn join_parts(&mut self) -> io::Result<()> {
        let id = self.multipart_upload()?;
        let S3 { bucket, credentials, transport, .. } = self.s3;
        let etags = self.etags.iter().map(String::as_str);
        let action = bucket.complete_multipart_upload(Some(credentials), &self.key, &id, etags);
        let body = action.clone().body();
        let text = text_of(transport.send_body(action, body.as_bytes(), MAX_SILENCE_OF_PARTS)?)?;
        // S3 sends the status before it joins the parts, and then spaces until it has a result or an error.
        let result = CompleteMultipartUploadResponse::parse(text.trim_start());
        result.map_err(|_| refusal(StatusCode::OK, &text))?;
        self.upload_id = None;
        Ok(())
    }
}

impl Write for Object<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsent.len() == PART_BYTES && !bytes.is_empty() {
            self.send_part()?;
        }
        let length = bytes.len().min(PART_BYTES - self.unsent.len());
        self.unsent.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Object<'_> {
    fn finish(mut self: Box<Self>) -> io::Result<()> {
        if self.etags.is_empty() {
            return self.send_whole();
        }
        self.send_part()?;
        self.join_parts()
    }
}

impl Drop for Object<'_> {
    fn drop(&mut self) {
        let Some(id) = &self.upload_id else { return };
        let S3 { bucket, credentials, transport, .. } = self.s3;
        // If this fails, too, the parts take space until a rule of the bucket removes them.
        let _ = transport.send(&bucket.abort_multipart_upload(Some(credentials), &self.key, id));
    }
}
