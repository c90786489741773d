//! What this project needs to know of a certificate.

use std::fmt;
use std::slice;
use std::time::{Duration, SystemTime};

use raft_model::NodeId;
use raft_ops::config::Names;
use rustls::pki_types::CertificateDer;
use webpki::{EndEntityCert, KeyUsage};

use super::failure::expired;
use super::names::{CertificateName, Holder};
use super::subject;
use super::validity::Validity;

/// The most names that are read from one certificate.
const MAX_NAMES: usize = 64;

/// A certificate: for whom it is, and until when.
///
/// Reading one doesn't verify it. A certificate from [`Session::peer`](super::Session::peer) was
/// verified in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    names: Vec<CertificateName>,
    /// Its holders by the rules of raft.ini, each with the name that says so.
    listed: Vec<(Holder, String)>,
    /// The names that it has, for a message. Empty if it has a holder.
    unknown: String,
    validity: Validity,
}

impl Certificate {
    /// Reads the first certificate of a chain, whose root may be in `cas`.
    pub(super) fn read(
        chain: &[CertificateDer<'_>],
        cas: &[CertificateDer<'_>],
        rules: &Names,
    ) -> Result<Certificate, webpki::Error> {
        let validity = Validity::of_chain(chain, cas)?;
        let parsed = EndEntityCert::try_from(&chain[0])?;
        // A CA that signs for others may give them any name that raft.ini doesn't list.
        let names = parsed.valid_dns_names().take(MAX_NAMES).filter(|_| !rules.are_given());
        let names: Vec<_> = names.filter_map(|name| name.parse().ok()).collect();
        let all = if names.is_empty() { subject::names(&chain[0]) } else { Vec::new() };
        let nodes = rules.nodes(&all).into_iter().map(|(id, name)| (Holder::Node(id), name));
        let mut listed: Vec<_> = nodes.collect();
        if listed.is_empty() {
            listed.extend(rules.user(&all).map(|(user, name)| (Holder::User(user), name)));
        }
        let is_known = !names.is_empty() || !listed.is_empty();
        let unknown = if is_known { String::new() } else { subject::shown(&all) };
        Ok(Certificate { names, listed, unknown, validity })
    }

    /// Reads a certificate without verifying it.
    #[doc(hidden)]
    #[must_use]
    pub fn from_der(der: &[u8], rules: &Names) -> Option<Certificate> {
        Certificate::read(&[der.into()], &[], rules).ok()
    }

    /// The names of `raft-ctl tls` that it has. Usually one, and none if raft.ini has other [`Names`].
    #[must_use]
    pub fn names(&self) -> &[CertificateName] {
        &self.names
    }

    /// The nodes and users of this cluster, or of any, for which it is. Usually one. `cluster` is written
    /// as by [`cluster_label`](super::cluster_label).
    pub fn holders<'a>(&'a self, cluster: Option<&'a str>) -> impl Iterator<Item = &'a Holder> {
        let is_ours =
            move |name: &&CertificateName| cluster.is_none_or(|cluster| name.cluster() == cluster);
        let named = self.names.iter().filter(is_ours).map(CertificateName::holder);
        named.chain(self.listed.iter().map(|(holder, _)| holder))
    }

    /// Whether it names this node of this cluster. `cluster` is written as by
    /// [`cluster_label`](super::cluster_label).
    #[must_use]
    pub fn is_for_node(&self, cluster: &str, id: NodeId) -> bool {
        self.holders(Some(cluster)).any(|holder| *holder == Holder::Node(id))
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
        let listed = self.listed.iter().map(|(holder, name)| format!("{holder} ({name})"));
        let names: Vec<String> = self.names.iter().map(ToString::to_string).chain(listed).collect();
        if names.is_empty() {
            return write!(f, "neither a node nor a user (it has {})", self.unknown);
        }
        f.write_str(&names.join(", "))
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
