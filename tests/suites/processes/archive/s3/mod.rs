//! An archive in a bucket, as docs/object-stores.md describes it.

mod connections;
pub(super) mod mock;
mod seaweedfs;
mod transfers;

use super::{Archive, put_mebibytes};

const BUCKET: &str = "backups";

/// URLs and XML must escape some of its characters.
const PREFIX: &str = "our+cluster&co/";

/// More than one part of an upload.
const TWO_PARTS_MEBIBYTES: usize = 17;

impl Archive {
    fn in_bucket(endpoint: &str) -> Archive {
        Archive { target: format!("s3://{BUCKET}/{PREFIX}"), ..Archive::local() }
            .with_env("AWS_ENDPOINT_URL_S3", endpoint)
            .with_env("AWS_ACCESS_KEY_ID", "test")
            .with_env("AWS_SECRET_ACCESS_KEY", "right")
            .with_env("AWS_SESSION_TOKEN", "")
            .with_env("AWS_S3_ADDRESSING_STYLE", "")
            .with_env("AWS_CA_BUNDLE", "")
            .with_env("NO_PROXY", "*")
    }
}
