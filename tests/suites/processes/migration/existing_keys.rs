//! Tests that `raft-ctl import` changes only the keys that it may change.

use std::io::Write;
use std::process::{Child, Stdio};

use raft_test_cluster::harness::{Cluster, assert_contains, wait_until};

use super::{remaining_ttl_secs, write_file};
use crate::ctl::collections::{self, ALL_TYPES_EXPORT, list_export};
use crate::ctl::export::put_in_session;

/// The two ways to import JSON lines: as they arrive, and after validation.
const MODES: [&str; 2] = ["import", "import --from"];

fn in_an_hour_ms() -> u128 {
    std::time::UNIX_EPOCH.elapsed().expect("the clock should be after 1970").as_millis() + 3_600_000
}

/// Starts an import from a pipe, and waits until it has written the first line of a collection.
fn import_first_line(cluster: &Cluster, lines: &str) -> Child {
    let mut command = cluster.ctl_command("import -");
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut import = command.spawn().expect("failed to start the process");
    send(&mut import, lines.split_inclusive('\n').take(1));
    wait_until("the first line", || cluster.ctl("scan").contains("1,000 elements"));
    import
}

fn send<'a>(import: &mut Child, lines: impl Iterator<Item = &'a str>) {
    let input = import.stdin.as_mut().expect("the stream should be piped");
    input.write_all(lines.collect::<String>().as_bytes()).expect("failed to write to the import");
}

#[test]
fn differing_keys_are_counted_and_change_only_with_overwrite() {
    let cluster = collections::start_single_node();
    let existing = r#"{"key":"balance","value":"99"}
{"key":"deleted","value":"1"}
{"key":"equal","value":"1"}
{"key":"hash","type":"hash","elements":[["a","1"]]}
{"key":"permanent","value":"1"}
{"key":"renewed","value":"1"}
{"key":"set","type":"set","elements":["a"]}
"#;
    // The existing list is the beginning of the imported one, but isn't the import's.
    let existing = list_export("list", 1, 0) + existing;
    let imported = format!(
        r#"{}{{"key":"balance","value":"10"}}
{{"key":"deleted","type":"list","elements":[]}}
{{"key":"equal","value":"1"}}
{{"key":"hash","type":"hash","elements":[["a","2"]]}}
{{"key":"new","value":"1"}}
{{"key":"permanent","value":"1","expires_at_ms":{}}}
{{"key":"renewed","value":"1","expires_at_ms":1}}
{{"key":"set","value":""}}"#,
        list_export("list", 3, 0),
        in_an_hour_ms()
    );
    write_file(&cluster, "imported", &imported);
    for import in MODES {
        collections::overwrite(&cluster, &existing).expect_code(0);
        let before = cluster.ctl("export --ttl");
        for (option, outcome) in [(" --dry-run", "would be left"), ("", "were left")] {
            let output = cluster.try_ctl(&format!("{import} imported{option}"));
            assert_contains(&output.stderr, &["7 keys differ", outcome, "--overwrite"]);
            output.expect_code(1);
            assert_eq!(cluster.try_ctl("get new").code == 0, option.is_empty());
            cluster.ctl("del new");
            assert_eq!(cluster.ctl("export --ttl"), before);
        }
        cluster.ctl(&format!("{import} imported --overwrite"));
        cluster.ctl("import imported --compare");
        assert_eq!(cluster.try_ctl("get renewed").code, 1);
        cluster.ctl("del new");
    }
}

#[test]
fn repeated_import_writes_nothing_and_later_lines_win() {
    let cluster = collections::start_single_node();
    let superseded = r#"{"key":"a","value":"1"}
{"key":"string","type":"set","elements":["a"]}
{"key":"string","value":"old","expires_at_ms":4102444800000}
{"key":"list","value":"old"}
{"key":"gone","value":"old"}
{"key":"gone","type":"set","elements":[]}
"#;
    let last = list_export("a", 3, 0) + ALL_TYPES_EXPORT;
    write_file(&cluster, "keys", &(list_export("zset", 2, 0) + superseded + &last));
    cluster.ctl("import keys");
    assert_eq!(collections::export(&cluster), last);
    let with_versions = cluster.ctl("export");
    for import in MODES {
        cluster.ctl(&format!("{import} keys --dry-run"));
        assert_contains(
            &cluster.ctl(&format!("{import} keys")),
            &["the cluster had 9 keys already"],
        );
        assert_eq!(cluster.ctl("export"), with_versions);
    }
}

#[test]
fn keys_written_during_the_import_are_kept() {
    let cluster = collections::start_single_node();
    let lines = list_export("list", 3, 0) + "{\"key\":\"string\",\"value\":\"old\"}\n";
    let mut import = import_first_line(&cluster, &lines);
    cluster.ctl("put list new");
    cluster.ctl("put string new");
    send(&mut import, lines.split_inclusive('\n').skip(1));
    let output = import.wait_with_output().unwrap();
    assert_contains(&String::from_utf8_lossy(&output.stderr), &["2 keys differ"]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(cluster.ctl("scan"), "\"list\" = \"new\"\n\"string\" = \"new\"\n");
}

#[test]
fn repeating_a_killed_import_finishes_its_collection_and_ttl() {
    let cluster = collections::start_single_node();
    let list = list_export("list", 3, 0);
    let lines =
        list.replace("\"more\"", &format!("\"expires_at_ms\":{},\"more\"", in_an_hour_ms()));
    let mut import = import_first_line(&cluster, &lines);
    import.kill().unwrap();
    import.wait().unwrap();
    assert_eq!(cluster.try_ctl("get list").code, 1);
    assert_eq!(cluster.ctl("export --no-ttl"), "", "the temporary key is omitted");
    collections::import(&cluster, &lines).expect_code(0);
    assert_eq!(cluster.ctl("scan"), "\"list\" = (list, 3,000 elements)\n");
    assert!((2000..=3660).contains(&remaining_ttl_secs(&cluster, "list")));
    cluster.ctl("import lines --compare");
}

#[test]
fn collection_is_not_written_if_its_first_elements_were_deleted() {
    let cluster = collections::start_single_node();
    let lines = list_export("list", 3, 0);
    let mut import = import_first_line(&cluster, &lines);
    cluster.ctl("del --prefix list --yes");
    send(&mut import, lines.split_inclusive('\n').skip(1));
    let output = import.wait_with_output().unwrap();
    assert_contains(&String::from_utf8_lossy(&output.stderr), &["line 2: the temporary key"]);
    assert_eq!((output.status.code(), &*cluster.ctl("scan")), (Some(2), ""));
}

#[test]
fn replace_deletes_only_the_range_that_it_is_told() {
    let cluster = collections::start_single_node();
    cluster.ctl("put order:1 1");
    cluster.ctl("put user:stale 1");
    write_file(&cluster, "users", r#"{"key":"user:1","value":"ann"}"#);
    for range in ["", " --prefix=", " --dry-run", " --prefix order:"] {
        let output = cluster.try_ctl(&format!("import users --replace{range}"));
        assert!(output.code == 2 && output.stderr.contains("prefix"), "{output:?}");
    }
    write_file(&cluster, "consul", r#"[{"key":"user:1","flags":0,"value":"YQ=="}]"#);
    for source in ["consul --prefix order:", "--from redis://127.0.0.1:1/3 --all"] {
        assert_eq!(cluster.try_ctl(&format!("import {source} --replace")).code, 2, "{source}");
    }
    cluster.ctl("import users --replace --prefix user:");
    assert_eq!(cluster.ctl("scan"), "\"order:1\" = \"1\"\n\"user:1\" = \"ann\"\n");
    cluster.ctl("import users --replace --all");
    assert_eq!(cluster.ctl("scan"), "\"user:1\" = \"ann\"\n");
}

#[test]
fn keys_of_leases_and_sessions_neither_become_permanent_nor_differ_from_their_export() {
    let cluster = collections::start_single_node();
    write_file(&cluster, "keys", r#"{"key":"a","value":"b","etcd_lease":"2a"}"#);
    assert_contains(&cluster.try_ctl("import keys").stderr, &["1 key whose lease has ended"]);
    assert_eq!(cluster.ctl("scan"), "");

    put_in_session(&cluster, b"worker", "service");
    write_file(&cluster, "keys", &cluster.ctl("export"));
    cluster.ctl("import keys --compare");
}

#[test]
fn ttl_in_an_unknown_field_fails() {
    let cluster = collections::start_single_node();
    let lines = r#"{"key":"a","value":"b","ttl":600}
{"key":"b","type":"set","elements":["a"],"expiresAt":1}
{"key":"c","value":"d","comment":"ignored"}"#;
    write_file(&cluster, "keys", lines);
    for (import, code) in MODES.into_iter().zip([2, 6]) {
        let output = cluster.try_ctl(&format!("{import} keys"));
        assert_contains(&output.stderr, &["line 1: the field \"ttl\"", "line 2", "expires_at_ms"]);
        assert_eq!((output.code, &*cluster.ctl("scan")), (code, "\"c\" = \"d\"\n"));
    }
}
