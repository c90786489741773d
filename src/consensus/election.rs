//! Leader election (dissertation, section 3.4), with PreVote (9.6). Votes are refused within an
//! election timeout of the last message from a leader (4.2.3).

use raft_model::{Body, ENTRY_HEADER_BYTES, EntryKind, LogId, Member, Term, WriteSeq};

use super::abstention::ABSTAINS;
use super::core::{Raft, Role};
use super::event::Event;
use super::fitness::{Fitness, HAS_BACKLOG};
use super::follower::Following;
use super::io::RoleKind;
use super::quorum::Tally;
use super::replication::Leading;
use super::succession::Succession;
use super::timers::Timer;

pub(super) const NO_MESSAGE: &str = "no message from a leader";

/// The answers of the others to a candidate or pre-candidate.
#[derive(Clone, Debug, Default)]
pub(super) struct Votes {
    answers: Vec<(Member, bool)>,
    /// Whether the leader asked for this election, as part of a leadership transfer.
    transfer: bool,
    /// Present in the first pre-vote after a leader is lost.
    pub(super) succession: Option<Succession>,
}

impl Votes {
    pub(super) fn of_successor(succession: Succession) -> Votes {
        Votes { succession: Some(succession), ..Votes::default() }
    }

    /// Records an answer. A refusal never replaces a granted vote: it may answer an earlier
    /// request, and a vote can't be taken back.
    fn record(&mut self, from: Member, granted: bool) {
        match self.answers.iter_mut().find(|(known, _)| *known == from) {
            Some((_, answer)) => *answer |= granted,
            None => self.answers.push((from, granted)),
        }
    }

    pub(super) fn answer(&self, voter: Member) -> Option<bool> {
        self.answers.iter().find(|(from, _)| *from == voter).map(|(_, granted)| *granted)
    }
}

impl Raft {
    /// Starts the election timer with a timeout chosen at random from [E, 2E].
    pub(super) fn set_election_timer(&mut self) {
        let least = self.config.election_timeout;
        let timeout = self.random.between(least, least * 2);
        self.timers.set(Timer::Election, self.now + timeout);
    }

    /// Starts the first election timer. It is shorter than the later ones, so that a cluster whose
    /// nodes all start together soon has a leader. If there is a leader already, PreVote keeps this
    /// node from disturbing it.
    pub(super) fn set_first_election_timer(&mut self) {
        if !self.config.pre_vote {
            return self.set_election_timer();
        }
        let most = self.config.election_timeout / 2;
        let timeout = self.random.between(most / 2, most);
        // A lease that was granted before the restart must run out first.
        self.timers.set(Timer::Election, self.granted_until + timeout);
    }

    pub(super) fn election_timeout(&mut self) {
        if self.followed.is_some() && self.has_granted_lease() {
            return self.timers.set(Timer::Election, self.granted_until);
        }
        let lost = self.followed.take();
        self.report_silence();
        self.set_election_timer();
        // A candidate can't ask for votes before its own is durable, so it would only raise terms.
        if self.disk_is_stalled() || !self.gates.term_is_durable() {
            self.forget_leader("the local disk is stalled");
        } else if self.has_backlog && self.leader().is_some() {
            self.hold_back();
        } else if let Some(lost) = lost.filter(|_| self.may_stand()) {
            self.begin_succession(lost);
        } else {
            self.stand_if_allowed(NO_MESSAGE);
        }
    }

    fn report_silence(&mut self) {
        let (Some(leader), Some(heard)) = (self.leader(), self.leader_heard) else { return };
        let is_connected = self.is_connected(leader);
        let heard_ago = self.now.since(heard);
        let reason = self.leader_gone.unwrap_or(NO_MESSAGE);
        self.event(Event::LeaderSilent { leader, heard_ago, is_connected, reason });
    }

    fn forget_leader(&mut self, reason: &'static str) {
        if self.leader().is_some() || self.role.kind() != RoleKind::Follower {
            self.become_follower(self.gates.term(), None, reason);
        }
    }

    /// Stands for election if this node may do so and isn't the leader.
    pub(super) fn stand_if_allowed(&mut self, reason: &'static str) {
        if self.role.kind() == RoleKind::Leader || self.has_granted_lease() {
            return;
        }
        if !self.may_stand() {
            self.forget_leader(NO_MESSAGE);
        } else if self.config.pre_vote {
            self.begin_pre_vote(reason);
        } else {
            self.stand(false, reason);
        }
    }

    fn begin_pre_vote(&mut self, reason: &'static str) {
        self.set_election_timer();
        self.change_role(Role::PreCandidate(Votes::default()), reason);
        self.ask_for_votes();
    }

    /// Raises the term and asks for votes. The requests are sent once this node's own vote is
    /// durable.
    pub(super) fn stand(&mut self, transfer: bool, reason: &'static str) {
        self.set_election_timer();
        let (kind_before, term_before) = (self.role.kind(), self.gates.term());
        let leader_before = self.leader();
        self.gates.enter(term_before.next());
        self.gates.vote_for(self.config.me);
        // After a transfer, the next election timeout is no loss of the earlier leader.
        self.followed = None;
        self.role = Role::Candidate(Votes { transfer, ..Votes::default() });
        self.report_role(kind_before, term_before, leader_before, reason);
        self.ask_for_votes();
    }

    pub(super) fn ask_for_votes(&mut self) {
        for peer in self.others() {
            self.request_vote(peer);
        }
        self.count_votes();
    }

    /// Asks one member for its vote, or pre-vote, if this node is a candidate or pre-candidate.
    pub(super) fn request_vote(&mut self, peer: Member) {
        let last = self.log.last();
        match &self.role {
            Role::PreCandidate(_) => {
                let candidate_term = self.gates.term().next();
                self.send(peer, Body::PreVote { candidate_term, last });
            }
            Role::Candidate(votes) => {
                let transfer = votes.transfer;
                self.send(peer, Body::Vote { last, transfer });
            }
            Role::Follower(_) | Role::Leader(_) => {}
        }
    }

    pub(super) fn change_role(&mut self, role: Role, reason: &'static str) {
        let (kind_before, leader_before) = (self.role.kind(), self.leader());
        self.role = role;
        self.report_role(kind_before, self.gates.term(), leader_before, reason);
    }

    pub(super) fn count_votes(&mut self) {
        let votes = match &self.role {
            // Requests are only sent once this vote is durable, so an earlier answer can't be
            // genuine.
            Role::Candidate(_) if !self.gates.vote_is_durable() => return,
            Role::PreCandidate(votes) | Role::Candidate(votes) => votes,
            Role::Follower(_) | Role::Leader(_) => return,
        };
        let me = self.config.me;
        let voters = self.configurations.voters();
        let tally =
            voters.tally(|voter| if voter == me { Some(true) } else { votes.answer(voter) });
        match (tally, self.role.kind()) {
            (Tally::Open, _) => {}
            // Voters that have refused may miss the leader a moment later.
            (Tally::Lost, _) if votes.succession.is_some() => {}
            (Tally::Won, _) if !self.is_up_to_date(self.log.last()) => {}
            (Tally::Won, _) if self.awaits_rival(votes) => {}
            (Tally::Lost, _) => self.become_follower(self.gates.term(), None, "lost the vote"),
            (Tally::Won, RoleKind::PreCandidate) => self.stand(false, "won the pre-vote"),
            (Tally::Won, _) => self.lead(),
        }
    }

    fn lead(&mut self) {
        self.timers.stop(Timer::Election);
        self.timers.set(Timer::Heartbeat, self.now + self.config.heartbeat_interval);
        if self.config.check_quorum {
            self.timers.set(Timer::Quorum, self.now + self.config.election_timeout);
        }
        (self.leader_heard, self.leader_gone) = (None, None);
        self.clock.leader_active(self.gates.term(), self.now);
        let next = self.log.last_index().next();
        let leading = Leading::new(&self.others(), next, self.now);
        self.change_role(Role::Leader(Box::new(leading)), "won the vote");
        // Only an entry of the leader's own term commits those of earlier terms (paper, 5.4.2).
        self.append_own(None, EntryKind::NOOP, ENTRY_HEADER_BYTES as u64, None);
    }

    /// Whether this node should refuse its vote to others: it heard from a leader less than an
    /// election timeout ago and has no sign of its end, or has granted a lease that still runs. A
    /// leader counts as hearing itself while a quorum answers it.
    pub(super) fn has_heard_leader(&self) -> bool {
        let heard = match &self.role {
            Role::Leader(leading) => Some(self.quorum_heard(leading)),
            _ => self.leader_heard.filter(|_| self.leader_gone.is_none()),
        };
        heard.is_some_and(|heard| self.now < heard + self.config.election_timeout)
            || self.has_granted_lease()
    }

    /// Answers whether the sender would get a vote. This promises nothing and changes no term.
    pub(super) fn on_pre_vote(&mut self, from: Member, candidate_term: Term, last: LogId) {
        let granted = candidate_term > self.gates.term()
            && self.is_up_to_date(last)
            && !self.has_heard_leader()
            && !self.outranks(from, last);
        self.send(from, Body::PreVoteReply { candidate_term, granted });
        if !granted {
            self.report_refusal(from, candidate_term, last, true);
        }
        self.meet_rival(granted);
        self.note_candidate(from, candidate_term, last);
    }

    /// Reports why this node refuses its vote, or would refuse it.
    fn report_refusal(&mut self, candidate: Member, term: Term, last: LogId, is_pre_vote: bool) {
        let reason = if is_pre_vote && term <= self.gates.term() {
            "this node is in that term already"
        } else if !self.is_up_to_date(last) {
            "the candidate's log is older"
        } else if self.leader() == Some(self.config.me) {
            "this node leads"
        } else if is_pre_vote && self.outranks(candidate, last) {
            "this node stands too, and has the lower number"
        } else if is_pre_vote || self.leader().is_some() {
            "this node hears a leader"
        } else {
            "this node has voted for another one"
        };
        self.event(Event::VoteRefused { candidate, term, is_pre_vote, reason });
    }

    pub(super) fn on_pre_vote_reply(&mut self, from: Member, candidate_term: Term, granted: bool) {
        let asked = self.gates.term().next();
        if let Role::PreCandidate(votes) = &mut self.role
            && candidate_term == asked
        {
            votes.record(from, granted);
            self.count_votes();
        }
    }

    /// Votes for the sender if this node hasn't voted for another one in this term and the sender's
    /// log is at least as up-to-date. It doesn't matter whether either of them is a member here,
    /// because the sender may know a later configuration (dissertation, section 4.1).
    pub(super) fn on_vote(&mut self, from: Member, last: LogId) {
        // A term that has a leader is decided, even if this node didn't vote in it.
        let free = self.gates.vote().is_none() && self.leader().is_none();
        let granted = self.gates.vote() == Some(from) || (free && self.is_up_to_date(last));
        if !granted {
            self.report_refusal(from, self.gates.term(), last, false);
            return self.send(from, Body::VoteReply { granted });
        }
        if self.gates.vote().is_none() {
            self.gates.vote_for(from);
            self.event(Event::Voted { candidate: from, term: self.gates.term() });
            self.forget_leader("voted for another node");
            self.set_election_timer();
        }
        // Not sent yet: after a crash, a vote that isn't durable could be given a second time.
        self.gates.owe_vote(from);
    }

    pub(super) fn on_vote_reply(&mut self, from: Member, granted: bool) {
        match &mut self.role {
            Role::Candidate(votes) => {
                votes.record(from, granted);
                self.count_votes();
            }
            // The sender declines leadership. A late refusal from the election looks the same, and
            // misleads only until the next heartbeats are answered.
            Role::Leader(leading) if !granted => {
                if let Some(progress) = leading.peer_mut(from) {
                    progress.fitness = Fitness::JustDeclined;
                }
            }
            Role::Leader(_) | Role::PreCandidate(_) | Role::Follower(_) => {}
        }
    }

    /// The leader asks this node to take over.
    pub(super) fn on_timeout_now(&mut self, from: Member) {
        let follows = matches!(&self.role, Role::Follower(Following { leader, .. })
            if leader.is_none_or(|leader| leader == from));
        if !follows || !self.is_voter() {
            self.dropped(from, "this node can't take over");
        } else if self.disk_is_stalled() {
            self.dropped(from, "the local disk is stalled");
        } else if self.abstains() {
            self.dropped(from, ABSTAINS);
            self.decline_if_unfit(from);
        } else if self.has_backlog {
            self.dropped(from, HAS_BACKLOG);
            self.decline_if_unfit(from);
        } else {
            self.stand(true, "the leader transfers leadership");
        }
    }

    /// Term and vote are durable, although the disk has no space for entries.
    pub(super) fn vote_persisted(&mut self, seq: WriteSeq) {
        self.gates.vote_persisted(seq);
        self.count_votes();
    }

    pub(super) fn persisted(&mut self, seq: WriteSeq) {
        self.gates.persisted(seq);
        self.disk = None;
        self.count_votes();
        self.advance_commit();
    }
}
