//! Finds out which hosts of the file are this machine, and whether others can reach them.

use std::io;
use std::net::{IpAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::Path;

use log::Level;
use raft_ops::config::{Config, Node};
use raft_ops::daemon::Lines;

/// Whether the node's host is this machine: whether one of its addresses can be bound here.
///
/// # Errors
///
/// The host's name has no address.
pub(crate) fn is_local(node: &Node) -> io::Result<bool> {
    let addresses = (node.host.as_str(), node.port).to_socket_addrs()?;
    Ok(addresses.map(|address| address.ip()).any(is_bindable))
}

/// Whether the two nodes clearly run on the same machine. That needs no look-up of names.
pub(crate) fn share_machine(one: &Node, other: &Node) -> bool {
    let is_loopback = |node: &Node| {
        node.host == "localhost" || node.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    one.host == other.host || is_loopback(one) && is_loopback(other)
}

/// Why no other host will reach `node`: its name resolves to a loopback address here, although the
/// file has nodes on other hosts. Numeric addresses were already checked when the file was read.
pub(crate) fn why_cut_off(config: &Config, node: &Node) -> Option<String> {
    // An explicit `Listen` is intended, for example behind a tunnel.
    let is_name = node.listen.is_none() && node.host.parse::<IpAddr>().is_err();
    let own = if is_name { addresses(node) } else { Vec::new() };
    let first = own.first().filter(|_| own.iter().all(IpAddr::is_loopback))?;
    let others = config.nodes.iter().filter(|other| other.id != node.id);
    let is_alone = others.flat_map(addresses).all(|other| other.is_loopback());
    let Node { id, label, host, .. } = node;
    (!is_alone).then(|| {
        format!(
            "Host = {host} of node {id} resolves to {first} on this machine: started here, the node \
             listens only there, and no other host can reach it. Give the name its real address in \
             /etc/hosts, or set Listen = 0.0.0.0 in [Node.{label}]"
        )
    })
}

/// Warns about nodes that no other host will reach. This looks up their names, which may take long.
pub(crate) fn warn_of_cut_off<'a>(
    path: &Path,
    config: &Config,
    nodes: impl IntoIterator<Item = &'a Node>,
    lines: &Lines,
) {
    for warning in nodes.into_iter().filter_map(|node| why_cut_off(config, node)) {
        lines.report(Level::Warn, &format!("{}: warning: {warning}\n", path.display()));
    }
}

/// The addresses on which a node without `Listen` listens: those of its host, if they can be looked
/// up.
fn addresses(node: &Node) -> Vec<IpAddr> {
    let found = (node.host.as_str(), node.port).to_socket_addrs();
    found.map_or_else(|_| Vec::new(), |found| found.map(|address| address.ip()).collect())
}

/// Why the node can't listen here: the first of its addresses that is in use.
pub(crate) fn why_busy(node: &Node) -> Option<String> {
    let address = node.listen_address();
    let found = (address.host.as_str(), address.port).to_socket_addrs().ok()?;
    found.into_iter().find_map(|address| match TcpListener::bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            Some(format!("{address}: {error}"))
        }
        _ => None,
    })
}

fn is_bindable(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use raft_model::NodeId;
    use raft_ops::config::{self, Listen, Overrides, Role};

    use super::*;

    fn node(host: &str) -> Node {
        Node {
            id: NodeId::new(1).expect("not 0"),
            label: "A".to_owned(),
            host: host.to_owned(),
            port: 3111,
            role: Role::Voter,
            data_directory: None,
            listen: None,
        }
    }

    #[test]
    fn the_loopback_address_is_local_and_that_of_another_machine_is_not() {
        assert!(is_local(&node("127.0.0.1")).expect("an address"));
        // From the block that is set aside for documentation.
        assert!(!is_local(&node("192.0.2.1")).expect("an address"));
    }

    #[test]
    fn nodes_with_loopback_addresses_of_their_own_share_the_machine() {
        let shares = |one: &str, other: &str| share_machine(&node(one), &node(other));
        assert!(shares("127.0.0.1", "127.0.0.2") && shares("localhost", "::1"));
        assert!(shares("host1", "host1") && !shares("host1", "host2"));
        assert!(!shares("127.0.0.1", "192.0.2.1"));
    }

    #[test]
    fn a_name_that_leads_to_this_machine_alone_is_told_of_where_others_are_elsewhere() {
        let config = |other: &str| {
            let file = format!(
                "[Nodes]\nNode1 = A\nNode2 = B\n[Node.A]\nHost = localhost\nPort = 3111\n\
                 [Node.B]\nHost = {other}\nPort = 3112\n"
            );
            let environment: [(&str, &str); 0] = [];
            let overrides = Overrides::default();
            let loaded = config::parse("raft.ini", file.as_bytes(), &overrides, environment);
            loaded.expect("a right configuration").config
        };
        let mut spread = config("192.0.2.1");
        let told = why_cut_off(&spread, &spread.nodes[0]).expect("it can't be reached");
        assert!(told.contains("Host = localhost of node 1 resolves to"), "{told}");
        assert_eq!(why_cut_off(&spread, &spread.nodes[1]), None);
        spread.nodes[0].listen = Some(Listen { host: "0.0.0.0".to_owned(), port: None });
        assert_eq!(why_cut_off(&spread, &spread.nodes[0]), None);
        let together = config("127.0.0.1");
        assert_eq!(why_cut_off(&together, &together.nodes[0]), None);
    }
}
