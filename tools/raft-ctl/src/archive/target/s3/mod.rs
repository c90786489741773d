//! An archive in a bucket of S3. `rusty_s3` signs the requests and parses the answers.

mod settings;
mod transport;
mod upload;

use std::io::{self, Read};

use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials};

use self::transport::{Transport, text_of};
use self::upload::Object;
use super::{Storage, Upload};
use crate::error::CliError;

/// The most pages of one listing. One archiver fills four in an hour.
const MAX_PAGES: usize = 1000;

pub(super) struct S3 {
    bucket: Bucket,
    /// Empty, or with a slash at its end.
    prefix: String,
    credentials: Credentials,
    transport: Transport,
}

impl S3 {
    /// Takes the server and the credentials from the environment.
    pub(super) fn new(bucket_and_prefix: &str) -> Result<S3, CliError> {
        let (name, prefix) = bucket_and_prefix.split_once('/').unwrap_or((bucket_and_prefix, ""));
        Ok(S3 {
            bucket: settings::bucket(name, &settings::variable)?,
            prefix: settings::prefix(prefix)?,
            credentials: settings::credentials(&settings::variable)?,
            transport: Transport::new(),
        })
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

impl Storage for S3 {
    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let folder_key = self.key(folder);
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(&folder_key);
        action.with_delimiter("/");
        let mut paths = Vec::new();
        for _ in 0..MAX_PAGES {
            let text = text_of(self.transport.send(&action)?)?;
            let page = ListObjectsV2::parse_response(&text).map_err(|_| unreadable())?;
            let files = page.contents.iter().map(|object| &object.key);
            let folders = page.common_prefixes.iter().map(|common| &common.prefix);
            let names = files.chain(folders).filter_map(|key| key.strip_prefix(&folder_key));
            // Some tools store an object for the folder itself.
            let names = names.filter(|name| !name.is_empty());
            paths.extend(names.map(|name| format!("{folder}{name}")));
            match page.next_continuation_token {
                Some(token) => action.with_continuation_token(token),
                None => return Ok(paths),
            }
        }
        Err(io::Error::other(format!("the listing has more than {MAX_PAGES} pages")))
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>> {
        let key = self.key(path);
        let action = self.bucket.get_object(Some(&self.credentials), &key);
        let response = self.transport.send(&action)?;
        Ok(Box::new(response.into_body().into_reader()))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>> {
        Ok(Box::new(Object::new(self, self.key(path))))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        let key = self.key(path);
        let action = self.bucket.delete_object(Some(&self.credentials), &key);
        match self.transport.send(&action) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn unreadable() -> io::Error {
    io::Error::other("the server's answer isn't one of S3")
}
