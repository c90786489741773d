//! Server certificate verification for outbound connections: the certificate must identify the node
//! that was dialed.

use std::slice;
use std::sync::Arc;

use raft_model::NodeId;
use raft_ops::config::CertificateNames;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};

use super::certificate::Certificate;
use super::names::{CertificateSubject, NameError, cluster_label};

/// The server name suffix for a node of any cluster.
const ANY_CLUSTER_SUFFIX: &str = ".any.internal";

/// The server name suffix for a node of a specific cluster.
const NAMED_CLUSTER_SUFFIX: &str = ".raft.internal";

/// The node that an outbound connection is meant to reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpectedPeer {
    /// The cluster name, in the form used in certificates.
    cluster: Option<String>,
    node: Option<NodeId>,
}

impl ExpectedPeer {
    /// Expects a node of `cluster`, or if that is `None`, of any cluster with a certificate from a
    /// trusted CA. If `node` is given, no other node is accepted.
    ///
    /// # Errors
    ///
    /// If the cluster name isn't valid in a certificate.
    pub fn new(cluster: Option<&str>, node: Option<NodeId>) -> Result<ExpectedPeer, NameError> {
        Ok(ExpectedPeer { cluster: cluster.map(cluster_label).transpose()?, node })
    }

    /// The name under which rustls stores session tickets, and which it passes to the verifier.
    /// Each `ExpectedPeer` has a distinct name, so a session is never resumed with a node that
    /// wouldn't be accepted.
    pub(super) fn server_name(&self) -> ServerName<'static> {
        let node = self.node.map_or_else(|| "any".to_owned(), |id| format!("node-{id}"));
        let name = match &self.cluster {
            Some(cluster) => format!("{node}.{cluster}{NAMED_CLUSTER_SUFFIX}"),
            None => format!("{node}{ANY_CLUSTER_SUFFIX}"),
        };
        ServerName::try_from(name).expect("the labels were validated")
    }

    fn from_server_name(name: &ServerName<'_>) -> Option<ExpectedPeer> {
        let ServerName::DnsName(name) = name else { return None };
        let name = name.as_ref();
        let (node, cluster) = match name.strip_suffix(ANY_CLUSTER_SUFFIX) {
            Some(node) => (node, None),
            None => {
                let (node, cluster) = name.strip_suffix(NAMED_CLUSTER_SUFFIX)?.split_once('.')?;
                (node, Some(cluster.to_owned()))
            }
        };
        let node = match node.strip_prefix("node-") {
            Some(id) => Some(NodeId::new(id.parse().ok()?)?),
            None => None,
        };
        Some(ExpectedPeer { cluster, node })
    }

    fn accepts(&self, certificate: &Certificate) -> bool {
        certificate.subjects(self.cluster.as_deref()).any(|subject| match subject {
            CertificateSubject::Node(id) => self.node.is_none_or(|expected| *id == expected),
            CertificateSubject::User(_) => false,
        })
    }
}

/// The peer's certificate is valid, but identifies a different subject.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NameMismatchError(String);

impl NameMismatchError {
    fn new(expected: &ExpectedPeer, certificate: &Certificate) -> NameMismatchError {
        let node = expected.node.map_or_else(|| "a node".to_owned(), |id| format!("node {id}"));
        let cluster = match &expected.cluster {
            Some(cluster) => format!(" of cluster {cluster}"),
            None => String::new(),
        };
        NameMismatchError(format!(
            "dialed {node}{cluster}, but the certificate there names {certificate}: compare the \
             addresses, the certificate on that host, and NodeNames in [Tls]"
        ))
    }
}

/// Verifies the certificate of a dialed node.
#[derive(Debug)]
pub(super) struct NodeVerifier {
    pub(super) roots: Arc<RootCertStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    /// Verifies client certificates.
    pub(super) client_verifier: Arc<dyn ClientCertVerifier>,
    /// The rules that map certificate names to nodes and users.
    pub(super) name_rules: Arc<CertificateNames>,
}

impl NodeVerifier {
    /// Verifies everything about a node's certificate except its subject. The standard rustls
    /// server verifier can't be used, because it requires a DNS name. A node is also a TLS client,
    /// so the chain is verified twice: as a client's, which checks the revocation lists, and then
    /// as a server's.
    pub(super) fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.client_verifier.verify_client_cert(leaf, intermediates, now)?;
        let leaf = ParsedCertificate::try_from(leaf)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_chain(end_entity, intermediates, now)?;
        let certificate = Certificate::parse(slice::from_ref(end_entity), &[], &self.name_rules)
            .or(Err(Error::InvalidCertificate(CertificateError::BadEncoding)))?;
        let expected =
            ExpectedPeer::from_server_name(server_name).ok_or(Error::UnsupportedNameType)?;
        if expected.accepts(&certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        let mismatch = OtherError(Arc::new(NameMismatchError::new(&expected, &certificate)));
        Err(Error::InvalidCertificate(CertificateError::Other(mismatch)))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.client_verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.client_verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.client_verifier.supported_verify_schemes()
    }
}
