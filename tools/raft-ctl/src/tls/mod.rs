//! Creates, parses and stores a cluster's certificates, keys and revocation lists, for the `tls`
//! commands.

mod authority;
mod certificate;
mod directory;
mod key;
mod revocations;
mod subject;

pub(crate) use authority::{CertificateAuthority, generate_key};
pub(crate) use certificate::{Certificate, CertificateSerial};
pub(crate) use directory::{
    CA_STEM, CLIENT_STEM, IfExists, REVOKED_STEM, TlsDirectory, file_exists_error,
};
pub(crate) use subject::Subject;
