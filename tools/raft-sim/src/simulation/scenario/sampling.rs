//! Samples a scenario's faults, spare nodes, snapshot settings and network conditions.
//!
//! `Random::stream(seed, name)` derives an independent generator for each name, and `permille(n)`
//! is true with a probability of n/1000.

use std::time::Duration;

use super::{CALM_FAULTS, Fault, ScenarioOverrides, SnapshotSettings};
use crate::simulation::network::NetworkConditions;
use crate::simulation::random::Random;

/// Chooses the faults, and whether logs are short. With short logs, nodes that were offline
/// frequently need a snapshot, and there are fewer other faults, so that many entries are written
/// in the meantime.
pub(super) fn choose_faults(
    seed: u64,
    overrides: &ScenarioOverrides,
    short_log_rng: &mut Random,
) -> (Vec<Fault>, bool) {
    // Each fault has its own random stream, so that a new kind doesn't affect the others.
    let is_drawn =
        |fault: &Fault| Random::stream(seed, &fault.name()).permille(fault.probability_permille());
    // Overloads are too rare to sweep for, so naming them in a list enables them.
    let names_overloads = overrides.faults.as_ref().is_some_and(|faults| {
        faults.contains(&Fault::Overloads) && faults.len() < Fault::all().len()
    });
    let is_selected = |fault: &Fault| match fault {
        Fault::Overloads => !overrides.allows_any_data_loss && (names_overloads || is_drawn(fault)),
        _ => is_drawn(fault),
    };
    let is_allowed =
        |fault: &Fault| overrides.faults.as_ref().is_none_or(|faults| faults.contains(fault));
    // `Drills` and each of the `exclusive_faults` below rule out all other faults.
    if is_selected(&Fault::Drills) && is_allowed(&Fault::Drills) {
        return (vec![Fault::Drills], false);
    }
    let uses_defaults = overrides.keeps_cluster_defaults();
    let exclusive_faults = [
        Fault::Accidents,
        Fault::Archives,
        Fault::Copies,
        Fault::Guards,
        Fault::Flows,
        Fault::Groups,
    ];
    for fault in exclusive_faults {
        let is_requested = overrides.faults.as_deref() == Some(&[fault]);
        if uses_defaults && (is_requested || is_selected(&fault) && is_allowed(&fault)) {
            return (vec![fault], false);
        }
    }
    let may_be_alone = uses_defaults && !names_overloads && is_allowed(&Fault::Overloads);
    if may_be_alone && is_drawn(&Fault::Overloads) && Random::stream(seed, "alone").flip_coin() {
        return (vec![Fault::Overloads], false);
    }
    let is_selected = |fault: &Fault| !exclusive_faults.contains(fault) && is_selected(fault);
    let has_slow_replays = is_selected(&Fault::SlowReplays) && is_allowed(&Fault::SlowReplays);
    // In a *calm* scenario, only crashes and shutdowns can keep clients waiting, so their waiting
    // time can be checked.
    if has_slow_replays && Random::stream(seed, "calm").permille(200) {
        let is_enabled =
            |fault: &Fault| matches!(fault, Fault::Crashes | Fault::Stops) || is_selected(fault);
        return (CALM_FAULTS.into_iter().filter(is_enabled).filter(is_allowed).collect(), false);
    }
    let mut faults: Vec<Fault> = Fault::all().iter().copied().filter(is_selected).collect();
    // Some interruptions need short logs, the others long ones.
    let has_interruptions = is_selected(&Fault::Interruptions) && is_allowed(&Fault::Interruptions);
    let has_short_logs = short_log_rng.permille(300)
        || has_interruptions && Random::stream(seed, "short").permille(300);
    if has_short_logs {
        let always_kept = [
            Fault::Upgrades,
            Fault::Interruptions,
            Fault::Executions,
            Fault::Etcd,
            Fault::Priorities,
            Fault::Dispatchers,
            Fault::Gates,
            Fault::SlowReplays,
            Fault::AutoJoins,
            Fault::Overloads,
        ];
        faults.retain(|fault| always_kept.contains(fault) || short_log_rng.permille(500));
    }
    faults.retain(is_allowed);
    if faults.contains(&Fault::AutoJoins) {
        // `AutoJoin` rules out `--form`, which competing bootstraps need.
        faults.retain(|fault| *fault != Fault::Bootstraps);
        faults.extend([Fault::Changes, Fault::Wipes]);
        faults.sort();
        faults.dedup();
    }
    (faults, has_short_logs)
}

/// Chooses how many nodes wait to be added.
pub(super) fn choose_spare_count(seed: u64, faults: &[Fault]) -> usize {
    if !faults.contains(&Fault::Changes) {
        return 0;
    }
    // A three-node cluster can lose only one node, so without a spare none could be removed.
    let min_spares = u64::from(faults.contains(&Fault::Wipes));
    Random::stream(seed, "spares").between(min_spares, 2) as usize
}

/// Returns the minimum duration that these faults need to take effect.
pub(super) fn min_duration_secs(faults: &[Fault]) -> u64 {
    match faults {
        [Fault::Drills] => 60,
        [Fault::Archives] => 600,
        [Fault::Guards] => 40,
        // A member is replaced only after some seconds of silence.
        _ if faults.contains(&Fault::AutoJoins) => 20,
        _ => 0,
    }
}

pub(super) fn generate_snapshot_settings(rng: &mut Random) -> SnapshotSettings {
    SnapshotSettings {
        min_log_bytes: rng.log_uniform(500, 50_000),
        // 0 stands for `LogRatio = auto`.
        log_ratio: rng.between(0, 4),
        max_age: Duration::from_millis(rng.log_uniform(500, 60_000)),
        keep_entries: rng.log_uniform(1, 500) - 1,
        max_lag_bytes: rng.log_uniform(1 << 8, 1 << 20),
    }
}

/// Generates settings for frequent snapshots. For lagging members, the leader retains almost none
/// of the log, a few seconds of it, or all of it. In the last case, a node needs a snapshot only
/// after a leader change.
pub(super) fn generate_short_log_settings(rng: &mut Random) -> SnapshotSettings {
    SnapshotSettings {
        min_log_bytes: rng.log_uniform(500, 4_000),
        log_ratio: 1,
        max_age: Duration::from_millis(rng.log_uniform(500, 4_000)),
        keep_entries: rng.log_uniform(1, 20) - 1,
        max_lag_bytes: match rng.below(3) {
            0 => rng.log_uniform(1 << 8, 1 << 13),
            1 => rng.between(100 << 10, 250 << 10),
            _ => rng.log_uniform(1 << 18, 1 << 22),
        },
    }
}

pub(crate) fn generate_network_conditions(
    rng: &mut Random,
    election_ms: u64,
    faults: &[Fault],
) -> NetworkConditions {
    // The delay varies by up to 5% of the election timeout, and a spike lasts up to four election
    // timeouts.
    let min_delay_nanos = rng.log_uniform(20_000, 200_000);
    let max_delay_nanos = min_delay_nanos + rng.log_uniform(20_000, election_ms * 50_000);
    let spike_permille = rng.log_uniform(1, 200);
    let max_spike_nanos = rng.log_uniform(1_000_000, election_ms * 4_000_000);
    let nanos_per_byte = rng.log_uniform(1, 2000);
    let window_bytes = rng.log_uniform(4 << 10, 256 << 10) as usize;
    let split_permille = rng.log_uniform(1, 500);
    if faults.contains(&Fault::Delays) {
        NetworkConditions {
            delay_nanos: (min_delay_nanos, max_delay_nanos),
            spike_permille,
            max_spike_nanos,
            nanos_per_byte,
            window_bytes,
            split_permille,
        }
    } else {
        NetworkConditions::BASELINE
    }
}

pub(super) fn choose_segment_bytes(
    rng: &mut Random,
    faults: &[Fault],
    has_short_logs: bool,
) -> u64 {
    let segment_bytes = rng.log_uniform(8 << 10, 256 << 10) & !4095;
    if has_short_logs {
        8 << 10
    } else if faults.contains(&Fault::Interruptions) {
        // With large segments, replacement entries usually follow the overwritten ones in the same
        // file.
        256 << 10
    } else {
        segment_bytes
    }
}
