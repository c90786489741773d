//! A conventional server certificate, for third-party clients that verify the server by its host
//! name.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_model::CertificateId;
use raft_ops::config::CertificateNames;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ALL_VERSIONS, ServerConfig, ServerConnection};

use super::certificate::Certificate;
use super::credentials::{LocalIdentity, build_root_store, crypto_provider};
use super::files::{self, LoadError};
use super::reloadable::Reloadable;
use super::session::TlsSession;
use super::subject;
use super::validity::Validity;

/// A server certificate for clients that verify the host name, such as Redis clients.
///
/// It can come from any CA, and clients need no certificate. When the files change, new connections
/// use the new contents. Clones share the certificate.
///
/// Clients may use TLS 1.2 if the application enables the rustls feature `tls12`, as `raft-gate`
/// does.
#[derive(Clone)]
pub struct ServerCertificate {
    configs: Reloadable<ServerConfigs>,
    client_names: Arc<CertificateNames>,
}

struct ServerConfigs {
    /// For raw TCP protocols. It requests no client certificate.
    tcp: Arc<ServerConfig>,
    /// For HTTP, with ALPN and optional client certificates.
    http: Arc<ServerConfig>,
    validity: Validity,
}

impl ServerCertificate {
    /// Loads a certificate, optionally followed by intermediates, and its private key.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    pub fn load(certificate: PathBuf, key: PathBuf) -> Result<ServerCertificate, LoadError> {
        ServerCertificate::load_with(certificate, key, None, CertificateNames::default())
    }

    /// Like `load`, with the CAs that issue HTTP client certificates, and the rules that map
    /// certificate names to users.
    ///
    /// # Errors
    ///
    /// As for [`ServerCertificate::load`].
    pub fn load_with(
        certificate: PathBuf,
        key: PathBuf,
        client_ca: Option<PathBuf>,
        client_names: CertificateNames,
    ) -> Result<ServerCertificate, LoadError> {
        let paths = [&certificate, &key].into_iter().chain(&client_ca).cloned().collect();
        let load = move || {
            let identity =
                LocalIdentity::read(&certificate, &key, &[], &CertificateNames::default())?;
            let provider = Arc::new(crypto_provider());
            let tcp = identity.build_server_config(
                &provider,
                ALL_VERSIONS,
                WebPkiClientVerifier::no_client_auth(),
            )?;
            let mut http = identity.build_server_config(
                &provider,
                ALL_VERSIONS,
                build_client_verifier(client_ca.as_deref())?,
            )?;
            Arc::make_mut(&mut http).alpn_protocols =
                ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
            Ok(ServerConfigs { tcp, http, validity: identity.validity() })
        };
        Ok(ServerCertificate {
            configs: Reloadable::load(paths, load)?,
            client_names: client_names.into(),
        })
    }

    /// Starts a session on an inbound connection, without requesting a client certificate.
    #[must_use]
    pub fn accept(&self) -> TlsSession {
        TlsSession::accept(
            self.configs.with(|configs| Arc::clone(&configs.tcp)),
            self.client_names.clone(),
        )
    }

    /// The configuration for a new HTTP/2 or HTTP/1 connection. If client CAs are configured, a
    /// client may present a certificate issued by one of them.
    #[must_use]
    pub fn http_config(&self) -> Arc<ServerConfig> {
        self.configs.with(|configs| Arc::clone(&configs.http))
    }

    /// The user identified by the verified client certificate, or `None` if the client presented
    /// none. Without name rules this is the Common Name, or an empty string if the certificate has
    /// none.
    ///
    /// # Errors
    ///
    /// If name rules are configured and none matches.
    pub fn client_name(&self, connection: &ServerConnection) -> Result<Option<String>, String> {
        let Some([leaf, ..]) = connection.peer_certificates() else { return Ok(None) };
        if !self.client_names.has_rules() {
            return Ok(Some(subject::common_name(leaf).unwrap_or_default()));
        }
        let names = subject::parse_names(leaf);
        let (user, _) = self.client_names.match_user(&names).ok_or_else(|| {
            let names = subject::format_names(&names);
            format!("a client's certificate has {names}, which ClientNames in [Gate] doesn't list")
        })?;
        Ok(Some(user))
    }

    /// What identifies the verified client certificate in a revocation.
    #[doc(hidden)]
    #[must_use]
    pub fn client_certificate_id(&self, connection: &ServerConnection) -> Option<CertificateId> {
        let leaf = connection.peer_certificates()?.first()?;
        Some(Certificate::from_der(leaf, &self.client_names)?.id())
    }

    /// The validity of the certificate and of the CAs in its file.
    #[must_use]
    pub fn validity(&self) -> Validity {
        self.configs.with(|configs| configs.validity.clone())
    }

    /// Loads the files again, whether they have changed or not.
    ///
    /// # Errors
    ///
    /// As for [`ServerCertificate::load`]. The earlier certificate then stays in use.
    pub fn reload(&self) -> Result<(), LoadError> {
        self.configs.reload()
    }
}

/// Builds a verifier that accepts anonymous clients, and clients with a certificate from one of the
/// CAs in `ca`.
fn build_client_verifier(ca: Option<&Path>) -> Result<Arc<dyn ClientCertVerifier>, LoadError> {
    let Some(ca) = ca else { return Ok(WebPkiClientVerifier::no_client_auth()) };
    let roots = build_root_store(ca, &files::read_certificates(ca)?)?;
    let builder = WebPkiClientVerifier::builder_with_provider(roots, Arc::new(crypto_provider()));
    builder.allow_unauthenticated().build().map_err(|error| LoadError::new(ca, error.to_string()))
}

impl fmt::Debug for ServerCertificate {
    /// Omits the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerCertificate").finish_non_exhaustive()
    }
}
