//! For whom a certificate is.

use std::net::IpAddr;

use raft_client::tls::{CertificateName, Holder};

/// How the names of the files of gates begin.
const GATE: &str = "gate-";

/// For whom a certificate is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    /// A node or a user of a cluster.
    Member(CertificateName),
    /// A gate. Redis and etcd clients reach it at this host name or address.
    Gate(String),
}

impl Subject {
    /// The name of its files, without their endings.
    pub(crate) fn file_name(&self) -> String {
        match self {
            Subject::Member(name) => match name.holder() {
                Holder::Node(id) => format!("node-{id}"),
                Holder::User(name) => format!("user-{name}"),
            },
            Subject::Gate(host) => format!("{GATE}{host}"),
        }
    }

    /// The host of a gate, if its files have this name.
    pub(crate) fn gate_of(file_name: &str) -> Option<&str> {
        let host = file_name.strip_prefix(GATE)?;
        // With the name of a node, whoever has the key could pretend to be that node.
        let is_member = host.parse::<CertificateName>().is_ok();
        (is_host(host) && !is_member).then_some(host)
    }
}

/// Whether this can be a host name or an IP address.
fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=63).contains(&label.len()) && label.bytes().all(is_part)
    };
    text.parse::<IpAddr>().is_ok() || text.len() <= 253 && text.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_gates_files_tells_its_host() {
        for host in ["redis.example.com", "localhost", "10.0.0.7", "::1"] {
            let file = Subject::Gate(host.to_owned()).file_name();
            assert_eq!(Subject::gate_of(&file), Some(host));
        }
        for file in [
            "gate",
            "gate-",
            "gate-a..b",
            "gate-../ca",
            "gate-a b",
            "user-gate",
            "gate-node-3.billing.raft.internal",
        ] {
            assert_eq!(Subject::gate_of(file), None, "{file}");
        }
    }
}
