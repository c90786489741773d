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

pub(super) fn check_bucket_name(name: &str) -> Result<(), CliError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_allowed) {
        // Don't echo the name, since it may contain a password.
        return Err(CliError::usage("the name of a bucket must follow s3://"));
    }
    Ok(())
}

pub(super) fn resolve_bucket(
    name: &str,
    get_env: EnvLookup<'_>,
    profile: &ProfileSettings,
) -> Result<Bucket, CliError> {
    let region = get_env("AWS_REGION").or_else(|| get_env("AWS_DEFAULT_REGION"));
    let region = region.or_else(|| profile.get("region"));
    let endpoint = configured_endpoint(get_env, profile).map_err(|cause| {
        CliError::usage(format!("the S3 endpoint is unknown: {cause}"))
            .hint("correct the AWS profile, or set AWS_ENDPOINT_URL; nothing was sent")
    })?;
    let style = url_style(name, endpoint.is_some(), get_env, profile)?;
    let default_endpoint = region.as_deref().map(aws_endpoint);
    let endpoint = endpoint.or(default_endpoint).ok_or_else(|| {
        CliError::usage("no S3 endpoint is configured for the bucket")
            .details(profile.read_error.clone())
            .hint("set AWS_REGION for AWS, or AWS_ENDPOINT_URL for another server")
    })?;
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let url = endpoint.parse().map_err(invalid_endpoint_error)?;
    Bucket::new(url, style, name.to_owned(), region).map_err(invalid_endpoint_error)
}

/// Looks for an endpoint in the order of botocore's `ConfiguredEndpointProvider`. `None` means AWS,
/// so this fails if the profile may have been meant to name another provider.
fn configured_endpoint(
    get_env: EnvLookup<'_>,
    profile: &ProfileSettings,
) -> Result<Option<String>, String> {
    let env_url = get_env("AWS_ENDPOINT_URL_S3").or_else(|| get_env("AWS_ENDPOINT_URL"));
    // Unlike in botocore, a profile can't overrule the environment: there is no --endpoint-url.
    let is_ignored = get_env("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS")
        .or_else(|| profile.get("ignore_configured_endpoint_urls").filter(|_| env_url.is_none()));
    if is_ignored.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Ok(None);
    }
    if env_url.is_some() {
        return Ok(env_url);
    }
    if let (Some(name), None) = (profile.get("services"), &profile.services) {
        return Err(format!("the config file has no section [services {}]", name.escape_debug()));
    }
    let in_services = |name: &str| profile.services.as_ref()?.get(name).cloned();
    if let Some(url) = in_services("s3.endpoint_url").or_else(|| profile.get("endpoint_url")) {
        return Ok(Some(url));
    }
    // botocore ignores these, and sends the requests to AWS.
    let mut names = profile.config.keys().chain(profile.credentials.keys());
    if in_services("endpoint_url").is_some() {
        Err("in a section [services], endpoint_url must be indented below `s3 =`".to_owned())
    } else if names.any(|name| name.ends_with(".endpoint_url")) {
        Err("in a profile, endpoint_url must not be indented below another setting".to_owned())
    } else {
        profile.incomplete_reason.clone().map_or(Ok(None), Err)
    }
}

fn url_style(
    bucket_name: &str,
    has_endpoint: bool,
    get_env: EnvLookup<'_>,
    profile: &ProfileSettings,
) -> Result<UrlStyle, CliError> {
    let style = get_env("AWS_S3_ADDRESSING_STYLE").or_else(|| profile.get("s3.addressing_style"));
    match style.as_deref().unwrap_or("auto") {
        "path" => Ok(UrlStyle::Path),
        // A private server rarely has a DNS name per bucket, and the AWS certificates don't cover
        // bucket names with dots.
        "auto" if has_endpoint || bucket_name.contains('.') => Ok(UrlStyle::Path),
        "auto" | "virtual" => Ok(UrlStyle::VirtualHost),
        _ => Err(CliError::usage(
            "AWS_S3_ADDRESSING_STYLE, or the profile's addressing_style, must be auto, path or \
             virtual",
        )),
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

/// Loads the system's root certificates and those in `AWS_CA_BUNDLE` or `ca_bundle`.
pub(super) fn load_trusted_certificates(
    get_env: EnvLookup<'_>,
    profile: &ProfileSettings,
) -> Result<Vec<CertificateDer<'static>>, CliError> {
    let mut trusted_certs = rustls_native_certs::load_native_certs().certs;
    let bundle_path = get_env("AWS_CA_BUNDLE").or_else(|| profile.get("ca_bundle"));
    let Some(bundle_path) = bundle_path else { return Ok(trusted_certs) };
    let bundle = rustls_native_certs::load_certs_from_paths(Some(Path::new(&bundle_path)), None);
    if bundle.certs.is_empty() && get_env("AWS_CA_BUNDLE").is_none() {
        // The profile is shared with other programs, and this endpoint may not need the bundle.
        let note =
            format!("warning: no certificate can be read from the ca_bundle {bundle_path:?}");
        crate::output::print_note(&note);
    } else if bundle.certs.is_empty() {
        return Err(CliError::usage(format!("no certificate can be read from {bundle_path}"))
            .details(bundle.errors.first().map(ToString::to_string))
            .hint("set AWS_CA_BUNDLE to a file with certificates in PEM"));
    }
    trusted_certs.extend(bundle.certs);
    Ok(trusted_certs)
}

#[cfg(test)]
mod tests {
    use super::super::profile::Profile;
    use super::*;

    fn bucket_url(bucket_name: &str, setting: &str) -> Option<String> {
        let (var_name, value) = setting.split_once('=').unwrap();
        let result = resolve_bucket(
            bucket_name,
            &|name| (name == var_name).then(|| value.to_owned()),
            &ProfileSettings::default(),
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
        assert!(check_bucket_name("key:secret@abc").is_err());
    }

    /// Resolves the bucket `b` with this `~/.aws/config`, and returns its URL or the error.
    fn resolve_with_config(config: &str, variables: &[(&str, &str)]) -> String {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        std::fs::write(home.path().join(".aws/config"), config).unwrap();
        let defaults = [("HOME", home.path().to_str().unwrap()), ("AWS_REGION", "r-1")];
        let get_env = |name: &str| {
            let variable = variables.iter().chain(&defaults).find(|(other, _)| *other == name);
            variable.map(|(_, value)| (*value).to_owned())
        };
        match resolve_bucket("b", &get_env, &Profile::from_env(&get_env).read()) {
            Ok(bucket) => bucket.base_url().to_string(),
            Err(error) => error.message().to_owned(),
        }
    }

    const AWS_URL: &str = "https://b.s3.r-1.amazonaws.com/";

    #[test]
    fn endpoint_is_chosen_as_by_the_aws_cli() {
        let config = "[default]\nendpoint_url = http://default\n\
            [profile both]\nendpoint_url = http://profile\nservices = s\n\
            [profile \"other service\"]\nendpoint_url: http://profile\nservices = sts\n\
            [profile hosts]\nendpoint_url = http://profile\ns3 =\n  addressing_style = virtual\n\
            [profile ignoring]\nservices = s\nignore_configured_endpoint_urls = True\n\
            [services sts]\nsts =\n  endpoint_url = http://sts\n\
            [services s]\ns3 =\n  endpoint_url = http://service\n\
            sts =\n  endpoint_url = http://sts";
        let profile = |name| ("AWS_PROFILE", name);
        let global = ("AWS_ENDPOINT_URL", "http://global");
        for (variables, expected) in [
            (&[][..], "http://default/b/"),
            (&[("AWS_CONFIG_FILE", "~/.aws/config")], "http://default/b/"),
            (&[profile("both")], "http://service/b/"),
            (&[profile("other service")], "http://profile/b/"),
            (&[profile("hosts")], "http://b.profile/"),
            (&[profile("hosts"), ("AWS_DEFAULT_PROFILE", "both")], "http://b.profile/"),
            (&[("AWS_DEFAULT_PROFILE", "both")], "http://service/b/"),
            (&[profile("both"), global], "http://global/b/"),
            (&[profile("missing"), global], "http://global/b/"),
            (&[global, ("AWS_ENDPOINT_URL_S3", "http://s3")], "http://s3/b/"),
            (&[profile("ignoring")], AWS_URL),
            (&[profile("ignoring"), global], "http://global/b/"),
            (&[global, ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")], AWS_URL),
            (
                &[profile("ignoring"), ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "false")],
                "http://service/b/",
            ),
        ] {
            assert_eq!(resolve_with_config(config, variables), expected, "{variables:?}");
        }
    }

    #[test]
    fn region_is_chosen_as_by_the_aws_cli() {
        let mut profile = ProfileSettings::default();
        profile.config.insert("region".to_owned(), "profile".to_owned());
        for (variables, expected) in [
            (&["AWS_DEFAULT_REGION", "AWS_REGION"][..], "aws-region"),
            (&["AWS_DEFAULT_REGION"], "aws-default-region"),
            (&[], "profile"),
        ] {
            let get_env = |name: &str| {
                variables.contains(&name).then(|| name.to_lowercase().replace('_', "-"))
            };
            assert_eq!(resolve_bucket("b", &get_env, &profile).unwrap().region(), expected);
        }
    }

    #[test]
    fn unreadable_bundle_is_an_error_only_in_the_environment() {
        let mut profile = ProfileSettings::default();
        profile.config.insert("ca_bundle".to_owned(), "/dev/null".to_owned());
        assert!(load_trusted_certificates(&|_| None, &profile).is_ok());
        assert!(load_trusted_certificates(&|_| Some("/dev/null".to_owned()), &profile).is_err());
    }

    #[test]
    fn broken_profile_does_not_lead_to_aws() {
        for (config, variables, expected) in [
            ("[default]\nservices = s", &[][..], "no section [services s]"),
            (
                "[default]\nservices = s\n[services s]\ns3 =\nendpoint_url = x",
                &[],
                "must be indented",
            ),
            ("[default]\ns3 =\n  endpoint_url = x", &[], "must not be indented"),
            ("[backup]\nendpoint_url = x", &[("AWS_PROFILE", "backup")], "backup doesn't exist"),
            ("", &[("AWS_CONFIG_FILE", "~/.aws")], "can't be read"),
            ("", &[], AWS_URL),
            // As for a service that is denied its home directory.
            ("", &[("HOME", "/dev/null")], AWS_URL),
        ] {
            let result = resolve_with_config(config, variables);
            assert!(result.contains(expected), "{config}: {result}");
        }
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
