//! A parsed certificate: the nodes and users that it identifies, and its validity period.

use std::fmt;
use std::slice;
use std::time::{Duration, SystemTime};

use raft_model::{CertificateId, NodeId};
use raft_ops::config::CertificateNames;
use rustls::pki_types::CertificateDer;
use webpki::{EndEntityCert, KeyUsage};

use super::error::format_expired;
use super::names::{CertificateName, CertificateSubject};
use super::subject;
use super::validity::Validity;

/// The maximum number of names read from one certificate.
const MAX_NAMES: usize = 64;

/// The subjects and the validity period of a certificate.
///
/// Parsing a certificate doesn't verify it. A certificate from
/// [`TlsSession::peer`](super::TlsSession::peer) was verified in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    /// The *default names*: those in the format of `raft-ctl tls`, such as
    /// `node-3.CLUSTER.raft.internal`.
    names: Vec<CertificateName>,
    /// The subjects assigned by the name rules in raft.ini, each with the name that matched.
    mapped_subjects: Vec<(CertificateSubject, String)>,
    /// The certificate's names, formatted for error messages. Empty if it identifies a node or
    /// user.
    unmatched_names: String,
    validity: Validity,
    id: CertificateId,
}

impl Certificate {
    /// Parses the leaf certificate of `chain`, whose root may be in `cas`.
    pub(super) fn parse(
        chain: &[CertificateDer<'_>],
        cas: &[CertificateDer<'_>],
        rules: &CertificateNames,
    ) -> Result<Certificate, webpki::Error> {
        let validity = Validity::from_chain(chain, cas)?;
        let parsed = EndEntityCert::try_from(&chain[0])?;
        // Ignore the default names if raft.ini has name rules: a shared CA may issue any unlisted
        // name to third parties.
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
        let id = CertificateId::new(parsed.issuer(), parsed.serial());
        Ok(Certificate { names, mapped_subjects, unmatched_names, validity, id })
    }

    /// Parses a certificate without verifying it.
    #[doc(hidden)]
    #[must_use]
    pub fn from_der(der: &[u8], rules: &CertificateNames) -> Option<Certificate> {
        Certificate::parse(&[der.into()], &[], rules).ok()
    }

    /// What identifies the certificate in a revocation.
    #[doc(hidden)]
    #[must_use]
    pub const fn id(&self) -> CertificateId {
        self.id
    }

    /// The certificate's names in the format of `raft-ctl tls`. There is usually one, and none if
    /// raft.ini configures other [`CertificateNames`].
    #[must_use]
    pub fn names(&self) -> &[CertificateName] {
        &self.names
    }

    /// The nodes and users that the certificate identifies in `cluster`, or in any cluster if
    /// `None`. There is usually one. `cluster` must be normalized with
    /// [`cluster_label`](super::cluster_label).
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

    /// Whether the certificate identifies node `id` of `cluster`, which must be normalized with
    /// [`cluster_label`](super::cluster_label).
    #[must_use]
    pub fn is_for_node(&self, cluster: &str, id: NodeId) -> bool {
        self.subjects(Some(cluster)).any(|subject| *subject == CertificateSubject::Node(id))
    }

    /// The last second in which the certificate is valid.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        self.validity.leaf_expires_at()
    }

    /// The validity of the certificate and its CAs. For a peer's certificate, only the CAs that the
    /// peer sent are known.
    #[must_use]
    pub const fn validity(&self) -> &Validity {
        &self.validity
    }

    /// Returns an error message if the certificate has expired.
    #[must_use]
    pub fn expiry_message(&self, now: SystemTime) -> Option<String> {
        let elapsed = now.duration_since(self.expires_at()).unwrap_or_default();
        self.is_expired(now).then(|| format_expired(elapsed))
    }

    /// Whether the certificate has expired at `now`.
    #[must_use]
    pub fn is_expired(&self, now: SystemTime) -> bool {
        now >= self.expires_at() + Duration::from_secs(1)
    }
}

/// Formats the certificate's names for error messages.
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

/// Whether `der` is a CA certificate. If any other certificate were trusted as a CA, its owner
/// could issue certificates for anyone.
pub(super) fn is_ca_certificate(der: &CertificateDer<'_>) -> bool {
    let Ok(parsed) = EndEntityCert::try_from(der) else { return false };
    let Ok(validity) = Validity::from_chain(slice::from_ref(der), &[]) else { return false };
    let valid_at = validity.last_accepted_time();
    // Within its validity period, this is the first error that webpki reports for a CA certificate.
    let result =
        parsed.verify_for_usage(&[], &[], &[], valid_at, KeyUsage::client_auth(), None, None);
    matches!(result, Err(webpki::Error::CaUsedAsEndEntity))
}
