//! What this node has seen of the others: their starts, and what they have acknowledged.

use std::time::Duration;

use raft_model::{Boot, Configuration, Index, Member, PeerMatch, StartNumber, Term};
use raft_wire::{HelloRejection, KnownProgress, PeerInfo, PeerState};

use super::{HandshakeError, Handshaker, KnownStart, LocalState, reject};
use crate::identity::data_loss::{describe_data_loss, describe_lower_boot, detect_lost_state};

/// The bootstrap entry. It binds no node until an entry after it is committed.
const BOOTSTRAP_INDEX: Index = Index(1);

/// How long after a refusal as `outdated` an older hello of the same start may still arrive: as
/// long as a connection attempt lasts.
pub(super) const MAX_HELLO_DELAY: Duration = Duration::from_secs(2);

/// The highest boot that is taken from a peer. Hellos and the hard state must stay readable.
const MAX_BOOT: Boot = Boot(1 << 60);

/// The most nodes, other than members, whose latest start is remembered.
pub(super) const MAX_NON_MEMBERS: usize = 16;

impl Handshaker {
    /// Records what a leader reports in a heartbeat: what each member has acknowledged in its term,
    /// and up to where it has committed. `members` is this node's own configuration.
    pub(crate) fn record_matches(
        &mut self,
        (term, commit): (Term, Index),
        matches: &[PeerMatch],
        configuration: &Configuration,
    ) {
        if commit <= BOOTSTRAP_INDEX {
            // The bootstrap entry binds no node yet: one that gives it up drops what it has
            // acknowledged.
            return;
        }
        if matches.is_empty() {
            // Not every heartbeat contains a report.
            return;
        }
        let is_reported = |member: &Member| matches.iter().any(|peer| peer.member == *member);
        self.matches
            .retain(|member, _| is_reported(member) || configuration.member(*member).is_some());
        self.outdated_starts.retain(|member, _| self.matches.contains_key(member));
        for report in matches {
            self.matches.entry(report.member).or_default().record(term, commit, *report);
        }
    }

    /// Forgets what was reported in another cluster.
    pub(crate) fn clear_matches(&mut self) {
        self.matches.clear();
        self.outdated_starts.clear();
    }

    /// Forgets what `member` has acknowledged, if its log in this state contradicts that.
    pub(crate) fn clear_contradicted_match(&mut self, member: Member, state: &PeerState) {
        if let Some(known) = self.matches.get_mut(&member)
            && detect_lost_state(known, state.term, state.last.index).is_some()
        {
            *known = KnownProgress { boot: known.boot, ..KnownProgress::default() };
            self.outdated_starts.remove(&member);
        }
    }

    /// Another process has run as this node with the boot `other`. Returns the boot with which peers admit this one.
    pub(crate) fn raise_boot_above(&mut self, other: Boot) -> Boot {
        self.local_node.boot = self.local_node.boot.max(other.min(MAX_BOOT).next());
        self.local_node.boot
    }

    /// The process of `member` that was admitted with its highest known boot.
    pub(crate) fn admitted_start(&self, member: Member) -> Option<StartNumber> {
        let known = self.starts.get(&member)?;
        (known.boot == self.known_progress(member).boot).then_some(known.start)
    }

    /// What this node tells `member` about itself, so that it can check its own directory.
    pub(crate) fn known_progress(&self, member: Member) -> KnownProgress {
        let known = self.matches.get(&member).copied().unwrap_or_default();
        let admitted_boot = self.starts.get(&member).map(|start| start.boot).unwrap_or_default();
        KnownProgress { boot: known.boot.max(admitted_boot), ..known }
    }

    /// Checks that the member still has what it has acknowledged.
    pub(super) fn check_durable_state(
        &mut self,
        member: Member,
        peer: &PeerInfo,
    ) -> Result<(), HandshakeError> {
        let Some(known) = self.matches.get(&member).copied() else { return Ok(()) };
        if peer.boot != known.boot {
            return check_match(&known, member, peer);
        }
        // A leader's report about this very start may have arrived before its hello. A start that
        // was admitted before checks the known progress itself, and another start of the same boot is a
        // copy, which `check_start` finds.
        if self.starts.get(&member).is_some_and(|known| known.boot == peer.boot) {
            return Ok(());
        }
        let outdated = self.outdated_starts.get(&member).filter(|(start, ..)| *start == peer.start);
        let (_, baseline, first_rejected_at) =
            outdated.copied().unwrap_or((peer.start, known, self.now));
        check_match(&baseline, member, peer).map_err(|error| {
            if self.now >= first_rejected_at + MAX_HELLO_DELAY {
                return error;
            }
            self.outdated_starts.insert(member, (peer.start, baseline, first_rejected_at));
            let message = format!(
                "node {} may have lost durable state, or its hello was delayed; it reconnects by \
                 itself",
                member.id
            );
            reject(HelloRejection::OUTDATED, message)
        })
    }

    /// Checks that this is the latest start of the member, and the only one.
    pub(super) fn check_start(
        &mut self,
        member: Member,
        peer: &PeerInfo,
        local: &LocalState<'_>,
    ) -> Result<(), HandshakeError> {
        if let Some(KnownStart { boot, start, .. }) = self.starts.get(&member) {
            if peer.boot < *boot {
                let message = describe_lower_boot(member.id, *boot, peer.boot);
                return Err(reject(HelloRejection::REGRESSED, message));
            }
            if peer.boot == *boot && peer.start != *start {
                let message = format!(
                    "two processes say that they are start {boot} of node {}: one of them runs on \
                     a copy of its directory, at the same time or in place of the original. Stop \
                     the copy, and never start it again",
                    member.id
                );
                return Err(reject(HelloRejection::CLONE, message));
            }
        }
        self.accepted_hellos += 1;
        let latest =
            KnownStart { boot: peer.boot, start: peer.start, hello_seq: self.accepted_hellos };
        self.starts.insert(member, latest);
        self.outdated_starts.remove(&member);
        self.evict_non_members(local);
        Ok(())
    }

    /// Keeps the latest starts of only a few nodes that aren't members. They are kept because such
    /// a node may be a member that this one doesn't know yet.
    fn evict_non_members(&mut self, local: &LocalState<'_>) {
        let is_non_member = |member: &Member| {
            local
                .latest_config
                .is_none_or(|(_, configuration)| configuration.member(*member).is_none())
        };
        while self.starts.keys().filter(|member| is_non_member(member)).count() > MAX_NON_MEMBERS {
            let non_members = self.starts.iter().filter(|(member, _)| is_non_member(member));
            let oldest =
                non_members.min_by_key(|(_, start)| start.hello_seq).map(|(member, _)| *member);
            self.starts.remove(&oldest.expect("there are several"));
        }
    }
}

/// Refuses the member if it has less than is known of it.
fn check_match(
    known: &KnownProgress,
    member: Member,
    peer: &PeerInfo,
) -> Result<(), HandshakeError> {
    let message = match detect_lost_state(known, peer.term, peer.last.index) {
        Some(loss) => describe_data_loss(member.id, &loss),
        None if peer.boot < known.boot => describe_lower_boot(member.id, known.boot, peer.boot),
        None => return Ok(()),
    };
    Err(reject(HelloRejection::REGRESSED, message))
}
