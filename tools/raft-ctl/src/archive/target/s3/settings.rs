//! Where the bucket is, and who may use it: the variables that the tools of AWS read.

use std::env;

use rusty_s3::{Bucket, Credentials, UrlStyle};

use crate::error::CliError;

/// What most servers without regions expect in a signature.
const DEFAULT_REGION: &str = "us-east-1";

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A Secret of Kubernetes often ends with a line break, and a file for systemd has empty values.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = env::var(name).ok()?.trim().to_owned();
    (!value.is_empty()).then_some(value)
}

pub(super) fn bucket(name: &str, variable: Environment<'_>) -> Result<Bucket, CliError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_allowed) {
        // The message leaves the text out, since it may have a password.
        return Err(CliError::usage("the name of a bucket must follow s3://"));
    }
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    let endpoint = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
    // The certificates of AWS don't cover a bucket with dots as a part of the host's name.
    let is_in_path = endpoint.is_some() || name.contains('.');
    let style = if is_in_path { UrlStyle::Path } else { UrlStyle::VirtualHost };
    let of_aws = region.as_ref().map(|region| format!("https://s3.{region}.amazonaws.com"));
    let endpoint = endpoint.or(of_aws).ok_or_else(|| {
        CliError::usage("the server of the bucket is unknown")
            .hint("set AWS_REGION for AWS, or AWS_ENDPOINT_URL for another server")
    })?;
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let url = endpoint.parse().map_err(bad_address)?;
    Bucket::new(url, style, name.to_owned(), region).map_err(bad_address)
}

fn bad_address(error: impl std::error::Error) -> CliError {
    CliError::usage(format!("the bucket has no valid address: {error}"))
        .hint("AWS_ENDPOINT_URL has the form https://HOST:PORT, and AWS_REGION eu-central-1")
}

/// The start of all keys: empty, or with a slash at its end.
pub(super) fn prefix(text: &str) -> Result<String, CliError> {
    let folders = text.split('/').filter(|folder| !folder.is_empty());
    // A URL would resolve these, and a listing wouldn't.
    if folders.clone().any(|folder| matches!(folder, "." | "..")) {
        return Err(CliError::usage("the prefix in a bucket can't have the parts . and .."));
    }
    Ok(folders.flat_map(|folder| [folder, "/"]).collect())
}

pub(super) fn credentials(variable: Environment<'_>) -> Result<Credentials, CliError> {
    let pair = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"));
    let (key, secret) = pair.ok_or_else(|| {
        CliError::usage("there are no credentials for the bucket")
            .hint("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    })?;
    Ok(match variable("AWS_SESSION_TOKEN") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(bucket_name: &str, setting: &str) -> Option<String> {
        let (set, value) = setting.split_once('=').unwrap();
        let found = bucket(bucket_name, &|name| (name == set).then(|| value.to_owned()));
        Some(found.ok()?.base_url().to_string())
    }

    #[test]
    fn a_bucket_is_at_aws_only_if_a_region_says_so() {
        assert_eq!(url("abc", "AWS_REGION=r-1").unwrap(), "https://abc.s3.r-1.amazonaws.com/");
        assert_eq!(url("a.c", "AWS_REGION=r-1").unwrap(), "https://s3.r-1.amazonaws.com/a.c/");
        assert_eq!(url("abc", "AWS_ENDPOINT_URL=http://[::1]:9").unwrap(), "http://[::1]:9/abc/");
        assert_eq!(url("abc", "AWS_PROFILE=any"), None);
        assert_eq!(url("abc", "AWS_ENDPOINT_URL=localhost:9"), None);
        assert_eq!(url("key:secret@abc", "AWS_REGION=r-1"), None);
    }

    #[test]
    fn a_prefix_has_one_spelling() {
        assert_eq!(prefix("").unwrap(), "");
        assert_eq!(prefix("/a//b").unwrap(), "a/b/");
        assert!(prefix("a/../b").is_err());
    }
}
