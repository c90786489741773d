//! The server that an import reads: its address, the login, and TLS.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

use crate::cli::ImportArgs;
use crate::error::CliError;

const PASSWORD_VARIABLE: &str = "RAFT_FROM_PASSWORD";

/// How much of a file with a password is read.
const MAX_PASSWORD_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Store {
    Redis,
    Etcd,
}

/// Each scheme with its store, whether it has TLS, and the usual port.
const SCHEMES: [(&str, Store, bool, u16); 4] = [
    ("redis", Store::Redis, false, 6379),
    ("rediss", Store::Redis, true, 6379),
    ("etcd", Store::Etcd, false, 2379),
    ("etcds", Store::Etcd, true, 2379),
];

/// It has no `Debug`, and `Display` leaves out the login.
#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) store: Store,
    /// Without the brackets of an IPv6 address.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// What follows the slash after the port.
    pub(crate) path: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
}

impl Remote {
    /// The server that the options name; `None` if they name a file.
    pub(crate) fn of(args: &ImportArgs) -> Result<Option<Remote>, CliError> {
        let input = args.input().to_string_lossy();
        let url = input.split_once("://").filter(|_| !args.input().exists());
        let Some((scheme, rest)) = url else { return Ok(None) };
        let (mut remote, is_secure) = parse(scheme, rest).map_err(|why| {
            CliError::usage(format!("the URL {why}")).hint(
                "write redis://HOST:PORT or etcd://HOST:PORT, with rediss:// or etcds:// for TLS; \
                 for Consul, import the output of `consul kv export`",
            )
        })?;
        if let Some(file) = &args.from_password_file {
            remote.password =
                Some(password_in(file).map_err(|it| CliError::file(file, "read", &it))?);
        } else if remote.password.is_none() {
            remote.password = std::env::var(PASSWORD_VARIABLE).ok().filter(|it| !it.is_empty());
        }
        if is_secure || args.from_ca.is_some() || args.from_cert.is_some() {
            let name = ServerName::try_from(remote.host.clone())
                .map_err(|_| CliError::usage("no certificate can name the host of the URL"))?;
            remote.tls = Some((Arc::new(tls_config(args)?), name));
        }
        Ok(Some(remote))
    }

    /// `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let store = if self.store == Store::Redis { "Redis" } else { "etcd" };
        write!(out, "{store} at {}", self.address())
    }
}

/// Also returns whether the scheme has TLS. An error quotes nothing, which might be the password.
fn parse(scheme: &str, rest: &str) -> Result<(Remote, bool), &'static str> {
    let known = SCHEMES.iter().find(|it| it.0.eq_ignore_ascii_case(scheme));
    let &(_, store, is_secure, usual_port) = known.ok_or("has an unknown scheme")?;
    let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let decoded = |text| match percent_decode_str(text).decode_utf8() {
        Ok(text) => Ok(Some(text.into_owned()).filter(|it| !it.is_empty())),
        Err(_) => Err("has a login that isn't UTF-8"),
    };
    let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
    if address.contains(',') {
        return Err("has several hosts, but one member is enough");
    }
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        Some((host, port)) => (host, port.parse().map_err(|_| "has an invalid port")?),
        None => (address, usual_port),
    };
    let host = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    if host.is_empty() || !host.chars().all(|it| it.is_ascii_alphanumeric() || "-._:".contains(it))
    {
        return Err("has no valid host");
    }
    let (user, password) = (decoded(user)?, decoded(password)?);
    let (host, path) = (host.to_owned(), path.to_owned());
    Ok((Remote { store, host, port, path, user, password, tls: None }, is_secure))
}

fn password_in(file: &Path) -> io::Result<String> {
    let text = io::read_to_string(File::open(file)?.take(MAX_PASSWORD_BYTES))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange, as for the nodes")]
fn tls_config(args: &ImportArgs) -> Result<ClientConfig, CliError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match &args.from_ca {
        Some(file) => certificates(file)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let config =
        ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .expect("ring has them")
            .with_root_certificates(roots);
    let (Some(certificate), Some(key)) = (&args.from_cert, &args.from_key) else {
        return Ok(config.with_no_client_auth());
    };
    let private = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, error))?;
    config
        .with_client_auth_cert(certificates(certificate)?, private)
        .map_err(|it| unusable(key, it))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, CliError> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(all) if all.is_empty() => Err(unusable(file, "it has no certificate in PEM")),
        all => all.map_err(|error| unusable(file, error)),
    }
}

fn unusable(file: &Path, why: impl fmt::Display) -> CliError {
    CliError::usage(format!("{} can't be used: {why}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_split_and_shown_without_its_login() {
        let (remote, is_secure) = parse("etcds", "ann:p@ss/w%3Ard@[::1]:7/x").unwrap();
        assert_eq!(remote.user.as_deref(), Some("ann"));
        assert_eq!(remote.password.as_deref(), Some("p@ss/w:rd"));
        assert_eq!(
            (&*remote.to_string(), &*remote.path, is_secure),
            ("etcd at [::1]:7", "x", true)
        );
        let (remote, _) = parse("redis", ":secret@cache").unwrap();
        assert_eq!((remote.user, &*remote.host, remote.port), (None, "cache", 6379));
        for wrong in ["", "a:1,b:2", "ann:secret", "a:70000", "a b", "%ff@a"] {
            assert!(parse("etcd", wrong).is_err(), "{wrong}");
        }
    }
}
