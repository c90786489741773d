//! An archive in a bucket of S3. [`failure`] says what the kinds of its errors mean.

mod client;
mod download;
mod failure;
mod listing;
mod request;
mod retry;
mod settings;
mod tls;
mod trust;
mod upload;
mod xml;

use std::io::{self, Read};
use std::sync::Arc;

use rusty_s3::Method;

use self::client::Client;
use self::download::Download;
use self::request::Request;
use self::upload::Object;
use super::{Storage, Upload};
use crate::error::CliError;

pub(super) struct S3 {
    client: Arc<Client>,
    /// Empty, or with a slash at its end.
    prefix: String,
}

impl S3 {
    /// Takes the server and the credentials from the environment.
    pub(super) fn new(bucket_and_prefix: &str) -> Result<S3, CliError> {
        let (name, prefix) = bucket_and_prefix.split_once('/').unwrap_or((bucket_and_prefix, ""));
        let bucket = settings::bucket(name, &settings::variable)?;
        let prefix = settings::prefix(prefix)?;
        let credentials = settings::credentials(&settings::variable)?;
        let trusted = settings::trusted_certificates(&settings::variable)?;
        let client = Client::new(bucket, credentials, trust::tls_config(trusted));
        Ok(S3 { client: Arc::new(client), prefix })
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

impl Storage for S3 {
    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let folder_key = self.key(folder);
        let keys = listing::keys(&self.client, &folder_key)?;
        let names = keys.iter().filter_map(|key| key.strip_prefix(&folder_key));
        // Some tools store an object for the folder itself.
        let names = names.filter(|name| !name.is_empty());
        Ok(names.map(|name| format!("{folder}{name}")).collect())
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(Download::start(self.client.clone(), self.key(path))?))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>> {
        Ok(Box::new(Object::new(&self.client, self.key(path))))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        match self.client.execute(&Request::new(Method::Delete, &self.key(path))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
