//! Node addresses, and their parsing from `host:port`.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddrV6};

use raft_model::NodeId;
use raft_ops::config::Address;

/// A node that a client may connect to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Endpoint {
    /// The node id, if it is known.
    pub node: Option<NodeId>,
    /// The label of the node, if it is known.
    pub label: Option<String>,
    /// The host and port of the node.
    pub address: Address,
}

/// An error from parsing an endpoint.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text:?} is not an endpoint: {reason}; write host:port, for example 10.0.0.1:3111")]
pub struct EndpointError {
    text: String,
    reason: &'static str,
}

impl Endpoint {
    /// Parses `host:port`. An IPv6 address needs brackets.
    ///
    /// ```
    /// use raft_node::client::Endpoint;
    /// assert_eq!(Endpoint::parse("[::1]:3111").unwrap().address.host, "::1");
    /// assert!(Endpoint::parse("localhost").is_err());
    /// ```
    pub fn parse(text: &str) -> Result<Endpoint, EndpointError> {
        let invalid = |reason| EndpointError { text: text.to_owned(), reason };
        let text = text.trim();
        if let Some(reason) = other_notation(text) {
            return Err(invalid(reason));
        }
        let (host, port) = text.rsplit_once(':').ok_or_else(|| invalid("there is no port"))?;
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(host) if host.parse::<Ipv6Addr>().is_ok() => host,
            Some(_) => return Err(invalid("the brackets don't contain an IPv6 address")),
            None if text.parse::<SocketAddrV6>().is_err() && host.contains(':') => {
                return Err(invalid("an IPv6 address needs brackets"));
            }
            None => host,
        };
        if host.is_empty() {
            return Err(invalid("there is no host"));
        }
        let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte);
        if host.len() > MAX_HOST_BYTES || !host.bytes().all(is_host_byte) {
            return Err(invalid("the host is neither a name nor an address"));
        }
        let is_numeric = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
        let port = port.parse::<u16>().ok().filter(|port| is_numeric && *port > 0);
        let port = port.ok_or_else(|| invalid("the port is not a number in 1..65535"))?;
        let address = Address { host: host.to_owned(), port };
        Ok(Endpoint { node: None, label: None, address })
    }
}

/// Recognizes the ways in which other programs write addresses, and says how they differ.
fn other_notation(text: &str) -> Option<&'static str> {
    let has_several_ports = text.matches(':').count() > 1;
    Some(if text.is_empty() {
        "it is empty"
    } else if text.contains("://") {
        "it is a URL, but nodes have their own protocol, and take no scheme"
    } else if text.contains('/') {
        "it has a slash, but nodes take no path"
    } else if text.contains('@') {
        "it has a user, but users are identified by a certificate or a token"
    } else if text.contains('=') {
        "it has a label before the host"
    } else if has_several_ports && text.contains([' ', '\t', '\n', ';', ',']) {
        "it has several addresses, which a list separates with commas"
    } else if text.bytes().all(|byte| byte.is_ascii_digit()) {
        "there is no host"
    } else if text.ends_with(']') {
        "there is no port"
    } else {
        return None;
    })
}

/// The maximum length of a host name.
const MAX_HOST_BYTES: usize = 253;

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "node {node} {}", self.address),
            None => self.address.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_host_names_ipv4_and_ipv6() {
        for (text, host, port) in [
            ("10.0.0.1:3111", "10.0.0.1", 3111),
            ("db-1.example.org:1", "db-1.example.org", 1),
            ("[fe80::1]:65535", "fe80::1", 65535),
            ("127.1:3111", "127.1", 3111),
            ("10.0.1:3111", "10.0.1", 3111),
            (" localhost:3111 ", "localhost", 3111),
        ] {
            let address = Endpoint::parse(text).unwrap().address;
            assert_eq!((address.host.as_str(), address.port), (host, port));
        }
    }

    #[test]
    fn parse_error_states_the_reason() {
        for (text, reason) in [
            ("", "empty"),
            ("3111", "no host"),
            ("[::1]", "no port"),
            ("localhost", "no port"),
            (":3111", "no host"),
            ("a:0", "1..65535"),
            ("a:65536", "1..65535"),
            ("a:+1", "1..65535"),
            ("::1:3111", "brackets"),
            ("[x]:3111", "IPv6"),
            ("http://a:3111", "a URL"),
            ("redis://a", "a URL"),
            ("a:3111/", "no path"),
            ("ann@a:3111", "a user"),
            ("A=a:3111", "a label"),
            ("a:1 b:2", "several addresses"),
            ("a:1;b:2", "several addresses"),
            ("a b:1", "neither"),
        ] {
            let error = Endpoint::parse(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
