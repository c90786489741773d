//! Diagnoses voluntary leader changes, in which the leader transferred leadership or stepped down.
//!
//! `old` is the leadership that ended, and times are in milliseconds.

use raft_model::events::{LogEvent, RoleChangeReason, TransferStatus};

use super::cause::{Cause, CauseCode};
use super::departure::DepartureKind;
use super::diagnosis::MAX_SHUTDOWN_MILLIS;
use super::fd_limit;
use super::formatting::format_leader;
use super::leader_change::{LeaderChange, Leadership};
use super::time_span::TimeSpan;
use super::timeline::TimedEvent;
use crate::commands::events::field;

/// The node id to display if no event identifies the successor.
const UNKNOWN_NODE: u16 = 0;

/// A leadership transfer or a step-down.
struct Resignation<'a> {
    leader: u16,
    /// `None` if the leader only stepped down, or if no event names the node that took over.
    successor: Option<u16>,
    /// When the leader stopped accepting writes.
    started_at: i64,
    /// The text of a reason that this release doesn't know is kept for display.
    reason: Result<RoleChangeReason, &'a str>,
}

impl LeaderChange<'_> {
    /// Returns the cause if the events of the leader or its successor show a leadership transfer.
    pub(super) fn diagnose_transfer(&self, old: &Leadership) -> Option<Cause> {
        let leader = old.leader;
        let leader_events = self.events_since_old_term(leader).iter();
        let transfer_events =
            leader_events.filter(|event| event.is(LogEvent::Transfer) && event.term() >= old.term);
        let status = |event: &TimedEvent<'_>| {
            TransferStatus::parse(event.str_detail(field!(Transfer, what)))
        };
        // The successor's side: a campaign that the old leader requested.
        let takeover = self.candidacy().filter(|candidacy| candidacy.is_by_transfer());

        let Some(last_event) = transfer_events.clone().next_back() else {
            // The leader recorded no transfer, so only the successor can show that there was one.
            let takeover = takeover?;
            let reason = self.infer_transfer_reason(leader, takeover.at);
            let successor = Some(takeover.node);
            let resignation = Resignation { leader, successor, started_at: takeover.at, reason };
            return Some(self.resignation_cause(&resignation));
        };
        let successor = match takeover {
            Some(takeover) => Some(takeover.node),
            None if status(last_event) == Some(TransferStatus::Done) => {
                last_event.node_detail(field!(Transfer, to))
            }
            // The transfer has failed, so the leader was lost for another reason.
            None => return None,
        };
        // A transfer may have no `begins`, so the search stops at the end of the previous one.
        let start_event = transfer_events
            .rev()
            .enumerate()
            .take_while(|(position, event)| {
                *position == 0 || status(event) != Some(TransferStatus::Failed)
            })
            .map(|(_, event)| event)
            .find(|event| status(event) == Some(TransferStatus::Started));
        let started_at = start_event.unwrap_or(last_event).at;
        let reason =
            last_event.role_change_reason().ok_or(last_event.str_detail(field!(Transfer, reason)));
        Some(self.resignation_cause(&Resignation { leader, successor, started_at, reason }))
    }

    /// The reason for a transfer at this time, if the leader's own events are missing.
    fn infer_transfer_reason(
        &self,
        leader: u16,
        at: i64,
    ) -> Result<RoleChangeReason, &'static str> {
        let shutdown_window = TimeSpan { start: at, end: at + MAX_SHUTDOWN_MILLIS };
        if self.is_removed(leader) {
            Ok(RoleChangeReason::Removed)
        } else if self.infer_departure(leader, shutdown_window) == DepartureKind::Stopped {
            Ok(RoleChangeReason::ShuttingDown)
        } else {
            Err("its events are missing, so the reason is unknown")
        }
    }

    /// Returns the cause if the leader stepped down voluntarily, without an immediate successor.
    pub(super) fn diagnose_step_down(&self, old: &Leadership) -> Option<Cause> {
        let leader_events = self.events_since_following(old.leader);
        let step_down = leader_events
            .iter()
            .find(|event| event.is_role_change_to("follower") && event.term() == old.term)?;
        let reason = match step_down.role_change_reason()? {
            RoleChangeReason::DiskStalled | RoleChangeReason::DiskStalledWithoutSuccessor => {
                Ok(RoleChangeReason::DiskStalled)
            }
            RoleChangeReason::Removed | RoleChangeReason::RemovedWithoutSuccessor => {
                Ok(RoleChangeReason::Removed)
            }
            _ => return None,
        };
        let resignation =
            Resignation { leader: old.leader, successor: None, started_at: step_down.at, reason };
        Some(self.resignation_cause(&resignation))
    }

    fn resignation_cause(&self, resignation: &Resignation<'_>) -> Cause {
        let Resignation { leader, successor, started_at, reason } = *resignation;
        let leader_name = format_leader(leader);
        let successor = successor.unwrap_or(UNKNOWN_NODE);
        let transfer_text = format!("node {leader} transferred leadership to node {successor}");
        let (code, message) = match reason {
            Ok(RoleChangeReason::ClientRequest) => (
                CauseCode::Transfer,
                format!(
                    "a client asked node {leader} to transfer leadership, as `raft-ctl \
                     transfer-leader` does"
                ),
            ),
            Ok(RoleChangeReason::HigherPriority) => (
                CauseCode::Preferred,
                format!("{transfer_text}, which has a higher Priority in raft.ini"),
            ),
            Ok(RoleChangeReason::ShuttingDown) => {
                (CauseCode::Stopped, format!("{leader_name} was told to stop"))
            }
            Ok(RoleChangeReason::Removed) => {
                (CauseCode::Removed, format!("{leader_name} was removed from the cluster's voters"))
            }
            Ok(RoleChangeReason::DiskStalled) => {
                match self.timeline.disk_fault(leader, TimeSpan::instant(started_at)) {
                    Some(fault) => return fault.to_leader_cause(leader, started_at),
                    None => (CauseCode::SlowDisk, format!("the disk of {leader_name} was stuck")),
                }
            }
            Ok(RoleChangeReason::VolumeFull) => {
                let fault = self.timeline.full_volume_fault(leader, started_at);
                return fault.to_leader_cause(leader, started_at);
            }
            Ok(RoleChangeReason::FatalError | RoleChangeReason::ReadFailed) => {
                let failure = self.describe_failure(leader, started_at);
                (CauseCode::Failed, format!("{leader_name} {failure}"))
            }
            Ok(other) => (CauseCode::Transfer, format!("{transfer_text}: {other}")),
            Err(text) => (CauseCode::Transfer, format!("{transfer_text}: {text}")),
        };
        Cause::for_node(code, leader, message).with_writes_stopped_at(started_at)
    }

    /// Describes the first error that a node recorded from shortly before `resigned_at` onwards.
    /// The text follows the node's name.
    fn describe_failure(&self, node: u16, resigned_at: i64) -> String {
        let report = self.timeline.node_events(node).iter().find(|event| {
            let reports_error = event.is(LogEvent::Stopped) || event.is(LogEvent::BadRead);
            reports_error && event.at >= resigned_at - MAX_SHUTDOWN_MILLIS
        });
        match report {
            Some(bad_read) if bad_read.is(LogEvent::BadRead) => {
                format!(
                    "can't read all of its data: {}",
                    fd_limit::rewrite_advice(bad_read.str_detail(field!(BadRead, detail)))
                )
            }
            Some(stop_event) => {
                let exit_code = stop_event.u64_detail(field!(Stopped, code)).unwrap_or_default();
                format!(
                    "exited with code {exit_code}: {}",
                    fd_limit::rewrite_advice(stop_event.str_detail(field!(Stopped, reason)))
                )
            }
            None => "couldn't continue; no event says why".to_owned(),
        }
    }
}
