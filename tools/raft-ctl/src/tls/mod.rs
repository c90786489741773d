//! The certificates of a cluster and their directory.

mod authority;
mod certificate;
mod directory;
mod key;
mod revocations;
mod subject;

pub(crate) use authority::{Authority, new_key};
pub(crate) use certificate::{Certificate, Serial};
pub(crate) use directory::{AUTHORITY, CLIENT, Directory, IfExists, REVOKED, exists};
pub(crate) use subject::Subject;
