//! Tests of `raft-ctl` with Redis collections: hashes, lists, sets, sorted sets and streams.
//!
//! An export splits a large collection over several JSON lines, linked by `offset` and `more`.

use std::fs;

use raft_commands::redis::{Batch, Call, Database};
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, ProcessOutput, assert_contains, number_after, wait_until,
};

/// A key of each type as `export` prints it, without version and index. The stream has a pending entry that
/// was deleted, and a consumer that was never active.
pub(crate) const ALL_TYPES_EXPORT: &str = concat!(
    r#"{"key":"empty","value":""}
{"key":"hash","type":"hash","length":1,"elements":[["name",{"b64":"/w=="}]],"offset":0,"more":false}
{"key":"list","type":"list","length":3,"elements":["b","","\u001b[2J"],"offset":0,"more":false}
{"key":"set","type":"set","length":1,"elements":["ann"],"offset":0,"more":false}
{"key":"stream","type":"stream","length":1,"elements":[["group","g","7-0","2"],["group","new","0-0","-1"],"#,
    r#"["pending","g","5-1","ann","1700000000100","3"],["pending","g","7-0","ann","1700000000200","1"],"#,
    r#"["consumer","g","ann","1700000000300","1700000000200"],["consumer","g","ben","1700000000400","-1"],"#,
    r#"["entry","7-0","job","mail"],["end","9-0","3","9-0"]],"offset":0,"more":false}
{"key":"string","value":"text"}
{"key":"zset","type":"zset","length":3,"elements":[["c","-inf"],["a","0.1"],["b","1e+20"]],"offset":0,"more":false}
{"key":{"b64":"/zMvcQ=="},"type":"list","length":1,"elements":["in database 3"],"offset":0,"more":false}
"#
);

/// Starts a single node and waits until its feature level supports collections.
pub(crate) fn start_single_node() -> Cluster {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    wait_until("the feature level", || cluster.wait_for_status(1).feature_level == FEATURE_LEVEL);
    cluster
}

pub(crate) fn import(cluster: &Cluster, lines: &str) -> ProcessOutput {
    fs::write(cluster.directory().join("lines"), lines).expect("failed to write the file");
    cluster.try_ctl("import lines")
}

pub(crate) fn overwrite(cluster: &Cluster, lines: &str) -> ProcessOutput {
    fs::write(cluster.directory().join("lines"), lines).expect("failed to write the file");
    cluster.try_ctl("import lines --overwrite")
}

/// Removes the version and the index from each exported line.
fn strip_versions(lines: &str) -> String {
    let strip =
        |line: &str| line.rsplit_once(",\"version\":").map(|parts| format!("{}}}\n", parts.0));
    lines.lines().map(|line| strip(line).unwrap_or_else(|| format!("{line}\n"))).collect()
}

pub(crate) fn export(cluster: &Cluster) -> String {
    strip_versions(&cluster.ctl("export --no-ttl --timeout 50s"))
}

/// Returns the export lines of a list of `thousands * 1000` numbers, each padded to `width` digits.
pub(crate) fn list_export(key: &str, thousands: usize, width: usize) -> String {
    let format_line = |line| {
        let (length, offset, more) = (thousands * 1000, line * 1000, line + 1 < thousands);
        let elements: Vec<_> =
            (offset..offset + 1000).map(|number| format!("{number:0width$}")).collect();
        let elements = elements.join("\",\"");
        format!(
            "{{\"key\":\"{key}\",\"type\":\"list\",\"length\":{length},\"elements\":[\"{elements}\"],\
             \"offset\":{offset},\"more\":{more}}}\n"
        )
    };
    (0..thousands).map(format_line).collect()
}

#[test]
fn all_types_round_trip_through_repeated_imports() {
    let cluster = start_single_node();
    cluster.ctl("put list replaced");
    let lines = list_export("a", 30, 0) + ALL_TYPES_EXPORT;
    for import in [overwrite, overwrite, import] {
        import(&cluster, &lines).expect_code(0);
        assert_eq!(export(&cluster), lines);
    }
    let reversed = strip_versions(&cluster.ctl("export --reverse"));
    assert!(reversed.ends_with(&list_export("a", 30, 0)) && reversed.len() == lines.len());
}

#[test]
fn commands_that_print_keys_include_their_types() {
    let cluster = start_single_node();
    import(&cluster, &(list_export("a", 2, 20) + ALL_TYPES_EXPORT)).expect_code(0);
    assert_eq!(cluster.ctl("get list"), "(list, 3 elements)\n\"b\"\n\"\"\n\"\\u{1b}[2J\"\n");
    assert_eq!(cluster.ctl("get stream"), "(stream, 1 entry)\n\"7-0\" \"job\" \"mail\"\n");
    assert_eq!(cluster.ctl("get empty hash"), "\"empty\" = \"\"\n\"hash\" = (hash, 1 field)\n");
    assert!(
        cluster.ctl("get a").ends_with("999\"\n... 1,000 more; `raft-ctl export` prints all\n")
    );
    let set_json = r#""value":null,"type":"set","length":1,"elements":["ann"],"version":1,"#;
    assert_contains(&cluster.ctl("get set --json"), &[set_json]);
    assert_eq!(cluster.try_ctl("get set --raw").expect_code(2), "");

    let expected_scan = "\"set\" = (set, 1 member)\n\"stream\" = (stream, 1 entry)\n";
    assert_eq!(cluster.ctl("scan s --limit 2"), expected_scan);
    let zset_json = r#"{"key":"zset","type":"zset","length":3,"version":1,"#;
    assert_contains(
        &cluster.ctl("scan --from string --limit 2 --json"),
        &[zset_json, "\"keys\":2,"],
    );
    let used_bytes = number_after(&cluster.ctl("du a --json"), "\"bytes\":");
    assert!((40_000..80_000).contains(&used_bytes), "{used_bytes}");

    let data_dir = cluster.data_directory(1).display().to_string();
    let log = cluster.ctl(&format!("log dump {data_dir}"));
    assert_contains(&log, &["exec  list put list b at 0; ", "list \"\\u{1b}[2J\" at 2"]);
    let log = cluster.ctl(&format!("log dump {data_dir} --json"));
    let line = log
        .lines()
        .find(|line| line.contains("\"key\":\"list\""))
        .expect("the log should have the line");
    assert_contains(line, &["\"type\":\"exec\"", "\"type\":\"set_field\"", "\"replies\":[[0,3]]"]);
    let index = number_after(line, "\"index\":");
    let entry = cluster.ctl(&format!("log show {data_dir} {index}"));
    assert!(entry.contains("\\u{1b}[2J") && !entry.contains('\x1b'), "{entry}");
    assert_contains(&cluster.ctl(&format!("log stat {data_dir}")), &["exec"]);

    // The import has closed its sessions, so `outcome` needs a new one to inspect.
    let mut pipeline = cluster.pipeline("job");
    let args = ["LRANGE", "list", "0", "0"].map(Into::into).to_vec();
    let calls = vec![Call::single(Database::default(), args)];
    pipeline.execute(&Batch { calls, ..Batch::default() }.encode());
    pipeline.receive_encoded().expect("the node should respond");
    let outcome = cluster.ctl("outcome --client-id job --seq 1 --json");
    assert_contains(&outcome, &[r#""answer":{"replies":[["b"]]}"#, r#""state":"done""#]);

    cluster.ctl("snapshot save --trigger saved --timeout 50s");
    assert_contains(&cluster.ctl("snapshot verify saved --json"), &["\"ok\"", "\"keys\":9,"]);
}

#[test]
fn import_rejects_incomplete_or_malformed_collections() {
    let cluster = start_single_node();
    let exported = list_export("a", 3, 0);
    let [first, second, third] = [0, 1, 2]
        .map(|index| exported.lines().nth(index).expect("the export should have three lines"));
    for (lines, reason) in [
        (&[second][..], "line 1: it continues a collection, but not the one on the previous line"),
        (&[first, third], "line 2: it continues"),
        (&[first, second], "line 1: the list \"a\" is incomplete"),
        (&[first, r#"{"key":"b","value":""}"#], "line 1: the list \"a\" is incomplete"),
        (&[r#"{"key":"a","type":"list","length":3}"#], "missing field `elements`"),
        (&[r#"{"key":"a","type":"tree","elements":[]}"#], "\"type\" must be"),
        (&[r#"{"key":{"b64":"/w=="},"type":"set","elements":["a"]}"#], "the byte 0xff"),
        (&[r#"{"key":"a","type":"hash","elements":[["a","b"],["c"]]}"#], "element 2: expected"),
        (&[r#"{"key":"a","type":"zset","elements":[["1","NX"]]}"#], "its score"),
        (
            &[r#"{"key":"a","type":"stream","elements":[["entry","x","a","b"]]}"#],
            "Invalid stream ID",
        ),
    ] {
        let output = import(&cluster, &lines.join("\n"));
        assert!(output.code == 2 && output.stderr.contains(reason), "{reason}: {output:?}");
    }
    import(&cluster, r#"{"key":"a","type":"list","elements":[]}"#).expect_code(0);
    assert_eq!(cluster.ctl("scan"), "\"b\" = \"\"\n");
}
