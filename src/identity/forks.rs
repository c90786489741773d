//! Keeps the log's [`Lineage`], and compares it with a leader's before the core sees that leader's messages.

use crate::model::{Body, Index, Lineage, LogId, Message, StartNumber, Term};
use crate::raft::Raft;

#[derive(Debug)]
pub(crate) struct ForkWatch {
    lineage: Lineage,
    own_start: StartNumber,
    /// The latest leader whose lineage agrees with this one.
    leader: Option<(Term, StartNumber)>,
    /// Its lineage, which has the terms before a snapshot that it sends.
    of_leader: Lineage,
    /// The commit index at the start. The term in which the node learned of it may not have become durable, so a
    /// deposed leader may still contradict it.
    restored_commit: Index,
    /// What [`progress`] returned when the lineage was last stored.
    stored: (Index, Term),
}

impl ForkWatch {
    pub(crate) fn new(lineage: Lineage, own_start: StartNumber, raft: &Raft) -> ForkWatch {
        let restored_commit = raft.commit();
        let stored = progress(raft);
        let mut watch = ForkWatch {
            lineage,
            own_start,
            leader: None,
            of_leader: Lineage::default(),
            restored_commit,
            stored,
        };
        watch.lineage(raft);
        watch
    }

    /// The lineage as it is now.
    pub(crate) fn lineage(&mut self, raft: &Raft) -> &Lineage {
        let firsts = raft.runs().map(|run| LogId::new(run.term, run.first));
        self.lineage.follow_log([raft.base()].into_iter().chain(firsts), raft.last().index);
        self.lineage.inherit(&self.of_leader);
        let own = raft.leads().map(|term| (term, self.own_start));
        for (term, start) in self.leader.into_iter().chain(own) {
            self.lineage.note_leader(term, start);
        }
        let (commit, _) = progress(raft);
        if commit > self.restored_commit
            && let Some(id) = raft.id(commit)
        {
            self.lineage.commit(id);
        }
        &self.lineage
    }

    pub(crate) fn has_unstored_progress(&self, raft: &Raft) -> bool {
        self.stored != progress(raft)
    }

    /// The lineage, which counts as stored from now on.
    pub(crate) fn take_for_storing(&mut self, raft: &Raft) -> Lineage {
        self.stored = progress(raft);
        self.lineage(raft).clone()
    }

    /// The first entry that this node must give up to follow the sender of `message`, if that is more than Raft
    /// ever asks. `start` and `theirs` are from the sender's hello.
    pub(crate) fn check(
        &mut self,
        raft: &Raft,
        message: &Message,
        start: StartNumber,
        theirs: Option<&Lineage>,
    ) -> Option<Index> {
        if !is_from_leader(raft, message) {
            return None;
        }
        let leader = (message.term, start);
        let mut by_hello = [None, None];
        if self.leader != Some(leader) {
            let own = self.lineage(raft);
            let by_lineage = theirs.and_then(|theirs| own.fork_from(theirs));
            by_hello = [by_lineage, own.fork_from_leader(message.term, start)];
            if by_hello == [None, None] {
                self.leader = Some(leader);
                self.of_leader = theirs.cloned().unwrap_or_default();
            }
        }
        by_hello.into_iter().flatten().chain(self.fork_from(&message.body)).min()
    }

    /// The hello may be older than the fork, or from an earlier version.
    fn fork_from(&self, body: &Body) -> Option<Index> {
        let committed = self.lineage.committed().index;
        match body {
            Body::Append(append) if append.prev.index <= committed => {
                let marks = append.batch.iter().flat_map(|batch| batch.marks());
                let ids = [append.prev].into_iter().chain(marks.map(|mark| mark.id));
                let mut contested = ids.take_while(|id| id.index <= committed);
                contested.find_map(|id| self.lineage.fork_from_entry(id))
            }
            Body::Piece(chunk) => self.lineage.fork_from_entry(chunk.snapshot.last),
            _ => None,
        }
    }
}

/// Whether the core would follow the sender.
fn is_from_leader(raft: &Raft, message: &Message) -> bool {
    let (term, leader) = raft.term_and_leader();
    let is_only_leader = leader.is_none_or(|leader| leader == message.from);
    matches!(message.body, Body::Heartbeat { .. } | Body::Append(_) | Body::Piece(_))
        && (message.term > term || message.term == term && is_only_leader)
}

/// The commit index that would hold after a crash, and the term of the last entry.
fn progress(raft: &Raft) -> (Index, Term) {
    let (term, _) = raft.term_and_leader();
    let (durable_term, _) = raft.written();
    let commit = if durable_term == term { raft.commit().min(raft.durable()) } else { Index::ZERO };
    (commit, raft.last().term)
}
