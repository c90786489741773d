//! Tracks what each process must know about its peers from the messages that it has sent and
//! received. It is a violation to admit a peer that the process could have recognised as a clone or
//! as rolled back. This knowledge is derived from the network traffic, independently of the nodes'
//! own checks.
//!
//! A node's *boot* counts the starts on its data directory, and its *start number* identifies one
//! process. Two start numbers with the same boot therefore reveal a copied directory.

use std::collections::BTreeMap;

use raft_model::{Boot, Configuration, Index, Member, PeerMatch, StartNumber, Term};
use raft_wire::PeerInfo;

/// What one process knows about its peers.
#[derive(Debug, Default)]
pub(crate) struct AdmissionChecker {
    matches: BTreeMap<Member, ReportedMatch>,
    /// The latest start of each member that the process has admitted.
    latest_starts: BTreeMap<Member, (Boot, StartNumber)>,
}

/// The match indexes that a leader sends in its term, and its commit index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MatchReport<'a> {
    pub(crate) term: Term,
    pub(crate) commit: Index,
    pub(crate) matches: &'a [PeerMatch],
}

/// The progress that a leader has reported for one member.
#[derive(Clone, Copy, Debug, Default)]
struct ReportedMatch {
    term: Term,
    matched: Index,
    /// How much of the committed log the member has acknowledged.
    committed_floor: Index,
    boot: Boot,
}

impl AdmissionChecker {
    /// Removes the members that are in neither the leader's report nor the process's configuration,
    /// since the process needn't remember them.
    pub(crate) fn remove_former_members(
        &mut self,
        report: &MatchReport<'_>,
        configuration: Option<&Configuration>,
    ) {
        // Index 1 is the bootstrap entry.
        if report.commit <= Index(1) || report.matches.is_empty() {
            return;
        }
        let is_reported =
            |member: &Member| report.matches.iter().any(|peer| peer.member == *member);
        let is_listed = |member| {
            configuration.is_some_and(|configuration| configuration.member(member).is_some())
        };
        self.matches.retain(|member, _| is_reported(member) || is_listed(*member));
    }

    /// Records the match indexes that a leader has sent.
    pub(crate) fn record_matches(
        &mut self,
        report: &MatchReport<'_>,
        configuration: Option<&Configuration>,
    ) {
        let MatchReport { term, commit, matches } = *report;
        // Ignore a leader that has committed nothing beyond the bootstrap entry.
        if commit <= Index(1) {
            return;
        }
        self.remove_former_members(report, configuration);
        for PeerMatch { member, matched, boot } in matches.iter().copied() {
            let known = self.matches.entry(member).or_default();
            known.boot = known.boot.max(boot);
            known.committed_floor = known.committed_floor.max(matched.min(commit));
            if matched > Index::ZERO && term >= known.term {
                let previous = if term == known.term { known.matched } else { Index::ZERO };
                (known.term, known.matched) = (term, matched.max(previous));
            }
        }
    }

    /// Records that the process admitted `peer`. Returns the reason if it should have rejected the
    /// peer.
    pub(crate) fn record_admission(&mut self, peer: &PeerInfo) -> Option<String> {
        let reason = self.rejection_reason(peer);
        self.latest_starts.insert(peer.member?, (peer.boot, peer.start));
        reason
    }

    /// Clears the match index of a member that knows of its data loss, and so may be admitted
    /// without the entries that it had acknowledged.
    pub(crate) fn remove_match(&mut self, member: Member) {
        self.matches.remove(&member);
    }

    pub(crate) fn admitted_members(&self) -> impl Iterator<Item = Member> {
        self.latest_starts.keys().copied()
    }

    /// Whether the process can prove that a member in `term`, with a log up to `last_index`, has lost
    /// state.
    pub(crate) fn proves_loss(&self, member: Member, term: Term, last_index: Index) -> bool {
        let known = self.matches.get(&member).filter(|known| known.matched > Index::ZERO);
        known.is_some_and(|known| {
            term < known.term
                || term == known.term && last_index < known.matched
                || last_index < known.committed_floor
        })
    }

    /// Returns the reason why the process must reject `peer`, if any.
    ///
    /// Match indexes from the peer's current boot may be newer than its handshake, which is no
    /// reason to reject it.
    fn rejection_reason(&self, peer: &PeerInfo) -> Option<String> {
        let member = peer.member?;
        let description = format!(
            "start {} of node {}, in term {} with a log up to {}",
            peer.boot, member.id, peer.term, peer.last
        );
        if let Some(&(boot, start)) = self.latest_starts.get(&member)
            && (peer.boot < boot || peer.boot == boot && peer.start != start)
        {
            return Some(format!("{description}, is admitted after another start {boot}"));
        }
        let known = self.matches.get(&member).filter(|_| peer.cluster.is_some())?;
        let has_lost_state = peer.boot < known.boot
            || peer.boot > known.boot && self.proves_loss(member, peer.term, peer.last.index);
        has_lost_state.then(|| format!("{description}, is admitted although {known:?} is known"))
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

    fn peer_info(boot: u64, start: u64, term: u64, last_index: u64) -> PeerInfo {
        PeerInfo {
            protocol: VersionRange { lowest: 1, highest: 1 },
            features: VersionRange { lowest: 1, highest: 1 },
            cluster: Some(ClusterId(7)),
            epoch: Epoch::default(),
            member: Some(member()),
            boot: Boot(boot),
            start: StartNumber(start),
            term: Term(term),
            last: LogId::new(Term(term), Index(last_index)),
            nodes_hash: 0,
            cluster_name: String::new(),
            address: String::new(),
            restores: None,
        }
    }

    /// Returns a checker that knows that boot 4 had entry 20 in term 5, with entry 10 committed.
    fn checker_with_match() -> AdmissionChecker {
        let mut checker = AdmissionChecker::default();
        let peer = PeerMatch { member: member(), matched: Index(20), boot: Boot(4) };
        checker.record_matches(
            &MatchReport { term: Term(5), commit: Index(10), matches: &[peer] },
            None,
        );
        checker
    }

    #[test]
    fn admitting_node_behind_reported_progress_is_violation() {
        let is_violation = |boot, term, last_index| {
            checker_with_match().record_admission(&peer_info(boot, 1, term, last_index)).is_some()
        };
        assert!(is_violation(3, 5, 20), "an earlier boot");
        assert!(is_violation(5, 4, 20), "an earlier term");
        assert!(is_violation(5, 5, 19), "a shorter log in that term");
        assert!(is_violation(5, 6, 9), "less than was committed");
        assert!(!is_violation(5, 6, 10), "uncommitted entries may have been replaced");
        assert!(!is_violation(4, 5, 0), "a report about the same boot may be newer than the hello");
    }

    #[test]
    fn admitting_other_start_with_same_or_earlier_boot_is_violation() {
        let mut checker = AdmissionChecker::default();
        assert_eq!(checker.record_admission(&peer_info(2, 77, 1, 1)), None);
        assert_eq!(checker.record_admission(&peer_info(2, 77, 1, 1)), None);
        assert_eq!(checker.record_admission(&peer_info(3, 78, 1, 1)), None);
        assert!(checker.record_admission(&peer_info(3, 79, 1, 1)).is_some());
        assert!(checker.record_admission(&peer_info(2, 77, 1, 1)).is_some());
    }

    #[test]
    fn report_from_leader_without_commits_is_ignored() {
        let mut checker = AdmissionChecker::default();
        let peer = PeerMatch { member: member(), matched: Index(20), boot: Boot(4) };
        checker.record_matches(
            &MatchReport { term: Term(5), commit: Index(1), matches: &[peer] },
            None,
        );
        assert_eq!(checker.record_admission(&peer_info(1, 1, 1, 1)), None);
    }
}
