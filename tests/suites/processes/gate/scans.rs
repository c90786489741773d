//! Tests that a `SCAN` continues across several gates while leaders and gates are replaced.

use raft_test_cluster::harness::{Cluster, ClusterSpec};

use super::{Gate, redis_query};

/// Writes 200 keys, and returns them in order.
fn write_keys(gate: &Gate) -> Vec<String> {
    let keys: Vec<String> = (0..200).map(|number| format!("cache:{number:03}")).collect();
    assert_eq!(redis_query(&mut gate.connect(), &format!("MSET {} v", keys.join(" v "))), Ok(()));
    keys
}

/// Reads one page, like a client that stores its cursor as a double. Returns whether more pages
/// follow.
fn scan_next_page(gate: &Gate, cursor: &mut f64, scanned_keys: &mut Vec<String>) -> bool {
    let page = redis_query::<(f64, Vec<String>)>(&mut gate.connect(), &format!("SCAN {cursor}"));
    let (next_cursor, keys) = page.expect("every gate should accept the cursor");
    *cursor = next_cursor;
    scanned_keys.extend(keys);
    next_cursor != 0.0
}

#[test]
fn scan_continues_at_any_gate_after_election_and_restart() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let mut gates = [(); 2].map(|()| Gate::start(&cluster));
    let keys = write_keys(&gates[0]);
    let mut cursor = 0.0;
    let mut scanned_keys = Vec::new();
    for page in 0.. {
        if page == 5 {
            let leader = cluster.wait_for_leader();
            cluster.node(leader).shut_down();
            gates = [(); 2].map(|()| Gate::start(&cluster));
        }
        if !scan_next_page(&gates[page % 2], &mut cursor, &mut scanned_keys) {
            break;
        }
    }
    assert_eq!(scanned_keys, keys);
}

#[test]
fn scan_across_two_gates_advances_when_cursor_keys_are_deleted() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let gates = [(); 2].map(|()| Gate::start(&cluster));
    let mut keys = write_keys(&gates[0]);
    let mut cursor = 0.0;
    let mut scanned_keys = Vec::new();
    let mut round_robin = gates.iter().cycle();
    while scan_next_page(round_robin.next().unwrap(), &mut cursor, &mut scanned_keys) {
        let next_position =
            keys.iter().position(|key| Some(key) == scanned_keys.last()).unwrap() + 1;
        assert_eq!(
            redis_query(&mut gates[0].connect(), &format!("DEL {}", keys.remove(next_position))),
            Ok(1)
        );
    }
    assert_eq!(scanned_keys, keys);
}

#[test]
fn scan_that_renames_keys_terminates_across_gates_and_election() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::STABLE_LEADER);
    let gates = [(); 2].map(|()| Gate::start(&cluster));
    let keys = write_keys(&gates[0]);
    let writer = &mut gates[0].connect();
    assert_eq!(redis_query(writer, "SET zzz v"), Ok(()));
    let mut cursor = 0.0;
    let mut scanned_keys = Vec::new();
    for page in 0.. {
        assert!(page < 30, "the scan doesn't terminate");
        if page == 5 {
            let leader = cluster.wait_for_leader();
            cluster.node(leader).shut_down();
        }
        let renamed_count = scanned_keys.len();
        if !scan_next_page(&gates[page % 2], &mut cursor, &mut scanned_keys) {
            break;
        }
        for name in &scanned_keys[renamed_count..] {
            assert_eq!(redis_query(writer, &format!("RENAME {name} v2:{name}")), Ok(()));
        }
    }
    assert_eq!(scanned_keys[..keys.len()], keys);
    assert_eq!(scanned_keys.last().unwrap(), "zzz");
}
