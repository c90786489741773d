//! Encrypted connections between nodes, and between a client and a node.
//!
//! [`Credentials`] are loaded from [`Files`]: the certificates of the CAs, and the own certificate
//! with its key.
//!
//! A [`CertificateName`] says for whom a certificate is, unless raft.ini has other
//! [`Names`](crate::config::Names). The address at which a node is called doesn't matter.

#[doc(inline)]
pub use raft_client::tls::{
    Certificate, CertificateName, Credentials, Failure, Files, Holder, LoadError, NameError, Stamp,
    Validity, cluster_label,
};
#[doc(hidden)]
pub use raft_client::tls::{Decrypted, Expected, FIRST_BYTE, ServerCertificate, Session, Stream};
