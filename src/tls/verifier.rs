//! Which certificates a caller accepts: those of the node that it calls.

use std::slice;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme};

use super::certificate::Certificate;
use super::names::{CertificateName, Holder, NameError, cluster_label};
use crate::model::NodeId;

/// The end of the name for a node of any cluster.
const ANY_CLUSTER: &str = ".any.internal";

/// The end of the name for a node of a certain cluster.
const ONE_CLUSTER: &str = ".raft.internal";

/// The node that a caller wants to reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expected {
    /// The cluster's name, as certificates contain it.
    cluster: Option<String>,
    node: Option<NodeId>,
}

impl Expected {
    /// A node of the cluster with this name, or of any cluster that has a certificate from a
    /// trusted CA. If its number is known, no other node is accepted.
    ///
    /// # Errors
    ///
    /// If no certificate can contain the name of the cluster.
    pub fn new(cluster: Option<&str>, node: Option<NodeId>) -> Result<Expected, NameError> {
        Ok(Expected { cluster: cluster.map(cluster_label).transpose()?, node })
    }

    /// The name under which the TLS library stores tickets, and which it hands to the verifier.
    /// Each expectation has a name of its own. So no connection is resumed with a node that this
    /// one wouldn't accept.
    pub(super) fn server_name(&self) -> ServerName<'static> {
        let node = self.node.map_or_else(|| "any".to_owned(), |id| format!("node-{id}"));
        let name = match &self.cluster {
            Some(cluster) => format!("{node}.{cluster}{ONE_CLUSTER}"),
            None => format!("{node}{ANY_CLUSTER}"),
        };
        ServerName::try_from(name).expect("it consists of labels that were checked")
    }

    fn from_server_name(name: &ServerName<'_>) -> Option<Expected> {
        let ServerName::DnsName(name) = name else { return None };
        let name = name.as_ref();
        let (node, cluster) = match name.strip_suffix(ANY_CLUSTER) {
            Some(node) => (node, None),
            None => {
                let (node, cluster) = name.strip_suffix(ONE_CLUSTER)?.split_once('.')?;
                (node, Some(cluster.to_owned()))
            }
        };
        let node = match node.strip_prefix("node-") {
            Some(number) => Some(NodeId::new(number.parse().ok()?)?),
            None => None,
        };
        Some(Expected { cluster, node })
    }

    /// The name in the certificate that is the expected one.
    fn find<'a>(&self, certificate: &'a Certificate) -> Option<&'a CertificateName> {
        certificate.names().iter().find(|name| {
            let is_node = match (name.holder(), self.node) {
                (Holder::Node(id), Some(expected)) => *id == expected,
                (Holder::Node(_), None) => true,
                (Holder::User(_), _) => false,
            };
            is_node && self.cluster.as_ref().is_none_or(|cluster| name.cluster() == cluster)
        })
    }
}

/// The other side's certificate is valid, but for something else.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct WrongName(String);

impl WrongName {
    fn new(expected: &Expected, certificate: &Certificate) -> WrongName {
        let node = expected.node.map_or_else(|| "a node".to_owned(), |id| format!("node {id}"));
        let cluster = match &expected.cluster {
            Some(cluster) => format!(" of cluster {cluster}"),
            None => String::new(),
        };
        WrongName(format!(
            "this side called {node}{cluster}, but the certificate there names \
             {certificate}: compare the addresses, and the certificate on that host"
        ))
    }
}

/// Verifies the certificate of a node that was called.
#[derive(Debug)]
pub(super) struct NodeVerifier {
    /// Checks everything but for whom the certificate is.
    pub(super) chain: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let bad_encoding = Error::InvalidCertificate(CertificateError::BadEncoding);
        let certificate =
            Certificate::read(slice::from_ref(end_entity), &[]).or(Err(bad_encoding))?;
        let expected = Expected::from_server_name(server_name).ok_or(Error::UnsupportedNameType)?;
        let found = expected.find(&certificate);
        // A certificate for somebody else is checked under its own name: if it is from another CA
        // or has expired, that is the better message.
        let own = found.or(certificate.names().first()).map(ToString::to_string);
        let own = own.and_then(|own| ServerName::try_from(own).ok());
        let own = own.unwrap_or_else(|| server_name.to_owned());
        let result =
            self.chain.verify_server_cert(end_entity, intermediates, &own, ocsp_response, now);
        let is_named = !matches!(
            result,
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
            ))
        );
        if is_named {
            let verified = result?;
            if found.is_some() {
                return Ok(verified);
            }
        }
        let wrong = OtherError(Arc::new(WrongName::new(&expected, &certificate)));
        Err(Error::InvalidCertificate(CertificateError::Other(wrong)))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
