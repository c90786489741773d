//! The address, credentials and TLS settings of the server that an import reads.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use raft_ctl_args::ImportArgs;
use raft_ctl_core::error::CliError;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

const PASSWORD_ENV_VAR: &str = "RAFT_FROM_PASSWORD";

/// The maximum number of bytes read from a password file.
const MAX_PASSWORD_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoreKind {
    Redis,
    Etcd,
}

impl StoreKind {
    fn default_port(self) -> u16 {
        match self {
            StoreKind::Redis => 6379,
            StoreKind::Etcd => 2379,
        }
    }
}

/// The part of a URL before `://`.
#[derive(Clone, Copy)]
struct UrlScheme {
    name: &'static str,
    store: StoreKind,
    has_tls: bool,
}

const SCHEMES: [UrlScheme; 4] = [
    UrlScheme { name: "redis", store: StoreKind::Redis, has_tls: false },
    UrlScheme { name: "rediss", store: StoreKind::Redis, has_tls: true },
    UrlScheme { name: "etcd", store: StoreKind::Etcd, has_tls: false },
    UrlScheme { name: "etcds", store: StoreKind::Etcd, has_tls: true },
];

/// A Redis or etcd server. To keep the password out of messages, it doesn't implement `Debug`, and
/// `Display` omits the credentials.
#[derive(Clone)]
pub(crate) struct RemoteServer {
    pub(crate) store: StoreKind,
    /// Without the brackets of an IPv6 address.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The URL's path, without the leading slash.
    pub(crate) path: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// The settings for TLS, and the name that the server's certificate must have.
    pub(crate) tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
}

impl RemoteServer {
    /// Returns the server that the arguments specify, or `None` if they specify a file.
    pub(crate) fn from_args(args: &ImportArgs) -> Result<Option<RemoteServer>, CliError> {
        let input = args.input().to_string_lossy();
        let Some((scheme, rest)) = input.split_once("://") else { return Ok(None) };
        if args.input().exists() {
            return Ok(None);
        }
        let (mut remote, scheme) = parse_url(scheme, rest).map_err(|reason| {
            CliError::usage(format!("the URL {reason}")).hint(
                "write redis://HOST:PORT or etcd://HOST:PORT, with rediss:// or etcds:// for TLS; \
                 for Consul, import the output of `consul kv export`",
            )
        })?;
        // The file overrides the URL, and the URL overrides the environment.
        if let Some(file) = &args.from_password_file {
            // The password may have been given in place of the path, so that isn't quoted.
            let password = read_password(file)
                .map_err(|error| CliError::local_io("--from-password-file can't be read", error))?;
            remote.password = Some(password);
        } else if remote.password.is_none() {
            remote.password = std::env::var(PASSWORD_ENV_VAR).ok().and_then(non_empty);
        }
        if scheme.has_tls || args.from_ca.is_some() || args.from_cert.is_some() {
            let server_name = ServerName::try_from(remote.host.clone())
                .map_err(|_| CliError::usage("the URL's host isn't a valid TLS server name"))?;
            remote.tls = Some((Arc::new(tls_config(args)?), server_name));
        }
        Ok(Some(remote))
    }

    /// `HOST:PORT`, with brackets around an IPv6 address.
    pub(crate) fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Display for RemoteServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let store = if self.store == StoreKind::Redis { "Redis" } else { "etcd" };
        write!(f, "{store} at {}", self.address())
    }
}

/// Parses `SCHEME://[USER[:PASSWORD]@]HOST[:PORT][/PATH]`; `rest` is what follows the two slashes.
///
/// An error completes the sentence "the URL ...". It quotes nothing, since any part might be a password.
fn parse_url(scheme: &str, rest: &str) -> Result<(RemoteServer, UrlScheme), &'static str> {
    let scheme = SCHEMES.into_iter().find(|candidate| candidate.name.eq_ignore_ascii_case(scheme));
    let scheme = scheme.ok_or("has an unknown scheme")?;
    // The credentials end at the last @, so a password may contain unescaped @ and /.
    let (userinfo, location) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
    let (address, path) = location.split_once('/').unwrap_or((location, ""));
    let (host, port) = parse_address(address)?;
    let remote = RemoteServer {
        store: scheme.store,
        host: host.to_owned(),
        port: port.unwrap_or(scheme.store.default_port()),
        path: path.to_owned(),
        user: decode_credential(user)?,
        password: decode_credential(password)?,
        tls: None,
    };
    Ok((remote, scheme))
}

/// Splits `HOST[:PORT]`.
fn parse_address(address: &str) -> Result<(&str, Option<u16>), &'static str> {
    if address.contains(',') {
        return Err("has several hosts, but one member is enough");
    }
    let (host, port) = match address.rsplit_once(':') {
        // The colons of "[::1]" belong to the host.
        Some((host, port)) if !address.ends_with(']') => {
            (host, Some(port.parse().map_err(|_| "has an invalid port")?))
        }
        _ => (address, None),
    };
    let unbracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let host = unbracketed.unwrap_or(host);
    let is_allowed = |ch: char| ch.is_ascii_alphanumeric() || "-._:".contains(ch);
    if host.is_empty() || !host.chars().all(is_allowed) {
        return Err("has no valid host");
    }
    Ok((host, port))
}

/// Decodes the percent escapes of a user or password.
fn decode_credential(text: &str) -> Result<Option<String>, &'static str> {
    let decoded = percent_decode_str(text).decode_utf8();
    let decoded = decoded.map_err(|_| "has a login that isn't UTF-8")?;
    Ok(non_empty(decoded.into_owned()))
}

fn non_empty(text: String) -> Option<String> {
    if text.is_empty() { None } else { Some(text) }
}

fn read_password(file: &Path) -> io::Result<String> {
    let text = io::read_to_string(File::open(file)?.take(MAX_PASSWORD_BYTES))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange, as for the nodes")]
fn tls_config(args: &ImportArgs) -> Result<ClientConfig, CliError> {
    let ca_certificates = match &args.from_ca {
        Some(file) => read_certificates(file)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca_certificates);
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots);
    let (Some(certificate_file), Some(key_file)) = (&args.from_cert, &args.from_key) else {
        return Ok(builder.with_no_client_auth());
    };
    let key =
        PrivateKeyDer::from_pem_file(key_file).map_err(|error| tls_file_error(key_file, error))?;
    let chain = read_certificates(certificate_file)?;
    builder.with_client_auth_cert(chain, key).map_err(|error| tls_file_error(key_file, error))
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, CliError> {
    let sections =
        CertificateDer::pem_file_iter(file).map_err(|error| tls_file_error(file, error))?;
    let certificates: Vec<_> =
        sections.collect::<Result<_, _>>().map_err(|error| tls_file_error(file, error))?;
    if certificates.is_empty() {
        return Err(tls_file_error(file, "it has no certificate in PEM"));
    }
    Ok(certificates)
}

fn tls_file_error(file: &Path, reason: impl fmt::Display) -> CliError {
    CliError::usage(format!("{} can't be used: {reason}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_parsed_and_displayed_without_credentials() {
        let (remote, scheme) = parse_url("etcds", "ann:p@ss/w%3Ard@[::1]:7/x").unwrap();
        assert_eq!(remote.user.as_deref(), Some("ann"));
        assert_eq!(remote.password.as_deref(), Some("p@ss/w:rd"));
        assert_eq!(remote.to_string(), "etcd at [::1]:7");
        assert_eq!(remote.path, "x");
        assert!(scheme.has_tls);
        let (remote, _) = parse_url("redis", ":secret@cache").unwrap();
        assert_eq!((remote.user, &*remote.host, remote.port), (None, "cache", 6379));
        for invalid_url in ["", "a:1,b:2", "ann:secret", "a:70000", "a b", "%ff@a"] {
            assert!(parse_url("etcd", invalid_url).is_err(), "{invalid_url}");
        }
    }
}
