//! The pinned seeds of cases.txt.

use std::cmp::Reverse;
use std::time::Duration;
use std::{env, fs, thread};

use raft_sim::world::{Choices, Fault, Scenario, marker_names, run};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/seeds/cases.txt");

/// How many seeds are tried in place of one that misses a marker.
const CANDIDATES: usize = 300;

/// They are those with the most faults among so many.
const DRAWS: u64 = 10_000;

struct Case<'a> {
    line: &'a str,
    seed: u64,
    choices: Choices,
    markers: Vec<&'a str>,
}

impl<'a> Case<'a> {
    fn parse(line: &'a str) -> Option<Case<'a>> {
        let (world, markers) = line.split_once(": ")?;
        let [seed, seconds, faults] = Vec::from_iter(world.split(' '))[..] else { return None };
        let time = Duration::from_secs(seconds.parse().ok()?);
        let faults = parse_faults(faults)?;
        let choices = Choices { faults: Some(faults), time: Some(time), ..Choices::default() };
        let known = |name| marker_names().find(|marker| *marker == name);
        let markers = markers.split("; ").map(known).collect::<Option<_>>()?;
        Some(Case { line, seed: seed.parse().ok()?, choices, markers })
    }

    /// Runs the world of a seed, which must have no finding.
    fn is_reached_by(&self, seed: u64) -> bool {
        let outcome = run(&Scenario::draw(seed, &self.choices), false);
        assert_eq!(outcome.finding, None, "{}", self.line_with(seed));
        self.markers.iter().all(|marker| outcome.markers.contains_key(marker))
    }

    fn line_with(&self, seed: u64) -> String {
        format!("{seed}{}", self.line.trim_start_matches(char::is_numeric))
    }

    /// Writes a seed that reaches the case into the file. Returns whether it has found one.
    fn pin_again(&self) -> bool {
        let mut seeds = Vec::from_iter(0..DRAWS);
        seeds.sort_by_cached_key(|seed| Reverse(Scenario::draw(*seed, &self.choices).faults.len()));
        let mut candidates = seeds.into_iter().take(CANDIDATES);
        let Some(seed) = candidates.find(|seed| self.is_reached_by(*seed)) else { return false };
        let text = fs::read_to_string(FILE).expect("it was read before");
        fs::write(FILE, text.replace(self.line, &self.line_with(seed))).expect("it is writable");
        true
    }
}

fn parse_faults(text: &str) -> Option<Vec<Fault>> {
    let all = Fault::all();
    let named = |name| all.iter().copied().find(|fault| fault.name() == name);
    match text.parse::<usize>() {
        Ok(kinds) => Some(all.get(..kinds)?.to_vec()),
        Err(_) => text.split(',').map(named).collect(),
    }
}

#[test]
fn each_pinned_seed_reaches_its_case_and_finds_nothing() {
    let text = fs::read_to_string(FILE).unwrap();
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let parse =
        |line| Case::parse(line).unwrap_or_else(|| panic!("a wrong word or marker: {line}"));
    let mut missed: Vec<Case<'_>> = thread::scope(|scope| {
        let cases = lines.map(parse);
        let runs =
            cases.map(|case| scope.spawn(|| (!case.is_reached_by(case.seed)).then_some(case)));
        Vec::from_iter(runs).into_iter().filter_map(|run| run.join().unwrap()).collect()
    });
    if env::var_os("UPDATE_GOLDEN").is_some() {
        missed.retain(|case| !case.pin_again());
    }
    let missed = Vec::from_iter(missed.iter().map(|case| case.line));
    assert!(missed.is_empty(), "UPDATE_GOLDEN=1 looks for seeds that reach these: {missed:#?}");
}

#[test]
fn a_world_without_the_fault_misses_the_case() {
    let case = Case::parse("3 1 delays: founds a cluster; has a full disk").unwrap();
    assert!(!case.is_reached_by(case.seed));
}
