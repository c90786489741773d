//! Creates, parses and stores a cluster's certificates, keys and revocation lists, for the `tls`
//! commands, and asks the nodes which ones they use.

mod authority;
mod certificate;
mod chain;
mod directory;
mod key;
mod loaded;
mod revocations;
mod subject;

pub(crate) use authority::{CertificateAuthority, generate_key};
pub(crate) use certificate::{Certificate, CertificateSerial};
pub(crate) use chain::{describe_ca, find_ca, format_cas};
pub(crate) use directory::{
    CA_STEM, CLIENT_STEM, IfExists, REVOKED_STEM, TlsDirectory, file_exists_error,
};
pub(crate) use loaded::{Clients, LoadedCertificates, NodeCertificates, QueryError};
pub(crate) use subject::Subject;
