//! The Raft consensus algorithm, as a state machine without I/O, clock or threads.
//!
//! The caller passes [`Input`]s to [`Raft::handle`], executes the [`Output`]s of [`Raft::poll`] in
//! order, and sends [`Input::Tick`] by [`Raft::deadline`]. On a leader, it adds entries with
//! [`Raft::start_run`] and [`Raft::append`]. This state machine, the *core*, tracks only the ids and
//! sizes of entries; the caller stores their bytes. docs/internals/consensus.md explains the design,
//! and how it differs from the paper.
//!
//! Comments cite the *paper*, "In Search of an Understandable Consensus Algorithm (Extended
//! Version)", and Ongaro's *dissertation*, "Consensus: Bridging Theory and Practice".
//!
//! # Guarantees
//!
//! Messages may be lost, delayed, duplicated or reordered. If [`Input::Persisted`] reports only
//! durable writes:
//!
//! - A term has at most one leader, and a committed entry is never replaced.
//! - A vote is sent only once it is durable, and an entry commits only once it is durable on a quorum.
//! - A read at the index of [`Output::ReadAt`] is linearizable. Only lease reads depend on the speed of clocks.
//! - The same seed and inputs give the same outputs.
//!
//! The core panics if one of its invariants is violated.
//!
//! # From figure 2 of the paper to the code
//!
//! | State | Code | File |
//! |---|---|---|
//! | `currentTerm` | `DurabilityTracker::current_term`, stored as `HardState::term` | durability.rs |
//! | `votedFor` | `DurabilityTracker::voted_for`, stored as `HardState::vote` | durability.rs |
//! | `log[]` | `LogView` | log_view.rs |
//! | `commitIndex` | `Raft::commit_index` | core.rs |
//! | `lastApplied` | `Raft::last_applied` | core.rs |
//! | `nextIndex[]` | `Progress::next_index` | progress.rs |
//! | `matchIndex[]` | `Progress::match_index` | progress.rs |
//!
//! Each RPC is a pair of one-way messages, defined in `raft_model`. The handler of a response has
//! the suffix `_reply`.
//!
//! | RPC | Message | Handler | File |
//! |---|---|---|---|
//! | RequestVote | `MessageBody::Vote` | `on_request_vote` | election.rs |
//! | AppendEntries | `MessageBody::Append` | `on_append_entries` | follower.rs |
//! | AppendEntries as a heartbeat | `MessageBody::Heartbeat` | `on_heartbeat` | follower.rs |
//! | InstallSnapshot (figure 13) | `MessageBody::Piece` | `on_install_snapshot` | snapshot_receiver.rs |
//!
//! | Argument or result | Message field | Name in this crate |
//! |---|---|---|
//! | `term` | `Message::term` | `term` |
//! | `candidateId`, `leaderId` | `Message::from` | `from` |
//! | `lastLogIndex`, `lastLogTerm` | `Vote::last` | `last_log_id` |
//! | `voteGranted` | `VoteReply::granted` | `vote_granted` |
//! | `prevLogIndex`, `prevLogTerm` | `AppendEntries::prev` | `prev_log_id` |
//! | `entries[]` | `AppendEntries::batch` | `batch` |
//! | `leaderCommit` | `AppendEntries::commit` | `leader_commit` |
//! | `success` | `AppendEntriesReply::Accepted` | `reply` |
//!
//! | Rule for servers | Method | File |
//! |---|---|---|
//! | Apply entries up to `commitIndex` | `issue_apply` | core.rs |
//! | Become a follower on a higher term | `step` | step.rs |
//! | Start an election on timeout | `on_election_timeout`, `become_candidate` | election.rs |
//! | Become leader with a majority of votes | `tally_votes`, `become_leader` | election.rs |
//! | Send heartbeats | `maybe_broadcast_heartbeat` | replication.rs |
//! | Append a client's command | `start_run`, `append` | appender.rs |
//! | Send entries from `nextIndex` on | `broadcast_append_entries` | append_sender.rs |
//! | Update `nextIndex` and `matchIndex` | `on_append_entries_reply` | replication.rs |
//! | Advance `commitIndex` | `advance_commit_index` | replication.rs |
//!
//! # Example: append, persist and commit
//!
//! ```
//! use std::time::Duration;
//!
//! use raft_consensus::{Config, InitialState, Input, Output, Raft};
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
//! // The state of each node: an empty log, and the initial members.
//! let initial_state = InitialState {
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
//! struct Node {
//!     core: Raft,
//!     /// The core knows only ids and sizes, so the caller keeps the entries.
//!     log: Vec<(EntryHeader, Vec<u8>)>,
//!     applied_commands: Vec<Vec<u8>>,
//! }
//!
//! let mut now = Time::ZERO;
//! let mut nodes = members.map(|member| {
//!     let seed = member.id.number().into();
//!     let mut core = Raft::new(Config::new(member), initial_state.clone(), now, seed);
//!     for peer in members.into_iter().filter(|peer| *peer != member) {
//!         core.handle(now, Input::Connected { peer, boot: Boot(1) });
//!     }
//!     Node { core, log: Vec::new(), applied_commands: Vec::new() }
//! });
//! let positions = |range: IndexRange| range.first.0 as usize - 1..range.last.0 as usize;
//! let command = b"hello";
//! let bytes = BatchBuilder::entry_bytes(command) as u64;
//! let mut is_appended = false;
//!
//! // Simulate two seconds, with a network and disks that take no time.
//! for _ in 0..200 {
//!     now = now + Duration::from_millis(10);
//!     let mut network = Vec::new();
//!     for (from, Node { core, log, applied_commands }) in members.into_iter().zip(&mut nodes) {
//!         // The first leader that is ready for clients appends the command.
//!         if !is_appended && let Ok(mut permit) = core.start_run(now) {
//!             let header = core.append(&mut permit, EntryKind::COMMAND, bytes).unwrap();
//!             log.push((header, command.to_vec()));
//!             is_appended = true;
//!         }
//!         core.handle(now, Input::Tick);
//!         while let Some(output) = core.poll() {
//!             match output {
//!                 // This is the no-op with which a leader begins its term.
//!                 Output::Proposed { header, .. } => log.push((header, Vec::new())),
//!                 Output::ExtendLog { last_kept, batch } => {
//!                     log.truncate(last_kept.0 as usize);
//!                     log.extend(batch.iter().map(|entry| (entry.header(), entry.payload().to_vec())));
//!                 }
//!                 // A real node first syncs the term, the vote and the entries to its disk.
//!                 Output::Write(write) => core.handle(now, Input::Persisted(write.seq)),
//!                 Output::Send(message) => network.push(message),
//!                 Output::SendAppendEntries { to, term, prev_log_id, leader_commit, range } => {
//!                     let mut entries = BatchBuilder::default();
//!                     for (header, payload) in &log[positions(range)] {
//!                         entries.push(*header, payload);
//!                     }
//!                     let batch = entries.take();
//!                     let request = AppendEntries { prev: prev_log_id, commit: leader_commit, batch };
//!                     network.push(Message { from, to, term, body: MessageBody::Append(request) });
//!                 }
//!                 // These entries are committed.
//!                 Output::Apply(range) => {
//!                     for (header, payload) in &log[positions(range)] {
//!                         if header.kind == EntryKind::COMMAND {
//!                             applied_commands.push(payload.clone());
//!                         }
//!                     }
//!                     core.handle(now, Input::Applied(range.last));
//!                 }
//!                 // The other outputs concern reads, snapshots, memory and monitoring.
//!                 _ => {}
//!             }
//!         }
//!     }
//!     for message in network {
//!         let receiver = &mut nodes[usize::from(message.to.id.number()) - 1];
//!         receiver.core.handle(now, Input::Message(message));
//!     }
//! }
//!
//! assert!(nodes.iter().all(|node| node.applied_commands == [command]));
//! ```

#![allow(missing_docs, reason = "this is not a stable API")]

mod abstention;
mod append_sender;
mod appender;
mod apply_backlog;
mod compaction;
mod core;
mod disk;
mod durability;
mod election;
mod event;
mod failover;
mod follower;
mod freshness;
mod interface;
mod invariants;
mod leadership_transfer;
mod lease;
mod log_clock;
mod log_view;
mod membership;
mod membership_change;
mod peer_health;
mod progress;
mod quorum;
mod random;
mod read_index;
mod replication;
mod snapshot_receiver;
mod snapshot_sender;
mod snapshot_window;
mod status;
mod step;
#[cfg(test)]
mod tests;
mod timers;

pub use appender::AppendPermit;
pub use raft_model::InitialState;

pub use self::core::Raft;
pub use self::disk::LogLimits;
pub use self::event::Event;
pub use self::freshness::ConfirmedCommit;
pub use self::interface::{Config, Input, Output, RaftError, RequestToken, RoleKind, WriteRequest};
pub use self::invariants::InvariantBaseline;
pub use self::membership_change::MembershipChangeError;
pub use self::peer_health::SyncProblem;
pub use self::quorum::{VoterCount, is_quorum};
pub use self::status::{MembershipChangeStage, MemoryUsage, PeerStatus, Status};
