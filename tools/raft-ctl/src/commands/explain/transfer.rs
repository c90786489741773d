//! Leaders that gave up by themselves: they transferred leadership, or stepped down.

use super::cause::{Cause, CauseCode};
use super::change::{LeaderChange, Leadership};
use super::departure::Departure;
use super::descriptors;
use super::diagnosis::SHUTDOWN_MILLIS;
use super::span::Span;
use super::words::the_leader;

// Two reasons that a leader gives both for a transfer and for stepping down.
const NO_LONGER_VOTER: &str = "this node is no longer a voter";
const DISK_STALLED: &str = "the local disk is stalled";

/// The number that a sentence shows if no event names the successor.
const UNKNOWN_NODE: u16 = 0;

/// Why a leader gave up.
#[derive(Clone, Copy)]
enum Reason<'a> {
    ClientAsked,
    HigherPriority,
    ShuttingDown,
    Removed,
    DiskStalled,
    /// It has found an error, such as damage in its data.
    Failure,
    Other(&'a str),
}

impl Reason<'_> {
    /// Classifies the reason in an event `transfer`.
    fn parse(text: &str) -> Reason<'_> {
        match text {
            "a client asked for it" => Reason::ClientAsked,
            "the other node has a higher priority" => Reason::HigherPriority,
            "the node shuts down" => Reason::ShuttingDown,
            NO_LONGER_VOTER => Reason::Removed,
            DISK_STALLED => Reason::DiskStalled,
            "the node can't go on" | "the node can't read all of its data" => Reason::Failure,
            other => Reason::Other(other),
        }
    }
}

/// A transfer of leadership, or a leader's stepping down.
struct Resignation<'a> {
    leader: u16,
    /// `None` if the leader only stepped down, or if no event names the node that took over.
    successor: Option<u16>,
    /// When the leader stopped accepting writes.
    began_at: i64,
    reason: Reason<'a>,
}

impl LeaderChange<'_> {
    /// The leader has transferred leadership, as its own events or those of its successor show.
    pub(super) fn leader_transferred(&self, old: &Leadership) -> Option<Cause> {
        let leader = old.leader;
        let own_events = self.events_since_old_term(leader).iter();
        let mut transfer_events =
            own_events.filter(|event| event.is("transfer") && event.term() >= old.term);
        // The successor's side: a candidacy that the old leader has asked for.
        let takeover = self.candidacy().filter(|candidacy| candidacy.is_by_transfer());

        let Some(last_event) = transfer_events.clone().next_back() else {
            // The leader has recorded no transfer, so only the successor can show that there was one.
            let takeover = takeover?;
            let reason = self.guess_reason(leader, takeover.at);
            let successor = Some(takeover.node);
            let resignation = Resignation { leader, successor, began_at: takeover.at, reason };
            return Some(self.cause_of(&resignation));
        };
        let successor = match takeover {
            Some(takeover) => Some(takeover.node),
            None if last_event.text("what") == "done" => last_event.node("to"),
            // The transfer has failed, so the leader was lost for another reason.
            None => return None,
        };
        let start_event = transfer_events.rfind(|event| event.text("what") == "begins");
        let began_at = start_event.unwrap_or(last_event).at;
        let reason = Reason::parse(last_event.text("reason"));
        Some(self.cause_of(&Resignation { leader, successor, began_at, reason }))
    }

    /// The reason for a transfer at this time, if the leader's own events are missing.
    fn guess_reason(&self, leader: u16, at: i64) -> Reason<'static> {
        let soon_after = Span { from: at, to: at + SHUTDOWN_MILLIS };
        if self.is_removed(leader) {
            Reason::Removed
        } else if self.departure(leader, soon_after) == Departure::Stopped {
            Reason::ShuttingDown
        } else {
            Reason::Other("its events are missing, so nobody can say why")
        }
    }

    /// The leader has become a follower by itself, and no node took over at once.
    pub(super) fn leader_stepped_down(&self, old: &Leadership) -> Option<Cause> {
        let own_events = self.events_since_following(old.leader);
        let step_down = own_events
            .iter()
            .find(|event| event.takes_role("follower") && event.term() == old.term)?;
        let reason = match step_down.text("reason") {
            text if text.starts_with(DISK_STALLED) => Reason::DiskStalled,
            text if text.starts_with(NO_LONGER_VOTER) => Reason::Removed,
            _ => return None,
        };
        let resignation =
            Resignation { leader: old.leader, successor: None, began_at: step_down.at, reason };
        Some(self.cause_of(&resignation))
    }

    fn cause_of(&self, resignation: &Resignation<'_>) -> Cause {
        let Resignation { leader, successor, began_at, reason } = *resignation;
        let the_leader = the_leader(leader);
        let successor = successor.unwrap_or(UNKNOWN_NODE);
        let transferred = format!("node {leader} transferred leadership to node {successor}");
        let (code, message) = match reason {
            Reason::ClientAsked => (
                CauseCode::Transfer,
                format!(
                    "a client asked node {leader} to transfer leadership, as `raft-ctl \
                     transfer-leader` does"
                ),
            ),
            Reason::HigherPriority => (
                CauseCode::Preferred,
                format!("{transferred}, which has a higher Priority in raft.ini"),
            ),
            Reason::ShuttingDown => (CauseCode::Stopped, format!("{the_leader} was told to stop")),
            Reason::Removed => {
                (CauseCode::Removed, format!("{the_leader} was removed from the cluster's voters"))
            }
            Reason::DiskStalled => {
                match self.timeline.disk_trouble(leader, Span::instant(began_at)) {
                    Some(trouble) => return trouble.cause_at_leader(leader, began_at),
                    None => (CauseCode::SlowDisk, format!("the disk of {the_leader} was stuck")),
                }
            }
            Reason::Failure => {
                let failure = self.describe_failure(leader, began_at);
                (CauseCode::Failed, format!("{the_leader} {failure}"))
            }
            Reason::Other(text) => (CauseCode::Transfer, format!("{transferred}: {text}")),
        };
        Cause::of_node(code, leader, message).since(began_at)
    }

    /// The first error that a node has recorded shortly before it resigned, or later, as the end of a
    /// sentence.
    fn describe_failure(&self, node: u16, resigned_at: i64) -> String {
        let report = self.timeline.events_of(node).iter().find(|event| {
            let reports_error = event.is("stopped") || event.is("bad_read");
            reports_error && event.at >= resigned_at - SHUTDOWN_MILLIS
        });
        match report {
            Some(bad_read) if bad_read.is("bad_read") => {
                format!(
                    "can't read all of its data: {}",
                    descriptors::corrected(bad_read.text("detail"))
                )
            }
            Some(stopped) => {
                let code = stopped.number("code").unwrap_or_default();
                format!(
                    "ended with code {code}: {}",
                    descriptors::corrected(stopped.text("reason"))
                )
            }
            None => "couldn't go on; no event says why".to_owned(),
        }
    }
}
