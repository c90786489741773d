//! The filters of `raft-ctl log` keep what was asked for, and say why they find nothing.

use raft_state::kv::{Action, Operation, TransactionBuilder};
use raft_test_cluster::harness::{Cluster, Shape, assert_contains, run};

use crate::gate::{Gate, ask};

fn transact(cluster: &Cluster, actions: &[Action<'_>]) {
    let mut builder = TransactionBuilder::default();
    for action in actions {
        builder.then_do(action);
    }
    let transaction = builder.transaction().expect("it is valid");
    cluster.patient_client().transact(&transaction).expect("the cluster serves");
}

#[test]
fn type_and_key_must_match_the_same_write() {
    let cluster = Cluster::elected(&Shape::LONE);
    let put = Action::Change(Operation::Put { key: b"kept", value: b"1" });
    let delete = Action::Change(Operation::Delete { key: b"gone" });
    transact(&cluster, &[put, delete]);
    let gate = Gate::start_with(&cluster, &["--allow-flush"]);
    let mut redis = gate.connect();
    for command in ["SET single 1", "MULTI", "DEL single", "FLUSHALL", "SET later 1", "EXEC"] {
        let _: () = ask(&mut redis, command).unwrap();
    }

    for (filter, entries) in [
        ("--type put --key gone", 0),
        ("--type del --key gone", 1),
        ("--type txn --key gone", 1),
        ("--type del --key kept", 1),
        ("--type flush --key kept", 1),
        ("--type flush --key single", 0),
        ("--type del,flush --prefix late", 0),
        ("--type put --prefix late", 1),
    ] {
        let listed = cluster.ctl(&format!("-n 1 log dump --json {filter}"));
        assert_eq!(listed.lines().count(), entries, "{filter}: {listed}");
    }
    assert!(!cluster.ctl("-n 1 log stat --type del").contains("later"));
    assert_contains(&cluster.ctl("-n 1 log dump --key single"), &["del \"single\""]);
}

#[test]
fn statistics_warn_of_missing_users_and_dates_as_a_dump_does() {
    let cluster = Cluster::elected(&Shape { cluster: "MaxFeatureLevel = 10", ..Shape::LONE });
    cluster.ctl("put key value");
    for command in ["dump", "stat", "stat --json"] {
        let ran = cluster.try_ctl(&format!("-n 1 log {command} --user ann --since 1h"));
        assert_contains(&ran.errors, &["no entry names a user", "some entries have no date"]);
    }
}

#[test]
fn unix_seconds_in_place_of_an_index_get_a_hint() {
    let cluster = Cluster::elected(&Shape::LONE);
    for command in ["dump --from", "dump --to", "stat --from"] {
        let ran = cluster.try_ctl(&format!("-n 1 log {command} 1798576012"));
        assert_contains(&ran.errors, &["beyond the end", "2026-12-29T20:26:52", "@1798576012"]);
        ran.expect(0);
    }
}

#[test]
fn every_option_for_a_moment_takes_what_other_programs_print() {
    let cluster = Cluster::elected(&Shape::LONE);
    cluster.ctl("put needle value");
    for (command, found) in [
        ("-n 1 log dump --from", "needle"),
        ("-n 1 log tail --since", "needle"),
        ("events --json --since", "leader"),
    ] {
        let output = |time: &str| run(cluster.ctl_command(command).arg(time)).expect(0);
        assert_contains(&output("2020-12-29 20:26:52 UTC"), &[found]);
        assert!(!output("@4102444800").contains(found), "{command}");
    }
    cluster.ctl("explain --since @1600000000");
}
