//! The connections to each member, and which one this node sends on.

use std::collections::BTreeMap;

use raft_model::{Boot, Member};

use super::connection::ConnectionId;

/// The connections to the other members. Every member connects to every other one, so there may be
/// two connections between them. The node sends on the one whose hello came last, and receives on
/// both.
#[derive(Debug, Default)]
pub(crate) struct PeerLinks {
    members: BTreeMap<Member, Vec<PeerLink>>,
}

/// One connection to a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PeerLink {
    pub(crate) connection: ConnectionId,
    /// Whether this node has made the connection.
    pub(crate) is_outbound: bool,
    /// The boot number in the member's hello.
    pub(crate) boot: Boot,
    /// The address in the member's hello.
    pub(crate) address: String,
    /// The highest feature level in the member's hello.
    pub(crate) max_feature_level: u32,
    /// The most memory that the member may take, if its hello says that.
    pub(crate) max_memory: Option<u64>,
}

impl PeerLinks {
    /// Adds a new connection. It replaces an older one of the same direction, and all connections
    /// from before the member's last restart. Returns the replaced ones, which must be closed. What
    /// the latest hello says of the member's memory counts for all connections to it.
    pub(crate) fn add(&mut self, member: Member, link: PeerLink) -> Vec<ConnectionId> {
        let links = self.members.entry(member).or_default();
        let is_replaced =
            |other: &PeerLink| other.is_outbound == link.is_outbound || other.boot < link.boot;
        let stale = links
            .extract_if(.., |other| is_replaced(other))
            .map(|stale| stale.connection)
            .collect();
        links.iter_mut().for_each(|other| other.max_memory = link.max_memory);
        links.push(link);
        stale
    }

    /// Removes a connection that has ended. If this node was sending on it, returns the one to send
    /// on now, if there is one.
    pub(crate) fn remove(
        &mut self,
        member: Member,
        connection: ConnectionId,
    ) -> Option<Option<PeerLink>> {
        let links = self.members.get_mut(&member)?;
        let index = links.iter().position(|link| link.connection == connection)?;
        let was_send_connection = index + 1 == links.len();
        links.remove(index);
        let fallback = links.last().cloned();
        if fallback.is_none() {
            self.members.remove(&member);
        }
        was_send_connection.then_some(fallback)
    }

    /// One connection to each member: the one that this node has made, if there is one.
    pub(crate) fn one_per_member(&self) -> impl Iterator<Item = (Member, &PeerLink)> {
        self.members.iter().filter_map(|(member, links)| {
            Some((*member, links.iter().max_by_key(|link| link.is_outbound)?))
        })
    }

    pub(crate) fn connections_to(&self, member: Member) -> impl Iterator<Item = ConnectionId> {
        self.members.get(&member).into_iter().flatten().map(|link| link.connection)
    }

    /// The connection on which this node sends to a member.
    pub(crate) fn send_connection(&self, member: Member) -> Option<ConnectionId> {
        self.members.get(&member)?.last().map(|link| link.connection)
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
