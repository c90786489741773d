//! What the events of other nodes tell of one that is gone.

use super::change::Change;
use super::timeline::Moment;
use super::trouble::Span;

/// How a node took leave of the others. The clearest sign comes last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Parting {
    /// Its connections were closed without a word. A node does that, too, and so does a proxy.
    Closed,
    /// Then nothing listened at its port any more, as when a process has ended.
    Vanished,
    /// It said that it ends, and not that it was told to.
    Failed,
    /// It said that it has shut down as it was told to.
    Stopped,
}

impl Change<'_> {
    /// When another node refused the leader because it had lost its directory, if that was the first
    /// sign of it after its loss.
    pub(super) fn refused_as_wiped(&self, leader: u16, lost: Span) -> Option<i64> {
        let sign = |node: u16| {
            let record = self.timeline.record(node);
            let is_wiped = |moment: &Moment<'_>| moment.text("reason").contains("refused, wiped:");
            let first = record.iter().find(|moment| {
                let is_sign = moment.is("connected") || is_wiped(moment);
                moment.at > lost.from && is_sign && moment.node("peer") == Some(leader)
            });
            first.filter(|moment| is_wiped(moment)).map(|moment| moment.at)
        };
        self.timeline.nodes().filter_map(sign).min()
    }

    /// Whether the last configuration before the new leader's has no vote for this node.
    pub(super) fn is_removed(&self, node: u16) -> bool {
        let of_episode = |other| self.episode(other).iter().rfind(|it| it.is("configuration"));
        let last = self.timeline.nodes().filter_map(of_episode).max_by_key(|it| it.number("index"));
        let is_voter = |member: &str| {
            let mut words = member.split(' ');
            words.next() == Some(&node.to_string()) && words.any(|word| word == "voter")
        };
        last.is_some_and(|last| !last.text("members").split(", ").any(is_voter))
    }

    /// How the node took leave of the others in this time. `None` if it didn't.
    pub(super) fn parting(&self, node: u16, when: Span) -> Option<Parting> {
        let is_then = |moment: &&Moment<'_>| (when.from - 1000..=when.to).contains(&moment.at);
        let signs = self.timeline.nodes().flat_map(|other| {
            let then = self.timeline.record(other).iter().filter(is_then);
            // If the node was connected again before that time, it hadn't left.
            then.rev().take_while(move |it| {
                !(it.is("connected") && it.node("peer") == Some(node) && it.at <= when.from)
            })
        });
        let meaning = |reason: &str| match reason {
            "the other side says: the node has stopped" => Some(Parting::Stopped),
            "the other side says: the node is stopping" => Some(Parting::Failed),
            "the other side has closed the connection" => Some(Parting::Closed),
            _ if reason.starts_with("Connection reset") => Some(Parting::Closed),
            _ => None,
        };
        let signs: Vec<&Moment<'_>> = signs.collect();
        let parting = signs.iter().filter_map(|it| meaning(it.dropped(node)?)).max()?;
        let has_vanished = signs.iter().any(|it| it.finds_port_closed(node));
        Some(if has_vanished { parting.max(Parting::Vanished) } else { parting })
    }
}
