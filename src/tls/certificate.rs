//! What this project needs to know of a certificate.

use std::fmt;
use std::slice;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use webpki::{EndEntityCert, KeyUsage};

use super::failure::expired;
use super::names::{CertificateName, Holder};
use super::validity::Validity;
use crate::model::NodeId;

/// The most names that are read from one certificate.
const MAX_NAMES: usize = 64;

/// A certificate: for whom it is, and until when.
///
/// Reading one doesn't verify it. A certificate from [`Session::peer`](super::Session::peer) was
/// verified in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    names: Vec<CertificateName>,
    validity: Validity,
}

impl Certificate {
    /// Reads the first certificate of a chain, whose root may be in `cas`.
    pub(super) fn read(
        chain: &[CertificateDer<'_>],
        cas: &[CertificateDer<'_>],
    ) -> Result<Certificate, webpki::Error> {
        let validity = Validity::of_chain(chain, cas)?;
        let parsed = EndEntityCert::try_from(&chain[0])?;
        let names = parsed.valid_dns_names().take(MAX_NAMES);
        let names = names.filter_map(|name| name.parse().ok()).collect();
        Ok(Certificate { names, validity })
    }

    /// The nodes and users that it names. Usually one.
    #[must_use]
    pub fn names(&self) -> &[CertificateName] {
        &self.names
    }

    /// Whether it names this node of this cluster. `cluster` is written as by
    /// [`cluster_label`](super::cluster_label).
    #[must_use]
    pub fn is_for_node(&self, cluster: &str, id: NodeId) -> bool {
        let is_it = |name: &CertificateName| {
            name.cluster() == cluster && *name.holder() == Holder::Node(id)
        };
        self.names.iter().any(is_it)
    }

    /// The last second in which it is valid.
    #[must_use]
    pub fn end(&self) -> SystemTime {
        self.validity.own_end()
    }

    /// When it and its CAs are valid. Of another side's CAs, only those that it has sent are known.
    #[must_use]
    pub const fn validity(&self) -> &Validity {
        &self.validity
    }

    /// Says that it has expired, if it has.
    #[must_use]
    pub fn expired(&self, now: SystemTime) -> Option<String> {
        let since = now.duration_since(self.end()).unwrap_or_default();
        self.has_ended(now).then(|| expired(since))
    }

    /// Whether it is no longer valid at `now`.
    #[must_use]
    pub fn has_ended(&self, now: SystemTime) -> bool {
        now >= self.end() + Duration::from_secs(1)
    }
}

/// Writes the names, for a message.
impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = self.names.iter();
        let Some(first) = names.next() else { return f.write_str("neither a node nor a user") };
        write!(f, "{first}")?;
        names.try_for_each(|name| write!(f, ", {name}"))
    }
}

/// Whether this is the certificate of a CA. If another one were trusted as such, its owner could
/// issue certificates for everybody.
pub(super) fn is_of_ca(der: &CertificateDer<'_>) -> bool {
    let Ok(parsed) = EndEntityCert::try_from(der) else { return false };
    let Ok(validity) = Validity::of_chain(slice::from_ref(der), &[]) else { return false };
    let end = validity.last_accepted();
    // At a time when it is valid, this is the first thing that is wrong with it.
    let result = parsed.verify_for_usage(&[], &[], &[], end, KeyUsage::client_auth(), None, None);
    matches!(result, Err(webpki::Error::CaUsedAsEndEntity))
}
