//! Runs the simulator with selected kinds of fault, and checks that each fault occurs and has the
//! expected effects. The effects are observed through coverage markers, which a run records when it
//! reaches a notable state. `src/simulation/report/markers.rs` maps each marker's name to the event that
//! it counts, and `Fault` documents the faults.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_sim::simulation::{Fault, Scenario, ScenarioOverrides, run};

/// Runs short simulations until every `expected` marker has been reached. Each run has all of
/// `faults`, may have some of `optional_faults`, and has no other fault.
fn assert_reaches_markers(faults: &[Fault], optional_faults: &[Fault], expected: &[&str]) {
    let allowed_faults = faults.iter().chain(optional_faults).copied().collect();
    let duration = Some(Duration::from_secs(8));
    let overrides = ScenarioOverrides {
        faults: Some(allowed_faults),
        duration,
        ..ScenarioOverrides::default()
    };
    let mut marker_counts: BTreeMap<&str, u64> = BTreeMap::new();
    // With three required faults, only one seed in ten enables them all.
    for seed in 0..3000 {
        let scenario = Scenario::generate(seed, &overrides);
        if !faults.iter().all(|fault| scenario.has_fault(*fault)) {
            continue;
        }
        let report = run(&scenario, false);
        assert!(report.violation.is_none(), "seed {seed}: {scenario}: {:?}", report.violation);
        for (name, count) in report.markers {
            *marker_counts.entry(name).or_default() += count;
        }
        if expected.iter().all(|name| marker_counts.contains_key(name)) {
            return;
        }
    }
    panic!("{faults:?}: not all of {expected:?} were reached: {marker_counts:?}");
}

#[test]
fn node_restored_from_older_copy_catches_up_and_votes_again() {
    let expected = [
        "has an older copy put back",
        "learns that it has lost state",
        "votes again after a doubt",
    ];
    assert_reaches_markers(&[Fault::Backups], &[], &expected);
}

#[test]
fn clone_of_running_node_is_rejected_and_exits() {
    let expected =
        ["has a copy that runs as well", "refuses a clone", "stops as a copy that was told"];
    assert_reaches_markers(&[Fault::Clones], &[Fault::Crashes], &expected);
}

#[test]
fn misdirected_write_is_detected_at_startup_or_by_peers() {
    let expected =
        ["Misdirected", "refuses to start on a rotten disk", "begins without its last write"];
    assert_reaches_markers(&[Fault::Misdirects], &[Fault::Crashes], &expected);
}

#[test]
fn node_does_not_start_with_missing_log_file() {
    assert_reaches_markers(
        &[Fault::LostFiles],
        &[],
        &["has lost a file", "refuses to start without a file"],
    );
}

#[test]
fn wiped_member_is_replaced_during_membership_changes() {
    let expected = ["has a member wiped where members change", "refuses a wiped node"];
    assert_reaches_markers(&[Fault::Changes, Fault::Wipes], &[Fault::Crashes], &expected);
}

#[test]
fn clone_is_rejected_during_membership_changes() {
    let expected = ["has a copy that runs as well", "stops as a copy that was told"];
    assert_reaches_markers(
        &[Fault::Changes, Fault::Wipes, Fault::Clones],
        &[Fault::Crashes],
        &expected,
    );
}

#[test]
fn member_with_corrupt_disk_rejoins_empty_during_membership_changes() {
    let expected = ["refuses to start on a rotten disk", "comes back empty"];
    assert_reaches_markers(
        &[Fault::Changes, Fault::Wipes, Fault::Rot],
        &[Fault::Crashes],
        &expected,
    );
}

#[test]
fn nodes_are_rediscovered_after_address_change() {
    let expected = ["comes back at another address", "has two that exchange their addresses"];
    assert_reaches_markers(&[Fault::Moves], &[], &expected);
}

#[test]
fn one_of_two_competing_bootstraps_is_abandoned() {
    assert_reaches_markers(
        &[Fault::Bootstraps, Fault::Cuts],
        &[],
        &["gives its founding up for another"],
    );
}

#[test]
fn lagging_node_receives_snapshot() {
    let expected = ["installs a snapshot", "begins with a snapshot"];
    assert_reaches_markers(
        &[Fault::Crashes, Fault::Pauses],
        &[Fault::PowerCuts, Fault::Cuts],
        &expected,
    );
}

#[test]
fn watch_resumes_after_connection_loss() {
    let expected = ["tells a watch of changes", "goes on with a watch that was cut off"];
    assert_reaches_markers(&[Fault::Crashes], &[], &expected);
}

#[test]
fn rolling_upgrade_raises_feature_level() {
    assert_reaches_markers(&[Fault::Upgrades], &[], &["is upgraded", "raises the feature level"]);
}

#[test]
fn redis_batches_execute_once_across_leader_changes() {
    let expected = [
        "ends a job after its leadership",
        "ends a job when it leads again",
        "answers a batch that is sent again",
        "wakes a client that waits for a list",
    ];
    assert_reaches_markers(
        &[Fault::Executions, Fault::Cuts],
        &[Fault::Crashes, Fault::Stops],
        &expected,
    );
}

#[test]
fn etcd_history_is_readable_across_restarts_and_snapshots() {
    let expected = [
        "answers a call of etcd that is sent again",
        "answers a read at an earlier revision",
        "refuses a read at a compacted revision",
        "tells a poll a previous value",
        "tells a poll that a leased key is gone",
        "installs a snapshot",
    ];
    assert_reaches_markers(
        &[Fault::Etcd, Fault::Crashes],
        &[Fault::Cuts, Fault::Pauses],
        &expected,
    );
}

#[test]
fn redis_batches_execute_once_during_an_upgrade() {
    let expected = ["is upgraded", "answers a batch that is sent again"];
    assert_reaches_markers(&[Fault::Executions, Fault::Upgrades], &[], &expected);
}

#[test]
fn isolated_leader_has_its_log_tail_overwritten() {
    assert_reaches_markers(&[Fault::Interruptions], &[], &["replaces the end of its log"]);
}

#[test]
fn leadership_moves_to_a_preferred_node() {
    assert_reaches_markers(
        &[Fault::Priorities],
        &[Fault::Crashes],
        &["hands leadership to a preferred node"],
    );
}

#[test]
fn shared_dispatcher_follows_leader_probe() {
    let expected =
        ["has several requests in one dispatcher", "tells a waiting dispatcher of another leader"];
    assert_reaches_markers(
        &[Fault::Dispatchers, Fault::Pauses],
        &[Fault::Crashes, Fault::Cuts],
        &expected,
    );
}

#[test]
fn gates_serve_redis_clients_across_leader_changes() {
    let expected = [
        "has a Redis client repeat its pipeline",
        "has a Redis client leave before its reply",
        "gives a job to BLPOP through a gate",
        "passes a message to a subscriber",
        "changes its leader while a client subscribes",
        "keeps a right value in a Redis client's cache",
        "flushes a Redis client's cache",
    ];
    assert_reaches_markers(
        &[Fault::Gates, Fault::Crashes],
        &[Fault::Cuts, Fault::Breaks],
        &expected,
    );
}

#[test]
fn slowly_replaying_leader_transfers_leadership() {
    let expected = ["replays its log slowly", "hands leadership over because of its backlog"];
    assert_reaches_markers(&[Fault::SlowReplays, Fault::Crashes], &[Fault::Stops], &expected);
}

#[test]
fn run_with_gates_and_dispatchers_is_deterministic() {
    let faults = [Fault::Gates, Fault::Dispatchers, Fault::Crashes];
    let duration = Some(Duration::from_secs(4));
    let overrides = ScenarioOverrides {
        faults: Some(faults.to_vec()),
        duration,
        ..ScenarioOverrides::default()
    };
    let scenarios = (0..).map(|seed| Scenario::generate(seed, &overrides));
    for scenario in scenarios.filter(|scenario| scenario.faults.len() == faults.len()).take(2) {
        let first = run(&scenario, false);
        let second = run(&scenario, false);
        assert_eq!(
            (first.trace_hash, first.steps),
            (second.trace_hash, second.steps),
            "{scenario}"
        );
    }
}

#[test]
fn empty_nodes_join_automatically() {
    let expected = ["adds an empty node by itself", "ends with an empty majority"];
    assert_reaches_markers(&[Fault::AutoJoins], &[Fault::Crashes], &expected);
}

fn assert_seeds_reach(fault: Fault, seeds: &[u64], marker: &str) {
    let overrides = ScenarioOverrides { faults: Some(vec![fault]), ..ScenarioOverrides::default() };
    for seed in seeds {
        let scenario = Scenario::generate(*seed, &overrides);
        let report = run(&scenario, false);
        assert!(report.violation.is_none(), "seed {seed}: {scenario}: {:?}", report.violation);
        assert!(report.markers.contains_key(marker), "seed {seed}: {scenario}");
    }
}

#[test]
fn write_window_keeps_up_with_fixed_ones() {
    // Mixed lanes, slow syncs, some slow syncs among fast ones, a custom state machine, a slow
    // transfer, and slow syncs of which the first window holds one write. Then a small write that
    // waits behind larger ones, and one at a gate whose bulk writes need ever more sessions. Then a
    // flood with slow syncs, whose commit groups can't grow, and large writes beside a crowd.
    let seeds = [97, 28, 147, 247, 20, 9036, 40002, 40216, 173, 190];
    assert_seeds_reach(Fault::Flows, &seeds, "keeps up with the best fixed window");
}

#[test]
fn changes_of_permissions_cost_neither_small_writes_nor_throughput() {
    assert_seeds_reach(Fault::Overloads, &[22, 115], "copes with an overloaded disk");
}

#[test]
fn commit_groups_help_clients_without_pipelining_and_hurt_no_others() {
    // Native, custom, Redis and etcd writes. Then a lone client, a WAN, and clients that think.
    assert_seeds_reach(Fault::Groups, &[59, 43, 34, 41], "gains by gathering commit groups");
    assert_seeds_reach(Fault::Groups, &[35, 37, 27], "loses nothing by gathering commit groups");
}

#[test]
fn guards_survive_cancellations_outages_and_restores() {
    let expected = [
        "cancels a call for a guard",
        "has a call for a guard fail",
        "loses a guard in an outage",
        "loses a guard in a restore",
        "passes locks on while a follower is silent",
    ];
    assert_reaches_markers(&[Fault::Guards], &[], &expected);
}
