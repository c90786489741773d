//! Tests of invalid configuration files and their exact error messages.

use super::precedence::{load_errors_with, load_with};
use super::*;

/// Asserts that a file starting with `prefix` has exactly one error, at `column` of the second line
/// (or of the first, if `prefix` has only one).
#[track_caller]
fn assert_single_error(prefix: &str, column: usize, message: &str) {
    let line_number = prefix.lines().count().min(2);
    let line = prefix.lines().nth(line_number - 1).unwrap();
    let location = format!("raft.ini:{line_number}:{column}");
    let expected = format!("{location}: error: {message}\n    {line_number} | {line}");
    assert_eq!(
        load_errors(&three_node_ini(prefix)),
        format!("{expected}\n1 error; nothing was started")
    );
}

/// Asserts that replacing `from` with `to` in the three-node file yields exactly these diagnostics.
#[track_caller]
fn assert_errors_after_replace(from: &str, to: &str, expected: &[&str]) {
    let text = three_node_ini("");
    assert!(text.contains(from), "{from}");
    let errors = load_errors(&text.replacen(from, to, 1));
    let lines: Vec<&str> = errors.lines().filter(|line| line.starts_with("raft.ini")).collect();
    assert_eq!(lines, expected);
}

#[test]
fn all_errors_are_reported_at_once() {
    let text = "\
[Cluster]
ElectionTimeout = soon
HeartBeatIntervall = 50
Name = one
name = two

[Storge]
SegmentSize = 64MiB

[Nodes]
Node1 = A
Node2 = B
Node4 = D
Server = X

[Node.A]
Host = 127.0.0.1
Port = 99999

[Node.B]
Id = 3
Port = 3112 ; the second one
";
    assert_eq!(
        load_errors(text),
        r#"raft.ini:2:19: error: ElectionTimeout = soon: must be a duration of 10ms..1h, such as 150ms, 2s or 5m; a bare number is milliseconds
    2 | ElectionTimeout = soon
raft.ini:3:1: error: unknown key "HeartBeatIntervall" in [Cluster]; did you mean "HeartbeatInterval"?
    3 | HeartBeatIntervall = 50
raft.ini:5:1: error: key "name" appears twice; the first is on line 4
    5 | name = two
raft.ini:7:1: error: unknown section [Storge]; did you mean [Storage]?
    7 | [Storge]
raft.ini:13:1: error: Node4 = D, but there is no section [Node.D]
   13 | Node4 = D
raft.ini:14:1: error: unknown key "Server" in [Nodes]; nodes are Node1, Node2, ...
   14 | Server = X
raft.ini:18:8: error: Port = 99999: must be 1..65535
   18 | Port = 99999
raft.ini:20:1: error: [Node.B] has no Host
   20 | [Node.B]
raft.ini:21:6: error: Id = 3: must be 2, as in Node2 = B
   21 | Id = 3
raft.ini:22:8: error: Port = 3112 ; the second one: must be 1..65535; a comment needs a line of its own
   22 | Port = 3112 ; the second one
10 errors; nothing was started"#
    );
}

#[test]
fn invalid_value_errors_describe_allowed_values() {
    // (line, column of the value, expected message)
    let cases = [
        ("Debug = maybe", 9, "Debug = maybe: must be True or False (or yes, no, on, off, 1, 0)"),
        ("Name =", 7, "Name is empty: must be 1..64 bytes of text"),
        (
            "ElectionTimeout: 1ms",
            18,
            "ElectionTimeout = 1ms: must be a duration of 10ms..1h, such as 150ms, 2s or 5m; a \
             bare number is milliseconds",
        ),
        ("ClusterId = 6f1d2c", 13, "ClusterId = 6f1d2c: must be 32 hexadecimal digits, not all 0"),
        (
            "StorageClass = FileStore",
            16,
            "StorageClass = FileStore: must be FileStorage or InMemoryStorage; did you mean \
             \"FileStorage\"?",
        ),
        (
            "StorageClass = SQLite",
            16,
            "StorageClass = SQLite: must be FileStorage or InMemoryStorage",
        ),
        (
            "RecentBytes = 64M",
            15,
            "RecentBytes = 64M: must be a size of 1MiB..64GiB, such as 64MiB; a bare number is \
             bytes",
        ),
        (
            "DataDirectory = ~/raft",
            17,
            "DataDirectory = ~/raft: \"~\" isn't expanded here; write the whole path",
        ),
        ("NodeCount = few", 13, "NodeCount = few: must be the number of nodes in [Nodes]"),
        ("NodeCount = 5", 13, "NodeCount = 5: must be 3, as [Nodes] lists"),
    ];
    for (line, column, message) in cases {
        assert_single_error(&format!("[Cluster]\n{line}"), column, message);
    }
    assert_single_error(
        "[Storage]\nSegmentSize = 17000000",
        15,
        "SegmentSize = 17000000: must be a size of 16MiB..1GiB, a multiple of 4KiB, such as \
         64MiB; a bare number is bytes",
    );
    assert_single_error("[Snapshot]\nLogRatio = 0", 12, "LogRatio = 0: must be auto or 1..1000");
    assert_single_error(
        "[Client]\nMaxValueSize = 5MiB",
        16,
        "MaxValueSize = 5MiB: must be a size of 1KiB..4MiB, such as 64MiB; a bare number is \
         bytes",
    );
}

/// Runs the startup check for `node`, or for all nodes, and returns the warnings or errors. The
/// directories in `used_dirs` contain data.
fn check_start(text: &str, node: Option<&str>, used_dirs: &[&str]) -> Result<String, String> {
    let has_data = |path: &Path| used_dirs.iter().any(|dir| path == Path::new(dir));
    let result = load(text).and_then(|loaded| loaded.check_start(node, false, has_data));
    Ok(format_warnings(&result.map_err(|errors| errors.to_string())?).join("\n"))
}

#[test]
fn suspicious_path_or_name_is_an_error_unless_data_exists() {
    for (line, fix) in [
        ("DataDirectory = \"/var/lib/raft\"", "remove the quotation marks"),
        ("DataDirectory = '/var/lib/raft'", "remove the quotation marks"),
        ("DataDirectory = \u{201c}/srv/raft\u{201d}", "remove the quotation marks"),
        ("DataDirectory = $HOME/raft", "variables aren't replaced here, so write the value out"),
        ("DataDirectory = /srv/${USER}", "variables aren't replaced here, so write the value out"),
        ("DataDirectory = /srv/my\\ data", "a space needs no backslash"),
        ("DataDirectory = /srv/raft ; the disk", "a comment needs a line of its own"),
        (
            "DataDirectory = /srv/raft\u{200b}",
            "there is an invisible character in it, so type it again",
        ),
        ("Name = \"prod\"", "remove the quotation marks"),
        ("Name = prod # main", "a comment needs a line of its own"),
    ] {
        let text = three_node_ini(&format!("[Cluster]\n{line}"));
        let (key, value) = line.split_once(" = ").unwrap();
        // The value's 1-based column, after the key and " = ".
        let column = key.len() + 4;
        let expected_error = format!(
            "raft.ini:2:{column}: error: {key} = {value}: {fix}\n    2 | {line}\n1 error; \
             nothing was started"
        );
        assert_eq!(check_start(&text, Some("A"), &[]), Err(expected_error.clone()));
        assert_eq!(check_start(&text, None, &[]), Err(expected_error));
        // The value is only a warning once the data is at that path, or the other nodes know the
        // cluster by that name.
        let directory = match key {
            "Name" => "./datasets/raft/1".to_owned(),
            _ => format!("{value}/1"),
        };
        for node in [Some("A"), None] {
            let warning = check_start(&text, node, &[&directory]).unwrap();
            let expected = format!(
                "raft.ini:2:{column}: warning: {key} = {value}: the value is taken literally"
            );
            assert!(warning.starts_with(&expected), "{warning}");
        }
        // A client, which only needs the node addresses, accepts the file as it is.
        assert_eq!(load_warnings(&text), "");
    }
}

#[test]
fn unusual_characters_are_accepted_literally() {
    for line in ["Name = it's #1", "Name = a;b#c", "DataDirectory = /srv/a $ b/disk #2/\\x"] {
        assert_eq!(
            check_start(&three_node_ini(&format!("[Cluster]\n{line}")), None, &[]),
            Ok(String::new())
        );
    }
}

#[test]
fn suspicious_path_does_not_block_other_nodes() {
    let text =
        three_node_ini("").replacen("Port = 3112", "Port = 3112\nDataDirectory = \"/srv/b\"", 1);
    assert!(
        check_start(&text, Some("A"), &[]).unwrap().contains("warning: DataDirectory = \"/srv/b\"")
    );
    assert!(check_start(&text, Some("B"), &["./datasets/raft/1"]).is_err());
    assert!(check_start(&text, Some("B"), &["\"/srv/b\""]).is_ok());
    assert!(check_start(&text, None, &["./datasets/raft/1"]).is_err());
}

#[test]
fn overridden_suspicious_value_is_ignored() {
    let text = three_node_ini("[Cluster]\nDataDirectory = \"/srv/raft\"");
    let variables = [("RAFT_CLUSTER_DATADIRECTORY", "/srv/raft")];
    let loaded = parse("raft.ini", text.as_bytes(), &Overrides::default(), variables).unwrap();
    assert!(loaded.check_start(None, false, |_| false).is_ok());
}

#[test]
fn invalid_value_errors_hint_at_quotes_and_variables() {
    assert_errors_after_replace(
        "Port = 3112",
        "Port = \"3112\"",
        &["raft.ini:11:8: error: Port = \"3112\": must be 1..65535; remove the quotation marks"],
    );
    assert_errors_after_replace(
        "Node3 = C",
        "Node3 = 'C'",
        &[
            "raft.ini:5:9: error: Node3 = 'C': must be 1..64 letters, digits, \"-\", \"_\" or \
             \".\"; remove the quotation marks",
            "raft.ini:12:1: error: [Node.C] isn't listed in [Nodes]; add \"Node3 = C\" there, or \
             remove the section",
        ],
    );
    let host_error = "must be a host name or an IP address, such as 10.0.0.1 or ::1";
    assert_errors_after_replace(
        "Host = 127.0.0.1",
        "Host = ${HOST}",
        &[&format!(
            "raft.ini:7:8: error: Host = ${{HOST}}: {host_error}; variables aren't replaced here, \
             so write the value out"
        )],
    );
}

#[test]
fn conflicting_values_are_errors() {
    assert_single_error(
        "[Cluster]\nElectionTimeout = 100\nHeartbeatInterval = 50",
        19,
        "ElectionTimeout = 100ms with HeartbeatInterval = 50ms: must be at least 3 heartbeats, \
         150ms",
    );
    assert_single_error(
        "[Cluster]\nLeaseReads = yes\nCheckQuorum = no",
        14,
        "LeaseReads = True: needs CheckQuorum = True; without it, a leader that is cut off \
         keeps its lease forever",
    );
    assert_single_error(
        "[Cluster]\nMaxBatchBytes = 60MiB",
        17,
        "SegmentSize = 64MiB with MaxBatchBytes = 60MiB: must be at least 69MiB, one batch plus \
         9MiB",
    );
    assert_single_error(
        "[Cluster]\nMaxUnpersistedBytes = 8MiB\nMaxBatchBytes = 16MiB",
        23,
        "MaxUnpersistedBytes = 8MiB: must be at least MaxBatchBytes = 16MiB",
    );
}

#[test]
fn malformed_gate_addresses_are_errors() {
    assert_single_error(
        "[Gate]\nRedis = localhost:6379",
        9,
        "Redis = localhost:6379: must be an IP address with a port, such as 127.0.0.1:6379 or \
         [::1]:6379, or off",
    );
    assert_single_error(
        "[Gate]\nEtcdUrls = 10.0.0.1:2379",
        12,
        "EtcdUrls = 10.0.0.1:2379: must be comma-separated URLs, such as \
         http://10.0.0.1:2379,http://10.0.0.2:2379",
    );
}

#[test]
fn unknown_names_get_suggestions() {
    assert_single_error(
        "[Cluster]\nHeartBeatIntervall = 5",
        1,
        "unknown key \"HeartBeatIntervall\" in [Cluster]; did you mean \"HeartbeatInterval\"?",
    );
    assert_single_error(
        "[Cluster]\nsegmentsize = 64MiB",
        1,
        "unknown key \"segmentsize\" in [Cluster]; it belongs in [Storage]",
    );
    assert_single_error(
        "[Snapshot]\nColour = red",
        1,
        "unknown key \"Colour\" in [Snapshot]; valid keys are MinLogSize, LogRatio, KeepEntries, \
         MaxLagSize, MaxAge",
    );
    assert_single_error("[cluster]", 1, "unknown section [cluster]; did you mean [Cluster]?");
    assert_single_error(
        "[Logging]",
        1,
        "unknown section [Logging]; valid sections are [Cluster], [Storage], [Snapshot], [Client], \
         [Tls], [Gate], [Nodes] and [Node.X]",
    );
}

#[test]
fn node_sections_must_match_node_list() {
    assert_errors_after_replace(
        "[Node.C]",
        "[Node.c]",
        &[
            "raft.ini:5:1: error: Node3 = C, but there is no section [Node.C]",
            "raft.ini:12:1: error: [Node.c] isn't listed in [Nodes]; did you mean [Node.C]?",
        ],
    );
    assert_errors_after_replace(
        "Node3 = C",
        "Node3 = backup",
        &[
            "raft.ini:5:1: error: Node3 = backup, but there is no section [Node.backup]",
            "raft.ini:12:1: error: [Node.C] isn't listed in [Nodes]; add \"Node4 = C\" there, or \
             remove the section",
        ],
    );
    assert_errors_after_replace(
        "Node3 = C",
        "Node3 = A",
        &[
            "raft.ini:5:1: error: Node3 = A: line 3 has this label already",
            "raft.ini:12:1: error: [Node.C] isn't listed in [Nodes]; add \"Node3 = C\" there, or \
             remove the section",
        ],
    );
    assert_errors_after_replace(
        "Node3 = C",
        "Node3 = a",
        &[
            "raft.ini:5:1: error: Node3 = a: differs only in case or punctuation from A on line 3",
            "raft.ini:12:1: error: [Node.C] isn't listed in [Nodes]; add \"Node3 = C\" there, or \
             remove the section",
        ],
    );
    let text = three_node_ini("").replace("= C", "= 33").replace("Node.C", "Node.33");
    assert!(load_errors(&text).starts_with(
        "raft.ini:5:9: error: Node3 = 33: a label must not be all digits; it would be mistaken \
         for a node id\n"
    ));
    assert_errors_after_replace(
        "Node3 = C",
        "Node0 = C\nNode65536 = D\nNode03 = E\nNode = F\nNode3 = C",
        &[
            "raft.ini:5:1: error: unknown key \"Node0\" in [Nodes]; nodes are Node1, Node2, ...",
            "raft.ini:6:1: error: \"Node65536\" in [Nodes]: the number after Node must be \
             1..65535",
            "raft.ini:7:1: error: unknown key \"Node03\" in [Nodes]; nodes are Node1, Node2, ...",
            "raft.ini:8:1: error: unknown key \"Node\" in [Nodes]; nodes are Node1, Node2, ...",
        ],
    );
}

#[test]
fn inconsistent_node_settings_are_errors() {
    let port_line = "Port = 3112";
    assert_errors_after_replace(
        port_line,
        "Port = 3112\nId = 1",
        &["raft.ini:12:6: error: Id = 1: must be 2, as in Node2 = B"],
    );
    assert_errors_after_replace(
        port_line,
        "Port = 3112\nLabel = A",
        &["raft.ini:12:9: error: Label = A: must be B, as in the section's name"],
    );
    assert_errors_after_replace(
        port_line,
        "Port = 3111",
        &["raft.ini:11:8: error: nodes A and B have the same address, 127.0.0.1:3111"],
    );
    assert_errors_after_replace(
        port_line,
        "Port = 0",
        &["raft.ini:11:8: error: Port = 0: must be 1..65535"],
    );
    assert_errors_after_replace(port_line, "", &["raft.ini:9:1: error: [Node.B] has no Port"]);
    assert_errors_after_replace(
        port_line,
        "Port = 3112\nRole = voyer",
        &["raft.ini:12:8: error: Role = voyer: must be voter or learner; did you mean \"voter\"?"],
    );
    assert_errors_after_replace(
        port_line,
        "Port = 3112\nDataDirectory = ./datasets/raft/1",
        &["raft.ini:12:17: error: nodes A and B on 127.0.0.1 have the same data directory, \
           ./datasets/raft/1"],
    );
    assert_errors_after_replace(
        "Host = 127.0.0.1",
        "Host = 127.0.0.1:3111",
        &["raft.ini:7:8: error: Host = 127.0.0.1:3111: must be a host alone; the port has a key \
           of its own"],
    );
    let learners_only_ini = three_node_ini("").replace("Host", "Role = learner\nHost");
    assert_eq!(
        load_errors(&learners_only_ini),
        "raft.ini: error: there are no voters; at least one node needs Role = voter\n1 error; \
         nothing was started"
    );
}

#[test]
fn zero_or_too_many_nodes_are_errors() {
    assert_eq!(
        load_errors("[Cluster]\n"),
        "raft.ini: error: there are no nodes; [Nodes] must list at least one, for example \"Node1 = \
         A\"\n1 \
         error; nothing was started"
    );
    let mut too_many_nodes = String::from("[Nodes]\n");
    for id in 1..=65 {
        too_many_nodes.push_str(&format!("Node{id} = n{id}\n"));
    }
    for id in 1..=65 {
        too_many_nodes.push_str(&format!("[Node.n{id}]\nHost = h{id}\nPort = 1\n"));
    }
    assert!(
        load_errors(&too_many_nodes)
            .starts_with("raft.ini: error: there are 65 nodes; at most 64 are")
    );
}

#[test]
fn duplicate_and_unlisted_sections_are_still_validated() {
    let text = three_node_ini("") + "[Node.A]\nPort = x\n[Node.Z]\nPort = y\nPrt = 1\n";
    let errors = load_errors(&text);
    for expected in [
        "section [Node.A] appears twice; the first is on line 6",
        "Port = x: must be",
        "[Node.Z] isn't listed in [Nodes]; add \"Node4 = Z\" there",
        "Port = y: must be",
        "unknown key \"Prt\" in [Node.Z]; did you mean \"Port\"?",
    ] {
        assert!(errors.contains(expected), "{expected}\nisn't in\n{errors}");
    }
    assert!(errors.ends_with("\n5 errors; nothing was started"));
}

#[test]
fn untrusted_text_is_escaped_and_truncated() {
    let long_key = "x".repeat(100_000);
    let errors =
        load_errors(&three_node_ini(&format!("[Cluster]\nA\u{1b}[2J = 1\n{long_key} = 1")));
    assert!(!errors.contains('\u{1b}'));
    assert!(
        errors.contains("raft.ini:2:2: error: control character U+001B; a value is plain text")
    );
    assert!(errors.len() < 2_000, "{}", errors.len());
    let errors = load_errors(&"[x\n".repeat(10_000));
    // One error per line, and one for the missing nodes. Only the first 100 are listed.
    assert!(errors.contains("\n... and 9901 more\n10001 errors; nothing was started"), "{errors}");
}

#[test]
fn wrong_encoding_size_or_format_is_detected() {
    let no_flags = Overrides::default();
    let errors_for = |bytes: &[u8]| {
        parse("raft.ini", bytes, &no_flags, EMPTY_ENV).map(|_| ()).unwrap_err().to_string()
    };
    assert!(errors_for(b"\xff\xfe[\0").starts_with("raft.ini: error: is UTF-16; save it as UTF-8"));
    assert!(errors_for(b"[Cluster]\nName = K\xf6ln\n").contains(
        "raft.ini:2:9: error: byte 0xf6 isn't UTF-8; save the file as UTF-8\n    2 | Name = K"
    ));
    assert!(
        errors_for(&vec![b'\n'; (256 << 10) + 1])
            .contains("is longer than 256KiB, the limit for a raft.ini")
    );
    let json_errors = errors_for(b"{\n  \"nodes\": 3,\n  \"x\": 1\n}\n");
    let expected = "raft.ini:1:1: error: this is before the first section, such as [Cluster]";
    assert!(json_errors.contains(expected), "{json_errors}");
    assert!(json_errors.ends_with("2 errors; nothing was started"), "{json_errors}");
}

#[test]
fn http_address_needs_a_separate_port() {
    let errors_for = |http: &str| {
        let text = three_node_ini("");
        load_errors(&text.replacen("Port = 3111\n", &format!("Port = 3111\nHttp = {http}\n"), 1))
    };
    for http in ["127.0.0.1:3111", "0.0.0.0:3111"] {
        let expected = format!("Http = {http}: nodes and clients use this port; give another");
        assert!(errors_for(http).contains(&expected), "{}", errors_for(http));
    }
    assert!(errors_for("127.0.0.1").contains("must be HOST:PORT; the port is missing"));
}

#[test]
fn tls_keys_need_a_mode() {
    let advice = "has no effect without a Mode in [Tls]; set Mode = require to use TLS, or remove \
                  the key";
    assert_single_error("[Tls]\nCertificate = a.pem", 15, &format!("Certificate {advice}"));
    assert_single_error("[Tls]\nDirectory = tls", 13, &format!("Directory {advice}"));
    let (text, no_flags) = (three_node_ini(""), Overrides::default());
    assert!(load_errors_with(&text, &no_flags, &[("RAFT_TLS_CA", "a")]).contains(advice));
    load_with(&text, &no_flags, &[("RAFT_TLS_CA", "a"), ("RAFT_TLS_MODE", "off")]);
}

#[test]
fn errors_quote_no_secret() {
    for lines in [
        "[Gate]\nPassword = sesame",
        "[Gate]\nRedis = redis://:sesame@db",
        "[Gate]\nKey = -----BEGIN PRIVATE KEY-----\nsesame\n-----END PRIVATE KEY-----",
    ] {
        let errors = load_errors(&three_node_ini(lines));
        assert!(!errors.contains("sesame"), "{errors}");
    }
}

#[test]
fn certificate_names_must_cover_all_nodes() {
    let message = "NodeNames has no name for node 3: add one, as 3=DNS:NAME";
    assert_single_error("[Tls]\nNodeNames = 1=CN:a, 2=CN:b\nMode = off", 13, message);
    let message = "UserNames needs NodeNames; for nodes with certificates of `raft-ctl tls`, write \
                   NodeNames = DNS:node-{node}.raft.raft.internal";
    assert_single_error("[Tls]\nUserNames = ann=CN:a\nMode = off", 13, message);
    let loaded =
        load(&three_node_ini("[Tls]\nMode = off\nNodeNames = DNS:{host}\nUserNames = CN:{user}"));
    let warnings = loaded.unwrap().warnings;
    assert!(
        warnings.iter().any(|warning| warning.to_string().contains("CN=admin")),
        "{warnings:?}"
    );
}

#[test]
fn number_that_probably_lacks_its_unit_causes_a_warning() {
    let warnings = |lines| load_warnings(&three_node_ini(lines));
    assert_eq!(
        warnings("[Snapshot]\nMaxAge = 3600"),
        "raft.ini:2:10: warning: MaxAge = 3600 means 3.6 s; write a unit, as in 3600s\n    \
         2 | MaxAge = 3600"
    );
    assert!(warnings("[Client]\nRequestTimeout = 30").contains("means 0.03 s"));
    assert!(
        warnings("[Storage]\nMinFreeSpace = 512").contains("512 bytes; write a unit, as in 512MiB")
    );
    for lines in [
        "[Snapshot]\nMaxAge = 3600ms",
        "[Snapshot]\nMaxAge = 3600000",
        "[Client]\nRequestTimeout = 250",
        "[Cluster]\nElectionTimeout = 300",
        "[Storage]\nMinFreeSpace = 0",
    ] {
        assert_eq!(warnings(lines), "", "{lines}");
    }
    let errors = load_errors(&three_node_ini("[Cluster]\nMaxArchiveAge = 3600"));
    assert!(errors.contains("a bare number is milliseconds"), "{errors}");
}

#[test]
fn max_memory_above_the_host_causes_a_warning_at_startup() {
    let text = |size| three_node_ini(&format!("[Storage]\nMaxMemory = {size}"));
    let warning = check_start(&text("64TiB"), Some("A"), &[]).unwrap();
    let expected = "raft.ini:2:13: warning: MaxMemory = 64TiB: this host or cgroup has only ";
    assert!(warning.starts_with(expected), "{warning}");
    assert_eq!(check_start(&text("64MiB"), Some("A"), &[]).unwrap(), "");
    assert_eq!(load_warnings(&text("64TiB")), "", "a client's host is irrelevant");
}
