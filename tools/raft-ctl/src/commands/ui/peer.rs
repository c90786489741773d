//! Determines which local user is at the other end of a loopback connection.
//!
//! Linux lists all TCP sockets with their owners in /proc/net/tcp and /proc/net/tcp6:
//!
//! ```text
//! sl  local_address rem_address   st tx_queue:rx_queue tr:when     retrnsmt uid  timeout inode
//! 3:  0100007F:D2F0 0100007F:1F90 01 00000000:00000000 00:00000000 00000000 1000 0       48211 ...
//! ```

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

/// The client of a loopback connection, identified by the addresses of both ends.
#[derive(Clone, Copy)]
pub(super) struct LoopbackPeer {
    pub(super) client: SocketAddr,
    pub(super) server: SocketAddr,
}

/// One of the kernel's two TCP socket tables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SocketTable {
    Ipv4,
    Ipv6,
}

impl LoopbackPeer {
    /// Returns the user who opened the client's socket, if the socket is still open.
    pub(super) fn uid(self) -> Option<u32> {
        // An IPv6 socket can also connect to an IPv4 address.
        self.lookup_uid(SocketTable::Ipv4).or_else(|| self.lookup_uid(SocketTable::Ipv6))
    }

    fn lookup_uid(self, table: SocketTable) -> Option<u32> {
        let client = table.format_address(self.client);
        let server = table.format_address(self.server);
        let file = File::open(table.path()).ok()?;
        BufReader::new(file).lines().map_while(Result::ok).find_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, local, remote, _, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
            let is_client_socket = local == client && remote == server;
            // A closed socket has no inode, and may be listed as root's.
            let is_open = inode != "0";
            if is_client_socket && is_open { uid.parse().ok() } else { None }
        })
    }
}

impl SocketTable {
    fn path(self) -> &'static str {
        match self {
            SocketTable::Ipv4 => "/proc/net/tcp",
            SocketTable::Ipv6 => "/proc/net/tcp6",
        }
    }

    /// Formats an address as the tables do: as hexadecimal 32-bit words, each in native byte order.
    fn format_address(self, address: SocketAddr) -> String {
        let octets = match address.ip() {
            IpAddr::V4(ip) if self == SocketTable::Ipv6 => ip.to_ipv6_mapped().octets().to_vec(),
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let (words, _remainder) = octets.as_chunks();
        let ip: String =
            words.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
        format!("{ip}:{:04X}", address.port())
    }
}
