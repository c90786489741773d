//! Checks of a cluster from outside: the properties of the paper (figure 3), that nothing is sent
//! before it is durable, and that snapshots hold what was committed.

use std::collections::BTreeMap;

use raft_consensus::{Event, Output, Refusal, Token};
use raft_model::{
    AppendReply, Body, Index, LogId, Member, MemberInfo, MemberRole, Message, Round, SnapshotId,
    Term,
};
use raft_sim::script::{Disk, Host, broken_promise};

/// What the checks have seen so far.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) leaders: BTreeMap<Term, Member>,
    /// The candidate that each voter has voted for in each term.
    pub(super) votes: BTreeMap<(Member, Term), Member>,
    /// The latest heartbeat round of each leader.
    pub(super) rounds: BTreeMap<(Member, Term), Round>,
    /// The entries in the log of each term's leader, as far as its messages show them.
    pub(super) told: BTreeMap<(Term, Index), LogId>,
    /// The entries that any node has applied, in order, from the first one after the base.
    pub(super) committed: Vec<(LogId, Vec<u8>)>,
    pub(super) base: LogId,
    /// The highest commit index that any node has known.
    pub(super) highest_commit: Index,
    /// For each read, the highest commit index when the client asked.
    pub(super) reads: BTreeMap<Token, Index>,
    /// The id of the snapshot after each entry.
    pub(super) snapshots: BTreeMap<LogId, SnapshotId>,
    /// How often each state that matters was reached.
    pub(super) reached: BTreeMap<&'static str, usize>,
}

impl Facts {
    pub(super) fn count(&mut self, state: &'static str, is_reached: bool) {
        *self.reached.entry(state).or_default() += usize::from(is_reached);
    }

    /// Checks an output at the moment when the node carries it out.
    pub(super) fn look(&mut self, host: &Host, disks: &BTreeMap<Member, Disk>, output: &Output) {
        let me = host.me();
        match output {
            Output::Send(message) => self.look_at_message(host, message),
            Output::Replicate { term, prev, span, .. } => {
                self.told.insert((*term, prev.index), *prev);
                for index in span.first.0..=span.last.0 {
                    let entry = host.entry(Index(index)).expect("what is sent is in the log");
                    self.told.insert((*term, Index(index)), entry.header.id);
                }
                assert_eq!(host.disk.hard_state.term, *term, "{me} sends entries");
            }
            Output::Apply(span) => {
                for index in span.first.0..=span.last.0 {
                    let entry = host.entry(Index(index)).expect("what is applied is in the log");
                    let id = entry.header.id;
                    let position = (index - self.base.index.0 - 1) as usize;
                    match self.committed.get(position) {
                        Some((known, payload)) => {
                            assert_eq!((*known, payload), (id, &entry.payload), "{me}");
                        }
                        None => {
                            assert_eq!(position, self.committed.len());
                            assert!(on_quorum(host, disks, id), "{id} isn't on a quorum of disks");
                            self.committed.push((id, entry.payload.clone()));
                        }
                    }
                }
            }
            Output::ReadAt { token, index } => {
                let least = self.reads.remove(token).expect("it was asked once");
                assert!(*index >= least, "a read at {index} misses {least}");
                self.count("reads answered", true);
                self.count("reads answered by followers", host.raft().leads().is_none());
            }
            Output::Refused { token, reason } => {
                self.reads.remove(token);
                self.count("busy", *reason == Refusal::Busy);
                self.count("changes refused", matches!(reason, Refusal::Change(_)));
            }
            Output::Transferred(_) => self.count("transfers", true),
            Output::Proposed { token, configuration: Some(next), .. } => {
                self.count("joint configurations", next.is_joint());
                self.count("changes that waited", token.is_none() && next.is_joint());
                let leaves = next.member(me).is_none_or(|member| !member.standing.votes());
                self.count("leaders removed", token.is_none() && leaves);
            }
            Output::ReadLog { .. } => self.count("reads from disk", true),
            Output::Event(Event::Replaced { .. }) => self.count("replaced suffixes", true),
            Output::Event(Event::Configuration { .. }) => self.count("seats filled", true),
            Output::Install { begins_anew, .. } => self.look_at_install(host, *begins_anew),
            Output::Compact { .. } => self.count("logs compacted", true),
            Output::Event(Event::Sending { what, .. }) => {
                self.count("snapshots sent", *what == "is complete");
                self.count("transfers resumed", *what == "goes on");
            }
            Output::Event(Event::Receiving { what, .. }) => {
                assert!(!what.contains("contradicts"), "{me}: {what}");
            }
            Output::Event(Event::Dropped { reason, .. }) => {
                let suspicious = ["contradicts", "second leader", "malformed", "claims", "absurd"];
                let is_suspicious = suspicious.iter().any(|word| reason.contains(word));
                assert!(!is_suspicious, "{me} dropped a message: {reason}");
            }
            _ => {}
        }
    }

    /// An installed state must equal the committed entries up to that point, and must be newer than
    /// the node's own.
    fn look_at_install(&mut self, host: &Host, begins_anew: bool) {
        let loaded = host.files.loaded.as_ref().expect("it was loaded");
        let applied = &loaded.machine.applied;
        assert_eq!(self.committed.get(..applied.len()), Some(&applied[..]));
        let held = host.entry(loaded.id.last.index).map(|entry| entry.header.id);
        let holds = held == Some(loaded.id.last);
        assert_eq!(holds, !begins_anew, "the log holds {held:?}");
        self.count("snapshots installed", true);
    }

    /// Snapshots after the same entry must be the same file.
    pub(super) fn look_at_snapshot(&mut self, snapshot: SnapshotId) {
        let known = self.snapshots.entry(snapshot.last).or_insert(snapshot);
        assert_eq!(*known, snapshot, "two snapshots of one entry");
    }

    fn look_at_message(&mut self, host: &Host, message: &Message) {
        let me = host.me();
        assert_eq!(broken_promise(host, message), None, "{message:?}");
        match &message.body {
            Body::Heartbeat { round, .. } => {
                let known = self.rounds.insert((me, message.term), *round);
                assert!(known <= Some(*round), "{me} goes back to round {round}");
            }
            Body::HeartbeatReply { round, .. } => {
                let begun = self.rounds.get(&(message.to, message.term)).copied();
                assert!(
                    *round <= begun.unwrap_or_default(),
                    "{me} answers round {round} of {}, which only began {begun:?}",
                    message.term
                );
            }
            _ => {}
        }
        match &message.body {
            Body::Vote { .. } => self.vote(me, message.term, me),
            Body::VoteReply { granted: true } => self.vote(me, message.term, message.to),
            Body::Append(append) => {
                self.told.insert((message.term, append.prev.index), append.prev);
            }
            Body::AppendReply(
                AppendReply::Accepted { matched, .. } | AppendReply::Busy { matched, .. },
            )
            | Body::HeartbeatReply { matched, .. } => {
                let own = host.entry(*matched).map(|entry| entry.header.id);
                let told = self.told.get(&(message.term, *matched)).copied();
                assert!(
                    own.is_none() || told.is_none() || own == told,
                    "{me} says that its {own:?} equals {told:?} of its leader"
                );
            }
            _ => {}
        }
    }

    fn vote(&mut self, voter: Member, term: Term, candidate: Member) {
        let known = self.votes.entry((voter, term)).or_insert(candidate);
        assert_eq!(*known, candidate, "{voter} voted twice in {term}");
    }

    /// Checks election safety and leader completeness.
    pub(super) fn look_at_leader(&mut self, host: &Host, term: Term) {
        let me = host.me();
        let known = self.leaders.insert(term, me);
        assert!(known.is_none_or(|known| known == me), "two lead {term}");
        if known.is_some() {
            return;
        }
        for (id, _) in self.committed.iter().filter(|(id, _)| id.index > host.base.index) {
            let own = host.entry(id.index).map(|entry| entry.header.id);
            assert_eq!(own, Some(*id), "{me} leads {term} without {id}");
        }
    }
}

/// Whether the entry `id` is on the disks of a majority of each set of voters.
fn on_quorum(host: &Host, disks: &BTreeMap<Member, Disk>, id: LogId) -> bool {
    let configuration = &host.in_force;
    let majority = |counts: &dyn Fn(MemberRole) -> bool| {
        let set = configuration.members().iter().filter(|info| counts(info.standing));
        let holds = |info: &&MemberInfo| {
            info.identity()
                .is_some_and(|member| disks.get(&member).is_some_and(|disk| disk.holds(id)))
        };
        set.clone().filter(holds).count() * 2 > set.count()
    };
    majority(&MemberRole::votes_in_outgoing) && majority(&MemberRole::votes_in_incoming)
}
