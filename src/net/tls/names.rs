//! The default certificate names, which encode a node or user and its cluster as a DNS name.

use std::fmt;
use std::str::FromStr;

use raft_model::NodeId;
use raft_model::names::{MAX_NAME_BYTES, is_valid_name};

/// The suffix of all names. No public name has it, because `internal` is reserved for private use.
const DNS_SUFFIX: &str = ".raft.internal";

/// The maximum length of a cluster name, as in raft.ini. It ensures that every name is a valid DNS
/// name.
const MAX_CLUSTER_NAME_BYTES: usize = 64;

/// A DNS subject alternative name that identifies a node or user of a cluster.
///
/// ```
/// # mod raft_node { pub use {raft_model as model, raft_net::tls}; }
/// use raft_node::model::NodeId;
/// use raft_node::tls::{CertificateName, CertificateSubject};
///
/// let node = CertificateSubject::Node(NodeId::new(3).unwrap());
/// let name = CertificateName::new(node, "Billing")?;
/// assert_eq!(name.to_string(), "node-3.billing.raft.internal");
/// assert_eq!("node-3.billing.raft.internal".parse(), Ok(name));
/// # Ok::<(), raft_node::tls::NameError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CertificateName {
    subject: CertificateSubject,
    cluster: String,
}

/// The node or user that a certificate identifies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum CertificateSubject {
    /// A node. Its certificate must allow both server and client authentication.
    Node(NodeId),
    /// A user. Its certificate must allow client authentication.
    User(String),
}

impl fmt::Display for CertificateSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CertificateSubject::Node(id) => write!(f, "node {id}"),
            CertificateSubject::User(user) => write!(f, "user {user}"),
        }
    }
}

/// The error for a name that can't be used in a certificate.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NameError(String);

impl CertificateName {
    /// Creates the name for a node or user. `cluster` is the cluster name from raft.ini.
    ///
    /// # Errors
    ///
    /// If the name of the cluster or user can't be part of a DNS name. The error says what is
    /// allowed.
    pub fn new(subject: CertificateSubject, cluster: &str) -> Result<CertificateName, NameError> {
        let cluster = cluster_label(cluster)?;
        if let CertificateSubject::User(user) = &subject
            && !is_valid_name(user)
        {
            return Err(NameError(format!(
                "the user name \"{}\" can't be used in a certificate: choose one of at most \
                 {MAX_NAME_BYTES} lower-case letters, digits, \"-\" and \"_\"",
                user.escape_debug()
            )));
        }
        Ok(CertificateName { subject, cluster })
    }

    /// The node or user.
    #[must_use]
    pub const fn subject(&self) -> &CertificateSubject {
        &self.subject
    }

    /// The cluster name, as normalized by [`cluster_label`].
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }
}

impl fmt::Display for CertificateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CertificateName { subject, cluster } = self;
        match subject {
            CertificateSubject::Node(id) => write!(f, "node-{id}.{cluster}{DNS_SUFFIX}"),
            CertificateSubject::User(user) => write!(f, "user-{user}.{cluster}{DNS_SUFFIX}"),
        }
    }
}

impl FromStr for CertificateName {
    type Err = NameError;

    /// Parses a name in the [`Display`](fmt::Display) format.
    fn from_str(text: &str) -> Result<CertificateName, NameError> {
        let invalid = || {
            let text = text.escape_debug();
            NameError(format!(
                "\"{text}\" isn't of the form node-3.NAME{DNS_SUFFIX} or \
                 user-alice.NAME{DNS_SUFFIX}"
            ))
        };
        let lower_case = text.to_ascii_lowercase();
        let rest = lower_case.strip_suffix(DNS_SUFFIX).ok_or_else(invalid)?;
        let (subject, cluster) = rest.split_once('.').ok_or_else(invalid)?;
        let subject = match subject.split_once('-').ok_or_else(invalid)? {
            ("node", id) if !id.starts_with(['0', '+']) => {
                CertificateSubject::Node(id.parse().ok().and_then(NodeId::new).ok_or_else(invalid)?)
            }
            ("user", user) => CertificateSubject::User(user.to_owned()),
            _ => return Err(invalid()),
        };
        CertificateName::new(subject, cluster)
    }
}

/// Normalizes a cluster name to the lowercase form used in certificates.
///
/// # Errors
///
/// If the name has characters that aren't allowed in a DNS name. Such a cluster must be renamed
/// before it can use TLS.
pub fn cluster_label(name: &str) -> Result<String, NameError> {
    if name.len() <= MAX_CLUSTER_NAME_BYTES && name.split('.').all(is_dns_label) {
        return Ok(name.to_ascii_lowercase());
    }
    Err(NameError(format!(
        "the cluster's name \"{}\" can't be used in certificates: TLS needs a Name of at most \
         {MAX_CLUSTER_NAME_BYTES} letters, digits, \"-\", \"_\" and \".\" in [Cluster], with a letter or \
         digit around each \"-\" and \".\"",
        name.escape_debug()
    )))
}

fn is_dns_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=63).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u16) -> CertificateSubject {
        CertificateSubject::Node(NodeId::new(id).unwrap())
    }

    #[test]
    fn names_round_trip() {
        for (subject, cluster) in [
            (node(1), "raft"),
            (node(65535), "eu.prod_2"),
            (CertificateSubject::User("alice".to_owned()), "raft"),
            (CertificateSubject::User("ci-runner_7".to_owned()), "node-3"),
        ] {
            let name = CertificateName::new(subject.clone(), cluster).unwrap();
            let parsed: CertificateName = name.to_string().parse().unwrap();
            assert_eq!((parsed.subject(), parsed.cluster()), (&subject, cluster));
        }
    }

    #[test]
    fn malformed_names_are_rejected() {
        for invalid in [
            "",
            "node-3",
            "node-3.raft.internal",
            "node-0.a.raft.internal",
            "node-03.a.raft.internal",
            "node-+3.a.raft.internal",
            "node-65536.a.raft.internal",
            "node-.a.raft.internal",
            "*.a.raft.internal",
            "db-3.a.raft.internal",
            "user-.a.raft.internal",
            "node-3..raft.internal",
            "node-3.a.raft.internal.example.org",
        ] {
            assert!(invalid.parse::<CertificateName>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn invalid_name_error_explains_what_is_allowed() {
        let error = cluster_label("our cluster").unwrap_err().to_string();
        assert!(error.contains("\"our cluster\"") && error.contains("[Cluster]"), "{error}");
        for invalid in ["", "-a", "a-", "a..b", "100%", &"a".repeat(64), &"a.b".repeat(100)] {
            assert!(cluster_label(invalid).is_err(), "{invalid}");
        }
        assert_eq!(cluster_label("Prod-7"), Ok("prod-7".to_owned()));
        for invalid in ["", "Alice", "a.b", "a b", &"a".repeat(59)] {
            let user = CertificateSubject::User(invalid.to_owned());
            assert!(CertificateName::new(user, "raft").is_err(), "{invalid}");
        }
    }
}
