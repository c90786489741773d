//! Encrypted connections between nodes, and between a client and a node.
//!
//! [`Credentials`] are loaded from [`TlsFiles`]: the CA certificates, and the local certificate with its private key.
//!
//! A [`CertificateName`] identifies the subject of a certificate, unless raft.ini configures other
//! [`CertificateNames`](crate::config::CertificateNames). The address at which a node is dialed
//! isn't checked against its certificate.

#[doc(inline)]
pub use raft_net::tls::{
    Certificate, CertificateName, CertificateSubject, Credentials, FileTimestamps, LoadError,
    NameError, TlsError, TlsFiles, Validity, cluster_label,
};
#[doc(no_inline)]
pub use raft_net::tls::{ExpectedPeer, TlsSession};
