//! TLS for nodes and clients: credentials, certificate name verification, and sans-I/O sessions.

mod certificate;
mod credentials;
mod error;
mod files;
mod messages;
mod names;
mod reloadable;
mod server_certificate;
mod session;
mod stream;
mod subject;
mod validity;
mod verifier;

pub use certificate::Certificate;
pub use credentials::Credentials;
pub use error::TlsError;
pub use files::{FileTimestamps, LoadError, TlsFiles};
pub use names::{CertificateName, CertificateSubject, NameError, cluster_label};
pub use reloadable::Reloadable;
pub use server_certificate::ServerCertificate;
pub use session::{DecryptingReader, TlsSession};
pub use stream::TlsStream;
pub use validity::Validity;
pub use verifier::ExpectedPeer;

/// The first byte of a TLS connection. A plaintext connection starts with the first byte of
/// `HELLO_MAGIC` instead.
pub const FIRST_BYTE: u8 = 0x16;

#[cfg(test)]
mod tests;
