//! What this project needs to know of a certificate.

use std::fmt;
use std::slice;
use std::time::{Duration, SystemTime};

use raft_model::NodeId;
use raft_ops::config::CertificateNames;
use rustls::pki_types::CertificateDer;
use webpki::{EndEntityCert, KeyUsage};

use super::error::format_expired;
use super::names::{CertificateName, CertificateSubject};
use super::subject;
use super::validity::Validity;

/// The most names that are read from one certificate.
const MAX_NAMES: usize = 64;

/// A certificate: for whom it is, and until when.
///
/// Reading one doesn't verify it. A certificate from [`TlsSession::peer`](super::TlsSession::peer) was
/// verified in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    names: Vec<CertificateName>,
    /// Its holders by the rules of raft.ini, each with the name that says so.
    mapped_subjects: Vec<(CertificateSubject, String)>,
    /// The names that it has, for a message. Empty if it has a holder.
    unmatched_names: String,
    validity: Validity,
}

impl Certificate {
    /// Reads the first certificate of a chain, whose root may be in `cas`.
    pub(super) fn parse(
        chain: &[CertificateDer<'_>],
        cas: &[CertificateDer<'_>],
        rules: &CertificateNames,
    ) -> Result<Certificate, webpki::Error> {
        let validity = Validity::from_chain(chain, cas)?;
        let parsed = EndEntityCert::try_from(&chain[0])?;
        // A CA that signs for others may give them any name that raft.ini doesn't list.
        let names = parsed.valid_dns_names().take(MAX_NAMES).filter(|_| !rules.has_rules());
        let names: Vec<_> = names.filter_map(|name| name.parse().ok()).collect();
        let all_names = if names.is_empty() { subject::parse_names(&chain[0]) } else { Vec::new() };
        let nodes = rules
            .match_nodes(&all_names)
            .into_iter()
            .map(|(id, name)| (CertificateSubject::Node(id), name));
        let mut mapped_subjects: Vec<_> = nodes.collect();
        if mapped_subjects.is_empty() {
            mapped_subjects.extend(
                rules
                    .match_user(&all_names)
                    .map(|(user, name)| (CertificateSubject::User(user), name)),
            );
        }
        let has_subject = !names.is_empty() || !mapped_subjects.is_empty();
        let unmatched_names =
            if has_subject { String::new() } else { subject::format_names(&all_names) };
        Ok(Certificate { names, mapped_subjects, unmatched_names, validity })
    }

    /// Reads a certificate without verifying it.
    #[doc(hidden)]
    #[must_use]
    pub fn from_der(der: &[u8], rules: &CertificateNames) -> Option<Certificate> {
        Certificate::parse(&[der.into()], &[], rules).ok()
    }

    /// The names of `raft-ctl tls` that it has. Usually one, and none if raft.ini has other [`CertificateNames`].
    #[must_use]
    pub fn names(&self) -> &[CertificateName] {
        &self.names
    }

    /// The nodes and users of this cluster, or of any, for which it is. Usually one. `cluster` is written
    /// as by [`cluster_label`](super::cluster_label).
    pub fn subjects<'a>(
        &'a self,
        cluster: Option<&'a str>,
    ) -> impl Iterator<Item = &'a CertificateSubject> {
        let is_in_cluster =
            move |name: &&CertificateName| cluster.is_none_or(|cluster| name.cluster() == cluster);
        let default_subjects =
            self.names.iter().filter(is_in_cluster).map(CertificateName::subject);
        default_subjects.chain(self.mapped_subjects.iter().map(|(subject, _)| subject))
    }

    /// Whether it names this node of this cluster. `cluster` is written as by
    /// [`cluster_label`](super::cluster_label).
    #[must_use]
    pub fn is_for_node(&self, cluster: &str, id: NodeId) -> bool {
        self.subjects(Some(cluster)).any(|subject| *subject == CertificateSubject::Node(id))
    }

    /// The last second in which it is valid.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        self.validity.leaf_expires_at()
    }

    /// When it and its CAs are valid. Of another side's CAs, only those that it has sent are known.
    #[must_use]
    pub const fn validity(&self) -> &Validity {
        &self.validity
    }

    /// Says that it has expired, if it has.
    #[must_use]
    pub fn expiry_message(&self, now: SystemTime) -> Option<String> {
        let elapsed = now.duration_since(self.expires_at()).unwrap_or_default();
        self.is_expired(now).then(|| format_expired(elapsed))
    }

    /// Whether it is no longer valid at `now`.
    #[must_use]
    pub fn is_expired(&self, now: SystemTime) -> bool {
        now >= self.expires_at() + Duration::from_secs(1)
    }
}

/// Writes the names, for a message.
impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mapped_subjects =
            self.mapped_subjects.iter().map(|(subject, name)| format!("{subject} ({name})"));
        let names: Vec<String> =
            self.names.iter().map(ToString::to_string).chain(mapped_subjects).collect();
        if names.is_empty() {
            return write!(f, "neither a node nor a user (it has {})", self.unmatched_names);
        }
        f.write_str(&names.join(", "))
    }
}

/// Whether this is the certificate of a CA. If another one were trusted as such, its owner could
/// issue certificates for everybody.
pub(super) fn is_ca_certificate(der: &CertificateDer<'_>) -> bool {
    let Ok(parsed) = EndEntityCert::try_from(der) else { return false };
    let Ok(validity) = Validity::from_chain(slice::from_ref(der), &[]) else { return false };
    let valid_at = validity.last_accepted_time();
    // At a time when it is valid, this is the first thing that is wrong with it.
    let result =
        parsed.verify_for_usage(&[], &[], &[], valid_at, KeyUsage::client_auth(), None, None);
    matches!(result, Err(webpki::Error::CaUsedAsEndEntity))
}
