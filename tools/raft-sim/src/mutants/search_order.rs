//! Decides in which order seeds are tried on a mutant.
//!
//! After a change of the code, the seed in a patch often takes another course and misses the bug. Its
//! scenario usually still shows which faults expose it, and some of those occur in only one seed of 25.
//! But a new kind of fault may have given it another scenario, so ordinary seeds take turns with those.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use clap::ValueEnum;

use crate::simulation::{Fault, Scenario, ScenarioOverrides};

/// Returns the seeds below `count`, except the `recorded` one: in turn the lowest, and the one that is
/// most similar to it.
pub(super) fn search_order(recorded: Option<u64>, count: u64) -> Vec<u64> {
    let Some(recorded) = recorded else { return (0..count).collect() };
    let model = traits(recorded);
    let compare = |seed| Vec::from_iter(traits(seed).iter().zip(&model).map(|(a, b)| a == b));
    let lowest = (0..count).filter(|seed| *seed != recorded);
    let mut others = Vec::from_iter(lowest.clone().map(|seed| (seed, compare(seed))));
    // A trait that few seeds share weighs more.
    let weights = Vec::from_iter((0..model.len()).map(|position| {
        let sharing = others.iter().filter(|(_, is_shared)| is_shared[position]).count();
        others.len() / sharing.max(1)
    }));
    others.sort_by_cached_key(|(_, is_shared)| {
        let shared = weights.iter().zip(is_shared).filter(|(_, is_shared)| **is_shared);
        Reverse(shared.map(|(weight, _)| weight).sum::<usize>())
    });
    let similar = others.into_iter().map(|(seed, _)| seed);
    let mut seen = BTreeSet::new();
    lowest.zip(similar).flat_map(<[u64; 2]>::from).filter(|seed| seen.insert(*seed)).collect()
}

fn traits(seed: u64) -> Vec<bool> {
    let scenario = Scenario::generate(seed, &ScenarioOverrides::default());
    let faults = Fault::value_variants().iter().map(|fault| scenario.faults.contains(fault));
    let Scenario { initial_nodes, lease_reads, has_short_logs, is_calm, .. } = scenario;
    faults.chain([initial_nodes == 3, lease_reads, has_short_logs, is_calm]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_with_the_same_rare_fault_alternate_with_the_lowest_and_none_is_left_out() {
        let has_archives = |seed: &u64| {
            Scenario::generate(*seed, &ScenarioOverrides::default()).faults == [Fault::Archives]
        };
        let similar = Vec::from_iter((0..1000).filter(has_archives));
        let mut order = search_order(Some(similar[3]), 1000);
        order.insert(0, similar[3]);
        let early = &order[..2 * similar.len()];
        assert!(similar.iter().all(|seed| early.contains(seed)));
        assert!((0..similar.len() as u64).all(|seed| early.contains(&seed)));
        order.sort_unstable();
        assert!(order.into_iter().eq(0..1000));
    }
}
