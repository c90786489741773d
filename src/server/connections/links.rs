//! The established connections (*links*) to each member, and which one this node sends on.

use std::collections::BTreeMap;

use raft_model::{Boot, Member};

use super::connection::ConnectionId;

/// The connections to the other members. Every member dials every other one, so a pair of members
/// may have two connections. The node sends on the one with the most recent hello, and receives on
/// both.
#[derive(Debug, Default)]
pub(crate) struct PeerLinks {
    by_member: BTreeMap<Member, Vec<PeerLink>>,
}

/// One connection to a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PeerLink {
    pub(crate) connection: ConnectionId,
    /// Whether this node dialed the connection.
    pub(crate) is_outbound: bool,
    /// The boot count in the member's hello. It increases with each restart.
    pub(crate) boot: Boot,
    /// The address in the member's hello.
    pub(crate) address: String,
    /// The highest feature level in the member's hello.
    pub(crate) max_feature_level: u32,
    /// The member's memory limit, if its hello includes one.
    pub(crate) max_memory: Option<u64>,
}

impl PeerLinks {
    /// Adds a connection. It replaces an older one in the same direction, and all connections from
    /// before the member's last restart. Returns the replaced connections, which the caller must
    /// close. The memory limit from the latest hello applies to all connections to the member.
    pub(crate) fn add(&mut self, member: Member, link: PeerLink) -> Vec<ConnectionId> {
        let links = self.by_member.entry(member).or_default();
        let is_replaced =
            |other: &PeerLink| other.is_outbound == link.is_outbound || other.boot < link.boot;
        let replaced = links
            .extract_if(.., |other| is_replaced(other))
            .map(|replaced| replaced.connection)
            .collect();
        links.iter_mut().for_each(|other| other.max_memory = link.max_memory);
        links.push(link);
        replaced
    }

    /// Removes a closed connection. If this node was sending on it, returns `Some(fallback)`, where
    /// `fallback` is the connection to send on now, if any.
    pub(crate) fn remove(
        &mut self,
        member: Member,
        connection: ConnectionId,
    ) -> Option<Option<PeerLink>> {
        let links = self.by_member.get_mut(&member)?;
        let index = links.iter().position(|link| link.connection == connection)?;
        let was_send_connection = index + 1 == links.len();
        links.remove(index);
        let fallback = links.last().cloned();
        if fallback.is_none() {
            self.by_member.remove(&member);
        }
        was_send_connection.then_some(fallback)
    }

    /// Returns one connection per member, preferring the outbound one.
    pub(crate) fn one_per_member(&self) -> impl Iterator<Item = (Member, &PeerLink)> {
        self.by_member.iter().filter_map(|(member, links)| {
            Some((*member, links.iter().max_by_key(|link| link.is_outbound)?))
        })
    }

    pub(crate) fn connections(&self) -> impl Iterator<Item = (Member, ConnectionId)> {
        let members = self.by_member.iter();
        members.flat_map(|(member, links)| links.iter().map(|link| (*member, link.connection)))
    }

    pub(crate) fn connections_to(&self, member: Member) -> impl Iterator<Item = ConnectionId> {
        self.by_member.get(&member).into_iter().flatten().map(|link| link.connection)
    }

    pub(crate) fn send_connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.by_member.keys().filter_map(|member| self.send_connection(*member))
    }

    /// The connection on which this node sends to a member.
    pub(crate) fn send_connection(&self, member: Member) -> Option<ConnectionId> {
        self.by_member.get(&member)?.last().map(|link| link.connection)
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, NodeId};

    use super::*;

    fn member() -> Member {
        Member { id: NodeId::new(2).unwrap(), incarnation: Incarnation(5) }
    }

    fn link(connection: usize, is_outbound: bool, boot: u64) -> PeerLink {
        let connection = ConnectionId(connection);
        let (boot, address) = (Boot(boot), String::new());
        PeerLink { connection, is_outbound, boot, address, max_feature_level: 1, max_memory: None }
    }

    #[test]
    fn sends_on_newest_connection_and_keeps_the_other_direction() {
        let mut links = PeerLinks::default();
        assert_eq!(links.add(member(), link(1, true, 1)), []);
        assert_eq!(links.add(member(), link(2, false, 1)), []);
        assert_eq!(links.send_connection(member()), Some(ConnectionId(2)));
        assert_eq!(links.add(member(), link(3, false, 1)), [ConnectionId(2)]);
        assert_eq!(links.remove(member(), ConnectionId(3)), Some(Some(link(1, true, 1))));
        assert_eq!(links.remove(member(), ConnectionId(1)), Some(None));
        assert_eq!(links.send_connection(member()), None);
    }

    #[test]
    fn after_a_restart_all_earlier_connections_are_replaced() {
        let mut links = PeerLinks::default();
        links.add(member(), link(1, true, 1));
        links.add(member(), link(2, false, 1));
        assert_eq!(links.add(member(), link(3, false, 2)), [ConnectionId(1), ConnectionId(2)]);
    }

    #[test]
    fn latest_memory_limit_outlives_its_connection() {
        let mut links = PeerLinks::default();
        links.add(member(), link(1, true, 1));
        links.add(member(), PeerLink { max_memory: Some(7), ..link(2, false, 1) });
        let remaining = PeerLink { max_memory: Some(7), ..link(1, true, 1) };
        assert_eq!(links.remove(member(), ConnectionId(2)), Some(Some(remaining)));
    }

    #[test]
    fn removing_receive_only_connection_keeps_send_connection() {
        let mut links = PeerLinks::default();
        links.add(member(), link(1, true, 1));
        links.add(member(), link(2, false, 1));
        assert_eq!(links.remove(member(), ConnectionId(1)), None);
        assert_eq!(links.send_connection(member()), Some(ConnectionId(2)));
    }
}
