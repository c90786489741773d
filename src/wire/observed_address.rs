//! The IP addresses at which a node observes other members. Nodes share them because a DNS cache
//! may keep returning a member's old IP address for a long time.

use std::net::IpAddr;

use bytes::{BufMut, BytesMut};
use raft_model::{Boot, ByteReader, DecodeError, Member};

use super::fields;
use super::source_addresses::{put_ip, read_ip};

/// The maximum size of an encoded list, which leaves space for the rest of a hello reply.
const MAX_LIST_BYTES: usize = 5 << 10;

/// The remote address of a node's connection to a member. Behind NAT or a proxy, the member may be
/// unreachable at this address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObservedAddress {
    /// The observed member.
    pub member: Member,
    /// The member's boot count at the time.
    pub boot: Boot,
    /// The address that the member advertised in the handshake, as `name:port`.
    pub address: String,
    /// The IP address at which the member was observed.
    pub ip: IpAddr,
}

impl ObservedAddress {
    /// Encodes as many addresses as fit into `MAX_LIST_BYTES`.
    pub fn encode_list(observations: &[ObservedAddress]) -> BytesMut {
        let mut out = BytesMut::new();
        for observation in observations {
            let prev_len = out.len();
            observation.encode(&mut out);
            if out.len() > MAX_LIST_BYTES {
                out.truncate(prev_len);
            }
        }
        out
    }

    /// Decodes addresses until `reader` is empty.
    pub fn decode_list(reader: &mut ByteReader<'_>) -> Result<Vec<ObservedAddress>, DecodeError> {
        let mut observations = Vec::new();
        while reader.remaining() > 0 {
            observations.push(ObservedAddress {
                member: fields::read_member(reader, ["observed node", "observed incarnation"])?,
                boot: Boot(fields::read_counter(reader, "observed boot")?),
                address: fields::read_short_text(reader, "advertised address")?,
                ip: read_ip(reader, "observed IP address")?,
            });
        }
        Ok(observations)
    }

    fn encode(&self, out: &mut BytesMut) {
        fields::put_member(self.member, out);
        out.put_u64_le(self.boot.0);
        fields::put_short_text(&self.address, out);
        put_ip(self.ip, out);
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, NodeId};

    use super::*;

    #[test]
    fn long_list_is_truncated_at_an_item_boundary() {
        for ip in ["10.0.0.7", "fd00::7"] {
            let member = Member { id: NodeId::new(2).unwrap(), incarnation: Incarnation(5) };
            let address = format!("{}:3111", "n".repeat(200));
            let observation =
                ObservedAddress { member, boot: Boot(3), address, ip: ip.parse().unwrap() };
            let observations = vec![observation; 64];
            let bytes = ObservedAddress::encode_list(&observations);
            // Each item takes 248 bytes, so 20 of them fit.
            assert_eq!(
                ObservedAddress::decode_list(&mut ByteReader::new(&bytes)).unwrap(),
                observations[..20]
            );
            assert!(ObservedAddress::decode_list(&mut ByteReader::new(&bytes[..30])).is_err());
        }
    }
}
