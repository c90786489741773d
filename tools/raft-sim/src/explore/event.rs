//! What can happen to a node.

use std::rc::Rc;

use raft_consensus::{Input, Token};
use raft_model::{Body, Member, MemberRole, Message, NodeId};

use crate::script::{Host, member_info};

/// Messages from one node to another that arrive together, in one turn of the receiver.
pub(super) type Packet = Rc<[Message]>;

/// Something that can happen to a node in one step.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Event {
    /// A packet arrives.
    Deliver {
        /// Its number among all packets.
        packet: u32,
        /// Whether the node has heard no leader for an election timeout by then.
        waits: bool,
        /// How the packet arrives.
        how: Arrival,
    },
    /// A packet is lost.
    Lose(u32),
    /// The next deadline of the node has come.
    TimeOut,
    /// The connection to the node's leader ends and its port refuses, whether or not it runs.
    PortClosed,
    /// The first writes that wait are durable.
    Persist(u8),
    /// Term and vote of all writes are durable, but there is no room on the disk for entries yet.
    PersistVotes,
    /// The node crashes and starts again.
    Restart {
        /// How many of the writes that wait were durable.
        survived: u8,
        /// Whether term and vote of the next one were durable too.
        then_vote: bool,
    },
    /// Entries that a member needs were read from disk.
    ReadLog,
    /// A client proposes an entry.
    Propose,
    /// A client asks for the read with this number.
    Read(u8),
    /// Leadership is to be transferred to this node.
    Transfer(u8),
    /// The members are to be those of this set: bit 0 stands for node 1.
    ChangeMembers(u8),
    /// The disk has been busy for an election timeout.
    DiskWaits,
    /// The node takes a snapshot.
    TakeSnapshot,
    /// The log is removed as far as the snapshots allow.
    Compact,
    /// A chunk of a snapshot was read for a member.
    ReadChunk,
    /// A chunk of a snapshot that has arrived is stored.
    StoreChunk,
    /// A snapshot that has arrived is verified and loaded.
    Load,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Arrival {
    /// As the next one of its sender.
    InOrder,
    /// The same, and it will arrive once more.
    Doubled,
    /// Before the others that its sender has sent earlier.
    Early,
}

/// The events of which a scope allows only so many.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Limited {
    Loss,
    Double,
    Reordering,
    Entry,
    Election,
    ClosedPort,
    Heartbeat,
    Crash,
    Read,
    Transfer,
    Change,
    Stall,
    FullDisk,
    Snapshot,
}

/// How many kinds of limited events there are.
pub(super) const LIMITED: usize = Limited::Snapshot as usize + 1;

impl Event {
    /// Which limit the event counts towards at this node.
    pub(super) fn limited(self, host: &Host) -> Option<Limited> {
        Some(match self {
            Event::Deliver { how: Arrival::Doubled, .. } => Limited::Double,
            Event::Deliver { how: Arrival::Early, .. } => Limited::Reordering,
            Event::Lose(_) => Limited::Loss,
            Event::TimeOut if host.raft().leads().is_some() => Limited::Heartbeat,
            Event::TimeOut => Limited::Election,
            Event::PortClosed => Limited::ClosedPort,
            Event::Restart { .. } => Limited::Crash,
            Event::Propose => Limited::Entry,
            Event::Read(_) => Limited::Read,
            Event::Transfer(_) => Limited::Transfer,
            Event::ChangeMembers(_) => Limited::Change,
            Event::DiskWaits => Limited::Stall,
            Event::PersistVotes => Limited::FullDisk,
            Event::TakeSnapshot => Limited::Snapshot,
            Event::Deliver { .. }
            | Event::Persist(_)
            | Event::ReadLog
            | Event::Compact
            | Event::ReadChunk
            | Event::StoreChunk
            | Event::Load => return None,
        })
    }

    /// The event as far as the node can tell, which knows nothing of other packets in flight.
    pub(super) const fn to_the_node(self) -> Event {
        match self {
            Event::Deliver { packet, waits, .. } => {
                Event::Deliver { packet, waits, how: Arrival::InOrder }
            }
            Event::Lose(_) => Event::Lose(0),
            other => other,
        }
    }

    /// Gives the event to the node. Its outputs must still be carried out.
    pub(super) fn apply(self, host: &mut Host, packets: &[Packet]) {
        let token = Token(0);
        match self {
            Event::Deliver { packet, waits, .. } => {
                if waits {
                    host.wait();
                }
                for message in packets[packet as usize].iter() {
                    host.handle(Input::Message(message.clone()));
                }
            }
            Event::Lose(_) => {}
            Event::TimeOut => host.time_out(),
            Event::PortClosed => host.find_port_closed(followed(host).expect("it has a leader")),
            Event::Persist(count) => host.persist(usize::from(count)),
            Event::PersistVotes => host.persist_votes(),
            Event::Restart { survived, then_vote } => {
                host.crash(usize::from(survived), then_vote);
                host.start_as_in_scripts();
            }
            Event::ReadLog => host.read_log(),
            Event::Propose => host.propose(token, b"x".to_vec()),
            Event::Read(number) => {
                host.handle(Input::Read { token: Token(number.into()), by_lease: false });
            }
            Event::Transfer(to) => {
                let to = NodeId::new(to.into());
                host.handle(Input::Transfer { token, to, reason: "asked for" });
            }
            Event::ChangeMembers(set) => {
                let expected = host.raft().configuration().0;
                let members = voters(set).map(|id| member_info(id, MemberRole::Voter)).collect();
                host.handle(Input::ChangeMembers { token, expected, members });
            }
            Event::DiskWaits => host.handle(Input::DiskWaiting(host.config.election_timeout)),
            Event::TakeSnapshot => {
                host.take_snapshot();
            }
            Event::Compact => host.compact(None),
            Event::ReadChunk => host.read_chunk(false),
            Event::StoreChunk => host.store_chunk(),
            Event::Load => host.load(None),
        }
    }
}

/// The leader that a node follows.
pub(super) fn followed(host: &Host) -> Option<Member> {
    host.raft().term_and_leader().1.filter(|leader| *leader != host.me())
}

/// The node ids of a set.
pub(super) fn voters(set: u8) -> impl Iterator<Item = u16> {
    (0..8).filter(move |bit| set >> bit & 1 == 1).map(|bit| bit + 1)
}

/// Whether a message may be answered differently once the node has heard no leader for a while.
pub(super) fn depends_on_leader_timeout(host: &Host, message: &Message) -> bool {
    let asks = matches!(message.body, Body::PreVote { .. } | Body::Vote { transfer: false, .. });
    let heard = host.raft().leader_heard_ago();
    asks && host.raft().leads().is_none()
        && heard.is_some_and(|ago| ago < host.config.election_timeout)
}
