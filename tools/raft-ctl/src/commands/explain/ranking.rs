//! Ranks *incidents*, the periods in which writes were unavailable, by importance, and summarizes
//! repeated ones.

use std::cmp::Reverse;

use raft_ctl_core::output::Seconds;
use serde::Serialize;

use super::Incident;
use super::cause::CauseCode;
use super::formatting::{format_millis, format_timestamp};

/// A write outage of this length exceeds the default client timeout.
const MAJOR_DOWNTIME_MILLIS: i64 = 5000;

/// In a group of at least this size, only the worst incident is described in full.
const MIN_INCIDENTS_TO_SUMMARIZE: usize = 3;

/// The importance of an incident. The most severe variant sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Debug)]
#[serde(rename_all = "snake_case")]
pub(super) enum Severity {
    /// Writes haven't resumed.
    Ongoing,
    /// A leader was lost, or writes were unavailable for a long time.
    Major,
    /// A short pause, or a planned leader change.
    Minor,
}

/// Incidents of the same severity and kind, with the same cause at the same node.
#[derive(Serialize, Debug)]
pub(super) struct IncidentGroup {
    pub(super) severity: Severity,
    /// Indexes into the list of all incidents, longest incident first.
    pub(super) incidents: Vec<usize>,
    /// The total known downtime of these incidents.
    writes_stopped_seconds: Seconds,
}

impl Incident {
    pub(super) fn severity(&self) -> Severity {
        let is_unplanned_election = self.is_election() && !self.cause().code.is_planned();
        if self.ended_at().is_none() {
            Severity::Ongoing
        } else if is_unplanned_election
            || self.cause().code == CauseCode::WriteOverload
            || self.downtime_millis() >= MAJOR_DOWNTIME_MILLIS
        {
            Severity::Major
        } else {
            Severity::Minor
        }
    }

    fn is_election(&self) -> bool {
        matches!(self, Incident::Election(_))
    }

    /// Whether both belong to the same [`IncidentGroup`].
    fn is_similar_to(&self, other: &Incident) -> bool {
        self.severity() == other.severity()
            && self.is_election() == other.is_election()
            && self.cause().code == other.cause().code
            && self.cause().node == other.cause().node
    }
}

/// Groups similar incidents, and returns the most important group first.
pub(super) fn group_incidents(incidents: &[Incident]) -> Vec<IncidentGroup> {
    // Sort by severity, then longest first, then newest first.
    let mut ranked_indexes: Vec<usize> = (0..incidents.len()).collect();
    ranked_indexes.sort_by_key(|&index| {
        let incident = &incidents[index];
        (
            incident.severity(),
            Reverse(incident.downtime_millis()),
            Reverse(incident.reported_time()),
        )
    });
    // A group gets the rank of its first incident.
    let mut index_groups: Vec<Vec<usize>> = Vec::new();
    for index in ranked_indexes {
        let incident = &incidents[index];
        match index_groups.iter_mut().find(|group| incidents[group[0]].is_similar_to(incident)) {
            Some(group) => group.push(index),
            None => index_groups.push(vec![index]),
        }
    }
    index_groups.into_iter().map(|indexes| IncidentGroup::new(indexes, incidents)).collect()
}

fn total_downtime_millis(indexes: &[usize], all_incidents: &[Incident]) -> i64 {
    indexes.iter().map(|&index| all_incidents[index].downtime_millis()).fold(0, i64::saturating_add)
}

impl IncidentGroup {
    fn new(indexes: Vec<usize>, all_incidents: &[Incident]) -> IncidentGroup {
        IncidentGroup {
            severity: all_incidents[indexes[0]].severity(),
            writes_stopped_seconds: Seconds::from_millis(total_downtime_millis(
                &indexes,
                all_incidents,
            )),
            incidents: indexes,
        }
    }

    /// One paragraph per incident for a small group, or a single paragraph for a large group.
    /// `all_incidents` is the list that the group was built from.
    pub(super) fn paragraphs(&self, all_incidents: &[Incident]) -> Vec<Vec<String>> {
        let incidents: Vec<&Incident> =
            self.incidents.iter().map(|&index| &all_incidents[index]).collect();
        if incidents.len() < MIN_INCIDENTS_TO_SUMMARIZE {
            return incidents.iter().map(|incident| incident.sentences().to_vec()).collect();
        }
        let times = incidents.iter().map(|incident| incident.reported_time());
        let first_time = format_timestamp(times.clone().min().unwrap_or_default());
        let last_time = format_timestamp(times.max().unwrap_or_default());
        let total_downtime = format_millis(total_downtime_millis(&self.incidents, all_incidents));
        let is_overload = incidents[0].cause().code == CauseCode::WriteOverload;
        let verb = if is_overload { "slowed" } else { "stopped" };
        let total = match incidents.iter().filter(|it| it.unknown_since().is_some()).count() {
            0 => format!("{total_downtime} in all"),
            count if count == incidents.len() => "an unknown time".to_owned(),
            count => format!("{total_downtime} in all, not counting {count} of unknown length"),
        };
        let mut sentences = incidents[0].sentences().to_vec();
        sentences.push(format!(
            "That was the longest of {} such incidents from {first_time} to {last_time}, which \
             {verb} writes for {total}; --all lists them.",
            incidents.len()
        ));
        vec![sentences]
    }
}
