//! When the followers last heard the old leader.

use super::change::Change;
use super::timeline::Moment;
use super::trouble::Span;

/// How long a node may take to read what has arrived, or to notice a timeout, in milliseconds.
pub(super) const DELAY_MILLIS: i64 = 250;

/// A node that has heard nothing from its leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    pub(super) node: u16,
    /// From when it last heard the leader until it gave up.
    pub(super) span: Span,
    /// Whether the node still had a connection to its leader.
    pub(super) is_connected: bool,
    /// What showed the node before its timeout that the leader's process had ended.
    pub(super) sign: Option<&'static str>,
    /// Whether the leader was lost for the whole cluster when this silence began.
    pub(super) dates_the_loss: bool,
}

impl<'a> Change<'a> {
    /// The events of a node's episode since it last began to follow the old leader.
    pub(super) fn since_following(&self, node: u16) -> &'a [Moment<'a>] {
        let episode = self.episode(node);
        let follows =
            |it: &Moment<'_>| it.is("leader") && self.old.is_some_and(|old| old.term == it.term());
        &episode[episode.iter().rposition(follows).map_or(0, |place| place + 1)..]
    }

    /// The silence after which a node didn't hear the old leader again.
    pub(super) fn silence_of(&self, node: u16) -> Option<Silence> {
        let old = self.old?;
        let moment = self.since_following(node).iter().rfind(|moment| {
            moment.is("leader_silent")
                && moment.term() == old.term
                && moment.node("leader") == Some(old.leader)
        })?;
        let span = Span { from: moment.at - moment.millis("seconds")?.max(0), to: moment.at };
        let is_connected = moment.flag("connected").unwrap_or_default();
        let sign = match moment.text("reason") {
            "the leader's port is closed" => Some("had ended, and the port refused a new one"),
            "the leader was restarted" => Some("had been replaced by one from a new process"),
            _ => None,
        };
        // Nodes of an earlier version go on following a leader that has ended.
        let has_ended = sign.is_some() && self.as_leader().all(|it| it.at < span.to + DELAY_MILLIS);
        let dates_the_loss =
            !self.heard_late(node, span) && (has_ended || !self.kept_majority(node, span));
        Some(Silence { node, span, is_connected, sign, dates_the_loss })
    }

    /// The silence that tells best when the old leader was lost: that of the new leader, or else the
    /// first one.
    pub(super) fn silence(&self) -> Option<Silence> {
        let silences = self.timeline.nodes().filter_map(|node| self.silence_of(node));
        let is_new = |it: &Silence| self.new.is_some_and(|new| new.leader == it.node);
        let best = silences.min_by_key(|it| (!it.dates_the_loss, !is_new(it), it.span.to))?;
        if best.dates_the_loss {
            return Some(best);
        }
        // The leader was silent at least for the time before the last follower gave up.
        let last = self.timeline.nodes().filter_map(|node| self.gave_up(node)).max();
        let to = last.unwrap_or(best.span.to).min(self.until()).max(best.span.to);
        Some(Silence { span: Span { from: to - best.span.length(), to }, ..best })
    }

    /// When a node stopped following the old leader.
    pub(super) fn gave_up(&self, node: u16) -> Option<i64> {
        self.old.filter(|old| old.leader != node)?;
        self.since_following(node).iter().find(|it| it.is("leader_lost")).map(|it| it.at)
    }

    /// Whether the last messages that a node heard had arrived while it stood still, at any time.
    fn heard_late(&self, node: u16, silence: Span) -> bool {
        let mut pauses = self.episode(node).iter().filter_map(Moment::away);
        pauses.any(|(pause, _)| {
            // The times of events are rounded.
            let after = pause.to - DELAY_MILLIS.min(pause.length() / 2)..=pause.to + DELAY_MILLIS;
            after.contains(&silence.from)
        })
    }

    /// Whether enough other voters for a majority still followed the leader after this silence of a
    /// node.
    fn kept_majority(&self, node: u16, silence: Span) -> bool {
        // No node waits more than twice as long as another one.
        let at = silence.to + silence.length() + DELAY_MILLIS;
        let follows = |other: &&u16| {
            let trouble = self.timeline.halt(**other, Span { from: at, to: at });
            **other != node && trouble.is_none() && self.gave_up(**other).is_some_and(|it| it > at)
        };
        let voters = self.timeline.voters(silence.to);
        voters.iter().filter(follows).count() >= (voters.len() / 2).max(1)
    }
}
