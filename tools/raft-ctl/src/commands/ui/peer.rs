//! Which user of this machine is at the other end of a loopback connection.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

/// The two ends of a connection.
#[derive(Clone, Copy)]
pub(super) struct Peer {
    pub(super) client: SocketAddr,
    pub(super) server: SocketAddr,
}

impl Peer {
    /// The user who has made the client's socket, if a process still has it.
    pub(super) fn uid(self) -> Option<u32> {
        // A socket for IPv6 can also connect to an address of IPv4.
        self.uid_in("/proc/net/tcp", false).or_else(|| self.uid_in("/proc/net/tcp6", true))
    }

    fn uid_in(self, table: &str, is_ipv6: bool) -> Option<u32> {
        let ends = [self.client, self.server].map(|end| as_listed(end, is_ipv6));
        BufReader::new(File::open(table).ok()?).lines().map_while(Result::ok).find_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, local, remote, _, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
            // A closed socket has no inode, and may be listed as root's.
            (ends == [local, remote] && inode != "0").then(|| uid.parse().ok())?
        })
    }
}

/// Linux lists an address as words of 32 bits in the byte order of the machine.
fn as_listed(address: SocketAddr, is_ipv6: bool) -> String {
    let bytes = match address.ip() {
        IpAddr::V4(ip) if is_ipv6 => ip.to_ipv6_mapped().octets().to_vec(),
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let word = |it: &[u8]| format!("{:08X}", u32::from_ne_bytes([it[0], it[1], it[2], it[3]]));
    format!("{}:{:04X}", bytes.chunks(4).map(word).collect::<String>(), address.port())
}
