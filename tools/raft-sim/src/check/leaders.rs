//! A key that says who leads, as Patroni uses it: a client puts it with its lease if the key is absent,
//! and leads as long as the lease lasts. There must never be two leaders.

use std::collections::BTreeMap;

use raft_model::{Index, LogTime};

/// What the clients know of the leader key.
#[derive(Clone, Debug, Default)]
pub struct Leaders {
    reigns: BTreeMap<Leader, Reign>,
    observations: Vec<Observation>,
}

/// Who leads: the entry that created the key, and the name in it.
pub type Leader = (Index, Vec<u8>);

/// The time in which a client leads.
#[derive(Clone, Debug)]
struct Reign {
    /// The last entry after which it is known to lead.
    through: Index,
    /// The log time at which its lease ends, as far as it knows.
    until: LogTime,
    has_given_up: bool,
}

/// What the state was after one entry.
#[derive(Clone, Debug)]
struct Observation {
    index: Index,
    log_time: LogTime,
    leader: Option<Leader>,
}

impl Leaders {
    /// After the entry `index`, which had this log time, this client led, or none.
    pub fn observe(&mut self, index: Index, log_time: LogTime, leader: Option<Leader>) {
        self.observations.push(Observation { index, log_time, leader });
    }

    /// After the entry `index`, a client knew that it led, with a lease until this log time.
    pub fn leads(&mut self, leader: Leader, index: Index, until: LogTime) {
        let reign = Reign { through: index, until, has_given_up: false };
        let reign = self.reigns.entry(leader).or_insert(reign);
        // It may have another lease since, which is shorter.
        (reign.through, reign.until) = (index, until);
    }

    /// The client that leads is about to put the key with another lease. Until it has seen that, it
    /// doesn't know how long it leads.
    pub fn starts_again(&mut self, leader: &Leader) {
        if let Some(reign) = self.reigns.get_mut(leader) {
            reign.until = LogTime(0);
        }
    }

    /// The client that leads is about to delete the key, or to end its lease.
    pub fn gives_up(&mut self, leader: &Leader) {
        if let Some(reign) = self.reigns.get_mut(leader) {
            reign.has_given_up = true;
        }
    }

    /// Two leaders at one time, if there were any.
    #[must_use]
    pub fn check(&self) -> Option<String> {
        self.reigns.iter().find_map(|(leader, reign)| {
            let others = self.observations.iter().filter(|look| look.leader.as_ref() != Some(leader));
            let mut later = others.filter(|look| look.index >= leader.0);
            let wrong = later.find(|look| {
                let is_lasting = !reign.has_given_up && look.log_time < reign.until;
                look.index <= reign.through || is_lasting
            })?;
            let shown = |(created, name): &Leader| {
                format!("\"{}\" since entry {created}", name.escape_ascii())
            };
            let now = wrong.leader.as_ref().map_or("nobody".to_owned(), shown);
            Some(format!(
                "{} leads until entry {} and log time {:?}, but after entry {} at log time {:?} {now} \
                 leads",
                shown(leader),
                reign.through,
                reign.until,
                wrong.index,
                wrong.log_time
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server `a` leads since entry 5, as it saw after entry 8, and has a lease until 100. After
    /// another entry, another one leads or none.
    fn is_found(gives_up: bool, index: u64, log_time: u64, now: Option<(u64, &str)>) -> bool {
        let leader = |(created, name): (u64, &str)| (Index(created), name.as_bytes().to_vec());
        let mut leaders = Leaders::default();
        leaders.leads(leader((5, "a")), Index(8), LogTime(100));
        if gives_up {
            leaders.gives_up(&leader((5, "a")));
        }
        leaders.observe(Index(index), LogTime(log_time), now.map(leader));
        leaders.check().is_some()
    }

    #[test]
    fn there_is_no_other_leader_before_the_lease_ends_or_is_given_up() {
        assert!(!is_found(false, 4, 90, None), "that was before");
        assert!(!is_found(false, 9, 99, Some((5, "a"))));
        assert!(!is_found(false, 10, 100, Some((10, "b"))));
        assert!(!is_found(true, 9, 99, Some((9, "b"))));
        for now in [None, Some((9, "b")), Some((9, "a")), Some((5, "b"))] {
            assert!(is_found(false, 9, 99, now), "the lease lasts until 100: {now:?}");
        }
        assert!(is_found(true, 8, 90, Some((7, "b"))), "it led after entry 8");
    }
}
