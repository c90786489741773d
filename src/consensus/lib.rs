//! The Raft consensus algorithm, as a state machine without I/O, clock or threads.
//!
//! The caller passes [`Input`]s to [`Raft::handle`], carries out the [`Output`]s of [`Raft::poll`] in order, and sends
//! [`Input::Tick`] by [`Raft::deadline`]. The core knows the ids and sizes of entries; the caller keeps their bytes.
//! docs/consensus.md explains the design, and how it differs from the paper.
//!
//! # Guarantees
//!
//! Messages may be lost, delayed, duplicated or reordered. If [`Input::Persisted`] reports only durable writes:
//!
//! - A term has at most one leader, and a committed entry is never replaced.
//! - A vote is sent only once it is durable, and an entry commits only once it is durable on a quorum.
//! - A read at the index of [`Output::ReadAt`] is linearizable. Only lease reads depend on the speed of clocks.
//! - The same seed and inputs give the same outputs.
//!
//! The core panics if one of its invariants is broken.
//!
//! # Example: three cores elect a leader
//!
//! ```
//! use std::time::Duration;
//!
//! use raft_consensus::{Config, Input, Output, Raft, InitialState};
//! use raft_model::*;
//!
//! let members = [1, 2, 3].map(|number| Member {
//!     id: NodeId::new(number).unwrap(),
//!     incarnation: Incarnation(number.into()),
//! });
//! let voters = members.map(|member| MemberInfo {
//!     id: member.id,
//!     incarnation: Some(member.incarnation),
//!     standing: MemberRole::Voter,
//!     address: format!("host{}:3111", member.id),
//! });
//! // What each disk holds: an empty log, and the initial members.
//! let disk = InitialState {
//!     hard_state: HardState::default(),
//!     base: LogId::ORIGIN,
//!     runs: Vec::new(),
//!     last: Index::ZERO,
//!     last_time: LogTime(0),
//!     configurations: vec![(Index::ZERO, Configuration::new(voters.to_vec()))],
//!     applied: Index::ZERO,
//!     snapshots: Vec::new(),
//!     receiving: None,
//!     boot: Boot(1),
//! };
//!
//! let mut now = Time::ZERO;
//! let mut cores = members.map(|me| {
//!     let seed = me.id.number().into();
//!     let mut core = Raft::new(Config::new(me), disk.clone(), now, seed);
//!     for peer in members.into_iter().filter(|peer| *peer != me) {
//!         core.handle(now, Input::Connected { peer, boot: Boot(1) });
//!     }
//!     core
//! });
//!
//! // Simulate two seconds, with a network and disks that take no time.
//! for _ in 0..200 {
//!     now = now + Duration::from_millis(10);
//!     for node in 0..cores.len() {
//!         cores[node].handle(now, Input::Tick);
//!         while let Some(output) = cores[node].poll() {
//!             match output {
//!                 Output::Write(write) => cores[node].handle(now, Input::Persisted(write.seq)),
//!                 Output::Send(message) => {
//!                     let to = usize::from(message.to.id.number()) - 1;
//!                     cores[to].handle(now, Input::Message(message));
//!                 }
//!                 // A real node also stores, replicates and applies entries.
//!                 _ => {}
//!             }
//!         }
//!     }
//!     if cores.iter().all(|core| core.term_and_leader().1.is_some()) {
//!         break;
//!     }
//! }
//!
//! let leader = cores.iter().find(|core| core.leads().is_some()).expect("a leader is elected");
//! assert!(cores.iter().all(|core| core.term_and_leader() == leader.term_and_leader()));
//! ```

#![allow(missing_docs, reason = "this is no stable API")]

mod abstention;
mod append_sender;
mod apply_backlog;
mod compaction;
mod core;
mod disk;
mod durability;
mod election;
mod event;
mod failover;
mod follower;
mod interface;
mod invariants;
mod leadership_transfer;
mod lease;
mod log_clock;
mod log_view;
mod membership;
mod membership_change;
mod output_queue;
mod progress;
mod quorum;
mod random;
mod read_index;
mod replication;
mod snapshot_receiver;
mod snapshot_sender;
mod status;
mod step;
mod timers;

pub use raft_model::InitialState;

pub use self::core::Raft;
pub use self::disk::LogLimits;
pub use self::event::Event;
pub use self::interface::{Config, Input, Output, RaftError, RequestToken, RoleKind, WriteRequest};
pub use self::invariants::InvariantBaseline;
pub use self::membership_change::MembershipChangeError;
pub use self::quorum::is_quorum;
pub use self::status::{MembershipChangeStage, MemoryUsage, PeerStatus, Status};
