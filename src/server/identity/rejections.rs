//! What a node does when peers reject it as removed, as replaced, or as the clone of a running process.

use std::collections::BTreeMap;

use raft_model::{NodeId, Time};
use raft_wire::Seat;

use super::protection::RECONNECT_WINDOW;

/// What follows from a rejection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Consequence {
    /// A leader, or further voters, will decide.
    Wait,
    /// Quarantine the directory, and apply with an empty one.
    SetAside,
    Exit,
}

/// A peer's rejection, and this node's circumstances.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RejectionContext<'a> {
    pub(crate) by: NodeId,
    pub(crate) seat: Option<Seat>,
    /// Whether this one rejection counts as much as those of a majority.
    pub(crate) is_decisive: bool,
    pub(crate) auto_join: bool,
    pub(crate) voters: &'a [NodeId],
}

/// The peers that want this node to exit.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    /// Until when each has vouched that another process answers under this node's number.
    by_peer: BTreeMap<NodeId, Option<Time>>,
}

impl Rejections {
    pub(crate) fn on_accepted(&mut self, by: NodeId) {
        self.by_peer.remove(&by);
    }

    pub(crate) fn on_rejected(&mut self, now: Time, context: RejectionContext<'_>) -> Consequence {
        let RejectionContext { by, seat, is_decisive, auto_join, voters } = context;
        self.by_peer.insert(by, (seat == Some(Seat::Taken)).then_some(now + RECONNECT_WINDOW));
        let is_taken = self.by_peer.values().any(|until| Some(now) < *until);
        let rejecting = voters.iter().filter(|voter| self.by_peer.contains_key(voter)).count();
        match seat.filter(|_| !is_taken) {
            Some(Seat::Free) if auto_join => Consequence::SetAside,
            Some(Seat::Free) => Consequence::Exit,
            Some(_) if auto_join => {
                self.by_peer.remove(&by);
                Consequence::Wait
            }
            _ if is_decisive || rejecting > voters.len() / 2 => Consequence::Exit,
            _ => Consequence::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u16) -> NodeId {
        NodeId::new(number).unwrap()
    }

    impl Rejections {
        fn reject(&mut self, by: u16, seat: Option<Seat>, auto_join: bool) -> Consequence {
            let voters = &[1, 2, 3, 4].map(id);
            let context =
                RejectionContext { by: id(by), seat, is_decisive: false, auto_join, voters };
            self.on_rejected(Time::ZERO, context)
        }
    }

    #[test]
    fn directory_is_quarantined_only_if_the_leader_can_spare_it_and_no_other_process_answers() {
        let mut rejections = Rejections::default();
        assert_eq!(rejections.reject(1, Some(Seat::Listed), true), Consequence::Wait);
        assert_eq!(rejections.reject(1, Some(Seat::Free), true), Consequence::SetAside);
        assert_eq!(rejections.reject(1, Some(Seat::Free), false), Consequence::Exit);
        assert_eq!(rejections.reject(2, Some(Seat::Taken), true), Consequence::Wait);
        assert_eq!(rejections.reject(1, Some(Seat::Free), true), Consequence::Wait);
    }

    #[test]
    fn node_exits_when_more_than_half_of_the_voters_reject_it() {
        let mut rejections = Rejections::default();
        for by in [1, 2, 9] {
            assert_eq!(rejections.reject(by, None, false), Consequence::Wait);
        }
        rejections.on_accepted(id(2));
        assert_eq!(rejections.reject(3, None, false), Consequence::Wait);
        assert_eq!(rejections.reject(2, None, false), Consequence::Exit);
    }
}
