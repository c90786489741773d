//! What this node has seen of the others: their starts, and what they have acknowledged.

use std::time::Duration;

use raft_model::{Boot, Configuration, Index, Member, PeerMatch, StartNumber, Term};
use raft_wire::{HelloRefusal, KnownMatch, Party, PeerState};

use super::{Handshake, KnownStart, LocalState, Rejection, reject};
use crate::identity::loss::{describe_loss, describe_lower_boot, lost_state};

/// The bootstrap entry. It binds no node until an entry after it is committed.
const BOOTSTRAP: Index = Index(1);

/// How long after a refusal as `outdated` an older hello of the same start may still arrive: as
/// long as a connection attempt lasts.
pub(super) const HELLO_DELAY: Duration = Duration::from_secs(2);

/// The highest boot that is taken from a peer. Hellos and the hard state must stay readable.
const MAX_BOOT: Boot = Boot(1 << 60);

/// The most nodes, other than members, whose latest start is remembered.
pub(super) const MAX_NON_MEMBERS: usize = 16;

impl Handshake {
    /// Records what a leader reports in a heartbeat: what each member has acknowledged in its term,
    /// and up to where it has committed. `members` is this node's own configuration.
    pub(crate) fn learn(
        &mut self,
        (term, commit): (Term, Index),
        matches: &[PeerMatch],
        configuration: &Configuration,
    ) {
        if commit <= BOOTSTRAP {
            // The bootstrap entry binds no node yet: one that gives it up drops what it has
            // acknowledged.
            return;
        }
        if matches.is_empty() {
            // Not every heartbeat contains a report.
            return;
        }
        let is_told = |one: &Member| matches.iter().any(|peer| peer.member == *one);
        self.matches.retain(|one, _| is_told(one) || configuration.member(*one).is_some());
        self.outdated.retain(|one, _| self.matches.contains_key(one));
        for report in matches {
            self.matches.entry(report.member).or_default().record(term, commit, *report);
        }
    }

    /// Forgets what was reported in another cluster.
    pub(crate) fn forget_matches(&mut self) {
        self.matches.clear();
        self.outdated.clear();
    }

    /// Forgets what `member` has acknowledged, if its log in this state contradicts that.
    pub(crate) fn forget_match(&mut self, member: Member, state: &PeerState) {
        if let Some(known) = self.matches.get_mut(&member)
            && lost_state(known, state.term, state.last.index).is_some()
        {
            *known = KnownMatch { boot: known.boot, ..KnownMatch::default() };
            self.outdated.remove(&member);
        }
    }

    /// Another process has run as this node with the boot `other`. Returns the boot with which peers admit this one.
    pub(crate) fn raise_boot_above(&mut self, other: Boot) -> Boot {
        self.me.boot = self.me.boot.max(other.min(MAX_BOOT).next());
        self.me.boot
    }

    /// The process of `member` that was admitted with its highest known boot.
    pub(crate) fn admitted_start(&self, member: Member) -> Option<StartNumber> {
        let known = self.starts.get(&member)?;
        (known.boot == self.known_progress(member).boot).then_some(known.start)
    }

    /// What this node tells `member` about itself, so that it can check its own directory.
    pub(crate) fn known_progress(&self, member: Member) -> KnownMatch {
        let known = self.matches.get(&member).copied().unwrap_or_default();
        let admitted = self.starts.get(&member).map(|start| start.boot).unwrap_or_default();
        KnownMatch { boot: known.boot.max(admitted), ..known }
    }

    /// Checks that the member still has what it has acknowledged.
    pub(super) fn check_durable_state(
        &mut self,
        member: Member,
        party: &Party,
    ) -> Result<(), Rejection> {
        let Some(known) = self.matches.get(&member).copied() else { return Ok(()) };
        if party.boot != known.boot {
            return check_match(&known, member, party);
        }
        // A leader's report about this very start may have arrived before its hello. A start that
        // was admitted before checks the known progress itself, and another start of the same boot is a
        // copy, which `check_start` finds.
        if self.starts.get(&member).is_some_and(|known| known.boot == party.boot) {
            return Ok(());
        }
        let outdated = self.outdated.get(&member).filter(|(start, ..)| *start == party.start);
        let (_, before, since) = outdated.copied().unwrap_or((party.start, known, self.now));
        check_match(&before, member, party).map_err(|regressed| {
            if self.now >= since + HELLO_DELAY {
                return regressed;
            }
            self.outdated.insert(member, (party.start, before, since));
            let text = format!(
                "node {} may have lost durable state, or its hello was delayed; it reconnects by \
                 itself",
                member.id
            );
            reject(HelloRefusal::OUTDATED, text)
        })
    }

    /// Checks that this is the latest start of the member, and the only one.
    pub(super) fn check_start(
        &mut self,
        member: Member,
        party: &Party,
        local: &LocalState<'_>,
    ) -> Result<(), Rejection> {
        if let Some(KnownStart { boot, start, .. }) = self.starts.get(&member) {
            if party.boot < *boot {
                let text = describe_lower_boot(member.id, *boot, party.boot);
                return Err(reject(HelloRefusal::REGRESSED, text));
            }
            if party.boot == *boot && party.start != *start {
                let text = format!(
                    "two processes say that they are start {boot} of node {}: one of them runs on \
                     a copy of its directory, at the same time or in place of the original. Stop \
                     the copy, and never start it again",
                    member.id
                );
                return Err(reject(HelloRefusal::CLONE, text));
            }
        }
        self.hellos += 1;
        let latest = KnownStart { boot: party.boot, start: party.start, at: self.hellos };
        self.starts.insert(member, latest);
        self.outdated.remove(&member);
        self.forget_non_members(local);
        Ok(())
    }

    /// Keeps the latest starts of only a few nodes that aren't members. They are kept because such
    /// a node may be a member that this one doesn't know yet.
    fn forget_non_members(&mut self, local: &LocalState<'_>) {
        let is_non_member = |one: &Member| {
            local.members.is_none_or(|(_, configuration)| configuration.member(*one).is_none())
        };
        while self.starts.keys().filter(|one| is_non_member(one)).count() > MAX_NON_MEMBERS {
            let non_members = self.starts.iter().filter(|(one, _)| is_non_member(one));
            let oldest = non_members.min_by_key(|(_, start)| start.at).map(|(one, _)| *one);
            self.starts.remove(&oldest.expect("there are several"));
        }
    }
}

/// Refuses the member if it has less than is known of it.
fn check_match(known: &KnownMatch, member: Member, party: &Party) -> Result<(), Rejection> {
    let text = match lost_state(known, party.term, party.last.index) {
        Some(lost) => describe_loss(member.id, &lost),
        None if party.boot < known.boot => describe_lower_boot(member.id, known.boot, party.boot),
        None => return Ok(()),
    };
    Err(reject(HelloRefusal::REGRESSED, text))
}
