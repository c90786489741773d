//! Why the leader and its followers no longer heard each other.

use super::cause::Cause;
use super::change::{Change, Leadership};
use super::evidence::Parting;
use super::heartbeat::RARE_HEARTBEATS;
use super::silence::{DELAY_MILLIS, Silence};
use super::trouble::{Span, Trouble};
use super::words::{clock, fates, nodes};

/// What happened to one node or several, as the end of a sentence.
const CERTIFICATE: &str = "lost the connection because of a certificate";

impl Change<'_> {
    /// The leader has stepped down because no majority answered it.
    pub(super) fn lost_quorum(&self, old: &Leadership) -> Option<Cause> {
        let leader = old.leader;
        let (span, silent) = self.without_quorum(old)?;
        if let Some(trouble) = self.timeline.halt(leader, span) {
            return Some(self.standstill(leader, &trouble, span));
        }
        let (mut known, mut unexplained) = (Vec::new(), Vec::new());
        for node in silent {
            let ran_later = self.timeline.record(node).last().is_some_and(|it| it.at > span.to);
            match self.timeline.halt(node, span) {
                Some(trouble) => known.push((node, trouble.fate())),
                None if self.certificate(leader, node, span).is_some() => {
                    known.push((node, CERTIFICATE));
                }
                None if ran_later || self.timeline.runs(node) => unexplained.push(node),
                None => known.push((node, "can't be reached")),
            }
        }
        if known.is_empty() {
            let has_sign = |node: &u16| self.silence_of(*node).is_some_and(|it| it.sign.is_some());
            if unexplained.iter().any(has_sign) {
                return Some(rejected(leader, span));
            }
            return Some(self.network(leader, &unexplained, span));
        }
        if unexplained.is_empty() && known.iter().all(|(_, fate)| *fate == CERTIFICATE) {
            return self.certificate(leader, known.first()?.0, span);
        }
        let rest = unexplained.iter().map(|node| (*node, "didn't answer; no event says why not"));
        let fates = fates(known.into_iter().chain(rest));
        let message = format!("node {leader}, the leader, lost its majority, because {fates}");
        Some(Cause::new("lost_majority", leader, message, Some(span.from)))
    }

    /// For how long the leader had heard no majority when it stepped down, and who was silent.
    pub(super) fn without_quorum(&self, old: &Leadership) -> Option<(Span, Vec<u16>)> {
        let mut episode = self.episode(old.leader).iter();
        let lost = episode.rfind(|it| it.is("quorum_lost") && it.term() == old.term)?;
        let span = Span { from: lost.at - lost.millis("seconds")?.max(0), to: lost.at };
        let silent = lost.text("silent").split(", ").filter_map(|node| node.parse().ok());
        Some((span, silent.collect()))
    }

    /// The others have heard nothing from the leader.
    pub(super) fn silent_leader(&self, old: &Leadership, silence: &Silence) -> Cause {
        let cause = self.why_silent(old.leader, silence);
        let mismatch = self.timeline.rare_heartbeats(silence.node, old.term);
        if let Some(message) = mismatch.filter(|_| silence.is_connected && cause.is_guess()) {
            // Writes would have gone on until the follower gave up.
            return Cause::new(RARE_HEARTBEATS, old.leader, message, Some(silence.span.to));
        }
        Cause { since: silence.dates_the_loss.then_some(silence.span.from), ..cause }
    }

    fn why_silent(&self, leader: u16, silence: &Silence) -> Cause {
        let span = silence.span;
        if let Some(since) = self.refused_as_wiped(leader, span) {
            let message = format!(
                "node {leader}, the leader, came back without its data directory, so the others \
                 have refused it since {}: put the directory back, or run `raft-ctl members \
                 replace {leader}`",
                clock(since)
            );
            return Cause::new("wiped", leader, message, None);
        }
        let parting = self.parting(leader, span);
        // A slow or full disk keeps no leader from sending heartbeats.
        match (self.timeline.halt(leader, span), parting) {
            // Its last events weren't stored.
            (Some(Trouble::Killed { .. }), Some(Parting::Stopped | Parting::Failed)) => {
                return Cause::of_parting(leader, parting);
            }
            (Some(Trouble::Killed { again: Some(again) }), None) if silence.is_connected => {
                let message = format!(
                    "node {leader}, the leader, fell silent, and was started again at {}: its host \
                     had crashed, or its process hung and was killed",
                    clock(again)
                );
                return Cause::new("killed", leader, message, None);
            }
            (Some(Trouble::Killed { again: None }), None) if silence.is_connected => {
                return Cause::of_parting(leader, None);
            }
            (Some(trouble), _) => return self.standstill(leader, &trouble, span),
            (None, _) => {}
        }
        let own = self.timeline.record(leader);
        let is_recorded = own.first().is_some_and(|first| first.at <= span.from)
            && own.last().is_some_and(|last| last.at > span.from + span.length() / 3);
        match self.certificate(leader, silence.node, span) {
            Some(cause) => cause,
            None if is_recorded && silence.sign.is_some() => rejected(leader, span),
            None if silence.sign.is_some() => {
                Cause::of_parting(leader, parting.max(Some(Parting::Vanished)))
            }
            None if is_recorded => self.network(leader, &[silence.node], span),
            None => Cause::of_parting(leader, parting),
        }
    }

    /// The leader had this trouble. If most nodes stood still with it, that is said of all of them.
    fn standstill(&self, leader: u16, trouble: &Trouble<'_>, span: Span) -> Cause {
        let cause = Cause::of_leader(leader, trouble, span.from);
        let stood_still = |node: &u16| {
            self.timeline.halt(*node, span).is_some_and(|trouble| trouble.is_standstill())
        };
        let together: Vec<u16> = self.timeline.nodes().filter(stood_still).collect();
        let who = self.timeline.majority(&together).filter(|_| trouble.is_standstill());
        let Some(who) = who else { return cause };
        let message = format!("{who} stood still at once; {}", cause.message);
        Cause { node: None, message, ..cause }
    }

    /// The leader and the `other` node didn't accept each other's certificates.
    pub(super) fn certificate(&self, leader: u16, other: u16, span: Span) -> Option<Cause> {
        let said = self.timeline.certificate_trouble(leader, other, span)?;
        let message = format!(
            "node {leader}, the leader, lost its connections because of a certificate; {said}"
        );
        Some(Cause::new("certificate", leader, message, Some(span.from)))
    }

    /// No event shows that anything was wrong with the leader. `others` are the nodes that didn't
    /// hear it, or that it didn't hear.
    fn network(&self, leader: u16, others: &[u16], span: Span) -> Cause {
        // A leader that runs notices by itself that nobody answers, before it is replaced.
        let noticed = span.from + span.length() / 3..=self.until() + DELAY_MILLIS;
        let has_run = self.timeline.record(leader).iter().any(|it| noticed.contains(&it.at));
        let have_run = others.iter().all(|node| self.timeline.halt(*node, span).is_none());
        let others = nodes(others);
        let who = format!("node {leader}, the leader,");
        let (code, message) = if !has_run || !have_run {
            ("unknown", format!("{who} lost contact with {others}; the events don't show why"))
        } else if self.heard_new_leader(leader, span) {
            let lost = format!("the network lost what {who} sent to {others}");
            ("network", format!("{lost}; the other direction worked"))
        } else {
            let message = format!(
                "the network between {who} and {others} seems to have lost or delayed messages: no \
                 event shows that any of them stood still"
            );
            ("network", message)
        };
        Cause::new(code, leader, message, Some(span.from))
    }

    /// Whether the old leader soon heard the new one, which didn't hear it.
    fn heard_new_leader(&self, leader: u16, span: Span) -> bool {
        let Some(new) = self.new.filter(|new| new.leader != leader) else { return false };
        let soon = new.began + span.length().max(1000);
        let in_term = |node| self.timeline.record(node).iter().filter(|it| it.term() == new.term);
        // A later silence has another cause.
        let is_from_the_start = |at: i64, lasted: i64| at - lasted <= new.began + DELAY_MILLIS;
        in_term(leader).any(|it| it.is("leader") && it.at <= soon)
            && in_term(new.leader).any(|it| {
                it.is("peer_silent")
                    && it.node("peer") == Some(leader)
                    && it.millis("seconds").is_some_and(|lasted| is_from_the_start(it.at, lasted))
            })
    }
}

/// The followers took a leader for ended that has recorded later events.
fn rejected(leader: u16, span: Span) -> Cause {
    let message = format!(
        "node {leader}, the leader, kept running, but its port refused connections, as when a \
         firewall rejects them or a proxy has ended"
    );
    Cause::new("network", leader, message, Some(span.from))
}
