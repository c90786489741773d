//! Reads the S3 endpoint and region from the standard AWS environment variables, or from a profile.

use std::env;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rusty_s3::{Bucket, Credentials, UrlStyle};

use super::profile::ProfileSettings;
use crate::error::CliError;

/// The signing region that most servers without regions expect.
const DEFAULT_REGION: &str = "us-east-1";

pub(super) type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Reads and trims a variable, and treats an empty value as unset. Kubernetes Secrets often end
/// with a newline, and systemd environment files contain empty values.
pub(super) fn env_var(name: &str) -> Option<String> {
    let value = env::var(name).ok()?.trim().to_owned();
    (!value.is_empty()).then_some(value)
}

pub(super) fn resolve_bucket(
    name: &str,
    get_env: EnvLookup<'_>,
    profile: &ProfileSettings,
) -> Result<Bucket, CliError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_allowed) {
        // Don't echo the name, since it may contain a password.
        return Err(CliError::usage("the name of a bucket must follow s3://"));
    }
    let region = get_env("AWS_REGION").or_else(|| get_env("AWS_DEFAULT_REGION"));
    let region = region.or_else(|| profile.get("region").cloned());
    let endpoint = get_env("AWS_ENDPOINT_URL_S3").or_else(|| get_env("AWS_ENDPOINT_URL"));
    let endpoint = endpoint.or_else(|| profile.get("endpoint_url").cloned());
    let style = url_style(name, endpoint.is_some(), get_env)?;
    let default_endpoint = region.as_deref().map(aws_endpoint);
    let endpoint = endpoint.or(default_endpoint).ok_or_else(|| {
        CliError::usage("no S3 endpoint is configured for the bucket")
            .hint("set AWS_REGION for AWS, or AWS_ENDPOINT_URL for another server")
    })?;
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let url = endpoint.parse().map_err(invalid_endpoint_error)?;
    Bucket::new(url, style, name.to_owned(), region).map_err(invalid_endpoint_error)
}

fn url_style(
    bucket_name: &str,
    has_endpoint: bool,
    get_env: EnvLookup<'_>,
) -> Result<UrlStyle, CliError> {
    match get_env("AWS_S3_ADDRESSING_STYLE").as_deref().unwrap_or("auto") {
        "path" => Ok(UrlStyle::Path),
        // A private server rarely has a DNS name per bucket, and the AWS certificates don't cover
        // bucket names with dots.
        "auto" if has_endpoint || bucket_name.contains('.') => Ok(UrlStyle::Path),
        "auto" | "virtual" => Ok(UrlStyle::VirtualHost),
        _ => Err(CliError::usage("AWS_S3_ADDRESSING_STYLE must be auto, path or virtual")),
    }
}

fn aws_endpoint(region: &str) -> String {
    let domain = match region.split_once('-') {
        Some(("cn", _)) => "amazonaws.com.cn",
        Some(("eusc", _)) => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    format!("https://s3.{region}.{domain}")
}

fn invalid_endpoint_error(error: impl std::error::Error) -> CliError {
    CliError::usage(format!("the bucket has no valid address: {error}"))
        .hint("AWS_ENDPOINT_URL has the form https://HOST:PORT, and AWS_REGION eu-central-1")
}

/// Normalizes the key prefix, so that it is either empty or ends with a slash.
pub(super) fn normalize_prefix(text: &str) -> Result<String, CliError> {
    let segments = text.split('/').filter(|segment| !segment.is_empty());
    // These segments would be resolved in a URL, but not in a listing.
    if segments.clone().any(|segment| matches!(segment, "." | "..")) {
        return Err(CliError::usage("the prefix in a bucket can't contain the segments . and .."));
    }
    Ok(segments.flat_map(|segment| [segment, "/"]).collect())
}

pub(super) fn new_credentials(
    key_id: String,
    secret: String,
    token: Option<String>,
) -> Credentials {
    match token {
        Some(token) => Credentials::new_with_token(key_id, secret, token),
        None => Credentials::new(key_id, secret),
    }
}

/// Loads the system's root certificates and the certificates in `AWS_CA_BUNDLE`.
pub(super) fn load_trusted_certificates(
    get_env: EnvLookup<'_>,
) -> Result<Vec<CertificateDer<'static>>, CliError> {
    let mut trusted_certs = rustls_native_certs::load_native_certs().certs;
    let Some(bundle_path) = get_env("AWS_CA_BUNDLE") else { return Ok(trusted_certs) };
    let bundle = rustls_native_certs::load_certs_from_paths(Some(Path::new(&bundle_path)), None);
    if bundle.certs.is_empty() {
        return Err(CliError::usage(format!("no certificate can be read from {bundle_path}"))
            .details(bundle.errors.first().map(ToString::to_string))
            .hint("set AWS_CA_BUNDLE to a file with certificates in PEM"));
    }
    trusted_certs.extend(bundle.certs);
    Ok(trusted_certs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket_url(bucket_name: &str, setting: &str) -> Option<String> {
        let (var_name, value) = setting.split_once('=').unwrap();
        let result = resolve_bucket(
            bucket_name,
            &|name| (name == var_name).then(|| value.to_owned()),
            &ProfileSettings::new(),
        );
        Some(result.ok()?.base_url().to_string())
    }

    #[test]
    fn aws_endpoint_is_used_only_if_region_is_set() {
        assert_eq!(
            bucket_url("abc", "AWS_REGION=r-1").unwrap(),
            "https://abc.s3.r-1.amazonaws.com/"
        );
        assert_eq!(
            bucket_url("a.c", "AWS_REGION=r-1").unwrap(),
            "https://s3.r-1.amazonaws.com/a.c/"
        );
        assert_eq!(
            bucket_url("abc", "AWS_ENDPOINT_URL=http://[::1]:9").unwrap(),
            "http://[::1]:9/abc/"
        );
        assert_eq!(bucket_url("abc", "AWS_PROFILE=any"), None);
        assert_eq!(bucket_url("abc", "AWS_ENDPOINT_URL=localhost:9"), None);
        assert_eq!(bucket_url("key:secret@abc", "AWS_REGION=r-1"), None);
    }

    #[test]
    fn china_and_the_european_sovereign_cloud_have_their_own_domains() {
        assert_eq!(
            bucket_url("abc", "AWS_REGION=cn-north-1").unwrap(),
            "https://abc.s3.cn-north-1.amazonaws.com.cn/"
        );
        assert_eq!(
            bucket_url("abc", "AWS_REGION=eusc-de-east-1").unwrap(),
            "https://abc.s3.eusc-de-east-1.amazonaws.eu/"
        );
    }

    #[test]
    fn prefix_is_normalized() {
        assert_eq!(normalize_prefix("").unwrap(), "");
        assert_eq!(normalize_prefix("/a//b").unwrap(), "a/b/");
        assert!(normalize_prefix("a/../b").is_err());
    }
}
