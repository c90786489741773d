//! Encrypted connections between nodes, and between a client and a node.
//!
//! [`Credentials`] are loaded from [`Files`]: the certificates of the CAs, and the own certificate
//! with its key.
//!
//! A [`CertificateName`] says for whom a certificate is, unless raft.ini has other
//! [`Names`](raft_ops::config::Names). The address at which a node is called doesn't matter.

mod certificate;
mod credentials;
mod failure;
mod files;
mod followed;
mod names;
mod reasons;
mod server_certificate;
mod session;
mod stream;
mod subject;
mod validity;
mod verifier;

pub use certificate::Certificate;
pub use credentials::Credentials;
pub use failure::Failure;
pub use files::{Files, LoadError, Stamp};
pub(crate) use followed::Followed;
pub use names::{CertificateName, Holder, NameError, cluster_label};
pub use server_certificate::ServerCertificate;
pub use session::{Decrypted, Session};
pub use stream::Stream;
pub use validity::Validity;
pub use verifier::Expected;

/// The first byte of a TLS connection. One of the plain protocol begins with the first byte of
/// [`HELLO_MAGIC`](raft_wire::HELLO_MAGIC).
pub const FIRST_BYTE: u8 = 0x16;

#[cfg(test)]
mod tests;
