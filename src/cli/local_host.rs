//! Determines which configured nodes are on this host, and whether other hosts can reach them.

use std::io;
use std::net::{IpAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::Path;

use log::Level;
use raft_ops::config::{Config, NodeConfig, is_loopback_host};
use raft_ops::daemon::LineQueue;
use raft_server::ExitReason;

/// Whether the node is on this host, that is, whether one of its addresses can be bound here.
///
/// # Errors
///
/// If the host name can't be resolved.
pub(crate) fn is_local(node: &NodeConfig) -> io::Result<bool> {
    let addresses = (node.host.as_str(), node.port).to_socket_addrs()?;
    Ok(addresses.map(|address| address.ip()).any(is_bindable))
}

/// Whether the two nodes are certainly on the same host. Doesn't resolve names.
pub(crate) fn is_same_host(a: &NodeConfig, b: &NodeConfig) -> bool {
    a.host == b.host || is_loopback_host(&a.host) && is_loopback_host(&b.host)
}

/// Returns a warning if other hosts can't reach `node`: its host name resolves to a loopback
/// address here, although other nodes are on other hosts. Literal IP addresses were already checked
/// when raft.ini was loaded.
pub(crate) fn unreachable_warning(config: &Config, node: &NodeConfig) -> Option<String> {
    // An explicit `Listen` is assumed to be deliberate, for example behind a tunnel.
    let binds_host_name = node.listen.is_none() && node.host.parse::<IpAddr>().is_err();
    let local_ips = if binds_host_name { resolve_host(node) } else { Vec::new() };
    let loopback_ip = local_ips.first().filter(|_| local_ips.iter().all(IpAddr::is_loopback))?;
    let peers = config.nodes.iter().filter(|other| other.id != node.id);
    let all_peers_local = peers.flat_map(resolve_host).all(|other| other.is_loopback());
    let NodeConfig { id, label, host, .. } = node;
    (!all_peers_local).then(|| {
        format!(
            "Host = {host} of node {id} resolves to {loopback_ip} on this machine: started here, \
             the node listens only there, and no other host can reach it. Give the name its real \
             address in /etc/hosts, or set Listen = 0.0.0.0 in [Node.{label}]"
        )
    })
}

/// Warns about nodes that other hosts can't reach. This resolves host names, which may be slow.
pub(crate) fn warn_if_unreachable<'a>(
    path: &Path,
    config: &Config,
    nodes: impl IntoIterator<Item = &'a NodeConfig>,
    output: &LineQueue,
) {
    for warning in nodes.into_iter().filter_map(|node| unreachable_warning(config, node)) {
        output.print_with_level(Level::Warn, &format!("{}: warning: {warning}\n", path.display()));
    }
}

/// If `node` can't listen because its address isn't on this host, but that of another node is, blames
/// the node number instead of raft.ini.
pub(crate) fn blame_node_number(
    reason: ExitReason,
    config: &Config,
    node: &NodeConfig,
) -> ExitReason {
    let ExitReason::Listen { address, error } = &reason else { return reason };
    if error.kind() != io::ErrorKind::AddrNotAvailable || node.listen.is_some() {
        return reason;
    }
    let mut others = config.nodes.iter().filter(|other| other.id != node.id);
    let Some(local) = others.find(|other| is_local(other).unwrap_or(false)) else { return reason };
    let (id, local_id) = (node.id, local.id);
    ExitReason::Unavailable(format!(
        "cannot listen on {address}: {error}; nothing was changed: this machine has the address of \
         node {local_id}, not that of node {id}. Start it with -n {local_id}. Only if node {id} \
         belongs here too, correct its Host in raft.ini"
    ))
}

/// Resolves the node's host to the addresses that it listens on without `Listen`. Empty if
/// resolution fails.
fn resolve_host(node: &NodeConfig) -> Vec<IpAddr> {
    let resolved = (node.host.as_str(), node.port).to_socket_addrs();
    resolved.map_or_else(|_| Vec::new(), |resolved| resolved.map(|address| address.ip()).collect())
}

/// Returns an error message for the first of the node's listen addresses that is already in use.
pub(crate) fn find_port_conflict(node: &NodeConfig) -> Option<String> {
    let address = node.listen_address();
    let resolved = (address.host.as_str(), address.port).to_socket_addrs().ok()?;
    resolved.into_iter().find_map(|address| match TcpListener::bind(address) {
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
    use raft_ops::config::{self, ListenAddress, Overrides, Role};

    use super::*;

    fn node_with_host(host: &str) -> NodeConfig {
        NodeConfig {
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
    fn loopback_is_local_and_remote_address_is_not() {
        assert!(is_local(&node_with_host("127.0.0.1")).expect("an address"));
        // This address block is reserved for documentation.
        assert!(!is_local(&node_with_host("192.0.2.1")).expect("an address"));
    }

    #[test]
    fn different_loopback_addresses_are_the_same_host() {
        let same_host = |a: &str, b: &str| is_same_host(&node_with_host(a), &node_with_host(b));
        assert!(same_host("127.0.0.1", "127.0.0.2") && same_host("localhost", "::1"));
        assert!(same_host("host1", "host1") && !same_host("host1", "host2"));
        assert!(!same_host("127.0.0.1", "192.0.2.1"));
    }

    #[test]
    fn loopback_host_name_warns_if_peers_are_remote() {
        let config_with_peer = |peer_host: &str| {
            let file = format!(
                "[Nodes]\nNode1 = A\nNode2 = B\n[Node.A]\nHost = localhost\nPort = 3111\n\
                 [Node.B]\nHost = {peer_host}\nPort = 3112\n"
            );
            let environment: [(&str, &str); 0] = [];
            let overrides = Overrides::default();
            let loaded = config::parse("raft.ini", file.as_bytes(), &overrides, environment);
            loaded.expect("the configuration is valid").config
        };
        let mut multi_host = config_with_peer("192.0.2.1");
        let warning = unreachable_warning(&multi_host, &multi_host.nodes[0])
            .expect("the node is unreachable");
        assert!(warning.contains("Host = localhost of node 1 resolves to"), "{warning}");
        assert_eq!(unreachable_warning(&multi_host, &multi_host.nodes[1]), None);
        multi_host.nodes[0].listen = Some(ListenAddress { host: "0.0.0.0".to_owned(), port: None });
        assert_eq!(unreachable_warning(&multi_host, &multi_host.nodes[0]), None);
        let single_host = config_with_peer("127.0.0.1");
        assert_eq!(unreachable_warning(&single_host, &single_host.nodes[0]), None);
    }
}
