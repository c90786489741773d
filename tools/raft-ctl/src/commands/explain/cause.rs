//! Why the leader was lost.

use serde::Serialize;

use super::change::{Change, Leadership};
use super::evidence::Parting;
use super::timeline::Moment;
use super::trouble::{Span, Trouble};
use super::words::fates;

/// How long after a transfer a node may say that it stops, in milliseconds. It was the reason then.
const GOODBYE: i64 = 5000;

/// Reasons for a transfer, as the leader gives them.
const STOPS: &str = "the node shuts down";
const REMOVED: &str = "this node is no longer a voter";
const STALLED: &str = "the local disk is stalled";

/// Why the leader was lost.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
pub(super) struct Cause {
    /// The kind of cause. Programs may rely on it.
    pub(super) code: &'static str,
    /// The node that was the cause, if it was a single one.
    pub(super) node: Option<u16>,
    /// The cause in words, without a capital letter and a full stop.
    pub(super) message: String,
    /// Since when clients' writes can't have succeeded.
    #[serde(skip)]
    pub(super) since: Option<i64>,
}

impl Cause {
    pub(super) fn new(code: &'static str, node: u16, message: String, since: Option<i64>) -> Cause {
        Cause { code, node: Some(node), message, since }
    }

    /// Whether it is named only because no event shows anything else.
    pub(super) fn is_guess(&self) -> bool {
        ["network", "unknown"].contains(&self.code)
    }

    /// Whether an operator has asked for it.
    pub(super) fn is_planned(&self) -> bool {
        ["formed", "stopped", "transfer", "preferred", "removed"].contains(&self.code)
    }

    /// The cause, if only this is known of the leader's end.
    pub(super) fn of_parting(leader: u16, parting: Option<Parting>) -> Cause {
        let (code, what) = match parting {
            Some(Parting::Stopped) => ("stopped", "was told to stop"),
            Some(Parting::Failed) => ("failed", "ended with an error; its last events say which"),
            Some(Parting::Vanished) => (
                "killed",
                "ended without shutting down: it was killed or crashed, as far as the others can tell",
            ),
            Some(Parting::Closed) => (
                "unreachable",
                "lost its connections; the events don't show whether it has ended, or something \
                 else has closed them",
            ),
            None => {
                ("unreachable", "fell silent: its process hangs, or its host or network is down")
            }
        };
        Cause::new(code, leader, format!("node {leader}, the leader, {what}"), None)
    }

    /// The cause, if the leader had this trouble. Writes have failed since `since`.
    pub(super) fn of_leader(leader: u16, trouble: &Trouble<'_>, since: i64) -> Cause {
        let since = match trouble {
            Trouble::FullDisk(span) => since.min(span.from),
            _ => since,
        };
        let message = trouble.of(&format!("node {leader}, the leader,"));
        Cause::new(trouble.code(), leader, message, Some(since))
    }
}

impl Change<'_> {
    pub(super) fn cause(&self) -> Cause {
        let Some(old) = self.old else {
            let message = "the cluster was formed".to_owned();
            return Cause { code: "formed", node: None, message, since: None };
        };
        self.restart(&old)
            .or_else(|| self.transfer(&old))
            .or_else(|| self.stepped_down(&old))
            .or_else(|| self.lost_quorum(&old))
            .or_else(|| self.silence().map(|silence| self.silent_leader(&old, &silence)))
            .or_else(|| self.own_end(&old))
            .unwrap_or_else(|| self.unheard_end(&old))
    }

    /// Most nodes, and the leader among them, ended and were started again.
    fn restart(&self, old: &Leadership) -> Option<Cause> {
        let led = self.as_leader().last()?.at;
        let until = self.until();
        let has_ended = |node: &u16| {
            let record = self.timeline.record(*node).iter();
            let mut meanwhile = record.filter(|moment| moment.at >= led && moment.at <= until);
            // A node that has followed the old leader again was restarted before.
            let last = meanwhile.rfind(|moment| {
                moment.is("node_started") || moment.is("leader") && moment.term() == old.term
            });
            last.is_some_and(|last| last.is("node_started"))
                || self.new.is_none() && self.timeline.is_down(*node)
        };
        let ended: Vec<u16> = self.timeline.nodes().filter(has_ended).collect();
        let who = self.timeline.majority(&ended).filter(|_| ended.contains(&old.leader))?;
        let ending = |node: u16| {
            self.since_following(node).iter().find(|it| it.is("stopping") || it.is("stopped"))
        };
        let error =
            |node: u16| ending(node).filter(|it| it.number("code").is_some_and(|it| it != 0));
        let fate = |node: u16| match (ending(node), error(node)) {
            (_, Some(_)) => "ended with an error",
            (Some(_), None) => "shut down",
            (None, None) => "ended without shutting down",
        };
        let how = match fate(old.leader) {
            same if ended.iter().any(|node| fate(*node) != same) => {
                fates(ended.iter().map(|node| (*node, fate(*node))))
            }
            "shut down" => format!("{who} were told to stop"),
            "ended without shutting down" => {
                format!("{who} ended without shutting down, as when the power fails")
            }
            same => format!("{who} {same}"),
        };
        let (code, again) = match self.new {
            Some(_) => ("restart", ", and were started again"),
            None => ("down", ""),
        };
        let said = ended.iter().filter_map(|node| Some((*node, error(*node)?)));
        let said = said
            .min_by_key(|(node, _)| *node != old.leader)
            .map(|(node, error)| format!("; node {node} said: {}", error.text("reason")));
        // The leader may have been the last one to end.
        let alone = self.without_quorum(old).map(|(span, _)| span.from);
        let since = ending(old.leader).map(|it| it.at).into_iter().chain(alone).min();
        let message = format!("{how}{again}{}", said.unwrap_or_default());
        Some(Cause { code, node: None, message, since })
    }

    /// The leader has transferred leadership.
    fn transfer(&self, old: &Leadership) -> Option<Cause> {
        let leader = old.leader;
        let of_leader = |moment: &&Moment<'_>| moment.is("transfer") && moment.term() >= old.term;
        let last = self.episode(leader).iter().rfind(of_leader);
        let stand = self.stand().filter(|it| it.reason == "the leader transfers leadership");
        let to = stand.map(|stand| stand.node);
        if to.is_none() && last.is_none_or(|last| last.text("what") != "done") {
            return None;
        }
        let to = to.or_else(|| last?.node("to")).unwrap_or_default();
        let Some(last) = last else {
            let at = stand?.at;
            let reason = match self.parting(leader, Span { from: at, to: at + GOODBYE }) {
                _ if self.is_removed(leader) => REMOVED,
                Some(Parting::Stopped) => STOPS,
                _ => "its events are missing, so nobody can say why",
            };
            return Some(self.transfer_for(reason, leader, to, at));
        };
        let begins = |moment: &&Moment<'_>| of_leader(moment) && moment.text("what") == "begins";
        let begun = self.episode(leader).iter().rfind(begins).map_or(last.at, |begins| begins.at);
        Some(self.transfer_for(last.text("reason"), leader, to, begun))
    }

    /// The leader has given up by itself, and no node took over at once.
    fn stepped_down(&self, old: &Leadership) -> Option<Cause> {
        let mut roles = self.since_following(old.leader).iter().filter(|it| it.is("role"));
        let end = roles.find(|it| it.term() == old.term && it.role() == "follower")?;
        let mut reasons = [STALLED, REMOVED].into_iter();
        let reason = reasons.find(|reason| end.text("reason").starts_with(reason))?;
        Some(self.transfer_for(reason, old.leader, 0, end.at))
    }

    /// Why a leader transferred leadership. `reason` is what it gave in its event.
    fn transfer_for(&self, reason: &str, leader: u16, to: u16, begun: i64) -> Cause {
        let who = format!("node {leader}, the leader,");
        let (code, message) = match reason {
            "a client asked for it" => (
                "transfer",
                format!(
                    "a client asked node {leader} to transfer leadership, as `raft-ctl \
                     transfer-leader` does"
                ),
            ),
            "the other node has a higher priority" => (
                "preferred",
                format!(
                    "node {leader} transferred leadership to node {to}, which has a higher Priority \
                     in raft.ini"
                ),
            ),
            STOPS => ("stopped", format!("{who} was told to stop")),
            REMOVED => ("removed", format!("{who} was removed from the cluster's voters")),
            STALLED => match self.timeline.disk_trouble(leader, Span { from: begun, to: begun }) {
                Some(trouble) => return Cause::of_leader(leader, &trouble, begun),
                None => ("slow_disk", format!("the disk of {who} was stuck")),
            },
            "the node can't go on" | "the node can't read all of its data" => {
                ("failed", format!("{who} {}", self.failure(leader, begun)))
            }
            _ => {
                ("transfer", format!("node {leader} transferred leadership to node {to}: {reason}"))
            }
        };
        Cause::new(code, leader, message, Some(begun))
    }

    /// What the events of a node that can't work properly say of that, from this time on.
    fn failure(&self, node: u16, since: i64) -> String {
        let record = self.timeline.record(node).iter();
        let mut record = record.filter(|moment| moment.at >= since - GOODBYE);
        let last = record.find(|moment| moment.is("stopped") || moment.is("bad_read"));
        match last {
            Some(last) if last.is("bad_read") => {
                format!("can't read all of its data: {}", last.text("detail"))
            }
            Some(last) => {
                let (code, reason) = (last.number("code").unwrap_or_default(), last.text("reason"));
                format!("ended with code {code}: {reason}")
            }
            None => "found an error in its data".to_owned(),
        }
    }

    /// What happened to a leader of which only its connections tell.
    fn unheard_end(&self, old: &Leadership) -> Cause {
        let lost = |node: u16| self.since_following(node).iter().find(|it| it.is("leader_lost"));
        let lost = self.timeline.nodes().filter_map(|node| Some((lost(node)?.at, node))).max();
        // A leader that has recorded something later hasn't ended.
        let last = self.timeline.record(old.leader).last();
        if let Some((at, node)) = lost.filter(|(at, _)| last.is_none_or(|last| last.at < *at)) {
            let span = Span { from: at.saturating_sub(GOODBYE), to: at };
            if let Some(cause) = self.certificate(old.leader, node, span) {
                return Cause { since: None, ..cause };
            }
            if let parting @ Some(_) = self.parting(old.leader, span) {
                return Cause::of_parting(old.leader, parting);
            }
        }
        let message = format!("node {}, the leader, was lost; no event says why", old.leader);
        Cause::new("unknown", old.leader, message, None)
    }

    /// What happened to a leader that nobody has missed, because it was alone or all others had
    /// failed.
    fn own_end(&self, old: &Leadership) -> Option<Cause> {
        let led = self.as_leader().last()?;
        let trouble = self.timeline.halt(old.leader, Span { from: led.at, to: self.until() })?;
        let since = match trouble {
            Trouble::Stopped { at, .. } | Trouble::Failed { at, .. } => Some(at),
            _ => None,
        };
        Some(Cause { since, ..Cause::of_leader(old.leader, &trouble, led.at) })
    }
}
