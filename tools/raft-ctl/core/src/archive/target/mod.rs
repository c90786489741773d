//! Where an archive is kept: in a directory, or in a bucket of S3.

mod directory;
mod s3;

use std::sync::Arc;

use raft_archive::{Storage, Target, Upload};

use self::directory::Directory;
use self::s3::S3;
use crate::error::CliError;
use crate::parallel::in_parallel;

/// A TARGET that begins with one of these and a colon is a mistyped URL, not a directory.
const SCHEMES: [&str; 9] = ["s3", "s3a", "gs", "gcs", "b2", "r2", "http", "https", "file"];

/// `place` is the TARGET of the command line.
pub(crate) fn target_at(place: &str) -> Result<Target, CliError> {
    let storage: Arc<dyn Storage> = match place.strip_prefix("s3://") {
        Some(bucket_and_prefix) => Arc::new(S3::new(bucket_and_prefix)?),
        None if is_path(place) => Arc::new(Directory::new(place.into())),
        None => {
            return Err(CliError::usage("TARGET must be a directory, or s3://BUCKET/PREFIX").hint(
                "the address of a server belongs into AWS_ENDPOINT_URL; write ./ before a directory \
                 whose name looks like a URL",
            ));
        }
    };
    Ok(Target::new(place, storage, |count, job| {
        in_parallel(0..count, job);
    }))
}

fn is_path(place: &str) -> bool {
    let place = place.trim().to_lowercase();
    let is_url = |scheme: &str| {
        place
            .strip_prefix(scheme)
            .is_some_and(|rest| rest.starts_with(':') || rest.starts_with("//"))
    };
    !place.is_empty() && !place.contains("://") && !SCHEMES.into_iter().any(is_url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_is_no_directory() {
        for place in
            ["s3:/bucket", "s3:bucket", "s3//bucket", "S3://bucket", " gs:/b", "ftp://b", ""]
        {
            assert!(!is_path(place), "{place}");
        }
        for place in ["./s3:/bucket", "s3/archive", "backup-14:05", "/var/backups"] {
            assert!(is_path(place), "{place}");
        }
    }
}
