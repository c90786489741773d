//! Files that are wrong, with the exact words for each.

use super::*;

/// A file that begins with `head` has one mistake, in this column of its second line, or of the
/// first if that is all of `head`.
#[track_caller]
fn one(head: &str, column: usize, message: &str) {
    let number = head.lines().count().min(2);
    let line = head.lines().nth(number - 1).unwrap();
    let place = format!("raft.ini:{number}:{column}");
    let expected = format!("{place}: error: {message}\n    {number} | {line}");
    assert_eq!(mistakes(&three_nodes(head)), format!("{expected}\n1 error; nothing was started"));
}

/// Replacing `from` by `to` in a file of three nodes gives exactly these findings.
#[track_caller]
fn replaced(from: &str, to: &str, expected: &[&str]) {
    let text = three_nodes("");
    assert!(text.contains(from), "{from}");
    let found = mistakes(&text.replacen(from, to, 1));
    let lines: Vec<&str> = found.lines().filter(|line| line.starts_with("raft.ini")).collect();
    assert_eq!(lines, expected);
}

#[test]
fn all_mistakes_of_a_file_are_told_in_one_run() {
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
        mistakes(text),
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
fn values_say_what_is_allowed() {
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
        one(&format!("[Cluster]\n{line}"), column, message);
    }
    one(
        "[Storage]\nSegmentSize = 17000000",
        15,
        "SegmentSize = 17000000: must be a size of 16MiB..1GiB, a multiple of 4KiB, such as \
         64MiB; a bare number is bytes",
    );
    one("[Snapshot]\nLogRatio = 0", 12, "LogRatio = 0: must be auto or 1..1000");
    one(
        "[Client]\nMaxValueSize = 5MiB",
        16,
        "MaxValueSize = 5MiB: must be a size of 1KiB..4MiB, such as 64MiB; a bare number is \
         bytes",
    );
}

/// What becomes of a file when node A is started, or all nodes are; of the node's directories,
/// those in `used` hold data.
fn start(text: &str, node: Option<&str>, used: &[&str]) -> Result<String, String> {
    let holds_data = |path: &Path| used.iter().any(|used| path == Path::new(used));
    let started = load(text).and_then(|loaded| loaded.check_start(node, false, holds_data));
    Ok(warnings_of(&started.map_err(|mistakes| mistakes.to_string())?).join("\n"))
}

#[test]
fn a_path_or_name_for_another_reader_is_a_mistake_before_anything_lies_there() {
    for (line, remedy) in [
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
        let text = three_nodes(&format!("[Cluster]\n{line}"));
        let (key, value) = line.split_once(" = ").unwrap();
        let column = key.len() + 4;
        let refused = format!(
            "raft.ini:2:{column}: error: {key} = {value}: {remedy}\n    2 | {line}\n1 error; \
             nothing was started"
        );
        assert_eq!(start(&text, Some("A"), &[]), Err(refused.clone()));
        assert_eq!(start(&text, None, &[]), Err(refused));
        // It is where the data is, or the name by which the other nodes know the cluster.
        let directory = match key {
            "Name" => "./datasets/raft/1".to_owned(),
            _ => format!("{value}/1"),
        };
        for node in [Some("A"), None] {
            let warning = start(&text, node, &[&directory]).unwrap();
            let expected = format!("raft.ini:2:{column}: warning: {key} = {value}: all of this is");
            assert!(warning.starts_with(&expected), "{warning}");
        }
        // Whoever only looks for the nodes takes the file as it is.
        assert_eq!(warnings(&text), "");
    }
}

#[test]
fn names_with_unusual_letters_are_meant_as_they_are() {
    for line in ["Name = it's #1", "Name = a;b#c", "DataDirectory = /srv/a $ b/disk #2/\\x"] {
        assert_eq!(
            start(&three_nodes(&format!("[Cluster]\n{line}")), None, &[]),
            Ok(String::new())
        );
    }
}

#[test]
fn a_path_of_one_node_holds_no_other_node_up() {
    let text =
        three_nodes("").replacen("Port = 3112", "Port = 3112\nDataDirectory = \"/srv/b\"", 1);
    assert!(start(&text, Some("A"), &[]).unwrap().contains("warning: DataDirectory = \"/srv/b\""));
    assert!(start(&text, Some("B"), &["./datasets/raft/1"]).is_err());
    assert!(start(&text, Some("B"), &["\"/srv/b\""]).is_ok());
    assert!(start(&text, None, &["./datasets/raft/1"]).is_err());
}

#[test]
fn a_value_that_another_one_replaces_is_no_mistake() {
    let text = three_nodes("[Cluster]\nDataDirectory = \"/srv/raft\"");
    let variables = [("RAFT_CLUSTER_DATADIRECTORY", "/srv/raft")];
    let loaded = parse("raft.ini", text.as_bytes(), &Overrides::default(), variables).unwrap();
    assert!(loaded.check_start(None, false, |_| false).is_ok());
}

#[test]
fn every_key_says_what_to_do_about_quotation_marks() {
    replaced(
        "Port = 3112",
        "Port = \"3112\"",
        &["raft.ini:11:8: error: Port = \"3112\": must be 1..65535; remove the quotation marks"],
    );
    replaced(
        "Node3 = C",
        "Node3 = 'C'",
        &[
            "raft.ini:5:9: error: Node3 = 'C': must be 1..64 letters, digits, \"-\", \"_\" or \".\"; \
             remove the quotation marks",
            "raft.ini:12:1: error: [Node.C] isn't listed in [Nodes]; add \"Node3 = C\" there, or \
             remove the section",
        ],
    );
    let host = "must be a host name or an IP address, such as 10.0.0.1 or ::1";
    replaced(
        "Host = 127.0.0.1",
        "Host = ${HOST}",
        &[&format!(
            "raft.ini:7:8: error: Host = ${{HOST}}: {host}; variables aren't replaced here, so \
             write the value out"
        )],
    );
}

#[test]
fn values_that_do_not_fit_each_other_are_mistakes() {
    one(
        "[Cluster]\nElectionTimeout = 100\nHeartbeatInterval = 50",
        19,
        "ElectionTimeout = 100ms with HeartbeatInterval = 50ms: must be at least 3 heartbeats, \
         150ms",
    );
    one(
        "[Cluster]\nLeaseReads = yes\nCheckQuorum = no",
        14,
        "LeaseReads = True: needs CheckQuorum = True; without it, a leader that is cut off \
         keeps its lease for ever",
    );
    one(
        "[Cluster]\nMaxBatchBytes = 60MiB",
        17,
        "SegmentSize = 64MiB with MaxBatchBytes = 60MiB: must be at least 69MiB, a batch and \
         9MiB",
    );
    one(
        "[Cluster]\nMaxUnpersistedBytes = 8MiB\nMaxBatchBytes = 16MiB",
        23,
        "MaxUnpersistedBytes = 8MiB: must be at least MaxBatchBytes = 16MiB",
    );
}

#[test]
fn the_gate_listens_at_an_ip_address_with_a_port_or_nowhere() {
    one(
        "[Gate]\nRedis = localhost:6379",
        9,
        "Redis = localhost:6379: must be an IP address with a port, such as 127.0.0.1:6379 or \
         [::1]:6379, or off",
    );
    one(
        "[Gate]\nEtcdUrls = 10.0.0.1:2379",
        12,
        "EtcdUrls = 10.0.0.1:2379: must be URLs with commas between them, such as \
         http://10.0.0.1:2379,http://10.0.0.2:2379",
    );
}

#[test]
fn names_that_are_not_known_find_the_one_that_was_meant() {
    one(
        "[Cluster]\nHeartBeatIntervall = 5",
        1,
        "unknown key \"HeartBeatIntervall\" in [Cluster]; did you mean \"HeartbeatInterval\"?",
    );
    one(
        "[Cluster]\nsegmentsize = 64MiB",
        1,
        "unknown key \"segmentsize\" in [Cluster]; it belongs in [Storage]",
    );
    one(
        "[Snapshot]\nColour = red",
        1,
        "unknown key \"Colour\" in [Snapshot]; known are MinLogSize, LogRatio, KeepEntries, \
         MaxLagSize, MaxAge",
    );
    one("[cluster]", 1, "unknown section [cluster]; did you mean [Cluster]?");
    one(
        "[Logging]",
        1,
        "unknown section [Logging]; known are [Cluster], [Storage], [Snapshot], [Client], \
         [Tls], [Gate], [Nodes] and [Node.X]",
    );
}

#[test]
fn nodes_that_do_not_fit_their_list_are_mistakes() {
    replaced(
        "[Node.C]",
        "[Node.c]",
        &[
            "raft.ini:5:1: error: Node3 = C, but there is no section [Node.C]",
            "raft.ini:12:1: error: [Node.c] isn't listed in [Nodes]; did you mean [Node.C]?",
        ],
    );
    replaced(
        "Node3 = C",
        "Node3 = backup",
        &[
            "raft.ini:5:1: error: Node3 = backup, but there is no section [Node.backup]",
            "raft.ini:12:1: error: [Node.C] isn't listed in [Nodes]; add \"Node4 = C\" there, or \
             remove the section",
        ],
    );
    replaced(
        "Node3 = C",
        "Node3 = A",
        &[
            "raft.ini:5:1: error: Node3 = A: line 3 has this label already",
            "raft.ini:12:1: error: [Node.C] isn't listed in [Nodes]; add \"Node3 = C\" there, or \
             remove the section",
        ],
    );
    replaced(
        "Node3 = C",
        "Node3 = a",
        &[
            "raft.ini:5:1: error: Node3 = a: differs only in case or punctuation from A on line 3",
            "raft.ini:12:1: error: [Node.C] isn't listed in [Nodes]; add \"Node3 = C\" there, or \
             remove the section",
        ],
    );
    let text = three_nodes("").replace("= C", "= 33").replace("Node.C", "Node.33");
    assert!(mistakes(&text).starts_with(
        "raft.ini:5:9: error: Node3 = 33: a label must not be all digits; it would be taken for a \
         number\n"
    ));
    replaced(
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
fn nodes_that_contradict_themselves_or_each_other_are_mistakes() {
    let port = "Port = 3112";
    replaced(
        port,
        "Port = 3112\nId = 1",
        &["raft.ini:12:6: error: Id = 1: must be 2, as in Node2 = B"],
    );
    replaced(
        port,
        "Port = 3112\nLabel = A",
        &["raft.ini:12:9: error: Label = A: must be B, as in the section's name"],
    );
    replaced(
        port,
        "Port = 3111",
        &["raft.ini:11:8: error: nodes A and B have the same address, 127.0.0.1:3111"],
    );
    replaced(port, "Port = 0", &["raft.ini:11:8: error: Port = 0: must be 1..65535"]);
    replaced(port, "", &["raft.ini:9:1: error: [Node.B] has no Port"]);
    replaced(
        port,
        "Port = 3112\nRole = voyer",
        &["raft.ini:12:8: error: Role = voyer: must be voter or learner; did you mean \"voter\"?"],
    );
    replaced(
        port,
        "Port = 3112\nDataDirectory = ./datasets/raft/1",
        &["raft.ini:12:17: error: nodes A and B on 127.0.0.1 have the same data directory, \
           ./datasets/raft/1"],
    );
    replaced(
        "Host = 127.0.0.1",
        "Host = 127.0.0.1:3111",
        &["raft.ini:7:8: error: Host = 127.0.0.1:3111: must be a host alone; the port has a key \
           of its own"],
    );
    let learners = three_nodes("").replace("Host", "Role = learner\nHost");
    assert_eq!(
        mistakes(&learners),
        "raft.ini: error: there are no voters; at least one node needs Role = voter\n1 error; \
         nothing was started"
    );
}

#[test]
fn a_file_without_nodes_is_a_mistake() {
    assert_eq!(
        mistakes("[Cluster]\n"),
        "raft.ini: error: there are no nodes; [Nodes] must list at least one, for example \"Node1 = \
         A\"\n1 \
         error; nothing was started"
    );
    let mut many = String::from("[Nodes]\n");
    for number in 1..=65 {
        many.push_str(&format!("Node{number} = n{number}\n"));
    }
    for number in 1..=65 {
        many.push_str(&format!("[Node.n{number}]\nHost = h{number}\nPort = 1\n"));
    }
    assert!(mistakes(&many).starts_with("raft.ini: error: there are 65 nodes; at most 64 are"));
}

#[test]
fn sections_that_do_not_count_are_looked_at_all_the_same() {
    let text = three_nodes("") + "[Node.A]\nPort = x\n[Node.Z]\nPort = y\nPrt = 1\n";
    let found = mistakes(&text);
    for expected in [
        "section [Node.A] appears twice; the first is on line 6",
        "Port = x: must be",
        "[Node.Z] isn't listed in [Nodes]; add \"Node4 = Z\" there",
        "Port = y: must be",
        "unknown key \"Prt\" in [Node.Z]; did you mean \"Port\"?",
    ] {
        assert!(found.contains(expected), "{expected}\nisn't in\n{found}");
    }
    assert!(found.ends_with("\n5 errors; nothing was started"));
}

#[test]
fn foreign_text_can_not_drive_the_terminal_or_fill_it() {
    let long = "x".repeat(100_000);
    let found = mistakes(&three_nodes(&format!("[Cluster]\nA\u{1b}[2J = 1\n{long} = 1")));
    assert!(!found.contains('\u{1b}'));
    assert!(found.contains("raft.ini:2:2: error: control character U+001B; a value is plain text"));
    assert!(found.len() < 2_000, "{}", found.len());
    let found = mistakes(&"[x\n".repeat(10_000));
    assert!(found.contains("\n... and 9901 more\n10001 errors; nothing was started"), "{found}");
}

#[test]
fn a_file_of_another_kind_is_told_apart() {
    let none = Overrides::default();
    let text = |bytes: &[u8]| {
        parse("raft.ini", bytes, &none, NO_VARIABLES).map(|_| ()).unwrap_err().to_string()
    };
    assert!(text(b"\xff\xfe[\0").starts_with("raft.ini: error: is UTF-16; save it as UTF-8"));
    assert!(text(b"[Cluster]\nName = K\xf6ln\n").contains(
        "raft.ini:2:9: error: byte 0xf6 isn't UTF-8; save the file as UTF-8\n    2 | Name = K"
    ));
    assert!(text(&vec![b'\n'; (256 << 10) + 1]).contains("is longer than 256KiB; no raft.ini is"));
    let json = text(b"{\n  \"nodes\": 3,\n  \"x\": 1\n}\n");
    let expected = "raft.ini:1:1: error: this is before the first section, such as [Cluster]";
    assert!(json.contains(expected), "{json}");
    assert!(json.ends_with("2 errors; nothing was started"), "{json}");
}

#[test]
fn http_has_an_address_of_its_own() {
    let with = |http: &str| {
        let text = three_nodes("");
        mistakes(&text.replacen("Port = 3111\n", &format!("Port = 3111\nHttp = {http}\n"), 1))
    };
    for http in ["127.0.0.1:3111", "0.0.0.0:3111"] {
        let expected = format!("Http = {http}: nodes and clients use this port; give another");
        assert!(with(http).contains(&expected), "{}", with(http));
    }
    assert!(with("127.0.0.1").contains("must be HOST:PORT; the port is missing"));
}

#[test]
fn names_in_certificates_must_cover_all_nodes() {
    let message = "NodeNames has no name for node 3: add one, as 3=DNS:NAME";
    one("[Tls]\nNodeNames = 1=CN:a, 2=CN:b", 13, message);
    let message = "UserNames needs NodeNames; for nodes with certificates of `raft-ctl tls`, write \
                   NodeNames = DNS:node-{node}.raft.raft.internal";
    one("[Tls]\nUserNames = ann=CN:a", 13, message);
    let loaded = load(&three_nodes("[Tls]\nNodeNames = DNS:{host}\nUserNames = CN:{user}"));
    let warnings = loaded.unwrap().warnings;
    assert!(
        warnings.iter().any(|warning| warning.to_string().contains("CN=admin")),
        "{warnings:?}"
    );
}
