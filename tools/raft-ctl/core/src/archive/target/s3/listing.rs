//! Lists the keys in a bucket. URL encoding is not requested, because servers disagree about the
//! meaning of `+`.

use std::io;

use raft_archive::ListedObject;
use rusty_s3::Method;

use super::client::S3Client;
use super::request::S3Request;
use super::xml::Document;

/// The limits of one listing. An archiver produces four pages of keys per hour.
const MAX_PAGES: usize = 1000;
const MAX_LISTING_BYTES: usize = 256 << 20;

struct ListPage {
    keys: Vec<ListedObject>,
    next_token: Option<String>,
}

impl ListPage {
    fn parse(document: &Document<'_>) -> Option<ListPage> {
        if document.root_name != "ListBucketResult" {
            return None;
        }
        let token = document.field("NextContinuationToken").map(str::to_owned);
        let next_token = match document.field("IsTruncated") {
            Some("false") => None,
            // A truncated listing must not be mistaken for a complete one.
            Some(_) => Some(token?),
            None => token,
        };
        let mut sizes = document.texts("Contents", "Size");
        let files = document.texts("Contents", "Key").map(|key| {
            let bytes = sizes.next()?.trim().parse().ok()?;
            Some(ListedObject { path: key.to_owned(), bytes: Some(bytes) })
        });
        let dirs = document.texts("CommonPrefixes", "Prefix");
        let dirs = dirs.map(|key| Some(ListedObject { path: key.to_owned(), bytes: None }));
        Some(ListPage { keys: files.chain(dirs).collect::<Option<_>>()?, next_token })
    }
}

/// Lists the keys of the files and subdirectories directly within a directory.
pub(super) fn list_keys(client: &S3Client, dir_key: &str) -> io::Result<Vec<ListedObject>> {
    let mut request = list_request(dir_key);
    let mut keys = Vec::new();
    let mut listing_bytes = 0;
    for _ in 0..MAX_PAGES {
        let page = client.fetch(&request, |response| ListPage::parse(&response.document?))?;
        listing_bytes +=
            page.keys.iter().map(|key| size_of_val(key) + key.path.len()).sum::<usize>();
        if listing_bytes > MAX_LISTING_BYTES {
            return Err(io::Error::other(format!(
                "the listing has more than {MAX_LISTING_BYTES} bytes"
            )));
        }
        keys.extend(page.keys);
        match page.next_token {
            Some(token) => request.query.insert("continuation-token", token),
            None => return Ok(keys),
        }
    }
    Err(io::Error::other(format!("the listing has more than {MAX_PAGES} pages")))
}

/// Whether an object of this size exists. Unlike `HEAD`, this needs no permission to read it.
pub(super) fn has_object(client: &S3Client, key: &str, expected_size: u64) -> io::Result<bool> {
    client.fetch(&list_request(key), |response| {
        let document = response.document?;
        let mut objects = document.texts("Contents", "Key").zip(document.texts("Contents", "Size"));
        Some(
            objects
                .any(|(listed_key, size)| listed_key == key && size.parse() == Ok(expected_size)),
        )
    })
}

fn list_request(prefix: &str) -> S3Request<'_> {
    let mut request = S3Request::new(Method::Get, "");
    request.query.insert("list-type", "2");
    request.query.insert("prefix", prefix);
    request.query.insert("delimiter", "/");
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_other_documents_and_truncated_listing_without_token() {
        let truncated = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
        for text in ["<html/>", "<ListAllMyBucketsResult/>", truncated] {
            assert!(ListPage::parse(&Document::parse(text).unwrap()).is_none(), "{text}");
        }
    }
}
