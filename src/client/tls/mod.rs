//! TLS for nodes and clients: credentials, the verification of names, and sessions without I/O.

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
