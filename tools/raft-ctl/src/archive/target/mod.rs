//! Where an archive is kept: in a directory, or in a bucket of S3.

mod directory;
mod s3;

use std::fmt;
use std::io::{self, Read, Write};

use self::directory::Directory;
use self::s3::S3;
use super::name::Name;
use crate::codes::Code;
use crate::error::CliError;

pub(crate) struct Target {
    /// As the command line names it.
    place: String,
    pub(super) storage: Box<dyn Storage>,
}

/// Files by their paths within the archive. The path of a folder ends with a slash.
pub(super) trait Storage: Send + Sync {
    /// The files and folders directly within a folder, in any order. A missing folder has none.
    fn list(&self, folder: &str) -> io::Result<Vec<String>>;

    /// Fails with `NotFound` only if the file is missing.
    fn open(&self, path: &str) -> io::Result<Box<dyn Read>>;

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>>;

    /// Succeeds if the file is missing already.
    fn delete(&self, path: &str) -> io::Result<()>;
}

/// A file that is being written. If it is dropped, it never appears.
pub(super) trait Upload: Write {
    /// Makes it durable, and lets it appear as a whole.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

impl Target {
    pub(crate) fn new(place: &str) -> Result<Target, CliError> {
        let storage: Box<dyn Storage> = match place.split_once("://") {
            Some(("s3", bucket_and_prefix)) => Box::new(S3::new(bucket_and_prefix)?),
            None if !place.is_empty() => Box::new(Directory::new(place.into())),
            _ => {
                return Err(CliError::usage("TARGET must be a directory, or s3://BUCKET/PREFIX")
                    .hint("the address of a server belongs into AWS_ENDPOINT_URL"));
            }
        };
        Ok(Target { place: place.to_owned(), storage })
    }

    /// The paths directly within a folder, sorted.
    pub(crate) fn list(&self, folder: &str) -> Result<Vec<String>, CliError> {
        let listed = self.storage.list(folder);
        let mut paths = listed.map_err(|error| self.error(folder, "listed", &error))?;
        paths.sort_unstable();
        Ok(paths)
    }

    pub(crate) fn delete(&self, name: &Name) -> Result<(), CliError> {
        let path = name.path();
        self.storage.delete(&path).map_err(|error| self.error(&path, "deleted", &error))
    }

    /// `action` is a participle, such as "read".
    pub(super) fn error(&self, path: &str, action: &str, error: &io::Error) -> CliError {
        let place = self.place.trim_end_matches('/');
        let message = format!("{place}/{} can't be {action}: {error}", path.escape_debug());
        CliError::new(Code::TargetFailed, message)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place)
    }
}
