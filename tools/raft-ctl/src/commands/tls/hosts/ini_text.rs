//! Writes and edits the text of raft.ini. An edit keeps the operator's comments and layout.

use std::net::IpAddr;

use raft_ctl_args::Host;
use raft_model::NodeId;

const DEFAULT_PORT: u16 = 3111;

/// The text of a raft.ini.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct IniText(pub(super) String);

impl IniText {
    /// The file of a new cluster, without nodes. Its paths are the relative defaults, so it works
    /// in any directory.
    pub(super) fn new(cluster_name: &str) -> IniText {
        IniText(format!(
            "\
# All hosts use this file. `raft -c raft.ini --check-config` prints every setting.

[Cluster]
Name = {cluster_name}
# Permissions are always on. The first user is admin.
RequirePermissions = True
# A node with an empty data directory joins by itself, as a new member or as a replacement.
AutoJoin = True

[Tls]
Mode = require

[Gate]
# Redis and etcd clients log in as users of the cluster.
RequireLogin = True

[Nodes]
"
        ))
    }

    pub(super) fn add_node(&mut self, id: NodeId, host: &Host) {
        let label = node_label(id);
        self.set("Nodes", &format!("Node{id}"), Some(&label));
        self.set_host(&label, host, DEFAULT_PORT);
    }

    pub(super) fn set_node_count(&mut self, count: usize) {
        self.set("Cluster", "NodeCount", Some(&count.to_string()));
    }

    pub(super) fn set_host(&mut self, label: &str, host: &Host, default_port: u16) {
        let section = format!("Node.{label}");
        self.set(&section, "Host", Some(&host.name));
        self.set(&section, "Port", Some(&host.port.unwrap_or(default_port).to_string()));
        // Debian resolves a host's own name to a loopback address, which no peer could reach.
        let is_name = host.name != "localhost" && host.name.parse::<IpAddr>().is_err();
        // A wildcard still fits the new host, which may be behind NAT or have only IPv6.
        let listen = self.get(&section, "Listen").and_then(|value| value.parse::<IpAddr>().ok());
        if !listen.is_some_and(|address| address.is_unspecified()) {
            self.set(&section, "Listen", is_name.then_some("0.0.0.0"));
        }
    }

    fn get(&self, section: &str, key: &str) -> Option<&str> {
        let lines = self.0.lines().skip_while(|line| section_name(line) != Some(section)).skip(1);
        let mut body = lines.take_while(|line| section_name(line).is_none());
        let entry =
            body.find(|line| key_name(line).is_some_and(|k| k.eq_ignore_ascii_case(key)))?;
        Some(entry.split_once(['=', ':'])?.1.trim())
    }

    /// Sets or removes a key. A missing section is appended.
    fn set(&mut self, section: &str, key: &str, value: Option<&str>) {
        let newline = if self.0.contains("\r\n") { "\r\n" } else { "\n" };
        let mut lines: Vec<String> = self.0.lines().map(str::to_owned).collect();
        let header = lines.iter().position(|line| section_name(line) == Some(section));
        let header = header.unwrap_or_else(|| {
            lines.extend([String::new(), format!("[{section}]")]);
            lines.len() - 1
        });
        let body = (header + 1..lines.len()).take_while(|i| section_name(&lines[*i]).is_none());
        let entries: Vec<usize> = body.filter(|i| key_name(&lines[*i]).is_some()).collect();
        let has_key = |i: &usize| key_name(&lines[*i]).is_some_and(|k| k.eq_ignore_ascii_case(key));
        let existing = entries.iter().copied().find(has_key);
        let neighbor = existing.or(entries.last().copied()).unwrap_or(header);
        // With another indentation, a line might continue the value above it.
        let indent: String = lines[neighbor].chars().take_while(|c| c.is_whitespace()).collect();
        if let Some(value) = value {
            lines.insert(neighbor + 1, format!("{indent}{key} = {value}"));
        }
        if let Some(existing) = existing {
            lines.remove(existing);
        }
        self.0 = lines.join(newline) + newline;
    }
}

/// The label of a new node, which is also the default of `RAFT_NODES`.
pub(super) fn node_label(id: NodeId) -> String {
    format!("node{id}")
}

fn section_name(line: &str) -> Option<&str> {
    let header = line.trim_start_matches('\u{feff}').trim().strip_prefix('[')?;
    Some(header.rsplit_once(']')?.0)
}

fn key_name(line: &str) -> Option<&str> {
    let (key, _) = line.trim().split_once(['=', ':'])?;
    (!key.starts_with(['#', ';'])).then(|| key.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edit_changes_only_the_keys_of_one_node() {
        let before = "\u{feff}[Node.A] ; first\r\n  # Host = old\r\n  host: a\r\n  Listen = 10.0.0.1\
                      \r\n\r\n# B\r\n[Node.B]\r\nHost = b";
        let mut text = IniText(before.to_owned());
        text.set_host("A", &Host { name: "::1".to_owned(), port: None }, 7);
        let after = "\u{feff}[Node.A] ; first\r\n  # Host = old\r\n  Host = ::1\r\n  Port = 7\
                     \r\n\r\n# B\r\n[Node.B]\r\nHost = b\r\n";
        assert_eq!(text.0, after);
    }
}
