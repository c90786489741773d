//! The events that the model checker can apply to a node.

use std::rc::Rc;

use raft_consensus::{Input, RequestToken};
use raft_model::events::RoleChangeReason;
use raft_model::{Member, MemberRole, Message, MessageBody, NodeId};

use crate::script::{ScriptHost, member_info};

/// Messages from one node to another that arrive together, in one event loop iteration of the
/// receiver.
pub(super) type Packet = Rc<[Message]>;

/// An event that happens to one node in one step of the search.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum ModelEvent {
    /// A packet arrives.
    Deliver {
        /// The id of the interned packet.
        packet_id: u32,
        /// Whether an election timeout passes without leader contact before the packet arrives.
        after_leader_timeout: bool,
        /// How the packet arrives.
        mode: DeliveryMode,
    },
    /// The packet with this id is lost.
    Lose(u32),
    /// The node's next deadline expires.
    Timeout,
    /// The connection to the node's leader closes and the leader's port rejects connections,
    /// whether or not the leader is running.
    PortClosed,
    /// This many of the oldest pending writes become durable.
    Persist(u8),
    /// The term and vote of all pending writes become durable, but the disk has no space for
    /// entries yet.
    PersistHardState,
    /// The node crashes and restarts.
    Restart {
        /// The number of pending writes that became durable before the crash.
        durable_writes: u8,
        /// Whether the term and vote of the next pending write also became durable.
        keeps_next_hard_state: bool,
    },
    /// Entries that a member needs were read from disk.
    ReadLog,
    /// Clients propose this many entries, which the node appends as one run.
    Propose(u8),
    /// A client requests the read with this id.
    Read(u8),
    /// A leadership transfer to the node with this id is requested.
    TransferLeadership(u8),
    /// A membership change to this bit mask of voters is requested. Bit 0 is node 1.
    ChangeMembership(u8),
    /// The disk has been busy for an election timeout.
    DiskStall,
    /// The node takes a snapshot.
    TakeSnapshot,
    /// The log is compacted as far as the snapshots allow.
    Compact,
    /// A snapshot chunk was read for a member.
    ReadChunk,
    /// A received snapshot chunk is stored.
    StoreChunk,
    /// A received snapshot is verified and loaded.
    LoadSnapshot,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum DeliveryMode {
    /// The packet is the oldest one in flight from its sender.
    InOrder,
    /// Like `InOrder`, but the packet stays in flight and can arrive again.
    Duplicated,
    /// The packet overtakes earlier packets from its sender.
    Reordered,
}

/// The kinds of events whose number is limited by the scope.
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

pub(super) const LIMIT_KIND_COUNT: usize = LimitKind::Snapshot as usize + 1;

impl ModelEvent {
    /// Returns the limit that the event counts towards when it happens to `host`, if any.
    pub(super) fn limit_kind(self, host: &ScriptHost) -> Option<LimitKind> {
        Some(match self {
            ModelEvent::Deliver { mode: DeliveryMode::Duplicated, .. } => LimitKind::Duplicate,
            ModelEvent::Deliver { mode: DeliveryMode::Reordered, .. } => LimitKind::Reordering,
            ModelEvent::Lose(_) => LimitKind::Loss,
            ModelEvent::Timeout if host.raft().leadership_term().is_some() => LimitKind::Heartbeat,
            ModelEvent::Timeout => LimitKind::Election,
            ModelEvent::PortClosed => LimitKind::ClosedPort,
            ModelEvent::Restart { .. } => LimitKind::Crash,
            ModelEvent::Propose(_) => LimitKind::Entry,
            ModelEvent::Read(_) => LimitKind::Read,
            ModelEvent::TransferLeadership(_) => LimitKind::Transfer,
            ModelEvent::ChangeMembership(_) => LimitKind::MembershipChange,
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

    /// Returns how much of its limit the event uses.
    pub(super) const fn cost(self) -> u8 {
        match self {
            ModelEvent::Propose(count) => count,
            _ => 1,
        }
    }

    /// Removes the details that the node can't observe, since it knows nothing of other packets in
    /// flight.
    pub(super) const fn normalize(self) -> ModelEvent {
        match self {
            ModelEvent::Deliver { packet_id, after_leader_timeout, .. } => {
                ModelEvent::Deliver { packet_id, after_leader_timeout, mode: DeliveryMode::InOrder }
            }
            ModelEvent::Lose(_) => ModelEvent::Lose(0),
            other => other,
        }
    }

    /// Applies the event to the node. The caller must then process the node's outputs.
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
                host.handle_port_closed(followed_leader(host).expect("the node follows a leader"))
            }
            ModelEvent::Persist(count) => host.persist(usize::from(count)),
            ModelEvent::PersistHardState => host.persist_hard_state(),
            ModelEvent::Restart { durable_writes, keeps_next_hard_state } => {
                host.crash(usize::from(durable_writes), keeps_next_hard_state);
                host.start_with_default_seed();
            }
            ModelEvent::ReadLog => host.read_log(),
            ModelEvent::Propose(count) => {
                host.append_run(vec![b"x".to_vec(); count.into()]);
            }
            ModelEvent::Read(read_id) => {
                host.handle(Input::Read {
                    token: RequestToken(read_id.into()),
                    allow_lease: false,
                });
            }
            ModelEvent::TransferLeadership(to) => {
                let to = NodeId::new(to.into());
                host.handle(Input::TransferLeadership {
                    token,
                    to,
                    reason: RoleChangeReason::ClientRequest,
                });
            }
            ModelEvent::ChangeMembership(voter_mask) => {
                let expected_index = host.raft().configuration().0;
                let members = node_ids_in_mask(voter_mask)
                    .map(|id| member_info(id, MemberRole::Voter))
                    .collect();
                host.handle(Input::ChangeMembership {
                    token,
                    expected_index,
                    members,
                    author: None,
                });
            }
            ModelEvent::DiskStall => host.handle(Input::DiskWaiting(host.config.election_timeout)),
            ModelEvent::TakeSnapshot => {
                host.take_snapshot();
            }
            // The `None` and `false` arguments select the default compaction index, and inject no
            // faults.
            ModelEvent::Compact => host.compact(None),
            ModelEvent::ReadChunk => host.read_chunk(false),
            ModelEvent::StoreChunk => host.store_chunk(),
            ModelEvent::LoadSnapshot => host.load_snapshot(None),
        }
    }
}

/// Returns the leader that the node follows, if any.
pub(super) fn followed_leader(host: &ScriptHost) -> Option<Member> {
    host.raft().term_and_leader().1.filter(|leader| *leader != host.local_member())
}

/// Returns the node ids in a bit mask, in which bit 0 is node 1.
pub(super) fn node_ids_in_mask(mask: u8) -> impl Iterator<Item = u16> {
    (0..8).filter(move |bit| mask >> bit & 1 == 1).map(|bit| bit + 1)
}

/// Whether the node may respond differently to a message after an election timeout without leader
/// contact.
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
