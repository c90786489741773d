//! The source addresses that a node announces to a peer. On a host with several addresses, clients
//! may connect from another one than the node does.

use std::net::{IpAddr, Ipv6Addr};

use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, DecodeError};

/// The addresses from which the sender's host reaches the receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SourceAddresses {
    /// The sender's end of this connection. Behind NAT, the receiver sees another address.
    pub connection: IpAddr,
    /// The address that the sender's kernel chooses for a new connection to the receiver.
    pub default: IpAddr,
}

impl SourceAddresses {
    pub(crate) const BYTES: usize = 32;

    pub(crate) fn encode(self, out: &mut BytesMut) {
        put_ip(self.connection, out);
        put_ip(self.default, out);
    }

    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<SourceAddresses, DecodeError> {
        Ok(SourceAddresses {
            connection: read_ip(reader, "source of the connection")?,
            default: read_ip(reader, "default source")?,
        })
    }
}

pub(crate) fn put_ip(ip: IpAddr, out: &mut BytesMut) {
    let ip = match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    out.put_u128_le(ip.to_bits());
}

pub(crate) fn read_ip(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<IpAddr, DecodeError> {
    Ok(Ipv6Addr::from_bits(reader.u128(field)?).to_canonical())
}
