//! Loads the TLS files into rustls configurations for inbound and outbound connections.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use raft_ops::config::CertificateNames;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{
    CertificateError, CipherSuite, ClientConfig, Error, RootCertStore, ServerConfig,
    SupportedCipherSuite, SupportedProtocolVersion,
};

use super::certificate::{Certificate, is_ca_certificate};
use super::error::TlsError;
use super::files::{self, LoadError, TlsFiles};
use super::messages;
use super::names::{CertificateName, CertificateSubject};
use super::session::TlsSession;
use super::validity::Validity;
use super::verifier::{ExpectedPeer, NodeVerifier};

/// The TLS versions used by nodes and native clients.
const NODE_TLS_VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13];

/// The trusted CA certificates and, optionally, the local certificate with its private key.
#[derive(Clone)]
pub struct Credentials {
    /// The configuration for inbound connections. `None` without a local certificate.
    server_config: Option<Arc<ServerConfig>>,
    /// The configuration for outbound connections.
    client_config: Arc<ClientConfig>,
    certificate: Option<Certificate>,
    /// The local certificate and its intermediate CAs.
    chain: Arc<[CertificateDer<'static>]>,
    /// The trusted CAs.
    cas: Arc<[CertificateDer<'static>]>,
    validity: Validity,
    /// Verifies the certificates of inbound connections.
    client_verifier: Arc<dyn ClientCertVerifier>,
    /// The rules that map certificate names to nodes and users.
    name_rules: Arc<CertificateNames>,
}

impl Credentials {
    /// Loads the files of a cluster that uses certificates issued by `raft-ctl tls`.
    ///
    /// An expired local certificate isn't an error, because it may be replaced while the process
    /// runs.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    pub fn load(files: &TlsFiles) -> Result<Credentials, LoadError> {
        Credentials::load_with(files, &CertificateNames::default())
    }

    /// Like [`Credentials::load`], with the certificate
    /// [`names`](raft_ops::config::TlsConfig::names) that raft.ini assigns to nodes and users.
    ///
    /// # Errors
    ///
    /// As for [`Credentials::load`].
    pub fn load_with(
        files: &TlsFiles,
        name_rules: &CertificateNames,
    ) -> Result<Credentials, LoadError> {
        let provider = Arc::new(crypto_provider());
        let cas = files::read_certificates(&files.ca)?;
        let roots = build_root_store(&files.ca, &cas)?;
        let crls = match &files.revoked {
            Some(path) => match files::read_revocation_lists(path)? {
                None if !files.revoked_may_be_missing => {
                    return Err(LoadError::new(path, "doesn't exist"));
                }
                loaded_crls => loaded_crls.unwrap_or_default(),
            },
            None => Vec::new(),
        };
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                .with_crls(crls)
                .allow_unknown_revocation_status()
                .allow_unauthenticated()
                .build()
                .map_err(|error| files.verifier_error(&error))?;
        let algorithms = provider.signature_verification_algorithms;
        // Outbound connections use a custom verifier for the node that they dial.
        let name_rules = Arc::new(name_rules.clone());
        let node_verifier = NodeVerifier {
            roots,
            algorithms,
            client_verifier: client_verifier.clone(),
            name_rules: name_rules.clone(),
        };
        let identity = LocalIdentity::load(files, &cas, &node_verifier)?;
        let validity = match &identity {
            Some(identity) => identity.validity(),
            None => Validity::from_cas(&cas)
                .expect("the CA certificates were parsed above")
                .with_file(&files.ca),
        };
        let certificate = identity.as_ref().map(|identity| identity.certificate.clone());
        let chain = identity.iter().flat_map(|identity| identity.chain.clone()).collect();
        let server_config = identity.as_ref().map(|identity| {
            identity.build_server_config(&provider, NODE_TLS_VERSIONS, client_verifier.clone())
        });
        let server_config = server_config.transpose()?;
        let client_config = build_client_config(&provider, node_verifier, identity)?;
        Ok(Credentials {
            server_config,
            client_config,
            certificate,
            chain,
            cas: cas.into(),
            validity,
            client_verifier,
            name_rules,
        })
    }

    /// Loads the files and checks that the certificate identifies `name`. A node does this at
    /// startup and on each reload, and `raft --check-config` and `raft-ctl tls show` do it to
    /// predict the result.
    ///
    /// # Errors
    ///
    /// As for [`Credentials::load`], and if the certificate identifies a different subject.
    pub fn load_as(
        files: &TlsFiles,
        name_rules: &CertificateNames,
        name: &CertificateName,
    ) -> Result<Credentials, LoadError> {
        let credentials = Credentials::load_with(files, name_rules)?;
        let subject = name.subject();
        let cluster = name.cluster();
        match (&files.own, &credentials.certificate) {
            (Some((path, _)), Some(certificate))
                if !certificate.subjects(Some(cluster)).any(|candidate| candidate == subject) =>
            {
                let expected_name = match subject {
                    _ if !name_rules.has_rules() => {
                        format!("the subject alternative name DNS:{name}")
                    }
                    CertificateSubject::Node(id) => name_rules.names_for_node(*id).join(" or "),
                    CertificateSubject::User(_) => "a name of UserNames".to_owned(),
                };
                let problem = format!(
                    "the certificate names {certificate}, but this is {subject} of the cluster \
                     {cluster}: use its own certificate, with {expected_name}, or see NodeNames \
                     in [Tls]"
                );
                Err(LoadError::new(path, problem))
            }
            _ => Ok(credentials),
        }
    }

    /// The validity of the local certificate chain, or of the CA if there is no local certificate.
    #[must_use]
    pub const fn validity(&self) -> &Validity {
        &self.validity
    }

    /// The local certificate.
    #[must_use]
    pub const fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    /// The local certificate, followed by its intermediate CAs.
    #[doc(hidden)]
    #[must_use]
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// The trusted CAs.
    #[doc(hidden)]
    #[must_use]
    pub fn cas(&self) -> &[CertificateDer<'static>] {
        &self.cas
    }

    /// Checks that the peer's certificate is still acceptable, for a session that may predate these
    /// credentials. A certificate that has expired since the handshake is accepted; otherwise a
    /// reload could disconnect all nodes at once.
    ///
    /// # Errors
    ///
    /// If the certificate is no longer acceptable.
    pub fn reverify_peer(&self, session: &TlsSession) -> Result<(), TlsError> {
        let Some(certificates) = session.peer_certificates() else { return Ok(()) };
        self.verify_ignoring_time(certificates)?;
        // The name rules may have changed since the handshake. The certificate must still identify
        // the same subjects.
        let reparsed = Certificate::parse(certificates, &[], &self.name_rules).ok();
        let new_subjects = || reparsed.iter().flat_map(|certificate| certificate.subjects(None));
        let is_removed =
            |subject: &&CertificateSubject| !new_subjects().any(|candidate| candidate == *subject);
        match session.peer().and_then(|peer| peer.subjects(None).find(is_removed)) {
            Some(subject) => Err(TlsError::Refused(format!(
                "the peer's certificate no longer identifies {subject}: NodeNames or \
                 UserNames in [Tls] has changed"
            ))),
            None => Ok(()),
        }
    }

    /// Verifies a certificate and its intermediates, ignoring their validity periods.
    pub(super) fn verify_ignoring_time(
        &self,
        certificates: &[CertificateDer<'_>],
    ) -> Result<(), TlsError> {
        let Some((leaf, intermediates)) = certificates.split_first() else { return Ok(()) };
        let validity = Validity::from_chain(certificates, &[]);
        let valid_at =
            validity.map_or_else(|_| UnixTime::now(), |validity| validity.last_accepted_time());
        match self.client_verifier.verify_client_cert(leaf, intermediates, valid_at) {
            Err(error) if !is_validity_period_error(&error) => Err(TlsError::from_rustls(&error)),
            _ => Ok(()),
        }
    }

    /// Starts a session on an inbound connection. If the peer presents a certificate, it is
    /// verified and available from [`TlsSession::peer`].
    ///
    /// # Panics
    ///
    /// If there is no local certificate.
    #[must_use]
    pub fn accept(&self) -> TlsSession {
        let config = self.server_config.clone().expect("accepting TLS requires a certificate");
        TlsSession::accept(config, self.name_rules.clone())
    }

    /// Starts a session on an outbound connection to the expected node.
    #[must_use]
    pub fn connect(&self, expected: &ExpectedPeer) -> TlsSession {
        let connection =
            rustls::ClientConnection::new(self.client_config.clone(), expected.server_name());
        TlsSession::new(
            connection.expect("the configuration is complete").into(),
            self.name_rules.clone(),
        )
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let certificate = &self.certificate;
        f.debug_struct("Credentials").field("certificate", certificate).finish_non_exhaustive()
    }
}

/// The local certificate, with its intermediates and its private key.
pub(super) struct LocalIdentity<'a> {
    /// The paths of the certificate and of the private key.
    paths: (&'a Path, &'a Path),
    certificate: Certificate,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl LocalIdentity<'_> {
    /// Reads and verifies the local certificate. Returns `None` if `files` has none.
    fn load<'a>(
        files: &'a TlsFiles,
        cas: &[CertificateDer<'_>],
        verifier: &NodeVerifier,
    ) -> Result<Option<LocalIdentity<'a>>, LoadError> {
        let Some((cert_path, key_path)) = &files.own else { return Ok(None) };
        let identity = LocalIdentity::read(cert_path, key_path, cas, &verifier.name_rules)?;
        let leaf = &identity.chain[0];
        let intermediates = &identity.chain[1..];
        // Verify the certificate at a time when it is valid, so that its expiry hides no other
        // problem.
        let valid_at = identity.certificate.validity().last_accepted_time();
        let is_node_certificate = identity
            .certificate
            .subjects(None)
            .any(|subject| matches!(subject, CertificateSubject::Node(_)));
        let result = if is_node_certificate {
            verifier.verify_chain(leaf, intermediates, valid_at)
        } else {
            verifier.client_verifier.verify_client_cert(leaf, intermediates, valid_at).map(drop)
        };
        match result {
            Err(error) if !is_validity_period_error(&error) => {
                return Err(files.certificate_error(cert_path, &error));
            }
            _ => {}
        }
        Ok(Some(identity))
    }

    /// Reads a certificate chain and its private key, without verifying them.
    pub(super) fn read<'a>(
        cert_path: &'a Path,
        key_path: &'a Path,
        cas: &[CertificateDer<'_>],
        name_rules: &CertificateNames,
    ) -> Result<LocalIdentity<'a>, LoadError> {
        let chain = files::read_certificates(cert_path)?;
        let key = files::read_private_key(key_path)?;
        let certificate = Certificate::parse(&chain, cas, name_rules).map_err(|reason| {
            LoadError::new(
                cert_path,
                format!("its certificate {}", messages::describe_chain_error(&reason)),
            )
        })?;
        Ok(LocalIdentity { paths: (cert_path, key_path), certificate, chain, key })
    }

    pub(super) fn validity(&self) -> Validity {
        self.certificate.validity().clone().with_file(self.paths.0)
    }

    pub(super) fn build_server_config(
        &self,
        provider: &Arc<CryptoProvider>,
        versions: &[&'static SupportedProtocolVersion],
        client_verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, LoadError> {
        let mut config = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)
            .map_err(|error| self.to_load_error(&error))?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| self.to_load_error(&error))?;
        // Tickets are encrypted with a key of these credentials. So a client whose certificate is
        // no longer accepted after a reload can't resume a session.
        config.ticketer = ring::Ticketer::new().map_err(|error| self.to_load_error(&error))?;
        config.send_tls13_tickets = 1;
        Ok(Arc::new(config))
    }

    fn to_load_error(&self, error: &Error) -> LoadError {
        let (cert_path, key_path) = self.paths;
        match error {
            Error::InconsistentKeys(_) => {
                let cert_path = cert_path.display();
                LoadError::new(key_path, format!("isn't the key of the certificate in {cert_path}"))
            }
            Error::InvalidCertificate(reason) => {
                let problem =
                    format!("its certificate {}", messages::describe_certificate_error(reason));
                LoadError::new(cert_path, problem)
            }
            Error::General(_) => {
                let problem = "the private key is damaged, or of a kind that isn't supported: use \
                               ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";
                LoadError::new(key_path, problem)
            }
            other => LoadError::new(
                key_path,
                format!("can't be used: {}", messages::describe_protocol_error(other)),
            ),
        }
    }
}

/// Builds a root store from `cas`, which were read from `path`.
pub(super) fn build_root_store(
    path: &Path,
    cas: &[CertificateDer<'_>],
) -> Result<Arc<RootCertStore>, LoadError> {
    let mut roots = RootCertStore::empty();
    for certificate in cas {
        if !is_ca_certificate(certificate) || roots.add(certificate.clone()).is_err() {
            let problem = "a certificate in it isn't a CA certificate (X.509 version 3 with \
                           CA:TRUE): remove it, since its owner could issue certificates for everybody";
            return Err(LoadError::new(path, problem));
        }
    }
    Ok(Arc::new(roots))
}

/// The ring crypto provider, which builds in half the time of the alternative. AES-128 is
/// preferred: it is faster than AES-256, and no attack on either is known. The key exchange is left
/// to rustls, which ranks P-384 above the cheaper curves, and asks a client that differs to retry.
#[allow(deprecated, reason = "it has no post-quantum key exchange, which is known and accepted")]
pub(super) fn crypto_provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    let is_slower =
        |suite: &SupportedCipherSuite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(is_slower);
    provider
}

fn build_client_config(
    provider: &Arc<CryptoProvider>,
    verifier: NodeVerifier,
    identity: Option<LocalIdentity<'_>>,
) -> Result<Arc<ClientConfig>, LoadError> {
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(NODE_TLS_VERSIONS)
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        Some(identity) => builder
            .with_client_auth_cert(identity.chain.clone(), identity.key.clone_key())
            .map_err(|error| identity.to_load_error(&error))?,
        None => builder.with_no_client_auth(),
    };
    // SNI is useless here: the server has only one certificate, and wouldn't recognise the name.
    config.enable_sni = false;
    Ok(Arc::new(config))
}

/// Whether a certificate was rejected only because of its validity period. The clock of a freshly
/// booted host may be wrong.
const fn is_validity_period_error(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        )
    )
}

#[cfg(test)]
impl Credentials {
    /// Returns a copy that sends `count` session tickets to each client.
    pub(super) fn with_tickets(&self, count: usize) -> Credentials {
        let mut config = (**self.server_config.as_ref().expect("a server config")).clone();
        config.send_tls13_tickets = count;
        Credentials { server_config: Some(Arc::new(config)), ..self.clone() }
    }
}
