//! Linearizable reads without a log entry (dissertation, section 6.4): ReadIndex. All reads that
//! have arrived share one heartbeat round. A follower asks its leader for the index.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::{Body, Index, LogTime, Member, ReadQuestion, Round, Time};

use super::core::{Raft, Role};
use super::follower::Following;
use super::io::{Output, Refusal, Token};
use super::replication::Leading;

/// The most questions that a follower may have open at its leader. Reads that arrive while there
/// are so many share the next one.
const MAX_QUESTIONS: u64 = 16;

/// A read that waits for a quorum to answer `round`, which began after the read arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingRead {
    pub(super) reader: Reader,
    pub(super) round: Round,
}

/// Who gets the index at which a read may be answered.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reader {
    /// A client of this node.
    Own(Token),
    /// A follower, on behalf of its clients.
    Member(Member, ReadQuestion),
}

/// The reads of a follower's clients, and the questions it has asked its leader for them.
///
/// Questions are numbered, across all leaders. A question is asked after all reads with its number
/// or a lower one have arrived. So an index that answers the question is valid for all these reads,
/// however late or often the answer arrives.
#[derive(Clone, Debug, Default)]
pub(super) struct FollowerReads {
    /// Each read with the number of its question, which is the last one asked or the next one.
    reads: VecDeque<(Token, u64)>,
    asked: u64,
    answered: u64,
    /// Since when the leader has answered nothing. `None` if a question may be lost.
    waits_since: Option<Time>,
}

impl FollowerReads {
    /// The question to ask now, if there is one: for reads that arrived since the last question, or
    /// the last question again if nothing was answered for `timeout`.
    fn next(&mut self, now: Time, timeout: Duration) -> Option<u64> {
        let (_, wanted) = self.reads.back()?;
        let is_new = *wanted > self.asked && self.asked - self.answered < MAX_QUESTIONS;
        let is_lost = self.waits_since.is_none_or(|since| now >= since + timeout);
        if !is_new && !is_lost {
            return None;
        }
        self.asked = *wanted;
        self.waits_since = Some(now);
        Some(self.asked)
    }

    /// Removes the reads that this question answers, and returns them.
    fn take(&mut self, number: u64, now: Time) -> impl Iterator<Item = Token> {
        self.answered = self.answered.max(number);
        self.waits_since = Some(now);
        let count = self.reads.iter().take_while(|(_, asked)| *asked <= number).count();
        self.reads.drain(..count).map(|(token, _)| token)
    }

    /// Removes all reads and returns them, because no answer can arrive any more. Open questions no
    /// longer count.
    fn give_up(&mut self) -> impl Iterator<Item = Token> {
        self.answered = self.asked;
        self.reads.drain(..).map(|(token, _)| token)
    }

    /// Whether no read is waiting.
    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Checks what must always hold.
    pub(super) fn check(&self) {
        assert!(self.answered <= self.asked, "an answer to what wasn't asked");
        let numbers = self.reads.iter().map(|(_, number)| *number);
        assert!(numbers.clone().is_sorted() && numbers.max() <= Some(self.asked + 1));
    }
}

impl Raft {
    pub(super) fn read(&mut self, token: Token, by_lease: bool) {
        if self.awaits_relief() {
            return self.answer_reader(Reader::Own(token), Err(Refusal::Transferring));
        }
        if by_lease {
            return self.read_by_lease(token);
        }
        if !self.can_ask_leader() {
            self.wait_for_round(Reader::Own(token));
        } else if self.follower_reads.reads.len() < self.config.max_waiting_reads {
            self.follower_reads.reads.push_back((token, self.follower_reads.asked + 1));
        } else {
            self.answer_reader(Reader::Own(token), Err(Refusal::Busy));
        }
    }

    /// Answers at once while no other leader is possible. The read sees everything that is
    /// committed now. It arrived earlier, so the answer is linearizable however late it is sent.
    ///
    /// The lease isn't used if this node's own `lease_reads` is off, even if the others' is on:
    /// such a node doesn't read the clock again after it has handled the inputs of a turn.
    fn read_by_lease(&mut self, token: Token) {
        match &self.role {
            Role::Leader(leading)
                if self.config.lease_reads
                    && self.commit >= leading.term_start
                    && self.has_lease(leading) =>
            {
                self.answer_reader(Reader::Own(token), Ok(self.commit));
            }
            _ => self.wait_for_round(Reader::Own(token)),
        }
    }

    /// A follower asks on behalf of its clients.
    pub(super) fn on_read_index(&mut self, from: Member, question: ReadQuestion) {
        self.wait_for_round(Reader::Member(from, question));
    }

    fn wait_for_round(&mut self, reader: Reader) {
        let refusal = match &mut self.role {
            Role::Leader(leading) if leading.reads.len() < self.config.max_waiting_reads => {
                let round = leading.round.next();
                return leading.reads.push_back(WaitingRead { reader, round });
            }
            Role::Leader(_) => Refusal::Busy,
            _ => Refusal::NotLeader(self.leader()),
        };
        self.answer_reader(reader, Err(refusal));
    }

    /// The latest round that a quorum has answered, this node included. A member names a round only
    /// to the leader of its term. So when it answered, a quorum had no later leader.
    pub(super) fn confirmed_round(&self, leading: &Leading) -> Round {
        let me = self.config.me;
        self.configurations.voters().reached(Round::ZERO, |voter| {
            if voter == me {
                return leading.round;
            }
            leading.peer(voter).map_or(Round::ZERO, |progress| progress.round)
        })
    }

    /// Answers the reads whose round is confirmed. This waits until an entry of the leader's own
    /// term is committed, because before that its commit index may be lower than what earlier
    /// leaders told clients.
    pub(super) fn answer_reads(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        if leading.reads.is_empty() || self.commit < leading.term_start {
            return;
        }
        let confirmed = self.confirmed_round(leading);
        while let Role::Leader(leading) = &mut self.role
            && leading.reads.front().is_some_and(|read| read.round <= confirmed)
            && let Some(read) = leading.reads.pop_front()
        {
            self.answer_reader(read.reader, Ok(self.commit));
        }
    }

    /// Sends the index at which a read may be answered, or the reason why it was refused.
    pub(super) fn answer_reader(&mut self, reader: Reader, answer: Result<Index, Refusal>) {
        match (reader, answer) {
            (Reader::Own(token), Ok(index)) => {
                self.outputs.push_back(Output::ReadAt { token, index });
            }
            (Reader::Own(token), Err(reason)) => {
                self.outputs.push_back(Output::Refused { token, reason });
            }
            (Reader::Member(member, question), answer) => {
                let confirmed = answer.ok().map(|index| (index, self.clock.read()));
                self.send(member, Body::ReadIndexReply { question, confirmed });
            }
        }
    }

    /// Whether this node follows a leader and its connection to that leader hasn't ended.
    fn can_ask_leader(&self) -> bool {
        let contact = self.follows().map(|leader| self.contacts.get(&leader));
        contact.is_some_and(|contact| contact.is_none_or(|contact| contact.is_connected))
    }

    fn follows(&self) -> Option<Member> {
        match &self.role {
            Role::Follower(Following { leader, .. }) => *leader,
            _ => None,
        }
    }

    /// Asks the leader for an index. One question serves all reads of a turn.
    pub(super) fn ask_leader(&mut self) {
        let Some(leader) = self.follows().filter(|_| self.gates.term_is_durable()) else { return };
        if let Some(number) = self.follower_reads.next(self.now, self.config.election_timeout) {
            let question = ReadQuestion { boot: self.boot, number };
            self.send(leader, Body::ReadIndex(question));
        }
    }

    /// The leader's answer to a question. An answer to a question of an earlier run of this node is
    /// ignored, because it may be older than the reads that wait now.
    pub(super) fn on_read_index_reply(
        &mut self,
        from: Member,
        question: ReadQuestion,
        confirmed: Option<(Index, LogTime)>,
    ) {
        let ReadQuestion { boot, number } = question;
        if self.follows() != Some(from) || boot != self.boot || number > self.follower_reads.asked {
            return;
        }
        if let Some((_, log_time)) = confirmed {
            self.observe_log_time(self.gates.term(), log_time);
        }
        let answer = confirmed.map(|(index, _)| index);
        self.outputs.extend(self.follower_reads.take(number, self.now).map(|token| match answer {
            Some(index) => Output::ReadAt { token, index },
            None => Output::Refused { token, reason: Refusal::LeadershipLost },
        }));
    }

    /// Refuses the waiting reads, because the leader that was asked is lost.
    pub(super) fn refuse_follower_reads(&mut self) {
        let reason = Refusal::LeadershipLost;
        let refused = self.follower_reads.give_up().map(|token| Output::Refused { token, reason });
        self.outputs.extend(refused);
    }

    /// There is a new connection to the leader. Questions sent over the last one may be lost.
    pub(super) fn ask_leader_again(&mut self) {
        self.follower_reads.waits_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_leader_is_asked_at_once_even_if_the_last_one_left_questions_open() {
        let (now, timeout) = (Time::from_nanos(1), Duration::from_secs(1));
        let mut follower_reads = FollowerReads::default();
        let ask = |follower_reads: &mut FollowerReads, token| {
            follower_reads.reads.push_back((Token(token), follower_reads.asked + 1));
            follower_reads.next(now, timeout)
        };
        for number in 1..=MAX_QUESTIONS {
            assert_eq!(ask(&mut follower_reads, number), Some(number));
        }
        assert_eq!(ask(&mut follower_reads, 17), None, "too many are under way");
        assert_eq!(follower_reads.give_up().count(), 17);
        assert_eq!(ask(&mut follower_reads, 18), Some(17));
    }
}
