//! Who led when, and the changes from one leader to the next.

use std::collections::BTreeMap;

use super::timeline::{Moment, Timeline};
use super::trouble::LASTS;

/// The time for which a node led, or is known to have led.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Leadership {
    pub(super) term: u64,
    pub(super) leader: u16,
    /// When it was elected, or the first time that an event names it.
    pub(super) began: i64,
    /// When it had committed its first entry.
    pub(super) ready: Option<i64>,
}

/// A change of the leader. At the end there may be one without a new leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) timeline: &'a Timeline<'a>,
    /// The leader before. `None` if the events begin later.
    pub(super) old: Option<Leadership>,
    /// The new leader. `None` if there has been none since.
    pub(super) new: Option<Leadership>,
}

/// How a node came to stand for election.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidacy<'a> {
    pub(super) node: u16,
    /// When it raised its term, or first asked the others if it is no candidate yet.
    pub(super) at: i64,
    pub(super) reason: &'a str,
}

/// All leaders that the events name, in the order of their terms.
pub(super) fn leaderships(timeline: &Timeline<'_>) -> Vec<Leadership> {
    let mut leaderships: BTreeMap<u64, Leadership> = BTreeMap::new();
    for moment in timeline.all() {
        let node = moment.event.node.number();
        let leader = match moment.event.name.as_str() {
            "leader" | "leader_silent" => moment.node("leader"),
            _ => (moment.role() == "leader").then_some(node),
        };
        let Some(leader) = leader.filter(|_| moment.term() > 0) else { continue };
        let lasted = if moment.is("leader_silent") { moment.millis("seconds") } else { None };
        let began = moment.at - lasted.unwrap_or_default();
        let fresh = Leadership { term: moment.term(), leader, began, ready: None };
        let leadership = leaderships.entry(moment.term()).or_insert(fresh);
        leadership.began = leadership.began.min(began);
    }
    for moment in timeline.all().filter(|moment| moment.role() == "leader") {
        let Some(leadership) = leaderships.get_mut(&moment.term()) else { continue };
        if moment.is("role") {
            // The leader itself knows best.
            (leadership.leader, leadership.began) = (moment.event.node.number(), moment.at);
        } else if moment.is("leader_ready") {
            leadership.ready = Some(moment.at);
        }
    }
    leaderships.into_values().collect()
}

/// All changes of the leader, in their order.
pub(super) fn changes<'a>(timeline: &'a Timeline<'a>) -> Vec<Change<'a>> {
    let (mut changes, mut old) = (Vec::new(), None);
    for leadership in leaderships(timeline) {
        changes.push(Change { timeline, old, new: Some(leadership) });
        old = Some(leadership);
    }
    if let Some(last) = old.filter(|last| is_over(timeline, last)) {
        changes.push(Change { timeline, old: Some(last), new: None });
    }
    // What came before the first leader is known only if the cluster was formed then.
    if !changes.is_empty() && !timeline.all().any(|moment| moment.is("founding")) {
        changes.remove(0);
    }
    changes
}

/// Whether the leader of the last known term has been lost, as far as the nodes know.
fn is_over(timeline: &Timeline<'_>, last: &Leadership) -> bool {
    let own = timeline.record(last.leader);
    let led = own.iter().rposition(|moment| moment.role() == "leader");
    let has_stepped_down = led.is_some_and(|led| {
        own[led..].iter().any(|it| it.is("role") && it.role() != "leader" || it.is("stopped"))
    });
    let is_gone = has_stepped_down || !timeline.runs(last.leader);
    let follows = |node: u16| {
        let mut known = timeline.record(node).iter().rev();
        known.find(|it| ["leader", "leader_lost", "stopped"].contains(&&*it.event.name))
    };
    let others = timeline.nodes().filter(|node| *node != last.leader);
    let is_followed = others
        .filter(|node| timeline.runs(*node))
        .filter_map(follows)
        .any(|moment| moment.is("leader") && moment.term() >= last.term);
    // Without nodes to ask, the directory of one doesn't tell whether another one still leads.
    let is_told = !own.is_empty()
        || !timeline.recorded.missing.is_empty()
        || timeline.nodes().any(|node| timeline.runs(node));
    is_told && is_gone && !is_followed
}

impl<'a> Change<'a> {
    /// When the new leader was elected, if there is one.
    pub(super) fn until(&self) -> i64 {
        self.new.map_or(LASTS, |new| new.began)
    }

    /// Whether a term lies between the old leader's, exclusive, and the new one's.
    pub(super) fn covers(&self, term: u64) -> bool {
        self.old.is_none_or(|old| term > old.term) && self.new.is_none_or(|new| term <= new.term)
    }

    /// The events of a node from when the old leader was elected until the new one was. Without a new
    /// one, until the end.
    pub(super) fn episode(&self, node: u16) -> &'a [Moment<'a>] {
        let record = self.timeline.record(node);
        let old = self.old.map_or(0, |old| old.term);
        let begin = record.iter().position(|moment| moment.term() >= old && old > 0);
        let begin = begin.unwrap_or(0);
        let end = self.new.and_then(|new| {
            let of_new = |moment: &Moment<'_>| {
                moment.term() > new.term || moment.term() == new.term && moment.is("leader")
            };
            record.iter().position(of_new).map(|place| place + 1)
        });
        &record[begin..end.unwrap_or(record.len()).max(begin)]
    }

    /// How the new leader came to stand for election. Without one, how the first node did.
    pub(super) fn stand(&self) -> Option<Candidacy<'a>> {
        let stands = |node: u16| {
            let episode = self.since_following(node);
            let roles: Vec<&Moment<'a>> = episode.iter().filter(|it| it.is("role")).collect();
            let place = match self.new {
                Some(new) => roles
                    .iter()
                    .rposition(|moment| moment.role() == "candidate" && moment.term() == new.term),
                None => roles.iter().position(|moment| match moment.role() {
                    "pre_candidate" => self.covers(moment.term() + 1),
                    "candidate" => self.covers(moment.term()),
                    _ => false,
                }),
            }?;
            let at = roles[place].at;
            // The reason is that of the pre-vote before it.
            let asked = roles[..place].last().filter(|it| it.role() == "pre_candidate");
            let is_second = roles[place].text("reason") == "won the pre-vote";
            let first = asked.filter(|_| is_second).unwrap_or(&roles[place]);
            Some(Candidacy { node, at, reason: first.text("reason") })
        };
        match self.new {
            Some(new) => stands(new.leader),
            None => self.timeline.nodes().filter_map(stands).min_by_key(|stand| stand.at),
        }
    }
}
