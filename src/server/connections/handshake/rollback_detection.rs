//! Detects peers whose data directory was rolled back or cloned, by comparing each hello with the
//! peer's latest known start (`starts`) and acknowledged progress (`peer_progress`). See
//! docs/internals/rollback-protocol.md.
//!
//! A hello that is behind the known progress may only have been delayed, so it is rejected as
//! `outdated`. The peer then compares the progress with its current log, and retries. Only a
//! peer without a cluster, which can't recover in that way, is rejected as `regressed`.

use std::time::Duration;

use raft_model::{
    Boot, Configuration, Index, MAX_MEMBERS, Member, PeerMatch, StartNumber, Term, Time,
};
use raft_wire::{HelloRejection, KnownProgress, PeerInfo, PeerState};

use super::{HandshakeError, Handshaker, KnownStart, LocalState, reject};
use crate::identity::data_loss::{describe_lower_boot, detect_lost_state};

/// The index of the bootstrap entry, which isn't binding until an entry after it is committed.
const BOOTSTRAP_INDEX: Index = Index(1);

/// How long a hello or its reply may take to arrive. This is the duration of a connection attempt.
pub(crate) const MAX_HELLO_DELAY: Duration = Duration::from_secs(2);

/// The highest boot count that is accepted from a peer, so that hellos and the hard state stay
/// decodable.
const MAX_BOOT: Boot = Boot(1 << 60);

/// The maximum number of non-members whose latest start is remembered.
pub(super) const MAX_NON_MEMBERS: usize = 16;

/// A peer's acknowledged progress, according to the leaders' heartbeats.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProgressRecord {
    known: KnownProgress,
    /// When this node learned of the latest acknowledgement.
    advanced_at: Time,
    /// The process that was last rejected as `outdated` with the known boot count, and the progress
    /// at its first rejection. Its retries are compared with that, because under load a later report
    /// could overtake each of them.
    retry_baseline: Option<(StartNumber, KnownProgress)>,
}

impl Handshaker {
    /// Records the progress report in a leader's heartbeat: each member's match index in the
    /// leader's term, and the commit index. `configuration` is this node's own.
    pub(crate) fn record_progress(
        &mut self,
        term: Term,
        commit: Index,
        matches: &[PeerMatch],
        configuration: &Configuration,
    ) {
        if commit <= BOOTSTRAP_INDEX {
            // The bootstrap entry isn't binding yet: a node that abandons it discards the entries
            // that it has acknowledged.
            return;
        }
        if matches.is_empty() {
            // Not every heartbeat contains a report.
            return;
        }
        let is_reported = |member: &Member| matches.iter().any(|peer| peer.member == *member);
        // A deposed leader's delayed report lacks the members that were added in later terms.
        let has_capacity = self.peer_progress.len() <= MAX_MEMBERS as usize;
        self.peer_progress.retain(|member, record| {
            is_reported(member)
                || configuration.member(*member).is_some()
                || has_capacity && record.known.term > term
        });
        for report in matches {
            let ProgressRecord { known, advanced_at, .. } =
                self.peer_progress.entry(report.member).or_default();
            let previous = (known.term, known.matched);
            known.record(term, commit, *report);
            if (known.term, known.matched) != previous {
                *advanced_at = self.now;
            }
        }
    }

    /// Clears the progress that was reported in a previous cluster.
    pub(crate) fn clear_progress(&mut self) {
        self.peer_progress.clear();
    }

    /// Clears the acknowledged progress of `member` if its reported `state` contradicts it. The
    /// state was sent at most `max_delay` ago.
    pub(crate) fn clear_contradicted_progress(
        &mut self,
        member: Member,
        state: &PeerState,
        max_delay: Duration,
    ) {
        let Some(ProgressRecord { known, advanced_at, retry_baseline }) =
            self.peer_progress.get_mut(&member)
        else {
            return;
        };
        // A leader's report of later acknowledgements may have overtaken the member's own report.
        let may_be_overtaken = (state.term, state.last.index) < (known.term, known.matched)
            && self.now.since(*advanced_at) < max_delay;
        if !may_be_overtaken && detect_lost_state(known, state.term, state.last.index).is_some() {
            *known = KnownProgress { boot: known.boot, ..KnownProgress::default() };
            *retry_baseline = None;
        }
    }

    /// Raises the boot count above `other`, which another process has used under this node's
    /// identity. Returns the new count, with which peers admit this process.
    pub(crate) fn raise_boot_above(&mut self, other: Boot) -> Boot {
        self.local_node.boot = self.local_node.boot.max(other.min(MAX_BOOT).next());
        self.local_node.boot
    }

    /// The start number of the process that was admitted with the highest known boot count of
    /// `member`.
    pub(crate) fn admitted_start(&self, member: Member) -> Option<StartNumber> {
        let known = self.starts.get(&member)?;
        (known.boot == self.known_progress(member).boot).then_some(known.start)
    }

    /// The known progress of `member`, which is sent to that member so that it can check its own
    /// data directory.
    pub(crate) fn known_progress(&self, member: Member) -> KnownProgress {
        let known = self.peer_progress.get(&member).map(|record| record.known).unwrap_or_default();
        let admitted_boot = self.starts.get(&member).map(|start| start.boot).unwrap_or_default();
        KnownProgress { boot: known.boot.max(admitted_boot), ..known }
    }

    /// Checks that the member still has what it has acknowledged.
    pub(super) fn check_durable_state(
        &mut self,
        member: Member,
        peer: &PeerInfo,
    ) -> Result<(), HandshakeError> {
        let Some(record) = self.peer_progress.get_mut(&member) else {
            return Ok(());
        };
        if peer.boot != record.known.boot {
            return check_progress(&record.known, member, peer);
        }
        // A leader's report about this same process may have overtaken its hello. A process that
        // was admitted before checks the known progress itself, and a different process with the
        // same boot count is a clone, which `check_start` detects.
        if self.starts.get(&member).is_some_and(|known| known.boot == peer.boot) {
            return Ok(());
        }
        let baseline = record.retry_baseline.filter(|(start, _)| *start == peer.start);
        let baseline = baseline.map_or(record.known, |(_, progress)| progress);
        check_progress(&baseline, member, peer)
            .inspect_err(|_| record.retry_baseline = Some((peer.start, baseline)))
    }

    /// Checks that this is the latest start of the member, and that no other process has the same
    /// boot count. If so, records the start.
    pub(super) fn check_start(
        &mut self,
        member: Member,
        peer: &PeerInfo,
        local: &LocalState<'_>,
    ) -> Result<(), HandshakeError> {
        if let Some(KnownStart { boot, start, .. }) = self.starts.get(&member) {
            if peer.boot < *boot {
                // The hello may have waited while the member restarted, and a member can find out
                // by itself.
                if peer.cluster.is_some() {
                    return Err(reject_as_outdated(member));
                }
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
        self.accepted_hello_count += 1;
        let latest =
            KnownStart { boot: peer.boot, start: peer.start, hello_seq: self.accepted_hello_count };
        self.starts.insert(member, latest);
        self.peer_progress.entry(member).and_modify(|record| record.retry_baseline = None);
        self.evict_non_members(local);
        Ok(())
    }

    /// Evicts the least recently seen non-members beyond the limit. A few are kept because such a
    /// node may be a member that this node doesn't know about yet.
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
            self.starts.remove(&oldest.expect("the count is above the limit"));
        }
    }
}

/// Rejects the member if its hello is behind its known progress.
fn check_progress(
    known: &KnownProgress,
    member: Member,
    peer: &PeerInfo,
) -> Result<(), HandshakeError> {
    if peer.boot < known.boot || detect_lost_state(known, peer.term, peer.last.index).is_some() {
        return Err(reject_as_outdated(member));
    }
    Ok(())
}

fn reject_as_outdated(member: Member) -> HandshakeError {
    let message = format!(
        "node {} may have lost durable state, or its hello was delayed; it reconnects by itself",
        member.id
    );
    reject(HelloRejection::OUTDATED, message)
}
