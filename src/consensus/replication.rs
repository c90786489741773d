//! The leader's side of log replication (dissertation, sections 3.5 and 3.6): the followers'
//! answers, heartbeats, and the commit index.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{
    AppendReply, Body, Index, LogId, Member, Message, NodeId, PeerMatch, Round, Time,
};

use super::core::{Raft, Role};
use super::event::Event;
use super::fitness::Fitness;
use super::io::Output;
use super::leadership_transfer::LeadershipTransfer;
use super::lease::relied_on;
use super::progress::Progress;
use super::reads::WaitingRead;
use super::timers::Timer;

/// For how many rounds the start time is kept, to measure round trips.
const TIMED_ROUNDS: usize = 16;

/// The state that only a leader has.
#[derive(Clone, Debug)]
pub(super) struct Leading {
    /// All other members, in order.
    pub(super) peers: Vec<Progress>,
    /// The index of the first entry of this leader's term, its no-op.
    pub(super) term_start: Index,
    pub(super) round: Round,
    /// When the latest rounds began.
    rounds: VecDeque<(Round, Time)>,
    beat: bool,
    /// Reads that wait for a round, ordered by round.
    pub(super) reads: VecDeque<WaitingRead>,
    pub(super) transfer: Option<LeadershipTransfer>,
    /// Whether the leader has told any member in this term to take over.
    pub(super) has_sent_timeout_now: bool,
    /// The voter that was last chosen to take over because this leader has a backlog.
    pub(super) last_reliever: Option<Member>,
    /// The commit index when a member's progress was last reset. The match indexes may no longer show its quorum.
    pub(super) commit_at_reset: Index,
}

impl Leading {
    pub(super) fn new(others: &[Member], next: Index, now: Time) -> Leading {
        Leading {
            peers: others.iter().map(|peer| Progress::new(*peer, next, now)).collect(),
            term_start: next,
            round: Round::ZERO,
            rounds: VecDeque::new(),
            beat: true,
            reads: VecDeque::new(),
            transfer: None,
            has_sent_timeout_now: false,
            last_reliever: None,
            commit_at_reset: Index::ZERO,
        }
    }

    pub(super) fn peer(&self, member: Member) -> Option<&Progress> {
        self.peers.iter().find(|progress| progress.member == member)
    }

    pub(super) fn peer_mut(&mut self, member: Member) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|progress| progress.member == member)
    }

    /// Another configuration is in force: keeps one [`Progress`] for each other member.
    pub(super) fn keep_peers(&mut self, others: &[Member], next: Index, now: Time) {
        self.peers.retain(|progress| others.contains(&progress.member));
        for peer in others {
            if self.peer(*peer).is_none() {
                self.peers.push(Progress::new(*peer, next, now));
            }
        }
        self.peers.sort_by_key(|progress| progress.member);
    }
}

impl Raft {
    pub(super) fn heartbeat_due(&mut self) {
        self.timers.set(Timer::Heartbeat, self.now + self.config.heartbeat_interval);
        // Only time counts in which clients can renew. They can't while a new leader applies earlier entries.
        if let Role::Leader(leading) = &self.role
            && self.applied >= leading.term_start
            && !self.are_writes_blocked
        {
            self.clock.leader_active(self.gates.term(), self.quorum_heard(leading));
        }
        if let Role::Leader(leading) = &mut self.role {
            leading.beat = true;
        }
        self.report_silent_peers();
        // Not before the first of these heartbeats, so that a short backlog causes no second election.
        self.seek_relief();
    }

    /// Reports each member once that hasn't answered for an election timeout.
    fn report_silent_peers(&mut self) {
        let (now, election_timeout) = (self.now, self.config.election_timeout);
        let Role::Leader(leading) = &mut self.role else { return };
        let is_silent = |progress: &&mut Progress| {
            !progress.is_silence_reported && progress.heard + election_timeout <= now
        };
        let mut silent = Vec::new();
        for progress in leading.peers.iter_mut().filter(is_silent) {
            progress.is_silence_reported = true;
            silent.push((progress.member, now.since(progress.heard)));
        }
        for (peer, heard_ago) in silent {
            let is_connected = self.is_connected(peer);
            self.event(Event::PeerSilent { peer, heard_ago, is_connected });
        }
    }

    /// Starts a heartbeat round if one is due. Also starts one if reads are waiting and no other
    /// round is under way. Reads that arrive during a round share the next one.
    pub(super) fn start_round(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        let waiting = leading.reads.back().is_some_and(|read| read.round > leading.round);
        let free = waiting && self.confirmed_round(leading) == leading.round;
        let Role::Leader(leading) = &mut self.role else { return };
        if !leading.beat && !free {
            return;
        }
        leading.round = leading.round.next();
        if leading.rounds.len() == TIMED_ROUNDS {
            leading.rounds.pop_front();
        }
        leading.rounds.push_back((leading.round, self.now));
        let beat = std::mem::take(&mut leading.beat);
        let (round, commit) = (leading.round, self.commit);
        let log_time = self.clock.read();
        // A round between two heartbeats only serves reads, so it carries no match indexes.
        let matches = if beat { self.peer_matches() } else { Vec::new() };
        self.gates.assert_open();
        let Role::Leader(leading) = &self.role else { return };
        for progress in &leading.peers {
            let body = Body::Heartbeat { round, commit, log_time, levels: matches.clone() };
            let (from, to, term) = (self.config.me, progress.member, self.gates.term());
            self.outputs.push_back(Output::Send(Message { from, to, term, body }));
        }
    }

    /// When this leader began a round of heartbeats. `None` if that was too long ago.
    #[must_use]
    pub fn round_began(&self, round: Round) -> Option<Time> {
        let Role::Leader(leading) = &self.role else { return None };
        leading.rounds.iter().find(|(timed, _)| *timed == round).map(|(_, begun)| *begun)
    }

    /// Whether this node leads a quorum that doesn't include `node`, and that answers and has all committed entries.
    #[must_use]
    pub fn has_quorum_without(&self, node: NodeId) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let is_current = |progress: &&Progress| {
            progress.matched >= self.commit
                && self.now < progress.last_counted() + self.config.election_timeout
        };
        let counts = |voter: Member| {
            let mut current = leading.peers.iter().filter(is_current);
            voter == self.config.me || voter.id != node && current.any(|peer| peer.member == voter)
        };
        self.has_committed_in_term() && self.configurations.voters().agree(counts)
    }

    /// What each member has acknowledged, if this node leads.
    #[must_use]
    pub fn peer_matches(&self) -> Vec<PeerMatch> {
        let Role::Leader(leading) = &self.role else { return Vec::new() };
        let own = (self.config.me, self.gates.durable_index(), self.boot);
        let peers = leading.peers.iter().map(|progress| {
            let heard = self.contacts.get(&progress.member).copied().unwrap_or_default();
            (progress.member, progress.matched, heard.boot)
        });
        std::iter::once(own)
            .chain(peers)
            .map(|(member, matched, boot)| PeerMatch { member, matched, boot })
            .collect()
    }

    pub(super) fn on_append_reply(&mut self, from: Member, reply: AppendReply) {
        match reply {
            AppendReply::Accepted { matched, durable } => {
                self.on_acknowledged(from, matched, durable)
            }
            AppendReply::Busy { matched, durable } => {
                self.on_acknowledged(from, matched, durable);
                let now = self.now;
                if matched <= self.log.last_index()
                    && let Role::Leader(leading) = &mut self.role
                    && let Some(progress) = leading.peer_mut(from)
                {
                    progress.busy(matched, now);
                }
            }
            AppendReply::Conflict { rejected, hint } => self.on_conflict(from, rejected, hint),
        }
    }

    /// Moves a follower's next index back after a conflict. The logs can only match at or below the
    /// last own entry whose term and index aren't above the hint's.
    fn on_conflict(&mut self, from: Member, rejected: Index, hint: LogId) {
        let now = self.now;
        let meeting = self.log.last_within(LogId { index: hint.index.min(rejected), ..hint });
        let below_base = self.log.base().index;
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(progress) = leading.peer_mut(from) else { return };
        progress.hear(now);
        progress.conflict(rejected, meeting.map_or(below_base, |id| id.index.next()));
    }

    pub(super) fn on_heartbeat_reply(
        &mut self,
        from: Member,
        round: Round,
        (matched, durable): (Index, Index),
        grant: Duration,
    ) {
        let now = self.now;
        if let Role::Leader(leading) = &mut self.role
            && round <= leading.round
            && let Some(at) = leading.peers.iter().position(|progress| progress.member == from)
        {
            let progress = &mut leading.peers[at];
            // A member that abstains declines leadership and names no round. Otherwise round zero answers a
            // heartbeat of an earlier term, and says nothing of a backlog.
            let abstains = round == Round::ZERO && progress.fitness == Fitness::JustDeclined;
            if round > Round::ZERO || abstains {
                progress.abstains_since = abstains.then(|| progress.last_counted());
                progress.fitness = progress.fitness.after_heartbeat_reply();
            }
            progress.round = progress.round.max(round);
            if let Some((_, begun)) = leading.rounds.iter().find(|(timed, _)| *timed == round) {
                progress.round_trip = Some(now.since(*begun));
                // From the round's start: the member's promise began later, but nobody knows when.
                let until = *begun + relied_on(grant);
                progress.granted_until = progress.granted_until.max(until);
            }
            progress.remind(matched);
        }
        self.on_acknowledged(from, matched, durable);
    }

    pub(super) fn on_acknowledged(&mut self, from: Member, matched: Index, durable: Index) {
        let (now, last) = (self.now, self.log.last_index());
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(progress) = leading.peer_mut(from) else { return };
        if durable > matched || matched > last {
            return self.dropped(from, "it claims entries that were never sent");
        }
        progress.hear(now);
        let sending = progress.snapshot_sending();
        let has_risen = progress.acknowledge(matched, durable, now);
        progress.count_laps(last, now);
        if let Some(sending) = sending.filter(|_| progress.snapshot_sending().is_none()) {
            let snapshot = sending.snapshot;
            let what = "is complete";
            self.event(Event::Sending { to: from, snapshot, has: snapshot.bytes, what });
        }
        if has_risen {
            self.advance_commit();
        }
    }

    /// Commits what a quorum holds durably, once that includes an entry of the leader's own term
    /// (paper, section 5.4.2). The quorum is counted anew each time.
    pub(super) fn advance_commit(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        let reached = self.quorum_index(leading);
        let is_first = self.commit < leading.term_start;
        if reached > self.commit && reached >= leading.term_start {
            self.commit = reached;
            if is_first {
                self.event(Event::LeaderReady { term: self.gates.term() });
            }
        }
    }

    /// The highest index that a quorum holds durably.
    pub(super) fn quorum_index(&self, leading: &Leading) -> Index {
        let (me, own) = (self.config.me, self.gates.durable_index());
        self.configurations.voters().reached(Index::ZERO, |voter| {
            if voter == me {
                return own;
            }
            leading.peer(voter).map_or(Index::ZERO, |progress| progress.matched)
        })
    }

    /// The latest time by which a quorum was heard.
    pub(super) fn quorum_heard(&self, leading: &Leading) -> Time {
        let (me, now) = (self.config.me, self.now);
        self.configurations.voters().reached(Time::ZERO, |voter| {
            if voter == me {
                return now;
            }
            leading.peer(voter).map_or(Time::ZERO, Progress::last_counted)
        })
    }

    /// CheckQuorum (dissertation, section 6.2): a leader that doesn't hear a quorum steps down.
    pub(super) fn check_quorum(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        let due = self.quorum_heard(leading) + self.config.election_timeout;
        if due <= self.now {
            let term = self.gates.term();
            self.report_lost_quorum(self.now.since(self.quorum_heard(leading)));
            self.become_follower(term, None, "no quorum was heard for an election timeout");
        } else {
            self.timers.set(Timer::Quorum, due);
        }
    }

    fn report_lost_quorum(&mut self, heard_ago: Duration) {
        let Role::Leader(leading) = &self.role else { return };
        let (now, election_timeout) = (self.now, self.config.election_timeout);
        let silent =
            leading.peers.iter().filter(|progress| !progress.is_live(now, election_timeout));
        let voters = self.configurations.current();
        let votes = |member: &Member| voters.member(*member).is_some_and(|it| it.standing.votes());
        let silent = silent.map(|progress| progress.member).filter(votes).collect();
        self.event(Event::QuorumLost { heard_ago, silent });
    }
}
