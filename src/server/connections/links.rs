//! The connections to each member, and which one this node sends on.

use std::collections::BTreeMap;

use raft_model::{Boot, Member};

use super::connection::ConnectionId;

/// The connections to the other members. Every member connects to every other one, so there may be
/// two connections between them. The node sends on the one whose hello came last, and receives on
/// both.
#[derive(Debug, Default)]
pub(crate) struct Links {
    members: BTreeMap<Member, Vec<Link>>,
}

/// One connection to a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Link {
    pub(crate) connection: ConnectionId,
    /// Whether this node has made the connection.
    pub(crate) is_called: bool,
    /// The boot number in the member's hello.
    pub(crate) boot: Boot,
    /// The address in the member's hello.
    pub(crate) address: String,
    /// The highest feature level in the member's hello.
    pub(crate) supports: u32,
    /// The most memory that the member may take, if its hello says that.
    pub(crate) max_memory: Option<u64>,
}

impl Links {
    /// Adds a new connection. It replaces an older one of the same direction, and all connections
    /// from before the member's last restart. Returns the replaced ones, which must be closed. What
    /// the latest hello says of the member's memory counts for all connections to it.
    pub(crate) fn add(&mut self, member: Member, link: Link) -> Vec<ConnectionId> {
        let links = self.members.entry(member).or_default();
        let replaced = |other: &Link| other.is_called == link.is_called || other.boot < link.boot;
        let old = links.extract_if(.., |other| replaced(other)).map(|old| old.connection).collect();
        links.iter_mut().for_each(|other| other.max_memory = link.max_memory);
        links.push(link);
        old
    }

    /// Removes a connection that has ended. If this node was sending on it, returns the one to send
    /// on now, if there is one.
    pub(crate) fn remove(
        &mut self,
        member: Member,
        connection: ConnectionId,
    ) -> Option<Option<Link>> {
        let links = self.members.get_mut(&member)?;
        let at = links.iter().position(|link| link.connection == connection)?;
        let was_for_sending = at + 1 == links.len();
        links.remove(at);
        let next = links.last().cloned();
        if next.is_none() {
            self.members.remove(&member);
        }
        was_for_sending.then_some(next)
    }

    /// One connection to each member: the one that this node has made, if there is one.
    pub(crate) fn one_each(&self) -> impl Iterator<Item = (Member, &Link)> {
        self.members.iter().filter_map(|(member, links)| {
            Some((*member, links.iter().max_by_key(|link| link.is_called)?))
        })
    }

    pub(crate) fn all_to(&self, member: Member) -> impl Iterator<Item = ConnectionId> {
        self.members.get(&member).into_iter().flatten().map(|link| link.connection)
    }

    /// The connection on which this node sends to a member.
    pub(crate) fn to(&self, member: Member) -> Option<ConnectionId> {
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

    fn link(connection: usize, is_called: bool, boot: u64) -> Link {
        let connection = ConnectionId(connection);
        let (boot, address) = (Boot(boot), String::new());
        Link { connection, is_called, boot, address, supports: 1, max_memory: None }
    }

    #[test]
    fn the_connection_with_the_latest_hello_is_used_and_the_other_direction_is_kept() {
        let mut links = Links::default();
        assert_eq!(links.add(member(), link(1, true, 1)), []);
        assert_eq!(links.add(member(), link(2, false, 1)), []);
        assert_eq!(links.to(member()), Some(ConnectionId(2)));
        assert_eq!(links.add(member(), link(3, false, 1)), [ConnectionId(2)]);
        assert_eq!(links.remove(member(), ConnectionId(3)), Some(Some(link(1, true, 1))));
        assert_eq!(links.remove(member(), ConnectionId(1)), Some(None));
        assert_eq!(links.to(member()), None);
    }

    #[test]
    fn after_a_restart_all_earlier_connections_are_replaced() {
        let mut links = Links::default();
        links.add(member(), link(1, true, 1));
        links.add(member(), link(2, false, 1));
        assert_eq!(links.add(member(), link(3, false, 2)), [ConnectionId(1), ConnectionId(2)]);
    }

    #[test]
    fn what_a_member_has_said_last_of_its_memory_outlives_the_connection() {
        let mut links = Links::default();
        links.add(member(), link(1, true, 1));
        links.add(member(), Link { max_memory: Some(7), ..link(2, false, 1) });
        let left = Link { max_memory: Some(7), ..link(1, true, 1) };
        assert_eq!(links.remove(member(), ConnectionId(2)), Some(Some(left)));
    }

    #[test]
    fn losing_a_connection_that_is_not_used_for_sending_changes_nothing() {
        let mut links = Links::default();
        links.add(member(), link(1, true, 1));
        links.add(member(), link(2, false, 1));
        assert_eq!(links.remove(member(), ConnectionId(1)), None);
        assert_eq!(links.to(member()), Some(ConnectionId(2)));
    }
}
