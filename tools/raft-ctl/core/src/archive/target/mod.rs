//! The storage backends of an archive: a local directory or an S3 bucket.

mod directory;
mod owner;
mod s3;

use std::path::Path;
use std::sync::Arc;

use raft_archive::{ArchiveTarget, ListedObject, ObjectStore, Upload};
use raft_storage::{FileFormat, RealDisk};

use self::directory::DirectoryStore;
use self::s3::S3Store;
use crate::error::CliError;
use crate::parallel::parallel_map;

/// A TARGET that starts with one of these schemes and a colon is a mistyped URL, not a directory.
const URL_SCHEMES: [&str; 9] = ["s3", "s3a", "gs", "gcs", "b2", "r2", "http", "https", "file"];

/// Creates the backend for the TARGET argument of the command line.
pub(crate) fn open_target(location: &str) -> Result<ArchiveTarget, CliError> {
    let storage: Arc<dyn ObjectStore> = match location.strip_prefix("s3://") {
        Some(bucket_and_prefix) => Arc::new(S3Store::new(bucket_and_prefix)?),
        None if is_path(location) => {
            reject_file(Path::new(location))?;
            Arc::new(DirectoryStore::new(location.into()))
        }
        None => {
            return Err(CliError::usage("TARGET must be a directory, or s3://BUCKET/PREFIX").hint(
                "set the server address in AWS_ENDPOINT_URL; write ./ before a directory whose \
                 name looks like a URL",
            ));
        }
    };
    Ok(ArchiveTarget::new(location, storage, |count, job| {
        parallel_map(0..count, job);
    }))
}

/// Names the format of a file that was given in place of an archive's directory.
fn reject_file(path: &Path) -> Result<(), CliError> {
    let format = path.is_file().then(|| FileFormat::of_file(&RealDisk, path)).flatten();
    let Some(format) = format else { return Ok(()) };
    let message = format!("{} isn't the directory of an archive: it is {format}", path.display());
    Err(CliError::usage(message).hint(format.advice()))
}

fn is_path(location: &str) -> bool {
    let location = location.trim().to_lowercase();
    let has_scheme = |scheme: &str| {
        location
            .strip_prefix(scheme)
            .is_some_and(|rest| rest.starts_with(':') || rest.starts_with("//"))
    };
    !location.is_empty() && !location.contains("://") && !URL_SCHEMES.into_iter().any(has_scheme)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_url_is_not_treated_as_a_directory() {
        for location in
            ["s3:/bucket", "s3:bucket", "s3//bucket", "S3://bucket", " gs:/b", "ftp://b", ""]
        {
            assert!(!is_path(location), "{location}");
        }
        for location in ["./s3:/bucket", "s3/archive", "backup-14:05", "/var/backups"] {
            assert!(is_path(location), "{location}");
        }
    }
}
