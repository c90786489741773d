//! Encrypted connections between nodes, and between a client and a node.
//!
//! [`Credentials`] are loaded from [`Files`]: the certificates of the CAs, and the own certificate
//! with its key. They make a [`Session`] for each connection. A session turns the bytes of a socket
//! into those of the protocol and back, without a socket of its own, so that an event loop can use
//! it. A [`Stream`] is a session with its socket, for programs that block.
//!
//! A [`ServerCertificate`] makes sessions with programs that aren't of this project.
//!
//! A [`CertificateName`] says for whom a certificate is. Host names and IP addresses don't matter.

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
/// [`HELLO_MAGIC`](crate::wire::HELLO_MAGIC).
pub const FIRST_BYTE: u8 = 0x16;

#[cfg(test)]
mod tests;
