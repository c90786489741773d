//! What can happen to a node.

use std::rc::Rc;

use raft_consensus::{Input, RequestToken};
use raft_model::{Member, MemberRole, Message, MessageBody, NodeId};

use crate::script::{ScriptHost, member_info};

/// Messages from one node to another that arrive together, in one turn of the receiver.
pub(super) type Packet = Rc<[Message]>;

/// Something that can happen to a node in one step.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum ModelEvent {
    /// A packet arrives.
    Deliver {
        /// Its number among all packets.
        packet_id: u32,
        /// Whether the node has heard no leader for an election timeout by then.
        after_leader_timeout: bool,
        /// How the packet arrives.
        mode: DeliveryMode,
    },
    /// A packet is lost.
    Lose(u32),
    /// The next deadline of the node has come.
    Timeout,
    /// The connection to the node's leader ends and its port refuses, whether or not it runs.
    PortClosed,
    /// The first writes that wait are durable.
    Persist(u8),
    /// Term and vote of all writes are durable, but there is no room on the disk for entries yet.
    PersistHardState,
    /// The node crashes and starts again.
    Restart {
        /// How many of the writes that wait were durable.
        durable_writes: u8,
        /// Whether term and vote of the next one were durable too.
        keeps_next_hard_state: bool,
    },
    /// Entries that a member needs were read from disk.
    ReadLog,
    /// A client proposes an entry.
    Propose,
    /// A client asks for the read with this number.
    Read(u8),
    /// Leadership is to be transferred to this node.
    TransferLeadership(u8),
    /// The members are to be those of this set: bit 0 stands for node 1.
    ChangeMembers(u8),
    /// The disk has been busy for an election timeout.
    DiskStall,
    /// The node takes a snapshot.
    TakeSnapshot,
    /// The log is removed as far as the snapshots allow.
    Compact,
    /// A chunk of a snapshot was read for a member.
    ReadChunk,
    /// A chunk of a snapshot that has arrived is stored.
    StoreChunk,
    /// A snapshot that has arrived is verified and loaded.
    LoadSnapshot,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum DeliveryMode {
    /// As the next one of its sender.
    InOrder,
    /// The same, and it will arrive once more.
    Duplicated,
    /// Before the others that its sender has sent earlier.
    Reordered,
}

/// The events of which a scope allows only so many.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LimitKind {
    Loss,
    Duplicate,
    Reordering,
    Entry,
    Election,
    ClosedPort,
    Heartbeat,
    Crash,
    Read,
    Transfer,
    MembershipChange,
    Stall,
    FullDisk,
    Snapshot,
}

/// How many kinds of limited events there are.
pub(super) const LIMIT_KIND_COUNT: usize = LimitKind::Snapshot as usize + 1;

impl ModelEvent {
    /// Which limit the event counts towards at this node.
    pub(super) fn limit_kind(self, host: &ScriptHost) -> Option<LimitKind> {
        Some(match self {
            ModelEvent::Deliver { mode: DeliveryMode::Duplicated, .. } => LimitKind::Duplicate,
            ModelEvent::Deliver { mode: DeliveryMode::Reordered, .. } => LimitKind::Reordering,
            ModelEvent::Lose(_) => LimitKind::Loss,
            ModelEvent::Timeout if host.raft().leadership_term().is_some() => LimitKind::Heartbeat,
            ModelEvent::Timeout => LimitKind::Election,
            ModelEvent::PortClosed => LimitKind::ClosedPort,
            ModelEvent::Restart { .. } => LimitKind::Crash,
            ModelEvent::Propose => LimitKind::Entry,
            ModelEvent::Read(_) => LimitKind::Read,
            ModelEvent::TransferLeadership(_) => LimitKind::Transfer,
            ModelEvent::ChangeMembers(_) => LimitKind::MembershipChange,
            ModelEvent::DiskStall => LimitKind::Stall,
            ModelEvent::PersistHardState => LimitKind::FullDisk,
            ModelEvent::TakeSnapshot => LimitKind::Snapshot,
            ModelEvent::Deliver { .. }
            | ModelEvent::Persist(_)
            | ModelEvent::ReadLog
            | ModelEvent::Compact
            | ModelEvent::ReadChunk
            | ModelEvent::StoreChunk
            | ModelEvent::LoadSnapshot => return None,
        })
    }

    /// The event as far as the node can tell, which knows nothing of other packets in flight.
    pub(super) const fn normalize(self) -> ModelEvent {
        match self {
            ModelEvent::Deliver { packet_id, after_leader_timeout, .. } => {
                ModelEvent::Deliver { packet_id, after_leader_timeout, mode: DeliveryMode::InOrder }
            }
            ModelEvent::Lose(_) => ModelEvent::Lose(0),
            other => other,
        }
    }

    /// Gives the event to the node. Its outputs must still be carried out.
    pub(super) fn apply(self, host: &mut ScriptHost, packets: &[Packet]) {
        let token = RequestToken(0);
        match self {
            ModelEvent::Deliver { packet_id, after_leader_timeout, .. } => {
                if after_leader_timeout {
                    host.skip_to_deadline();
                }
                for message in packets[packet_id as usize].iter() {
                    host.handle(Input::Message(message.clone()));
                }
            }
            ModelEvent::Lose(_) => {}
            ModelEvent::Timeout => host.time_out(),
            ModelEvent::PortClosed => {
                host.handle_port_closed(followed_leader(host).expect("it has a leader"))
            }
            ModelEvent::Persist(count) => host.persist(usize::from(count)),
            ModelEvent::PersistHardState => host.persist_votes(),
            ModelEvent::Restart { durable_writes, keeps_next_hard_state } => {
                host.crash(usize::from(durable_writes), keeps_next_hard_state);
                host.start_with_default_seed();
            }
            ModelEvent::ReadLog => host.read_log(),
            ModelEvent::Propose => host.propose(token, b"x".to_vec()),
            ModelEvent::Read(read_id) => {
                host.handle(Input::Read {
                    token: RequestToken(read_id.into()),
                    allow_lease: false,
                });
            }
            ModelEvent::TransferLeadership(to) => {
                let to = NodeId::new(to.into());
                host.handle(Input::TransferLeadership { token, to, reason: "asked for" });
            }
            ModelEvent::ChangeMembers(mask) => {
                let expected_index = host.raft().configuration().0;
                let members =
                    node_ids_in_mask(mask).map(|id| member_info(id, MemberRole::Voter)).collect();
                host.handle(Input::ChangeMembership { token, expected_index, members });
            }
            ModelEvent::DiskStall => host.handle(Input::DiskWaiting(host.config.election_timeout)),
            ModelEvent::TakeSnapshot => {
                host.take_snapshot();
            }
            ModelEvent::Compact => host.compact(None),
            ModelEvent::ReadChunk => host.read_chunk(false),
            ModelEvent::StoreChunk => host.store_chunk(),
            ModelEvent::LoadSnapshot => host.load_snapshot(None),
        }
    }
}

/// The leader that a node follows.
pub(super) fn followed_leader(host: &ScriptHost) -> Option<Member> {
    host.raft().term_and_leader().1.filter(|leader| *leader != host.local_member())
}

/// The node ids of a set.
pub(super) fn node_ids_in_mask(mask: u8) -> impl Iterator<Item = u16> {
    (0..8).filter(move |bit| mask >> bit & 1 == 1).map(|bit| bit + 1)
}

/// Whether a message may be answered differently once the node has heard no leader for a while.
pub(super) fn depends_on_leader_timeout(host: &ScriptHost, message: &Message) -> bool {
    let is_vote_request = matches!(
        message.body,
        MessageBody::PreVote { .. } | MessageBody::Vote { transfer: false, .. }
    );
    let since_leader_contact = host.raft().since_leader_contact();
    is_vote_request
        && host.raft().leadership_term().is_none()
        && since_leader_contact.is_some_and(|elapsed| elapsed < host.config.election_timeout)
}
