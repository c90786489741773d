//! Where the bucket is, and who may use it: the variables that the tools of AWS read.

use std::env;
use std::path::Path;

use rustls::pki_types::CertificateDer;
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
    let style = url_style(name, endpoint.is_some(), variable)?;
    let of_aws = region.as_deref().map(endpoint_of_aws);
    let endpoint = endpoint.or(of_aws).ok_or_else(|| {
        CliError::usage("the server of the bucket is unknown")
            .hint("set AWS_REGION for AWS, or AWS_ENDPOINT_URL for another server")
    })?;
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let url = endpoint.parse().map_err(bad_address)?;
    Bucket::new(url, style, name.to_owned(), region).map_err(bad_address)
}

fn url_style(
    bucket_name: &str,
    has_endpoint: bool,
    variable: Environment<'_>,
) -> Result<UrlStyle, CliError> {
    match variable("AWS_S3_ADDRESSING_STYLE").as_deref().unwrap_or("auto") {
        "path" => Ok(UrlStyle::Path),
        // A private server seldom has a DNS name for each bucket. AWS' certificates cover none with dots.
        "auto" if has_endpoint || bucket_name.contains('.') => Ok(UrlStyle::Path),
        "auto" | "virtual" => Ok(UrlStyle::VirtualHost),
        _ => Err(CliError::usage("AWS_S3_ADDRESSING_STYLE must be auto, path or virtual")),
    }
}

fn endpoint_of_aws(region: &str) -> String {
    let domain = match region.split_once('-') {
        Some(("cn", _)) => "amazonaws.com.cn",
        Some(("eusc", _)) => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    format!("https://s3.{region}.{domain}")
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

/// Those of the system, and those in `AWS_CA_BUNDLE`.
pub(super) fn trusted_certificates(
    variable: Environment<'_>,
) -> Result<Vec<CertificateDer<'static>>, CliError> {
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    let Some(file) = variable("AWS_CA_BUNDLE") else { return Ok(trusted) };
    let bundle = rustls_native_certs::load_certs_from_paths(Some(Path::new(&file)), None);
    if bundle.certs.is_empty() {
        return Err(CliError::usage(format!("no certificate can be read from {file}"))
            .details(bundle.errors.first().map(ToString::to_string))
            .hint("set AWS_CA_BUNDLE to a file with certificates in PEM"));
    }
    trusted.extend(bundle.certs);
    Ok(trusted)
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
    fn china_and_the_european_sovereign_cloud_have_their_own_domains() {
        assert_eq!(
            url("abc", "AWS_REGION=cn-north-1").unwrap(),
            "https://abc.s3.cn-north-1.amazonaws.com.cn/"
        );
        assert_eq!(
            url("abc", "AWS_REGION=eusc-de-east-1").unwrap(),
            "https://abc.s3.eusc-de-east-1.amazonaws.eu/"
        );
    }

    #[test]
    fn a_prefix_has_one_spelling() {
        assert_eq!(prefix("").unwrap(), "");
        assert_eq!(prefix("/a//b").unwrap(), "a/b/");
        assert!(prefix("a/../b").is_err());
    }
}
