//! Runs one simulation in a process of its own, since it may end that process or never finish.

use std::io;
use std::time::Duration;

use raft_sim::world::Choices;

use super::pool::{Plan, Pool};

/// A simulation that takes longer counts as one that never finishes.
const PATIENCE: Duration = Duration::from_secs(120);

/// What was found in a simulation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Found {
    pub(super) text: String,
    /// When, in simulated time, if the simulation could still tell.
    pub(super) at: Option<Duration>,
}

pub(super) fn attempt(seed: u64, choices: &Choices) -> io::Result<Option<Found>> {
    let (seeds, choices) = (seed..=seed, choices.clone());
    let mut pool =
        Pool::start(Plan { seeds, jobs: 1, choices, patience: PATIENCE, is_detached: false })?;
    loop {
        if let Some((_, report)) = pool.hear()? {
            return Ok(report.finding.map(|text| Found { text, at: report.found_at }));
        }
    }
}

impl Found {
    /// The kind of the finding: the words that don't depend on this simulation.
    pub(super) fn kind(&self) -> Vec<&str> {
        let text = match self.text.strip_prefix("at ").and_then(|text| text.split_once(": ")) {
            Some((_, text)) => text,
            None => &self.text,
        };
        let words = text.split(' ').map(|word| word.trim_matches([':', ',', ';', '.']));
        let is_word = |word: &&str| {
            !word.is_empty() && word.chars().all(|letter| letter.is_ascii_lowercase())
        };
        words.filter(is_word).take(WORDS).collect()
    }
}

/// How many words make up the kind of a finding.
const WORDS: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(text: &str) -> Vec<String> {
        let found = Found { text: text.to_owned(), at: None };
        found.kind().into_iter().map(str::to_owned).collect()
    }

    #[test]
    fn the_kind_of_a_finding_is_the_same_at_another_time_and_place() {
        let first = "at 3.200000 s: node 2: the log has another entry at 17";
        let other = "at 0.100000 s: node 1: the log has another entry at 5";
        assert_eq!(kind(first), kind(other));
        assert_ne!(kind(first), kind("at 3.200000 s: liveness: no node leads 5s after all"));
        let keys = ["at 1.0 s: real time, key \"k1\": no order", "real time, key \"k2\": no order"];
        assert_eq!(kind(keys[0]), kind(keys[1]));
    }
}
