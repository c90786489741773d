//! Encrypted connections between nodes, and between a client and a node.
//!
//! [`Credentials`] are loaded from [`TlsFiles`]: the certificates of the CAs, and the own certificate
//! with its key.
//!
//! A [`CertificateName`] says for whom a certificate is, unless raft.ini has other
//! [`CertificateNames`](crate::config::CertificateNames). The address at which a node is called doesn't matter.

#[doc(hidden)]
pub use raft_client::compat::tls::*;
#[doc(inline)]
pub use raft_client::tls::{
    Certificate, CertificateName, CertificateSubject, Credentials, FileTimestamps, LoadError,
    NameError, TlsError, TlsFiles, Validity, cluster_label,
};
#[doc(hidden)]
pub use raft_client::tls::{
    DecryptingReader, ExpectedPeer, FIRST_BYTE, ServerCertificate, TlsSession, TlsStream,
};
