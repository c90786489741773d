//! Tests that `raft-ctl import` and `raft-ctl export` preserve all data, even if the leader fails.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::process::{Command, Stdio};

use raft_test_cluster::harness::{Cluster, ClusterSpec, ProcessOutput, run, wait_until};

/// Records in the format that import reads, and their keys and values.
struct Records {
    lines: Vec<String>,
    expected: BTreeMap<String, String>,
}

/// Records like those of a package index: names and stanzas of very different lengths, with all
/// characters that JSON must escape.
fn generate_records(count: usize) -> Records {
    let mut records = Records { lines: Vec::new(), expected: BTreeMap::new() };
    for number in 0..count {
        // Multiplying by a prime shuffles the keys.
        let key = format!("package-{:05}", number * 7919 % count);
        let description = "\u{fc}ber \"quoted\" \\ and\ttabbed \u{1f980}\n ".repeat(number % 40);
        let value = format!("Package: {key}\nSize: {number}\nDescription: {description}");
        let escaped = value
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
            .replace('\t', "\\t")
            .replace('\u{1f980}', "\\ud83e\\udd80");
        records.lines.push(format!("{{\"key\": \"{key}\", \"value\": \"{escaped}\"}}\n"));
        records.expected.insert(key, value);
    }
    records
}

#[test]
fn import_survives_two_leader_kills_and_round_trips() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    let records = generate_records(3000);
    let output_path = cluster.directory().join("import");
    let mut import = cluster.ctl_command("import -");
    let file = File::create(&output_path).expect("failed to create the file");
    import
        .stdin(Stdio::piped())
        .stdout(file.try_clone().expect("failed to clone the descriptor"))
        .stderr(file);
    let mut import = import.spawn().expect("failed to start the process");
    let mut input = import.stdin.take().expect("the stream should be piped");
    for (batch_index, lines) in records.lines.chunks(1000).enumerate() {
        for line in lines {
            input.write_all(line.as_bytes()).expect("failed to write to the import");
        }
        if batch_index < 2 {
            // Kill the leader when part of this batch has arrived and the rest is in flight.
            let min_key_count = batch_index * 1000 + 100;
            let mut client = cluster.client();
            wait_until("records to arrive", || client.scan().len() >= min_key_count);
            let leader = cluster.wait_for_leader();
            cluster.node(leader).kill();
            cluster.start_node(leader);
        }
    }
    drop(input);
    let status = import.wait().expect("failed to wait for the process");
    let output = std::fs::read_to_string(&output_path).expect("failed to read the file");
    assert!(status.success(), "{status}: {output}");
    assert!(cluster.client().scan() == records.expected, "the stored data differs from the import");

    let other_cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let file = other_cluster.directory().join("exported.jsonl");
    std::fs::write(file, cluster.ctl("export")).expect("failed to write the file");
    other_cluster.ctl("import exported.jsonl");
    assert!(
        other_cluster.client().scan() == records.expected,
        "the export differs from the stored data"
    );
}

#[test]
#[ignore = "needs jq"]
fn suggested_commands_convert_consul_and_etcd_exports() {
    const ETCD_EXPORT: &str = r#"[{"key":"YXBwL2Ri","create_revision":2,"mod_revision":2,"version":1,"value":"cG9zdGdyZXM6Ly94"},{"key":"ZW1wdHk=","create_revision":3,"mod_revision":3,"version":1}]"#;
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let file = cluster.directory().join("keys.json");
    for export in [
        "[\n\t{\n\t\t\"key\": \"app/db\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"cG9zdGdyZXM6Ly94\"\n\t},\n\t\
         {\n\t\t\"key\": \"empty\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"\"\n\t}\n]",
        r#"[{"Key":"app/db","Flags":0,"Value":"cG9zdGdyZXM6Ly94"},{"Key":"empty","Flags":0,"Value":null}]"#,
        &format!(r#"{{"header":{{"revision":3}},"kvs":{ETCD_EXPORT},"count":2}}"#),
        ETCD_EXPORT,
        // Consul keys without flags.
        r#"[{"key":"app/db","value":"cG9zdGdyZXM6Ly94"},{"key":"empty"}]"#,
        "[\n{\"key\":\"empty\",\"value\":\"\"},\n{\"key\":\"app/db\",\"value\":\"cG9zdGdyZXM6Ly94\"}\n]",
    ] {
        std::fs::write(&file, export).expect("failed to write the file");
        for attempt in 0.. {
            let ProcessOutput { code, stderr, .. } = cluster.try_ctl("import keys.json");
            if code == 0 {
                break;
            }
            assert!(attempt < 2 && code == 2, "{export}: {stderr}");
            let suggested_command =
                stderr.split('`').nth(1).expect("the error should suggest a command");
            let mut shell = Command::new("sh");
            shell
                .args(["-c", suggested_command])
                .stdin(File::open(&file).expect("failed to open the file"));
            std::fs::write(&file, run(&mut shell).expect_code(0))
                .expect("failed to write the file");
        }
        let expected = [("app/db", "postgres://x"), ("empty", "")];
        let expected = BTreeMap::from(expected.map(|(key, value)| (key.into(), value.into())));
        assert_eq!(cluster.client().scan(), expected, "{export}");
        for key in expected.keys() {
            cluster.retrying_client().delete(key.as_bytes()).expect("the delete should succeed");
        }
    }
}
