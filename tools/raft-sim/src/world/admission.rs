//! What each process must know of the other nodes, from what it was told and has heard. A process
//! that admits a node although it could have recognised it as a copy or an old version of a
//! directory is reported. All this is derived from the traffic on the connections, independently of
//! the nodes' own checks.

use std::collections::BTreeMap;

use raft_model::{Boot, Configuration, Index, Member, PeerMatch, StartNumber, Term};
use raft_wire::Party;

/// What one process knows of the others.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    matches: BTreeMap<Member, KnownMatch>,
    /// The latest start of each member that it admitted.
    starts: BTreeMap<Member, (Boot, StartNumber)>,
}

/// The match indexes that a leader sends in its term, and its commit index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MatchReport<'a> {
    pub(crate) term: Term,
    pub(crate) commit: Index,
    pub(crate) matches: &'a [PeerMatch],
}

/// What a leader has sent about one member.
#[derive(Clone, Copy, Debug, Default)]
struct KnownMatch {
    term: Term,
    matched: Index,
    /// How much of the committed log the member has acknowledged.
    floor: Index,
    boot: Boot,
}

impl Admission {
    /// Members that the leader doesn't mention and that aren't in the configuration, as far as the
    /// process knows, may be forgotten.
    pub(crate) fn forget_others(
        &mut self,
        report: &MatchReport<'_>,
        configuration: Option<&Configuration>,
    ) {
        if report.commit <= Index(1) || report.matches.is_empty() {
            return;
        }
        let is_told = |one: &Member| report.matches.iter().any(|peer| peer.member == *one);
        let is_listed =
            |one| configuration.is_some_and(|configuration| configuration.member(one).is_some());
        self.matches.retain(|one, _| is_told(one) || is_listed(*one));
    }

    /// A leader sends the match indexes of the members.
    pub(crate) fn learn(&mut self, report: &MatchReport<'_>, members: Option<&Configuration>) {
        let MatchReport { term, commit, matches } = *report;
        if commit <= Index(1) {
            return;
        }
        self.forget_others(report, members);
        for PeerMatch { member, matched, boot } in matches.iter().copied() {
            let known = self.matches.entry(member).or_default();
            known.boot = known.boot.max(boot);
            known.floor = known.floor.max(matched.min(commit));
            if matched > Index::ZERO && term >= known.term {
                let before = if term == known.term { known.matched } else { Index::ZERO };
                (known.term, known.matched) = (term, matched.max(before));
            }
        }
    }

    /// The process admits a node. Returns why it shouldn't have.
    pub(crate) fn admits(&mut self, party: &Party) -> Option<String> {
        let objection = self.objection(party);
        self.starts.insert(party.member?, (party.boot, party.start));
        objection
    }

    /// `member` knows of its loss, and may be admitted without what it had acknowledged.
    pub(crate) fn forget_match(&mut self, member: Member) {
        self.matches.remove(&member);
    }

    /// The nodes that the process has admitted.
    pub(crate) fn members(&self) -> impl Iterator<Item = Member> {
        self.starts.keys().copied()
    }

    /// Whether the process knows that a member in `term`, with a log up to `last`, has lost something.
    pub(crate) fn proves_loss(&self, member: Member, term: Term, last: Index) -> bool {
        let known = self.matches.get(&member).filter(|known| known.matched > Index::ZERO);
        known.is_some_and(|known| {
            term < known.term || term == known.term && last < known.matched || last < known.floor
        })
    }

    /// What would be wrong if the process admitted this node.
    ///
    /// Match indexes about the very same start may be newer than its handshake. That is no reason
    /// to refuse it.
    fn objection(&self, party: &Party) -> Option<String> {
        let member = party.member?;
        let said = format!(
            "start {} of node {}, in term {} with a log up to {}",
            party.boot, member.id, party.term, party.last
        );
        if let Some(&(boot, start)) = self.starts.get(&member)
            && (party.boot < boot || party.boot == boot && party.start != start)
        {
            return Some(format!("{said}, is admitted after another start {boot}"));
        }
        let known = self.matches.get(&member).filter(|_| party.cluster.is_some())?;
        let lost = party.boot < known.boot
            || party.boot > known.boot && self.proves_loss(member, party.term, party.last.index);
        lost.then(|| format!("{said}, is admitted although {known:?} is known"))
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{ClusterId, Epoch, Incarnation, LogId, NodeId};
    use raft_wire::VersionRange;

    use super::*;

    fn member() -> Member {
        Member { id: NodeId::new(3).unwrap(), incarnation: Incarnation(9) }
    }

    fn party(boot: u64, start: u64, term: u64, last: u64) -> Party {
        Party {
            protocol: VersionRange { lowest: 1, highest: 1 },
            features: VersionRange { lowest: 1, highest: 1 },
            cluster: Some(ClusterId(7)),
            epoch: Epoch::default(),
            member: Some(member()),
            boot: Boot(boot),
            start: StartNumber(start),
            term: Term(term),
            last: LogId::new(Term(term), Index(last)),
            nodes_hash: 0,
            cluster_name: String::new(),
            address: String::new(),
            restores: None,
        }
    }

    /// The process was told that start 4 had entry 20 in term 5, with entry 10 committed.
    fn informed() -> Admission {
        let mut admission = Admission::default();
        let peer = PeerMatch { member: member(), matched: Index(20), boot: Boot(4) };
        admission.learn(&MatchReport { term: Term(5), commit: Index(10), matches: &[peer] }, None);
        admission
    }

    #[test]
    fn a_node_that_has_less_than_was_told_must_not_be_admitted() {
        let is_told = |boot, term, last| informed().admits(&party(boot, 1, term, last)).is_some();
        assert!(is_told(3, 5, 20), "an earlier start");
        assert!(is_told(5, 4, 20), "an earlier term");
        assert!(is_told(5, 5, 19), "a shorter log in that term");
        assert!(is_told(5, 6, 9), "less than was committed");
        assert!(!is_told(5, 6, 10), "what wasn't committed may have been replaced");
        assert!(!is_told(4, 5, 0), "what was told of a start may overtake its hello");
    }

    #[test]
    fn another_start_with_the_same_or_an_earlier_boot_must_not_be_admitted() {
        let mut admission = Admission::default();
        assert_eq!(admission.admits(&party(2, 77, 1, 1)), None);
        assert_eq!(admission.admits(&party(2, 77, 1, 1)), None);
        assert_eq!(admission.admits(&party(3, 78, 1, 1)), None);
        assert!(admission.admits(&party(3, 79, 1, 1)).is_some());
        assert!(admission.admits(&party(2, 77, 1, 1)).is_some());
    }

    #[test]
    fn nothing_is_taken_from_a_leader_that_has_committed_nothing() {
        let mut admission = Admission::default();
        let peer = PeerMatch { member: member(), matched: Index(20), boot: Boot(4) };
        admission.learn(&MatchReport { term: Term(5), commit: Index(1), matches: &[peer] }, None);
        assert_eq!(admission.admits(&party(1, 1, 1, 1)), None);
    }
}
