//! Stores an archive in an S3 bucket. The `error` module documents the meaning of each error kind.

mod client;
mod credential_process;
mod credentials;
mod download;
mod error;
mod listing;
mod profile;
mod request;
mod retry;
mod settings;
mod tls;
mod upload;
mod verifier;
mod xml;

use std::io::{self, Read};
use std::sync::Arc;

use rusty_s3::Method;

use self::client::S3Client;
use self::credentials::CredentialProvider;
use self::download::Download;
use self::profile::Profile;
use self::request::S3Request;
use self::upload::ObjectUpload;
use super::{ListedObject, ObjectStore, Upload};
use crate::error::CliError;

pub(super) struct S3Store {
    client: Arc<S3Client>,
    /// The key prefix. It is either empty or ends with a slash.
    prefix: String,
}

impl S3Store {
    /// Reads the endpoint and the credentials from the environment, or else from a profile.
    pub(super) fn new(bucket_and_prefix: &str) -> Result<S3Store, CliError> {
        let (bucket_name, prefix) =
            bucket_and_prefix.split_once('/').unwrap_or((bucket_and_prefix, ""));
        settings::check_bucket_name(bucket_name)?;
        let prefix = settings::normalize_prefix(prefix)?;
        let credentials = CredentialProvider::from_env(&settings::env_var)?;
        // The profile's other settings apply even if the keys come from the environment.
        let profile = Profile::from_env(&settings::env_var).read();
        let bucket = settings::resolve_bucket(bucket_name, &settings::env_var, &profile)?;
        let trusted_certs = settings::load_trusted_certificates(&settings::env_var, &profile)?;
        let client = S3Client::new(bucket, credentials, verifier::tls_config(trusted_certs));
        Ok(S3Store { client: Arc::new(client), prefix })
    }

    fn object_key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

impl ObjectStore for S3Store {
    fn list(&self, dir: &str) -> io::Result<Vec<ListedObject>> {
        let dir_key = self.object_key(dir);
        let keys = listing::list_keys(&self.client, &dir_key)?;
        let to_relative = |ListedObject { path: key, bytes }| {
            // Some tools store a marker object for the directory itself.
            let name = key.strip_prefix(&dir_key).filter(|name| !name.is_empty())?;
            Some(ListedObject { path: format!("{dir}{name}"), bytes })
        };
        Ok(keys.into_iter().filter_map(to_relative).collect())
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(Download::start(self.client.clone(), self.object_key(path))?))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>> {
        Ok(Box::new(ObjectUpload::new(&self.client, self.object_key(path))))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        match self.client.execute(&S3Request::new(Method::Delete, &self.object_key(path))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
