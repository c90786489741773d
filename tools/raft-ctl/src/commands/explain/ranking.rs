//! Puts the incidents that matter first, and sums up those that repeat.

use std::cmp::Reverse;

use serde::Serialize;

use super::Incident;
use super::words::{lasted, moment};
use crate::output::Seconds;

/// A stop of writes that lasts this long, in milliseconds, exceeds the default timeout of our clients.
const MAJOR_MILLIS: i64 = 5000;

/// From this many similar incidents on, only the worst one is told in full.
const MIN_SUMMED_UP: usize = 3;

/// How much an incident matters. The most important comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Debug)]
#[serde(rename_all = "snake_case")]
pub(super) enum Severity {
    /// Writes haven't resumed.
    Ongoing,
    /// A leader was lost, or writes stopped for long.
    Major,
    /// A short pause, or a change of the leader that was asked for.
    Minor,
}

/// Incidents of the same severity and kind, with the same cause at the same node.
#[derive(Serialize, Debug)]
pub(super) struct Group {
    pub(super) severity: Severity,
    /// Their positions in the list of all incidents, the longest first.
    pub(super) incidents: Vec<usize>,
    /// The sum of the known times for which they stopped writes.
    writes_stopped_seconds: Seconds,
}

impl Incident {
    pub(super) fn severity(&self) -> Severity {
        let is_unplanned = matches!(self, Incident::Election(_)) && !self.cause().is_planned();
        match self.span() {
            (_, None) => Severity::Ongoing,
            _ if is_unplanned || self.stopped_millis() >= MAJOR_MILLIS => Severity::Major,
            _ => Severity::Minor,
        }
    }

    fn resembles(&self, other: &Incident) -> bool {
        let traits = |incident: &Incident| {
            let is_election = matches!(incident, Incident::Election(_));
            (incident.severity(), is_election, incident.cause().code, incident.cause().node)
        };
        traits(self) == traits(other)
    }
}

/// The groups of these incidents, the most important first.
pub(super) fn groups(incidents: &[Incident]) -> Vec<Group> {
    let mut ranked: Vec<usize> = (0..incidents.len()).collect();
    ranked.sort_by_key(|&place| {
        let incident = &incidents[place];
        (incident.severity(), Reverse(incident.stopped_millis()), Reverse(incident.at()))
    });
    let mut members: Vec<Vec<usize>> = Vec::new();
    for place in ranked {
        match members.iter_mut().find(|group| incidents[group[0]].resembles(&incidents[place])) {
            Some(group) => group.push(place),
            None => members.push(vec![place]),
        }
    }
    let group = |places: Vec<usize>| Group {
        severity: incidents[places[0]].severity(),
        writes_stopped_seconds: Seconds::of_millis(total_millis(&places, incidents)),
        incidents: places,
    };
    members.into_iter().map(group).collect()
}

fn total_millis(places: &[usize], all: &[Incident]) -> i64 {
    places.iter().map(|place| all[*place].stopped_millis()).fold(0, i64::saturating_add)
}

impl Group {
    /// The sentences of each incident that is told in full. `all` is the list that the group was made of.
    pub(super) fn paragraphs(&self, all: &[Incident]) -> Vec<Vec<String>> {
        let told = |place: &usize| all[*place].sentences().to_vec();
        if self.incidents.len() < MIN_SUMMED_UP {
            return self.incidents.iter().map(told).collect();
        }
        let times = self.incidents.iter().map(|place| all[*place].at());
        let mut sentences = told(&self.incidents[0]);
        sentences.push(format!(
            "That was the longest of {} such incidents from {} to {}, which cost writes {} in all; \
             --all lists them.",
            self.incidents.len(),
            moment(times.clone().min().unwrap_or_default()),
            moment(times.max().unwrap_or_default()),
            lasted(total_millis(&self.incidents, all))
        ));
        vec![sentences]
    }
}
