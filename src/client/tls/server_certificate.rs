//! The certificate of a server that programs of any kind call, and that they know by its host name.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_ops::config::Names;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ALL_VERSIONS, ServerConfig, ServerConnection};

use super::credentials::{Own, provider, roots};
use super::files::{self, LoadError};
use super::followed::Followed;
use super::session::Session;
use super::subject;
use super::validity::Validity;

/// The certificate of a server for clients that know it by its host name, such as those of Redis.
///
/// Any CA can have issued it, and clients need no certificate. When the files change, new connections
/// use what they have then. Clones share the certificate.
///
/// Clients may use TLS 1.2 if the program turns on rustls' feature `tls12`, as the gate does.
#[derive(Clone)]
pub struct ServerCertificate {
    loaded: Followed<Loaded>,
    client_names: Arc<Names>,
}

struct Loaded {
    plain: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    validity: Validity,
}

impl ServerCertificate {
    /// Loads a certificate, which those of intermediate CAs may follow, and its private key.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    pub fn load(certificate: PathBuf, key: PathBuf) -> Result<ServerCertificate, LoadError> {
        ServerCertificate::load_with(certificate, key, None, Names::default())
    }

    /// The same, with the CAs whose certificates identify clients of HTTP, and the users of their names.
    ///
    /// # Errors
    ///
    /// As for [`ServerCertificate::load`].
    pub fn load_with(
        certificate: PathBuf,
        key: PathBuf,
        client_ca: Option<PathBuf>,
        client_names: Names,
    ) -> Result<ServerCertificate, LoadError> {
        let paths = [&certificate, &key].into_iter().chain(&client_ca).cloned().collect();
        let load = move || {
            let own = Own::read(&certificate, &key, &[], &Names::default())?;
            let provider = Arc::new(provider());
            let plain =
                own.server(&provider, ALL_VERSIONS, WebPkiClientVerifier::no_client_auth())?;
            let mut http = own.server(&provider, ALL_VERSIONS, verifier(client_ca.as_deref())?)?;
            Arc::make_mut(&mut http).alpn_protocols =
                ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
            Ok(Loaded { plain, http, validity: own.validity() })
        };
        Ok(ServerCertificate {
            loaded: Followed::load(paths, load)?,
            client_names: client_names.into(),
        })
    }

    /// Begins a session on a connection that a client has made. It isn't asked for a certificate.
    #[must_use]
    pub fn accept(&self) -> Session {
        Session::accept(
            self.loaded.with(|loaded| Arc::clone(&loaded.plain)),
            self.client_names.clone(),
        )
    }

    /// The configuration for a new connection with HTTP/2 or HTTP/1. If there are CAs for clients, a
    /// client may show a certificate, which one of them must have issued.
    #[must_use]
    pub fn http_config(&self) -> Arc<ServerConfig> {
        self.loaded.with(|loaded| Arc::clone(&loaded.http))
    }

    /// The user of the certificate that the handshake has verified, or `None` if the client has shown
    /// none. Without rules it is the Common Name, and empty if the certificate has no such name.
    ///
    /// # Errors
    ///
    /// If there are rules, and none fits.
    pub fn client_name(&self, connection: &ServerConnection) -> Result<Option<String>, String> {
        let Some([first, ..]) = connection.peer_certificates() else { return Ok(None) };
        if !self.client_names.are_given() {
            return Ok(Some(subject::common_name(first).unwrap_or_default()));
        }
        let names = subject::names(first);
        let (user, _) = self.client_names.user(&names).ok_or_else(|| {
            let names = subject::shown(&names);
            format!("a client's certificate has {names}, which ClientNames in [Gate] doesn't list")
        })?;
        Ok(Some(user))
    }

    /// When the certificate, and the CAs in its file, are valid.
    #[must_use]
    pub fn validity(&self) -> Validity {
        self.loaded.with(|loaded| loaded.validity.clone())
    }

    /// Loads the files again, whether they have changed or not.
    ///
    /// # Errors
    ///
    /// As for [`ServerCertificate::load`]. The earlier certificate then stays in use.
    pub fn reload(&self) -> Result<(), LoadError> {
        self.loaded.reload()
    }
}

/// Accepts clients without a certificate, and those with one of these CAs.
fn verifier(ca: Option<&Path>) -> Result<Arc<dyn ClientCertVerifier>, LoadError> {
    let Some(ca) = ca else { return Ok(WebPkiClientVerifier::no_client_auth()) };
    let roots = roots(ca, &files::certificates(ca)?)?;
    let builder = WebPkiClientVerifier::builder_with_provider(roots, Arc::new(provider()));
    builder.allow_unauthenticated().build().map_err(|error| LoadError::new(ca, error.to_string()))
}

impl fmt::Debug for ServerCertificate {
    /// Leaves out the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerCertificate").finish_non_exhaustive()
    }
}
