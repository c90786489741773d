//! A scan goes through several gates, while leaders and gates are replaced.

use raft_test_cluster::harness::{Cluster, Shape};

use super::{Gate, ask};

/// Writes the keys, and returns them in order.
fn fill(gate: &Gate) -> Vec<String> {
    let keys: Vec<String> = (0..200).map(|number| format!("cache:{number:03}")).collect();
    assert_eq!(ask(&mut gate.connect(), &format!("MSET {} v", keys.join(" v "))), Ok(()));
    keys
}

/// Reads a page as a client that keeps its cursor in a double. Returns whether more follow.
fn next_page(gate: &Gate, cursor: &mut f64, found: &mut Vec<String>) -> bool {
    let page = ask::<(f64, Vec<String>)>(&mut gate.connect(), &format!("SCAN {cursor}"));
    let (next, keys) = page.expect("every gate takes the cursor");
    *cursor = next;
    found.extend(keys);
    next != 0.0
}

#[test]
fn a_scan_continues_at_any_gate_after_an_election_and_a_restart() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    let mut gates = [(); 2].map(|()| Gate::start(&cluster));
    let keys = fill(&gates[0]);
    let mut cursor = 0.0;
    let mut found = Vec::new();
    for page in 0.. {
        if page == 5 {
            let leader = cluster.wait_for_leader();
            cluster.node(leader).shut_down();
            gates = [(); 2].map(|()| Gate::start(&cluster));
        }
        if !next_page(&gates[page % 2], &mut cursor, &mut found) {
            break;
        }
    }
    assert_eq!(found, keys);
}

#[test]
fn a_scan_through_two_gates_advances_although_the_keys_of_its_cursors_are_deleted() {
    let cluster = Cluster::elected(&Shape::STEADY);
    let gates = [(); 2].map(|()| Gate::start(&cluster));
    let mut keys = fill(&gates[0]);
    let mut cursor = 0.0;
    let mut found = Vec::new();
    let mut turns = gates.iter().cycle();
    while next_page(turns.next().unwrap(), &mut cursor, &mut found) {
        let next = keys.iter().position(|key| Some(key) == found.last()).unwrap() + 1;
        assert_eq!(ask(&mut gates[0].connect(), &format!("DEL {}", keys.remove(next))), Ok(1));
    }
    assert_eq!(found, keys);
}

#[test]
fn a_scan_that_renames_its_keys_ends_across_gates_and_an_election() {
    let mut cluster = Cluster::elected(&Shape::STEADY);
    let gates = [(); 2].map(|()| Gate::start(&cluster));
    let keys = fill(&gates[0]);
    let writer = &mut gates[0].connect();
    assert_eq!(ask(writer, "SET zzz v"), Ok(()));
    let mut cursor = 0.0;
    let mut found = Vec::new();
    for page in 0.. {
        assert!(page < 30, "the scan doesn't end");
        if page == 5 {
            let leader = cluster.wait_for_leader();
            cluster.node(leader).shut_down();
        }
        let renamed = found.len();
        if !next_page(&gates[page % 2], &mut cursor, &mut found) {
            break;
        }
        for name in &found[renamed..] {
            assert_eq!(ask(writer, &format!("RENAME {name} v2:{name}")), Ok(()));
        }
    }
    assert_eq!(found[..keys.len()], keys);
    assert_eq!(found.last().unwrap(), "zzz");
}
