//! Tests of the key-value commands: their text and JSON output, and their exit codes (1 negative
//! result, 2 usage error, 5 unknown outcome).

use crate::support::{FakeCluster, NodeBehavior, split_args};

fn start_cluster() -> FakeCluster {
    FakeCluster::start(NodeBehavior::Healthy)
}

#[test]
fn writes_print_one_json_object_with_documented_keys() {
    let cluster = start_cluster();
    for (args, code, expected) in [
        ("put user:1 ann", 0, r#""key":"user:1","index":1,"term":7,"version":1"#),
        ("put user:1 ben", 0, r#""key":"user:1","index":2,"term":7,"version":2"#),
        (
            "cas user:1 ben eve",
            0,
            r#""key":"user:1","index":3,"term":7,"swapped":true,"version":3,"value":"eve""#,
        ),
        (
            "cas user:1 ben eve",
            1,
            r#""key":"user:1","index":4,"term":7,"swapped":false,"version":3,"value":"eve","mod_index":3"#,
        ),
        (
            "cas user:1 x --absent",
            1,
            r#""key":"user:1","index":5,"term":7,"swapped":false,"version":3,"value":"eve","mod_index":3"#,
        ),
        (
            "cas user:1 x --version 3",
            0,
            r#""key":"user:1","index":6,"term":7,"swapped":true,"version":4,"value":"x""#,
        ),
        (
            "cas nobody old new",
            1,
            r#""key":"nobody","index":7,"term":7,"swapped":false,"version":null,"value":null,"mod_index":null"#,
        ),
        ("incr n", 0, r#""key":"n","index":8,"term":7,"value":1,"version":1"#),
        ("incr n -5", 0, r#""key":"n","index":9,"term":7,"value":-4,"version":2"#),
        ("del user:1", 0, r#""key":"user:1","index":10,"term":7,"deleted":true"#),
        ("del user:1", 0, r#""key":"user:1","index":11,"term":7,"deleted":false"#),
    ] {
        let expected = format!("{{\"v\":1,\"outcome\":\"ok\",{expected}}}\n");
        let output = cluster.run_line(&format!("{args} --json")).expect_code(code);
        assert_eq!(output.stdout, expected, "{args}");
    }
}

#[test]
fn reads_print_one_json_object_per_key() {
    let cluster = start_cluster();
    cluster.run_ok("put user:1 ann");
    assert_eq!(
        cluster.run_ok("get user:1 --json"),
        "{\"v\":1,\"key\":\"user:1\",\"value\":\"ann\",\"version\":1,\"mod_index\":1,\
         \"read_index\":1}\n"
    );
    assert_eq!(
        cluster.run_line("get user:1 user:2 --json").expect_code(1).stdout,
        "{\"v\":1,\"key\":\"user:1\",\"value\":\"ann\",\"version\":1,\"mod_index\":1,\
         \"read_index\":1}\n\
         {\"v\":1,\"key\":\"user:2\",\"value\":null,\"version\":null,\"mod_index\":null,\
         \"read_index\":1}\n"
    );
}

#[test]
fn text_output_is_human_readable() {
    let cluster = start_cluster();
    assert_eq!(cluster.run_ok("put user:1 ann"), "version 1  entry 1, term 7\n");
    assert_eq!(cluster.run_ok("get user:1"), "ann\n");
    assert_eq!(cluster.run_ok("get user:1 --raw"), "ann");
    assert_eq!(cluster.run_ok("incr n 7"), "7\n");
    assert_eq!(
        cluster.run_line("cas user:1 x y").expect_code(1).stdout,
        "not swapped: it is \"ann\"  version 1  entry 3, term 7\n"
    );
    assert_eq!(cluster.run_ok("get n user:1"), "\"n\" = \"7\"\n\"user:1\" = \"ann\"\n");
    assert_eq!(cluster.run_ok("scan"), "\"n\" = \"7\"\n\"user:1\" = \"ann\"\n");
    assert_eq!(cluster.run_ok("scan --keys-only user"), "\"user:1\"\n");
    assert_eq!(cluster.run_ok("del user:1"), "deleted  entry 4, term 7\n");
    let output = cluster.run_line("get user:1");
    assert_eq!((output.code, output.stdout.as_str()), (1, ""));
    assert_eq!(output.stderr, "no such key: \"user:1\"\n");
}

#[test]
fn binary_values_round_trip() {
    let cluster = start_cluster();
    let bytes = b"\x00\xff\xfe\n\x1b[2J";
    cluster.run_with_input(&["put", "bytes", "-"], bytes).expect_code(0);
    assert_eq!(cluster.run_line("get bytes --raw").stdout_bytes, bytes);
    assert_eq!(
        cluster.run_ok("get bytes --json"),
        "{\"v\":1,\"key\":\"bytes\",\"value\":{\"b64\":\"AP/+ChtbMko=\"},\"version\":1,\
         \"mod_index\":1,\"read_index\":1}\n"
    );
    assert_eq!(cluster.run_ok("scan"), "\"bytes\" = \"\\u{0}\\xff\\xfe\\n\\u{1b}[2J\"\n");
}

#[test]
fn implicit_read_from_stdin_prints_notice() {
    let cluster = start_cluster();
    let value = b"port 80\nname db\n";
    for (args, input, notice) in [
        (&["put", "k", "-"][..], &value[..], ""),
        (&["put", "k", ""], value, ""),
        (&["txn"], b"get k", "transaction read from standard input: 5 bytes\n"),
        (&["txn", "-"], b"get k", ""),
    ] {
        let output = cluster.run_with_input(args, input);
        assert_eq!((output.code, &output.stderr[..]), (0, notice), "{args:?}");
    }
    cluster.run_with_input(&["put", "k", "-"], value).expect_code(0);
    assert_eq!(
        cluster.run_line("get k --raw").stdout_bytes,
        value,
        "the value should be stored unchanged"
    );
}

#[test]
fn missing_value_changes_nothing() {
    let cluster = start_cluster();
    for line in ["put k", "put -- k", "put k --literal --ttl 1h", "put k --dry-run"] {
        // In a `while read` loop, the input has the loop's remaining lines.
        for input in [&b""[..], b"next line\n"] {
            let output = cluster.run_with_input(&split_args(line), input);
            output.expect_code(2).expect_stderr("the value is missing");
        }
    }
    cluster.run_line("txn").expect_code(2).expect_stderr("standard input is empty");
    assert_eq!(cluster.request_count(), 0);
    let script = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&script, "put a -\nput b -\n").unwrap();
    let shell = ["shell", "--file", script.path().to_str().unwrap()];
    cluster.run_with_input(&shell, b"v").expect_code(2).expect_stderr("has read all of");
    assert_eq!(cluster.run_ok("scan"), "\"a\" = \"v\"\n");
}

#[test]
fn only_options_make_put_and_cas_read_a_file() {
    let cluster = start_cluster();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("file"), "content").unwrap();
    let expand = |text: &str| text.replace("DIR", dir.path().to_str().unwrap());
    // Each line starts with the value "old", and with "input" on standard input.
    for (line, expected) in [
        ("put k --file DIR/file", Ok("content")),
        ("put --file - -- k", Ok("input")),
        ("put k -", Ok("input")),
        ("put k - --", Ok("input")),
        ("put -- k @DIR/missing", Ok("@DIR/missing")),
        ("put k @DIR", Ok("@DIR")),
        ("put k @", Ok("@")),
        ("put --literal -- k @DIR/file", Ok("@DIR/file")),
        ("put --literal -- k -", Ok("-")),
        ("cas k old --file DIR/file", Ok("content")),
        ("cas k old -", Ok("input")),
        ("cas --literal -- k old -", Ok("-")),
        ("put k @DIR/file", Err("--file DIR/file")),
        ("put -- k @DIR/file", Err("--file DIR/file")),
        ("put -- k -", Err("--file -")),
        ("SET k -- -", Err("--file -")),
        ("cas k old @DIR/file", Err("--file DIR/file")),
        ("cas k @DIR/file new", Err("--old-file DIR/file")),
        ("cas k @DIR/file --version 1", Err("`--file DIR/file")),
        ("cas -- k old -", Err("--file -")),
        ("cas -- k - new", Err("--old-file -")),
        ("cas --absent -- k -", Err("--file -")),
    ] {
        cluster.run_ok("put k old");
        let output = cluster.run_with_input(&split_args(&expand(line)), b"input");
        match expected {
            Ok(_) => output.expect_code(0),
            Err(form) => {
                output.expect_code(2).expect_stderr("--literal").expect_stderr(&expand(form))
            }
        };
        assert_eq!(cluster.run_ok("get k --raw"), expand(expected.unwrap_or("old")), "{line}");
    }
    cluster.run_ok("put -- - v");
    cluster.run_ok(&expand("cas new --absent --file DIR/file"));
    cluster.run_ok(&expand("cas new --old-file DIR/file --file DIR/file"));
    cluster.run_ok(&expand("cas new last --old-file DIR/file"));
    assert_eq!(cluster.run_ok("get new --raw"), "last");
    for line in [
        "put k v --file DIR/file",
        "cas k",
        "cas k --file DIR/file",
        "cas k old new --file DIR/file",
        "cas k old new --old-file DIR/file",
        "cas k --old-file - --file -",
    ] {
        cluster.run_line(&expand(line)).expect_code(2);
    }
}

#[test]
fn empty_prefix_selects_no_keys() {
    let cluster = start_cluster();
    for line in [
        "get --prefix",
        "del --prefix",
        "scan",
        "scan --from a --to",
        "export",
        "du",
        "watch",
        "log dump --prefix",
        "backup export archive",
        "snapshot show file --prefix",
    ] {
        let args = [split_args(line), vec![""]].concat();
        cluster.run(&args).expect_code(2).expect_stderr("is a variable unset?");
    }
    assert_eq!(cluster.request_count(), 0);
    // A loop over pages starts with an empty cursor.
    cluster.run(&["scan", "--from", ""]).expect_code(0);
}

#[test]
fn scan_paginates_and_ends_with_cursor() {
    let cluster = start_cluster();
    for key in ["a:1", "a:2", "a:3", "b:1"] {
        cluster.run_ok(&format!("put {key} v"));
    }
    assert_eq!(
        cluster.run_ok("scan a: --limit 2 --json"),
        "{\"key\":\"a:1\",\"value\":\"v\",\"version\":1,\"mod_index\":1}\n\
         {\"key\":\"a:2\",\"value\":\"v\",\"version\":1,\"mod_index\":2}\n\
         {\"v\":1,\"end\":true,\"keys\":2,\"read_index\":4,\"cursor\":\"a:3\"}\n"
    );
    assert_eq!(
        cluster.run_ok("scan a: --from a:3 --keys-only --json"),
        "{\"key\":\"a:3\",\"version\":1,\"mod_index\":3}\n\
         {\"v\":1,\"end\":true,\"keys\":1,\"read_index\":4,\"cursor\":null}\n"
    );
    assert_eq!(
        cluster.run_ok("scan nothing --json"),
        "{\"v\":1,\"end\":true,\"keys\":0,\"read_index\":4,\"cursor\":null}\n"
    );
}

#[test]
fn scan_whose_pages_end_early_fails() {
    // This node sends only the first page of a scan.
    let cluster = start_cluster();
    for key in ["a", "b"] {
        cluster.run_with_input(&["put", key, "-"], &vec![b'v'; 600 << 10]).expect_code(0);
    }
    assert!(!cluster.run_line("scan --json").expect_code(4).stdout.contains("\"end\":true"));
}

#[test]
fn reverse_scan_starts_at_last_key_and_resumes_with_to_option() {
    let cluster = start_cluster();
    for key in ["a", "b", "c", "d"] {
        cluster.run_ok(&format!("put {key} v"));
    }
    assert_eq!(
        cluster.run_ok("scan --reverse --limit 2 --to d --keys-only --json"),
        "{\"key\":\"c\",\"version\":1,\"mod_index\":3}\n\
         {\"key\":\"b\",\"version\":1,\"mod_index\":2}\n\
         {\"v\":1,\"end\":true,\"keys\":2,\"read_index\":4,\"cursor\":\"b\"}\n"
    );
    assert_eq!(cluster.run_ok("scan --reverse --to b --keys-only"), "\"a\"\n");
}

#[test]
fn watch_runs_command_for_each_change_until_it_fails() {
    let cluster = start_cluster();
    // The fake node treats the first entry as compacted.
    cluster.run_ok("put forgotten v");
    cluster.run_ok("put user:1 ann");
    cluster.run_ok("incr visits 7");
    cluster.run_ok("del user:1");
    cluster.run_ok("put last v");
    let echo = "echo $RAFT_INDEX $RAFT_EVENT $RAFT_KEY=$RAFT_VALUE v$RAFT_VERSION $(cat)";
    let script = format!("{echo}; test $RAFT_EVENT != deleted || exit 9");
    let output =
        cluster.run(&["watch", "--since", "2", "--", "/bin/sh", "-c", &script]).expect_code(9);
    assert_eq!(
        output.stdout,
        "2 put user:1=ann v1 ann\n3 put visits=7 v1 7\n4 deleted user:1= v\n"
    );
    assert!(output.stderr.contains("failed on a change from entry 4"), "{}", output.stderr);
}

#[test]
fn watch_from_compacted_entry_prints_hint() {
    let output = start_cluster().run(&["watch", "--since", "1", "--json"]);
    output
        .expect_code(1)
        .expect_stdout("\"code\":\"changes_gone\"")
        .expect_stderr("read the state, then watch from the entry after");
}

#[test]
fn export_and_import_round_trip() {
    let cluster = start_cluster();
    let mut input = String::new();
    for number in 0..500 {
        // Each key appears twice: the later line must win.
        for value in ["old", "new"] {
            input
                .push_str(&format!("{{\"key\":\"k{number:03}\",\"value\":\"{value}{number}\"}}\n"));
        }
    }
    input.push_str("{\"key\":{\"b64\":\"/w==\"},\"value\":\"bytes\"}\n");
    let output = cluster
        .run_with_input(&split_args("import - --json --clients 3"), input.as_bytes())
        .expect_code(0);
    let prefix = "{\"v\":1,\"outcome\":\"ok\",\"dry_run\":false,\"lines\":1001,\"imported\":1001,";
    assert!(output.stdout.starts_with(prefix), "{}", output.stdout);
    let exported = cluster.run_ok("export");
    let lines: Vec<&str> = exported.lines().collect();
    assert_eq!(lines.len(), 501);
    for (number, line) in lines[..500].iter().enumerate() {
        let key_and_value = format!("{{\"key\":\"k{number:03}\",\"value\":\"new{number}\",");
        assert!(line.starts_with(&key_and_value), "{line}");
    }
    assert!(lines[500].starts_with("{\"key\":{\"b64\":\"/w==\"},\"value\":\"bytes\","));

    let other_cluster = FakeCluster::start(NodeBehavior::Healthy);
    let output = other_cluster.run_with_input(&["import", "-"], exported.as_bytes()).expect_code(0);
    assert!(output.stdout.starts_with("imported 501 lines, "), "{}", output.stdout);
    let reexported = other_cluster.run_ok("export k");
    assert_eq!(reexported.lines().count(), 500);
}

#[test]
fn import_reports_invalid_lines_and_imports_the_rest() {
    let cluster = start_cluster();
    let input = "{\"key\":\"a\",\"value\":\"1\"}\nnonsense\n{\"key\":\"b\"}\n\
                 {\"key\":\"c\",\"value\":\"3\"}\n";
    let output = cluster.run_with_input(&["import", "-"], input.as_bytes()).expect_code(2);
    assert!(
        output.stderr.starts_with("error: 2 of 4 lines can't be imported; the other 2 are done\n")
    );
    assert!(output.stderr.contains("line 2: expected"), "{}", output.stderr);
    assert!(output.stderr.contains("line 3: missing field `value`"), "{}", output.stderr);
    assert_eq!(cluster.run_ok("scan"), "\"a\" = \"1\"\n\"c\" = \"3\"\n");

    let output = cluster.run_with_input(&["import", "-", "--dry-run"], input.as_bytes());
    output.expect_code(2).expect_stderr("nothing was sent");
}

#[test]
fn import_accepts_windows_encodings() {
    let cluster = start_cluster();
    let text =
        "\u{feff}{\"key\":\"a\",\"value\":\"\u{20ac}\"}\r\n\r\n{\"key\":\"b\",\"value\":\"2\"}\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for encoded in [text.as_bytes(), &utf16] {
        cluster.run_with_input(&["import", "-"], encoded).expect_code(0);
        assert_eq!(cluster.run_ok("scan"), "\"a\" = \"\u{20ac}\"\n\"b\" = \"2\"\n");
        cluster.run_ok("del a b");
    }
}

#[test]
fn retried_request_with_seq_is_applied_once() {
    let cluster = start_cluster();
    let command = "incr n 5 --client-id job --seq 1 --json";
    let first_output = cluster.run_ok(command);
    assert_eq!(cluster.run_ok(command), first_output);
    assert_eq!(cluster.run_ok("incr n 5 --client-id job --seq 2"), "10\n");
    let output = cluster.run_line("incr n --client-id other --seq 9 --json");
    output.expect_code(5).expect_stdout("\"code\":\"session_forgotten\"");
    assert_eq!(cluster.run_ok("get n"), "10\n");
}

#[test]
fn dry_run_sends_nothing() {
    let cluster = start_cluster();
    assert_eq!(cluster.run_ok("put k v --dry-run"), "would send put \"k\" 1 bytes\n");
    assert_eq!(
        cluster.run_ok("del k --dry-run --json"),
        "{\"v\":1,\"outcome\":\"ok\",\"dry_run\":true,\"op\":\"del\",\"key\":\"k\"}\n"
    );
    assert_eq!(cluster.run_ok("scan"), "");
}

#[test]
fn import_counts_expired_lines_separately() {
    let cluster = FakeCluster::start(NodeBehavior::Healthy);
    cluster.run_ok("put old v");
    let lines = br#"{"key":"old","value":"12345","expires_at_ms":1}
        {"key":"new","value":"12","expires_at_ms":4102444800000}"#;
    let import = |option| {
        cluster.run_with_input(&["import", "-", "--overwrite", option], lines).expect_code(0)
    };
    import("--dry-run").expect_stdout("would import 1 line, 2 B of values, without 1 expired");
    import("--json")
        .expect_stdout(r#""lines":2,"imported":1,"expired":1,"value_bytes":2,"#)
        .expect_stderr("1 line has expired: such keys were deleted");
    cluster.run_line("get old").expect_code(1);
}
