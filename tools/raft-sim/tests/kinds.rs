//! Runs worlds with only one kind of fault, and checks that it happens and has its expected
//! effects.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_sim::world::{Choices, Fault, Scenario, run};

/// Runs short worlds with these faults, and with none of the others except `beside`, until each of
/// these markers was reached.
fn reaches(faults: &[Fault], beside: &[Fault], expected: &[&str]) {
    let all = faults.iter().chain(beside).copied().collect();
    let time = Some(Duration::from_secs(8));
    let choices = Choices { faults: Some(all), time, ..Choices::default() };
    let mut reached: BTreeMap<&str, u64> = BTreeMap::new();
    // With three kinds of fault, only one seed in ten draws them all.
    for seed in 0..3000 {
        let scenario = Scenario::draw(seed, &choices);
        if !faults.iter().all(|fault| scenario.has(*fault)) {
            continue;
        }
        let outcome = run(&scenario, false);
        assert!(outcome.finding.is_none(), "seed {seed}: {scenario}: {:?}", outcome.finding);
        for (name, count) in outcome.markers {
            *reached.entry(name).or_default() += count;
        }
        if expected.iter().all(|name| reached.contains_key(name)) {
            return;
        }
    }
    panic!("{faults:?}: not all of {expected:?} were reached: {reached:?}");
}

#[test]
fn node_on_an_older_copy_of_its_directory_catches_up_and_votes_again() {
    let expected = [
        "has an older copy put back",
        "refuses a node that has lost state",
        "votes again after a doubt",
    ];
    reaches(&[Fault::Backups], &[], &expected);
}

#[test]
fn a_copy_that_runs_beside_the_original_is_told_and_stops() {
    let expected =
        ["has a copy that runs as well", "refuses a clone", "stops as a copy that was told"];
    reaches(&[Fault::Clones], &[Fault::Crashes], &expected);
}

#[test]
fn a_write_astray_is_refused_at_the_next_start_or_by_the_others() {
    let expected =
        ["Misdirected", "refuses to start on a rotten disk", "begins without its last write"];
    reaches(&[Fault::Misdirects], &[Fault::Crashes], &expected);
}

#[test]
fn a_node_does_not_start_without_a_file_of_its_log() {
    reaches(&[Fault::LostFiles], &[], &["has lost a file", "refuses to start without a file"]);
}

#[test]
fn members_whose_directory_is_lost_are_replaced_where_members_change() {
    let expected = ["has a member wiped where members change", "refuses a wiped node"];
    reaches(&[Fault::Changes, Fault::Wipes], &[Fault::Crashes], &expected);
}

#[test]
fn a_copy_of_a_member_is_told_where_members_change() {
    let expected = ["has a copy that runs as well", "stops as a copy that was told"];
    reaches(&[Fault::Changes, Fault::Wipes, Fault::Clones], &[Fault::Crashes], &expected);
}

#[test]
fn a_member_with_a_rotten_disk_comes_in_anew_where_members_change() {
    let expected = ["refuses to start on a rotten disk", "comes back empty"];
    reaches(&[Fault::Changes, Fault::Wipes, Fault::Rot], &[Fault::Crashes], &expected);
}

#[test]
fn nodes_that_move_are_found_again() {
    let expected = ["comes back at another address", "has two that exchange their addresses"];
    reaches(&[Fault::Moves], &[], &expected);
}

#[test]
fn of_two_bootstraps_one_is_given_up() {
    reaches(&[Fault::Bootstraps, Fault::Cuts], &[], &["gives its founding up for another"]);
}

#[test]
fn a_node_that_is_away_while_much_is_written_gets_a_snapshot() {
    let expected = ["installs a snapshot", "begins with a snapshot"];
    reaches(&[Fault::Crashes, Fault::Pauses], &[Fault::PowerCuts, Fault::Cuts], &expected);
}

#[test]
fn a_watch_continues_after_its_connection_broke() {
    let expected = ["tells a watch of changes", "goes on with a watch that was cut off"];
    reaches(&[Fault::Crashes], &[], &expected);
}

#[test]
fn nodes_of_an_earlier_version_are_upgraded_one_by_one() {
    reaches(&[Fault::Upgrades], &[], &["is upgraded", "raises the feature level"]);
}

#[test]
fn batches_are_executed_once_while_leaders_change() {
    let expected = [
        "ends a job after its leadership",
        "ends a job when it leads again",
        "answers a batch that is sent again",
        "wakes a client that waits for a list",
    ];
    reaches(&[Fault::Executions, Fault::Cuts], &[Fault::Crashes, Fault::Stops], &expected);
}

#[test]
fn earlier_revisions_are_read_and_polled_while_nodes_restart_and_install_snapshots() {
    let expected = [
        "answers a call of etcd that is sent again",
        "answers a read at an earlier revision",
        "refuses a read at a compacted revision",
        "tells a poll a previous value",
        "tells a poll that a leased key is gone",
        "installs a snapshot",
    ];
    reaches(&[Fault::Etcd, Fault::Crashes], &[Fault::Cuts, Fault::Pauses], &expected);
}

#[test]
fn batches_are_refused_until_all_nodes_are_upgraded() {
    let expected =
        ["refuses a batch below its feature level", "answers a batch that is sent again"];
    reaches(&[Fault::Executions, Fault::Upgrades], &[], &expected);
}

#[test]
fn a_leader_that_nobody_hears_has_its_latest_entries_replaced() {
    reaches(&[Fault::Interruptions], &[], &["replaces the end of its log"]);
}

#[test]
fn leadership_moves_to_a_preferred_node() {
    reaches(&[Fault::Priorities], &[Fault::Crashes], &["hands leadership to a preferred node"]);
}

#[test]
fn clients_that_share_a_dispatcher_follow_its_lookout() {
    let expected =
        ["has several requests in one dispatcher", "tells a waiting dispatcher of another leader"];
    reaches(&[Fault::Dispatchers, Fault::Pauses], &[Fault::Crashes, Fault::Cuts], &expected);
}

#[test]
fn gates_serve_clients_that_retry_wait_subscribe_and_leave_while_leaders_change() {
    let expected = [
        "has a Redis client repeat its pipeline",
        "has a Redis client leave before its reply",
        "gives a job to BLPOP through a gate",
        "passes a message to a subscriber",
        "changes its leader while a client subscribes",
        "keeps a right value in a Redis client's cache",
        "flushes a Redis client's cache",
    ];
    reaches(&[Fault::Gates, Fault::Crashes], &[Fault::Cuts, Fault::Breaks], &expected);
}

#[test]
fn leadership_passes_by_nodes_that_replay_slowly() {
    let expected = ["replays its log slowly", "hands leadership over because of its backlog"];
    reaches(&[Fault::SlowReplays, Fault::Crashes], &[Fault::Stops], &expected);
}

#[test]
fn a_world_with_gates_and_dispatchers_is_the_same_each_time() {
    let faults = [Fault::Gates, Fault::Dispatchers, Fault::Crashes];
    let time = Some(Duration::from_secs(4));
    let choices = Choices { faults: Some(faults.to_vec()), time, ..Choices::default() };
    let scenarios = (0..).map(|seed| Scenario::draw(seed, &choices));
    for scenario in scenarios.filter(|scenario| scenario.faults.len() == faults.len()).take(2) {
        let first = run(&scenario, false);
        let second = run(&scenario, false);
        assert_eq!((first.hash, first.steps), (second.hash, second.steps), "{scenario}");
    }
}

#[test]
fn empty_nodes_join_by_themselves() {
    let expected = ["adds an empty node by itself", "ends with an empty majority"];
    reaches(&[Fault::AutoJoins], &[Fault::Crashes], &expected);
}
