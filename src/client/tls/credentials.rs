//! The loaded files, ready for connections.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use raft_ops::config::Names;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{
    CertificateError, CipherSuite, ClientConfig, Error, RootCertStore, ServerConfig,
    SupportedCipherSuite, SupportedProtocolVersion,
};

use super::certificate::{Certificate, is_of_ca};
use super::failure::Failure;
use super::files::{self, Files, LoadError};
use super::names::{CertificateName, Holder};
use super::reasons;
use super::session::Session;
use super::validity::Validity;
use super::verifier::{Expected, NodeVerifier};

/// What nodes and their own clients speak.
const NODE_VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13];

/// The certificates of the CAs and, if there is one, the own certificate with its key.
#[derive(Clone)]
pub struct Credentials {
    /// For connections that others make. `None` without a certificate.
    server: Option<Arc<ServerConfig>>,
    /// For connections that this side makes.
    client: Arc<ClientConfig>,
    certificate: Option<Certificate>,
    validity: Validity,
    /// Verifies certificates of callers.
    callers: Arc<dyn ClientCertVerifier>,
    names: Arc<Names>,
}

impl Credentials {
    /// Loads the files, for a cluster with the certificates of `raft-ctl tls`.
    ///
    /// An own certificate that has expired is no error: other certificates may replace it while
    /// the program runs.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    pub fn load(files: &Files) -> Result<Credentials, LoadError> {
        Credentials::load_with(files, &Names::default())
    }

    /// Like [`Credentials::load`], with the [`names`](raft_ops::config::Tls::names) that raft.ini gives nodes
    /// and users.
    ///
    /// # Errors
    ///
    /// As for [`Credentials::load`].
    pub fn load_with(files: &Files, names: &Names) -> Result<Credentials, LoadError> {
        let provider = Arc::new(provider());
        let cas = files::certificates(&files.ca)?;
        let roots = roots(&files.ca, &cas)?;
        let lists = match &files.revoked {
            Some(path) => match files::revocation_lists(path)? {
                None if !files.revoked_may_be_missing => {
                    return Err(LoadError::new(path, "doesn't exist"));
                }
                found => found.unwrap_or_default(),
            },
            None => Vec::new(),
        };
        let callers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .with_crls(lists)
            .allow_unknown_revocation_status()
            .allow_unauthenticated()
            .build()
            .map_err(|error| files.unverifying(&error))?;
        let algorithms = provider.signature_verification_algorithms;
        let names = Arc::new(names.clone());
        let verifier =
            NodeVerifier { roots, algorithms, callers: callers.clone(), names: names.clone() };
        let own = Own::load(files, &cas, &verifier)?;
        let validity = match &own {
            Some(own) => own.validity(),
            None => Validity::of_cas(&cas).expect("they were read above").in_file(&files.ca),
        };
        let certificate = own.as_ref().map(|own| own.certificate.clone());
        let server = own.as_ref().map(|own| own.server(&provider, NODE_VERSIONS, callers.clone()));
        let server = server.transpose()?;
        let client = client(&provider, verifier, own)?;
        Ok(Credentials { server, client, certificate, validity, callers, names })
    }

    /// Loads the files of the node or user with this name. A node does this at its start and at each
    /// reload, and `raft --check-config` and `raft-ctl tls show` do it to predict that.
    ///
    /// # Errors
    ///
    /// As for [`Credentials::load`], and if the certificate is for somebody else.
    pub fn load_as(
        files: &Files,
        names: &Names,
        name: &CertificateName,
    ) -> Result<Credentials, LoadError> {
        let credentials = Credentials::load_with(files, names)?;
        let holder = name.holder();
        let cluster = name.cluster();
        match (&files.own, &credentials.certificate) {
            (Some((path, _)), Some(own))
                if !own.holders(Some(cluster)).any(|named| named == holder) =>
            {
                let wanted = match holder {
                    _ if !names.are_given() => format!("the subject alternative name DNS:{name}"),
                    Holder::Node(id) => names.of_node(*id).join(" or "),
                    Holder::User(_) => "a name of UserNames".to_owned(),
                };
                let problem = format!(
                    "the certificate names {own}, but this is {holder} of the cluster {cluster}: use \
                     its own certificate, with {wanted}, or see NodeNames in [Tls]"
                );
                Err(LoadError::new(path, problem))
            }
            _ => Ok(credentials),
        }
    }

    /// When the own certificate and its CAs are valid. Without an own certificate, when the CA is.
    #[must_use]
    pub const fn validity(&self) -> &Validity {
        &self.validity
    }

    /// The own certificate.
    #[must_use]
    pub const fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    /// Whether the other side's certificate would still be accepted: the session may have begun
    /// before these credentials were loaded. One that has expired since then is: otherwise a reload
    /// could separate all nodes at once.
    ///
    /// # Errors
    ///
    /// Why not.
    pub fn verify_again(&self, session: &Session) -> Result<(), Failure> {
        let Some(certificates) = session.certificates() else { return Ok(()) };
        self.verify(certificates)?;
        // The rules for names may have changed since the handshake. The certificate must still be
        // for the same holders.
        let by_new_rules = Certificate::read(certificates, &[], &self.names).ok();
        let new_holders = || by_new_rules.iter().flat_map(|certificate| certificate.holders(None));
        let is_lost = |holder: &&Holder| !new_holders().any(|kept| kept == *holder);
        match session.peer().and_then(|peer| peer.holders(None).find(is_lost)) {
            Some(holder) => Err(Failure::Refused(format!(
                "the other side's certificate is no longer one of {holder}: NodeNames or UserNames \
                 in [Tls] has changed"
            ))),
            None => Ok(()),
        }
    }

    /// Verifies everything about a certificate, and those of its intermediate CAs, but the time.
    pub(super) fn verify(&self, certificates: &[CertificateDer<'_>]) -> Result<(), Failure> {
        let Some((first, rest)) = certificates.split_first() else { return Ok(()) };
        let validity = Validity::of_chain(certificates, &[]);
        let then = validity.map_or_else(|_| UnixTime::now(), |validity| validity.last_accepted());
        match self.callers.verify_client_cert(first, rest, then) {
            Err(error) if !is_about_time(&error) => Err(Failure::from_tls(&error)),
            _ => Ok(()),
        }
    }

    /// Begins a session on a connection that the other side has made. Its certificate is verified
    /// if it has one; [`Session::peer`] says whether.
    ///
    /// # Panics
    ///
    /// Without an own certificate.
    #[must_use]
    pub fn accept(&self) -> Session {
        let config = self.server.clone().expect("only a side with a certificate accepts");
        Session::accept(config, self.names.clone())
    }

    /// Begins a session on a connection that this side has made, to the expected node.
    #[must_use]
    pub fn call(&self, expected: &Expected) -> Session {
        let connection = rustls::ClientConnection::new(self.client.clone(), expected.server_name());
        Session::new(connection.expect("the configuration is complete").into(), self.names.clone())
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let certificate = &self.certificate;
        f.debug_struct("Credentials").field("certificate", certificate).finish_non_exhaustive()
    }
}

/// The own certificate, those of intermediate CAs, and the key.
pub(super) struct Own<'a> {
    files: (&'a Path, &'a Path),
    certificate: Certificate,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Own<'_> {
    fn load<'a>(
        files: &'a Files,
        cas: &[CertificateDer<'_>],
        verifier: &NodeVerifier,
    ) -> Result<Option<Own<'a>>, LoadError> {
        let Some((path, key_path)) = &files.own else { return Ok(None) };
        let own = Own::read(path, key_path, cas, &verifier.names)?;
        let first = &own.chain[0];
        let rest = &own.chain[1..];
        // It is verified at a time when it is valid, so that its expiry hides no other problem.
        let valid_at = own.certificate.validity().last_accepted();
        let is_of_node =
            own.certificate.holders(None).any(|holder| matches!(holder, Holder::Node(_)));
        let result = if is_of_node {
            verifier.verify_chain(first, rest, valid_at)
        } else {
            verifier.callers.verify_client_cert(first, rest, valid_at).map(drop)
        };
        match result {
            Err(error) if !is_about_time(&error) => {
                return Err(files.wrong_certificate(path, &error));
            }
            _ => {}
        }
        Ok(Some(own))
    }

    pub(super) fn read<'a>(
        path: &'a Path,
        key_path: &'a Path,
        cas: &[CertificateDer<'_>],
        names: &Names,
    ) -> Result<Own<'a>, LoadError> {
        let chain = files::certificates(path)?;
        let key = files::private_key(key_path)?;
        let certificate = Certificate::read(&chain, cas, names).map_err(|reason| {
            LoadError::new(path, format!("its certificate {}", reasons::of_chain(&reason)))
        })?;
        Ok(Own { files: (path, key_path), certificate, chain, key })
    }

    pub(super) fn validity(&self) -> Validity {
        self.certificate.validity().clone().in_file(self.files.0)
    }

    pub(super) fn server(
        &self,
        provider: &Arc<CryptoProvider>,
        versions: &[&'static SupportedProtocolVersion],
        callers: Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, LoadError> {
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)
            .map_err(|error| self.unusable(&error))?
            .with_client_cert_verifier(callers)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| self.unusable(&error))?;
        // Tickets are encrypted with a key of these credentials. So a client whose certificate is
        // no longer accepted after a reload can't resume a session.
        server.ticketer = ring::Ticketer::new().map_err(|error| self.unusable(&error))?;
        server.send_tls13_tickets = 1;
        Ok(Arc::new(server))
    }

    fn unusable(&self, error: &Error) -> LoadError {
        let (certificate, key) = self.files;
        match error {
            Error::InconsistentKeys(_) => {
                let certificate = certificate.display();
                LoadError::new(key, format!("isn't the key of the certificate in {certificate}"))
            }
            Error::InvalidCertificate(reason) => {
                let problem = format!("its certificate {}", reasons::of_certificate(reason));
                LoadError::new(certificate, problem)
            }
            Error::General(_) => {
                let problem = "the private key is damaged, or of a kind that isn't supported: use \
                               ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";
                LoadError::new(key, problem)
            }
            other => LoadError::new(key, format!("can't be used: {}", reasons::of_protocol(other))),
        }
    }
}

/// Trusts the certificates of the file at `path` as CAs.
pub(super) fn roots(
    path: &Path,
    cas: &[CertificateDer<'_>],
) -> Result<Arc<RootCertStore>, LoadError> {
    let mut roots = RootCertStore::empty();
    for certificate in cas {
        if !is_of_ca(certificate) || roots.add(certificate.clone()).is_err() {
            let problem = "a certificate in it isn't a CA certificate (X.509 version 3 with \
                           CA:TRUE): remove it, since its owner could issue certificates for everybody";
            return Err(LoadError::new(path, problem));
        }
    }
    Ok(Arc::new(roots))
}

/// The cryptography of ring, which takes half as long to build as the alternative. AES-128 comes first:
/// it takes less time than AES-256, and no attack on either is known.
#[allow(deprecated, reason = "it has no post-quantum key exchange, which is known and accepted")]
pub(super) fn provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    let is_slower =
        |suite: &SupportedCipherSuite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(is_slower);
    provider
}

fn client(
    provider: &Arc<CryptoProvider>,
    verifier: NodeVerifier,
    own: Option<Own<'_>>,
) -> Result<Arc<ClientConfig>, LoadError> {
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(NODE_VERSIONS)
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut client = match own {
        Some(own) => builder
            .with_client_auth_cert(own.chain.clone(), own.key.clone_key())
            .map_err(|error| own.unusable(&error))?,
        None => builder.with_no_client_auth(),
    };
    // The server has one certificate, and the name isn't one that it knows.
    client.enable_sni = false;
    Ok(Arc::new(client))
}

/// Whether a certificate is refused only because of the time. The clock of a host that has just
/// started may be wrong.
const fn is_about_time(error: &Error) -> bool {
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
    /// The same credentials, which give each caller this many tickets.
    pub(super) fn with_tickets(&self, count: usize) -> Credentials {
        let mut server = (**self.server.as_ref().expect("it accepts")).clone();
        server.send_tls13_tickets = count;
        Credentials { server: Some(Arc::new(server)), ..self.clone() }
    }
}
