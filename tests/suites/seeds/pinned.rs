//! Runs the pinned simulator seeds in cases.txt. Each seed must pass and must reach its markers:
//! named coverage points which show that the run still exercises the intended situation.

use std::cmp::Reverse;
use std::time::Duration;
use std::{env, fs, thread};

use raft_sim::simulation::{Fault, Scenario, ScenarioOverrides, marker_names, run};

const CASES_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/seeds/cases.txt");

/// How many replacement seeds are tried when a pinned seed misses a marker.
const MAX_CANDIDATES: usize = 300;

/// The candidates are the seeds with the most faults in `0..SEED_POOL_SIZE`.
const SEED_POOL_SIZE: u64 = 10_000;

/// A line of cases.txt: `SEED SECONDS FAULTS: MARKER; MARKER`.
struct PinnedCase<'a> {
    line: &'a str,
    seed: u64,
    overrides: ScenarioOverrides,
    markers: Vec<&'a str>,
}

impl<'a> PinnedCase<'a> {
    fn parse(line: &'a str) -> Option<PinnedCase<'a>> {
        let (scenario, markers) = line.split_once(": ")?;
        let [seed, seconds, faults] = Vec::from_iter(scenario.split(' '))[..] else { return None };
        let duration = Duration::from_secs(seconds.parse().ok()?);
        let faults = parse_faults(faults)?;
        let overrides = ScenarioOverrides {
            faults: Some(faults),
            duration: Some(duration),
            ..ScenarioOverrides::default()
        };
        let find_marker = |name| marker_names().find(|marker| *marker == name);
        let markers = markers.split("; ").map(find_marker).collect::<Option<_>>()?;
        Some(PinnedCase { line, seed: seed.parse().ok()?, overrides, markers })
    }

    /// Simulates `seed` and returns whether the run reaches all markers. Panics on a violation.
    fn reaches_markers(&self, seed: u64) -> bool {
        let report = run(&Scenario::generate(seed, &self.overrides), false);
        assert_eq!(report.violation, None, "{}", self.line_with_seed(seed));
        self.markers.iter().all(|marker| report.markers.contains_key(marker))
    }

    fn line_with_seed(&self, seed: u64) -> String {
        format!("{seed}{}", self.line.trim_start_matches(char::is_numeric))
    }

    /// Searches for a seed that reaches the markers, and writes it to cases.txt. Returns whether
    /// one was found.
    fn repin(&self) -> bool {
        let mut seeds = Vec::from_iter(0..SEED_POOL_SIZE);
        seeds.sort_by_cached_key(|seed| {
            Reverse(Scenario::generate(*seed, &self.overrides).faults.len())
        });
        let mut candidates = seeds.into_iter().take(MAX_CANDIDATES);
        let Some(seed) = candidates.find(|seed| self.reaches_markers(*seed)) else { return false };
        let text = fs::read_to_string(CASES_PATH).expect("failed to read cases.txt");
        fs::write(CASES_PATH, text.replace(self.line, &self.line_with_seed(seed)))
            .expect("failed to write cases.txt");
        true
    }
}

/// Parses a comma-separated list of fault names, or a number `n` for the first `n` kinds of fault.
fn parse_faults(text: &str) -> Option<Vec<Fault>> {
    let all_faults = Fault::all();
    let find_fault = |name| all_faults.iter().copied().find(|fault| fault.name() == name);
    match text.parse::<usize>() {
        Ok(count) => Some(all_faults.get(..count)?.to_vec()),
        Err(_) => text.split(',').map(find_fault).collect(),
    }
}

#[test]
fn pinned_seeds_reach_their_markers_without_violations() {
    let text = fs::read_to_string(CASES_PATH).unwrap();
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let parse = |line| {
        PinnedCase::parse(line).unwrap_or_else(|| panic!("invalid field or unknown marker: {line}"))
    };
    let mut stale_cases: Vec<PinnedCase<'_>> = thread::scope(|scope| {
        let cases = lines.map(parse);
        let runs =
            cases.map(|case| scope.spawn(|| (!case.reaches_markers(case.seed)).then_some(case)));
        Vec::from_iter(runs).into_iter().filter_map(|run| run.join().unwrap()).collect()
    });
    if env::var_os("UPDATE_GOLDEN").is_some() {
        stale_cases.retain(|case| !case.repin());
    }
    let stale_cases = Vec::from_iter(stale_cases.iter().map(|case| case.line));
    assert!(
        stale_cases.is_empty(),
        "these cases miss a marker; UPDATE_GOLDEN=1 searches for new seeds: {stale_cases:#?}"
    );
}

#[test]
fn marker_is_not_reached_without_its_fault() {
    let case = PinnedCase::parse("3 1 delays: founds a cluster; has a full disk").unwrap();
    assert!(!case.reaches_markers(case.seed));
}
