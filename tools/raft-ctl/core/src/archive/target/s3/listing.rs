//! Lists the keys in a bucket. URL encoding is not requested, because servers disagree about the
//! meaning of `+`.

use std::io;

use raft_archive::ListedObject;
use rusty_s3::Method;
use serde::Deserialize;

use super::client::S3Client;
use super::request::S3Request;
use super::xml;

/// The limits of one listing. An archiver produces four pages of keys per hour.
const MAX_PAGES: usize = 1000;
const MAX_LISTING_BYTES: usize = 256 << 20;

#[derive(Deserialize)]
enum ListDocument {
    ListBucketResult(ListResult),
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct ListResult {
    is_truncated: String,
    next_continuation_token: String,
    contents: Vec<Object>,
    common_prefixes: Vec<CommonPrefix>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
    size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CommonPrefix {
    #[serde(default)]
    prefix: Vec<String>,
}

struct ListPage {
    keys: Vec<ListedObject>,
    next_token: Option<String>,
}

impl ListPage {
    fn parse(text: &str) -> Option<ListPage> {
        let ListDocument::ListBucketResult(result) = xml::parse(text)?;
        let next_token = match (result.is_truncated.trim(), result.next_continuation_token.trim()) {
            ("false", _) | ("", "") => None,
            // A truncated listing must not be mistaken for a complete one.
            (_, "") => return None,
            (_, token) => Some(token.to_owned()),
        };
        let files = result.contents.into_iter();
        let files = files.map(|file| ListedObject { path: file.key, bytes: Some(file.size) });
        let dirs = result.common_prefixes.into_iter().flat_map(|common| common.prefix);
        let dirs = dirs.map(|path| ListedObject { path, bytes: None });
        Some(ListPage { keys: files.chain(dirs).collect(), next_token })
    }
}

/// Lists the keys of the files and subdirectories directly within a directory.
pub(super) fn list_keys(client: &S3Client, dir_key: &str) -> io::Result<Vec<ListedObject>> {
    let mut request = list_request(dir_key);
    let mut keys = Vec::new();
    let mut listing_bytes = 0;
    for _ in 0..MAX_PAGES {
        let page = client.fetch(&request, |response| ListPage::parse(response.text))?;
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
        let ListDocument::ListBucketResult(result) = xml::parse(response.text)?;
        Some(result.contents.iter().any(|file| file.key == key && file.size == expected_size))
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

    fn paths(text: &str) -> Option<Vec<String>> {
        Some(ListPage::parse(text)?.keys.into_iter().map(|key| key.path).collect())
    }

    fn listing(content: &str) -> String {
        format!("<ListBucketResult>{content}</ListBucketResult>")
    }

    fn file(key: &str) -> String {
        format!("<Contents><Key>{key}</Key><Owner><Key>no</Key></Owner><Size> 1 </Size></Contents>")
    }

    #[test]
    fn namespaces_and_leading_spaces_are_ignored() {
        let plain = listing(&file("a"));
        let prefixed = plain.replace('<', "<s3:").replace("<s3:/", "</s3:");
        for text in [
            format!(" \n<?xml version='1.0'?> \n{}\n", plain.replacen('>', " xmlns='any'>\n ", 1)),
            prefixed.replacen('>', " xmlns:s3='any'><s3:Empty/>", 1),
        ] {
            assert_eq!(paths(&text).unwrap(), ["a"], "{text}");
        }
    }

    #[test]
    fn keys_are_unescaped_and_keep_spaces_and_control_characters() {
        let keys = ["a&amp;b", "a&#38;b", "<![CDATA[a&b]]>", " c ", "&#x1;"].map(file).concat();
        assert_eq!(paths(&listing(&keys)).unwrap(), ["a&b", "a&b", "a&b", " c ", "\x01"]);
    }

    #[test]
    fn files_and_directories_may_alternate() {
        let dir = "<CommonPrefixes><Prefix>b/</Prefix></CommonPrefixes>";
        let content = [&file("a"), dir, &file("c"), "<CommonPrefixes/>"].concat();
        assert_eq!(paths(&listing(&content)).unwrap(), ["a", "c", "b/"]);
    }

    #[test]
    fn incomplete_malformed_or_oversized_document_is_rejected() {
        let complete = listing(&file("a"));
        for length in 0..complete.len() {
            assert_eq!(paths(&complete[..length]), None, "{length}");
        }
        for text in [
            listing("<A></B>"),
            listing(&"<A>".repeat(200_000)),
            listing(&(file("a") + &"<A/>".repeat(200_000))),
            format!("<!DOCTYPE a [<!ENTITY e 'x'>]>{}", listing(&file("&e;"))),
        ] {
            assert_eq!(paths(&text), None, "{text:.80}");
        }
    }

    #[test]
    fn rejects_other_documents_and_truncated_listing_without_token() {
        let truncated = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
        for text in ["<html/>", "<ListAllMyBucketsResult/>", truncated] {
            assert!(ListPage::parse(text).is_none(), "{text}");
        }
    }
}
