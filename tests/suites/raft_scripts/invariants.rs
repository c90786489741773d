//! Checks a cluster's invariants by observing its nodes' outputs: the safety properties of the Raft
//! paper (figure 3), that nothing is sent before it is durable, and that snapshots contain what was
//! committed.

use std::collections::BTreeMap;

use raft_consensus::{Event, Output, RaftError, RequestToken};
use raft_model::{
    AppendEntriesReply, Index, LogId, Member, MemberInfo, MemberRole, Message, MessageBody, Round,
    SnapshotId, Term,
};
use raft_sim_script::{ScriptDisk, ScriptHost, find_durability_violation};

/// Checks each new observation against everything observed so far.
#[derive(Default)]
pub(super) struct InvariantChecker {
    pub(super) leaders: BTreeMap<Term, Member>,
    /// The candidate that each voter has voted for in each term.
    pub(super) votes: BTreeMap<(Member, Term), Member>,
    /// The latest heartbeat round of each leader.
    pub(super) rounds: BTreeMap<(Member, Term), Round>,
    /// The entries of each term's leader, as far as its messages reveal them.
    pub(super) leader_entries: BTreeMap<(Term, Index), LogId>,
    /// The entries that any node has applied, in order, from the first one after the base.
    pub(super) committed: Vec<(LogId, Vec<u8>)>,
    /// The entry before the first one in the initial logs.
    pub(super) base: LogId,
    /// The highest commit index seen on any node.
    pub(super) highest_commit: Index,
    /// For each pending read, the value of `highest_commit` when it was requested.
    pub(super) pending_reads: BTreeMap<RequestToken, Index>,
    /// The id of each snapshot, keyed by its last included entry.
    pub(super) snapshots: BTreeMap<LogId, SnapshotId>,
    /// How often each interesting state was reached.
    pub(super) coverage: BTreeMap<&'static str, usize>,
}

impl InvariantChecker {
    pub(super) fn record_coverage(&mut self, state: &'static str, is_reached: bool) {
        *self.coverage.entry(state).or_default() += usize::from(is_reached);
    }

    /// Checks an output at the moment when `host` processes it.
    pub(super) fn check_output(
        &mut self,
        host: &ScriptHost,
        disks: &BTreeMap<Member, ScriptDisk>,
        output: &Output,
    ) {
        let local_member = host.local_member();
        match output {
            Output::Send(message) => self.check_message(host, message),
            Output::SendAppendEntries { term, prev_log_id, range, .. } => {
                self.leader_entries.insert((*term, prev_log_id.index), *prev_log_id);
                for index in range.first.0..=range.last.0 {
                    let entry = host.entry(Index(index)).expect("a replicated entry is in the log");
                    self.leader_entries.insert((*term, Index(index)), entry.header.id);
                }
                assert_eq!(
                    host.disk.hard_state.term, *term,
                    "{local_member} sends entries before its term is durable"
                );
            }
            Output::Apply(range) => {
                for index in range.first.0..=range.last.0 {
                    let entry = host.entry(Index(index)).expect("an applied entry is in the log");
                    let id = entry.header.id;
                    let position = (index - self.base.index.0 - 1) as usize;
                    match self.committed.get(position) {
                        Some((committed_id, payload)) => {
                            assert_eq!(
                                (*committed_id, payload),
                                (id, &entry.payload),
                                "{local_member}"
                            );
                        }
                        None => {
                            assert_eq!(position, self.committed.len());
                            assert!(
                                is_durable_on_quorum(host, disks, id),
                                "{id} isn't on a quorum of disks"
                            );
                            self.committed.push((id, entry.payload.clone()));
                        }
                    }
                }
            }
            Output::ReadAt { token, index } => {
                let min_index = self.pending_reads.remove(token).expect("the read is pending");
                assert!(
                    *index >= min_index,
                    "stale read at {index}: {min_index} was already committed"
                );
                self.record_coverage("reads served", true);
                self.record_coverage(
                    "reads served by followers",
                    host.raft().leadership_term().is_none(),
                );
            }
            Output::Rejected { token, reason } => {
                self.pending_reads.remove(token);
                self.record_coverage("busy", *reason == RaftError::Busy);
                self.record_coverage(
                    "membership changes rejected",
                    matches!(reason, RaftError::MembershipChange(_)),
                );
            }
            Output::LeadershipTransferred(_) => self.record_coverage("transfers", true),
            Output::Proposed { token, configuration: Some(entry), .. } => {
                let new_config = &entry.configuration;
                self.record_coverage("joint configurations", new_config.is_joint());
                self.record_coverage(
                    "changes that waited",
                    token.is_none() && new_config.is_joint(),
                );
                let is_leader_leaving =
                    new_config.member(local_member).is_none_or(|member| !member.standing.votes());
                self.record_coverage("leaders removed", token.is_none() && is_leader_leaving);
            }
            Output::ReadLog { .. } => self.record_coverage("reads from disk", true),
            Output::Event(Event::LogTruncated { .. }) => {
                self.record_coverage("replaced suffixes", true)
            }
            Output::Event(Event::ConfigurationChanged { .. }) => {
                self.record_coverage("configuration changes", true)
            }
            Output::RestoreSnapshot { resets_log, .. } => {
                self.check_snapshot_install(host, *resets_log)
            }
            Output::Compact { .. } => self.record_coverage("logs compacted", true),
            Output::Event(Event::SendingSnapshot { status, .. }) => {
                self.record_coverage("snapshots sent", *status == "is complete");
                self.record_coverage("transfers resumed", *status == "goes on");
            }
            Output::Event(Event::ReceivingSnapshot { status, .. }) => {
                assert!(!status.contains("contradicts"), "{local_member}: {status}");
            }
            Output::Event(Event::MessageDropped { reason, .. }) => {
                let suspicious_words =
                    ["contradicts", "second leader", "malformed", "claims", "absurd"];
                let is_suspicious = suspicious_words.iter().any(|word| reason.contains(word));
                assert!(!is_suspicious, "{local_member} dropped a message: {reason}");
            }
            _ => {}
        }
    }

    /// Checks that an installed snapshot matches the committed entries, and that the log is reset
    /// exactly if it lacks the snapshot's last entry.
    fn check_snapshot_install(&mut self, host: &ScriptHost, resets_log: bool) {
        let snapshot = host
            .file_work
            .loaded_snapshot
            .as_ref()
            .expect("a snapshot is loaded before it is installed");
        let applied = &snapshot.state_machine.applied;
        assert_eq!(self.committed.get(..applied.len()), Some(&applied[..]));
        let local_entry = host.entry(snapshot.id.last.index).map(|entry| entry.header.id);
        let has_last_entry = local_entry == Some(snapshot.id.last);
        assert_eq!(has_last_entry, !resets_log, "the log holds {local_entry:?}");
        self.record_coverage("snapshots installed", true);
    }

    /// Checks that snapshots with the same last entry are identical.
    pub(super) fn check_snapshot(&mut self, snapshot: SnapshotId) {
        let previous = self.snapshots.entry(snapshot.last).or_insert(snapshot);
        assert_eq!(*previous, snapshot, "snapshots at the same entry differ");
    }

    fn check_message(&mut self, host: &ScriptHost, message: &Message) {
        let local_member = host.local_member();
        assert_eq!(find_durability_violation(host, message), None, "{message:?}");
        match &message.body {
            MessageBody::Heartbeat { round, .. } => {
                let previous = self.rounds.insert((local_member, message.term), *round);
                assert!(previous <= Some(*round), "{local_member} goes back to round {round}");
            }
            MessageBody::HeartbeatReply { round, .. } => {
                let latest_round = self.rounds.get(&(message.to, message.term)).copied();
                assert!(
                    *round <= latest_round.unwrap_or_default(),
                    "{local_member} responds to round {round} of {}, but the latest round is \
                     {latest_round:?}",
                    message.term
                );
            }
            _ => {}
        }
        match &message.body {
            MessageBody::Vote { .. } => self.record_vote(local_member, message.term, local_member),
            MessageBody::VoteReply { granted: true } => {
                self.record_vote(local_member, message.term, message.to)
            }
            MessageBody::Append(append) => {
                self.leader_entries.insert((message.term, append.prev.index), append.prev);
            }
            MessageBody::AppendReply(
                AppendEntriesReply::Accepted { matched, .. }
                | AppendEntriesReply::Busy { matched, .. },
            )
            | MessageBody::HeartbeatReply { matched, .. } => {
                let local_entry = host.entry(*matched).map(|entry| entry.header.id);
                let leader_entry = self.leader_entries.get(&(message.term, *matched)).copied();
                assert!(
                    local_entry.is_none() || leader_entry.is_none() || local_entry == leader_entry,
                    "{local_member} reports a match, but has {local_entry:?} where its leader \
                     has {leader_entry:?}"
                );
            }
            _ => {}
        }
    }

    fn record_vote(&mut self, voter: Member, term: Term, candidate: Member) {
        let previous = self.votes.entry((voter, term)).or_insert(candidate);
        assert_eq!(*previous, candidate, "{voter} voted twice in {term}");
    }

    /// Checks election safety and leader completeness.
    pub(super) fn check_leader(&mut self, host: &ScriptHost, term: Term) {
        let local_member = host.local_member();
        let previous = self.leaders.insert(term, local_member);
        assert!(previous.is_none_or(|previous| previous == local_member), "two leaders in {term}");
        if previous.is_some() {
            return;
        }
        for (id, _) in self.committed.iter().filter(|(id, _)| id.index > host.base.index) {
            let local_entry = host.entry(id.index).map(|entry| entry.header.id);
            assert_eq!(local_entry, Some(*id), "{local_member} leads {term} without {id}");
        }
    }
}

/// Whether the entry `id` is on the disks of a majority of each set of voters.
fn is_durable_on_quorum(
    host: &ScriptHost,
    disks: &BTreeMap<Member, ScriptDisk>,
    id: LogId,
) -> bool {
    let configuration = &host.active_configuration;
    let has_majority = |is_voter: &dyn Fn(MemberRole) -> bool| {
        let voters = configuration.members().iter().filter(|info| is_voter(info.standing));
        let has_entry = |info: &&MemberInfo| {
            info.identity()
                .is_some_and(|member| disks.get(&member).is_some_and(|disk| disk.contains(id)))
        };
        voters.clone().filter(has_entry).count() * 2 > voters.count()
    };
    has_majority(&MemberRole::votes_in_outgoing) && has_majority(&MemberRole::votes_in_incoming)
}
