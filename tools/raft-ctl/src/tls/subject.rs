//! The subjects that certificates are issued to, and the names of their files.

use std::net::IpAddr;

use raft_client::tls::{CertificateName, CertificateSubject};

const GATE_FILE_PREFIX: &str = "gate-";

/// The entity that a certificate identifies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    /// A node or a user of a cluster.
    Member(CertificateName),
    /// A gate. Redis and etcd clients reach it at this host name or address.
    Gate(String),
}

impl Subject {
    /// Returns the file stem of the subject's certificate and key.
    pub(crate) fn file_stem(&self) -> String {
        match self {
            Subject::Member(name) => match name.subject() {
                CertificateSubject::Node(id) => format!("node-{id}"),
                CertificateSubject::User(name) => format!("user-{name}"),
            },
            Subject::Gate(host) => format!("{GATE_FILE_PREFIX}{host}"),
        }
    }

    /// Extracts the host from a file stem of the form `gate-HOST`.
    pub(crate) fn parse_gate_host(stem: &str) -> Option<&str> {
        let host = stem.strip_prefix(GATE_FILE_PREFIX)?;
        // If the host were a node's name, anyone with the gate's key could impersonate that node.
        let is_member = host.parse::<CertificateName>().is_ok();
        (is_valid_host(host) && !is_member).then_some(host)
    }
}

/// Whether `text` is a valid host name or IP address.
fn is_valid_host(text: &str) -> bool {
    // DNS limits a label to 63 bytes, and a name to 253.
    let is_label = |label: &str| {
        let is_label_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=63).contains(&label.len()) && label.bytes().all(is_label_byte)
    };
    text.parse::<IpAddr>().is_ok() || text.len() <= 253 && text.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gate_host_is_parsed_from_file_stem() {
        for host in ["redis.example.com", "localhost", "10.0.0.7", "::1"] {
            let stem = Subject::Gate(host.to_owned()).file_stem();
            assert_eq!(Subject::parse_gate_host(&stem), Some(host));
        }
        for stem in [
            "gate",
            "gate-",
            "gate-a..b",
            "gate-../ca",
            "gate-a b",
            "user-gate",
            "gate-node-3.billing.raft.internal",
        ] {
            assert_eq!(Subject::parse_gate_host(stem), None, "{stem}");
        }
    }
}
