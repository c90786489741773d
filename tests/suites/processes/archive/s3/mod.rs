//! Tests of an archive in an S3 bucket, as described in docs/guide/how-to/backup.md.

mod connections;
mod credentials;
pub(super) mod mock;
mod seaweedfs;
mod transfers;

use super::{Archive, put_mebibytes};

const BUCKET: &str = "backups";

/// The archive's key prefix. It contains characters that must be escaped in URLs and XML.
const KEY_PREFIX: &str = "our+cluster&co/";

/// A data size that needs more than one part in a multipart upload.
const MULTIPART_SIZE_MIB: usize = 17;

impl Archive {
    /// Returns an archive at `endpoint`, overriding the host's AWS and proxy settings.
    fn in_bucket(endpoint: &str) -> Archive {
        Archive { target: format!("s3://{BUCKET}/{KEY_PREFIX}"), ..Archive::local() }
            .with_env("AWS_ENDPOINT_URL_S3", endpoint)
            .with_env("AWS_ACCESS_KEY_ID", "test")
            .with_env("AWS_SECRET_ACCESS_KEY", "right")
            .with_env("AWS_SESSION_TOKEN", "")
            .with_env("AWS_CONFIG_FILE", "/dev/null")
            .with_env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")
            .with_env("AWS_PROFILE", "")
            .with_env("AWS_DEFAULT_PROFILE", "")
            .with_env("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "")
            .with_env("AWS_ENDPOINT_URL", "")
            // Without a region, not even a bug can lead to an address of AWS.
            .with_env("AWS_REGION", "")
            .with_env("AWS_DEFAULT_REGION", "")
            .with_env("AWS_S3_ADDRESSING_STYLE", "")
            .with_env("AWS_CA_BUNDLE", "")
            .with_env("NO_PROXY", "*")
    }
}
