//! The in-memory bucket of the mock S3 server, which executes the requests.

use std::collections::{BTreeMap, BTreeSet};

use super::http::{Operation, Request, Response};
use crate::archive::s3::KEY_PREFIX;

pub(super) struct Bucket {
    /// The objects, by their keys without the archive's prefix.
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// The `xmlns` attribute of XML responses.
    pub(super) namespace: &'static str,
    /// The maximum number of entries in one page of a listing.
    pub(super) page_size: usize,
    /// The multipart uploads in progress, by upload id and part number.
    uploads: BTreeMap<String, BTreeMap<u32, Vec<u8>>>,
    last_upload_id: u64,
}

impl Default for Bucket {
    fn default() -> Bucket {
        Bucket {
            files: BTreeMap::new(),
            namespace: r#"xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#,
            page_size: 1000,
            uploads: BTreeMap::new(),
            last_upload_id: 0,
        }
    }
}

impl Bucket {
    pub(super) fn execute(&mut self, request: &Request, body: Vec<u8>) -> Response {
        let no_such_upload = || Response::error(404, "NoSuchUpload");
        match request.operation {
            Operation::List => self.list(request),
            Operation::Get => self.get(request),
            Operation::Put => {
                self.files.insert(request.path.clone(), body);
                Response::new(200, "")
            }
            Operation::Delete => {
                self.files.remove(&request.path);
                Response::new(204, "")
            }
            Operation::CreateUpload => self.create_upload(),
            Operation::PutPart => self.put_part(request, body).unwrap_or_else(no_such_upload),
            Operation::CompleteUpload => {
                self.complete_upload(request).unwrap_or_else(no_such_upload)
            }
            Operation::AbortUpload => {
                self.uploads.remove(&request.query["uploadId"]);
                Response::new(204, "")
            }
        }
    }

    /// Lists one page of the files and directories directly under the requested prefix.
    fn list(&self, request: &Request) -> Response {
        let prefix = &request.path;
        let suffixes = self.files.keys().filter_map(|path| path.strip_prefix(prefix));
        let names = suffixes.map(|suffix| suffix.split_inclusive('/').next().unwrap_or_default());
        let start_after = request.query.get("continuation-token").map(String::as_str);
        let names: BTreeSet<_> = names.filter(|name| Some(*name) > start_after).collect();
        let page: Vec<_> = names.iter().take(self.page_size).collect();
        let is_truncated = page.len() < names.len();
        let mut content = format!("<IsTruncated>{is_truncated}</IsTruncated>");
        if is_truncated && let Some(last) = page.last() {
            content += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
        }
        content.extend(page.iter().map(|name| self.listing_entry(&format!("{prefix}{name}"))));
        self.xml_response("ListBucketResult", &content)
    }

    fn listing_entry(&self, path: &str) -> String {
        let key = format!("{KEY_PREFIX}{path}").replace('&', "&amp;");
        match self.files.get(path).map(Vec::len) {
            Some(size) => format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><ETag>any</ETag>\
                 <LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>"
            ),
            None => format!("<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>"),
        }
    }

    fn get(&self, request: &Request) -> Response {
        let Some(bytes) = self.files.get(&request.path) else {
            return Response::error(404, "NoSuchKey");
        };
        let etag = compute_etag(bytes);
        if request.headers.get("if-match").is_some_and(|expected| *expected != etag) {
            return Response::error(412, "PreconditionFailed");
        }
        let length = bytes.len();
        let response = match range_start(request) {
            None => Response::new(200, bytes.clone()),
            Some(start) if start >= length => Response::error(416, "InvalidRange"),
            Some(start) => Response::new(206, &bytes[start..])
                .header("Content-Range", &format!("bytes {start}-{}/{length}", length - 1)),
        };
        response.header("ETag", &etag)
    }

    fn create_upload(&mut self) -> Response {
        self.last_upload_id += 1;
        let id = self.last_upload_id;
        self.uploads.insert(id.to_string(), BTreeMap::new());
        self.xml_response("InitiateMultipartUploadResult", &format!("<UploadId>{id}</UploadId>"))
    }

    fn put_part(&mut self, request: &Request, body: Vec<u8>) -> Option<Response> {
        let parts = self.uploads.get_mut(&request.query["uploadId"])?;
        let etag = compute_etag(&body);
        parts.insert(request.query["partNumber"].parse().ok()?, body);
        Some(Response::new(200, "").header("ETag", &etag))
    }

    fn complete_upload(&mut self, request: &Request) -> Option<Response> {
        let parts = self.uploads.remove(&request.query["uploadId"])?;
        let bytes = Vec::from_iter(parts.into_values()).concat();
        let content = format!("<ETag>{}</ETag>", compute_etag(&bytes));
        self.files.insert(request.path.clone(), bytes);
        Some(self.xml_response("CompleteMultipartUploadResult", &content))
    }

    fn xml_response(&self, root: &str, content: &str) -> Response {
        let declaration = "<?xml version='1.0' encoding='UTF-8'?>";
        Response::new(200, format!("{declaration}<{root} {}>{content}</{root}>", self.namespace))
    }
}

fn compute_etag(bytes: &[u8]) -> String {
    format!("\"{:08x}\"", crc32fast::hash(bytes))
}

fn range_start(request: &Request) -> Option<usize> {
    request.headers.get("range")?.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok()
}
