//! The key-value commands: what they print as text and as JSON, and their exit codes.

use crate::support::{FakeCluster, Mood, raft_ctl, words};

fn cluster() -> FakeCluster {
    FakeCluster::start(Mood::Good)
}

#[test]
fn changes_print_one_object_with_the_promised_keys() {
    let cluster = cluster();
    for (arguments, code, expected) in [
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
        let ran = cluster.ctl(&format!("{arguments} --json")).exits(code);
        assert_eq!(ran.out, expected, "{arguments}");
    }
}

#[test]
fn reads_print_one_object_for_each_key() {
    let cluster = cluster();
    cluster.out("put user:1 ann");
    assert_eq!(
        cluster.out("get user:1 --json"),
        "{\"v\":1,\"key\":\"user:1\",\"value\":\"ann\",\"version\":1,\"mod_index\":1,\
         \"read_index\":1}\n"
    );
    assert_eq!(
        cluster.ctl("get user:1 user:2 --json").exits(1).out,
        "{\"v\":1,\"key\":\"user:1\",\"value\":\"ann\",\"version\":1,\"mod_index\":1,\
         \"read_index\":1}\n\
         {\"v\":1,\"key\":\"user:2\",\"value\":null,\"version\":null,\"mod_index\":null,\
         \"read_index\":1}\n"
    );
}

#[test]
fn text_is_for_people() {
    let cluster = cluster();
    assert_eq!(cluster.out("put user:1 ann"), "version 1  entry 1, term 7\n");
    assert_eq!(cluster.out("get user:1"), "ann\n");
    assert_eq!(cluster.out("get user:1 --raw"), "ann");
    assert_eq!(cluster.out("incr n 7"), "7\n");
    assert_eq!(
        cluster.ctl("cas user:1 x y").exits(1).out,
        "not swapped: it is \"ann\"  version 1  entry 3, term 7\n"
    );
    assert_eq!(cluster.out("get n user:1"), "\"n\" = \"7\"\n\"user:1\" = \"ann\"\n");
    assert_eq!(cluster.out("scan"), "\"n\" = \"7\"\n\"user:1\" = \"ann\"\n");
    assert_eq!(cluster.out("scan --keys-only user"), "\"user:1\"\n");
    assert_eq!(cluster.out("del user:1"), "deleted  entry 4, term 7\n");
    let ran = cluster.ctl("get user:1");
    assert_eq!((ran.code, ran.out.as_str()), (1, ""));
    assert_eq!(ran.err, "no such key: \"user:1\"\n");
}

#[test]
fn bytes_survive_in_both_directions() {
    let cluster = cluster();
    let bytes = b"\x00\xff\xfe\n\x1b[2J";
    cluster.run_with_input(&["put", "bytes"], bytes).exits(0);
    assert_eq!(cluster.ctl("get bytes --raw").raw, bytes);
    assert_eq!(
        cluster.out("get bytes --json"),
        "{\"v\":1,\"key\":\"bytes\",\"value\":{\"b64\":\"AP/+ChtbMko=\"},\"version\":1,\
         \"mod_index\":1,\"read_index\":1}\n"
    );
    assert_eq!(cluster.out("scan"), "\"bytes\" = \"\\u{0}\\xff\\xfe\\n\\u{1b}[2J\"\n");
}

#[test]
fn a_value_that_nobody_gave_is_said_to_come_from_standard_input() {
    let cluster = cluster();
    let rest = b"port 80\nname db\n";
    for (arguments, input, said) in [
        (&["put", "k"][..], &rest[..], "value read from standard input: 16 bytes\n"),
        (
            &["put", "k", "--json"],
            b"",
            "value read from standard input: nothing, so the value is empty\n",
        ),
        (&["put", "k", "-"], rest, ""),
        (&["put", "k", ""], rest, ""),
        (&["txn"], b"get k", "transaction read from standard input: 5 bytes\n"),
        (&["txn", "-"], b"get k", ""),
    ] {
        let ran = cluster.run_with_input(arguments, input);
        assert_eq!((ran.code, &ran.err[..]), (0, said), "{arguments:?}");
    }
    cluster.run_with_input(&["put", "k"], rest).exits(0);
    assert_eq!(cluster.ctl("get k --raw").raw, rest, "it is stored as ever");
}

#[test]
fn a_scan_goes_through_pages_and_ends_with_where_it_could_go_on() {
    let cluster = cluster();
    for key in ["a:1", "a:2", "a:3", "b:1"] {
        cluster.out(&format!("put {key} v"));
    }
    assert_eq!(
        cluster.out("scan a: --limit 2 --json"),
        "{\"key\":\"a:1\",\"value\":\"v\",\"version\":1,\"mod_index\":1}\n\
         {\"key\":\"a:2\",\"value\":\"v\",\"version\":1,\"mod_index\":2}\n\
         {\"v\":1,\"end\":true,\"keys\":2,\"read_index\":4,\"cursor\":\"a:3\"}\n"
    );
    assert_eq!(
        cluster.out("scan a: --from a:3 --keys-only --json"),
        "{\"key\":\"a:3\",\"version\":1,\"mod_index\":3}\n\
         {\"v\":1,\"end\":true,\"keys\":1,\"read_index\":4,\"cursor\":null}\n"
    );
    assert_eq!(
        cluster.out("scan nothing --json"),
        "{\"v\":1,\"end\":true,\"keys\":0,\"read_index\":4,\"cursor\":null}\n"
    );
}

#[test]
fn a_scan_that_goes_on_at_a_node_further_behind_ends_with_the_lower_index() {
    let large = vec![b'v'; 600 << 10];
    let filled = |mood| {
        let cluster = FakeCluster::start(mood);
        for key in ["a", "b", "c"] {
            cluster.run_with_input(&["put", key], &large).exits(0);
        }
        cluster
    };
    let behind = filled(Mood::Good);
    // The first node to ask is chosen at random.
    loop {
        let ahead = filled(Mood::Dying(5));
        ahead.out("put later v");
        let both = format!("127.0.0.1:{},127.0.0.1:{}", ahead.port, behind.port);
        let ran = raft_ctl(&["-e", &both, "scan", "--consistency", "stale", "--json"], b"");
        let end = ran.out.lines().last().unwrap_or_default();
        assert!(end.contains("\"keys\":3,\"read_index\":3,"), "{end} {}", ran.err);
        if ahead.count() > 4 {
            break;
        }
    }
}

#[test]
fn a_scan_backward_begins_with_the_last_key_and_goes_on_with_to() {
    let cluster = cluster();
    for key in ["a", "b", "c", "d"] {
        cluster.out(&format!("put {key} v"));
    }
    assert_eq!(
        cluster.out("scan --reverse --limit 2 --to d --keys-only --json"),
        "{\"key\":\"c\",\"version\":1,\"mod_index\":3}\n\
         {\"key\":\"b\",\"version\":1,\"mod_index\":2}\n\
         {\"v\":1,\"end\":true,\"keys\":2,\"read_index\":4,\"cursor\":\"b\"}\n"
    );
    assert_eq!(cluster.out("scan --reverse --to b --keys-only"), "\"a\"\n");
}

#[test]
fn a_command_is_run_for_each_change_until_one_fails() {
    let cluster = cluster();
    cluster.out("put forgotten v");
    cluster.out("put user:1 ann");
    cluster.out("incr visits 7");
    cluster.out("del user:1");
    cluster.out("put last v");
    let told = "echo $RAFT_INDEX $RAFT_EVENT $RAFT_KEY=$RAFT_VALUE v$RAFT_VERSION $(cat)";
    let script = format!("{told}; test $RAFT_EVENT != deleted || exit 9");
    let ran = cluster.run(&["watch", "--since", "2", "--", "/bin/sh", "-c", &script]).exits(9);
    assert_eq!(ran.out, "2 put user:1=ann v1 ann\n3 put visits=7 v1 7\n4 deleted user:1= v\n");
    assert!(ran.err.contains("failed with a change by entry 4"), "{}", ran.err);
}

#[test]
fn a_watch_from_an_entry_that_is_forgotten_says_what_to_do() {
    let ran = cluster().run(&["watch", "--since", "1", "--json"]);
    ran.exits(1)
        .prints("\"code\":\"changes_gone\"")
        .says("read the state, then watch from the entry after");
}

#[test]
fn what_is_exported_can_be_imported() {
    let cluster = cluster();
    let mut input = String::new();
    for number in 0..500 {
        // Each key appears twice: the later line must win.
        for value in ["old", "new"] {
            input
                .push_str(&format!("{{\"key\":\"k{number:03}\",\"value\":\"{value}{number}\"}}\n"));
        }
    }
    input.push_str("{\"key\":{\"b64\":\"/w==\"},\"value\":\"bytes\"}\n");
    let ran =
        cluster.run_with_input(&words("import - --json --clients 3"), input.as_bytes()).exits(0);
    let head = "{\"v\":1,\"outcome\":\"ok\",\"dry_run\":false,\"lines\":1001,\"imported\":1001,";
    assert!(ran.out.starts_with(head), "{}", ran.out);
    let exported = cluster.out("export");
    let lines: Vec<&str> = exported.lines().collect();
    assert_eq!(lines.len(), 501);
    for (number, line) in lines[..500].iter().enumerate() {
        let key_and_value = format!("{{\"key\":\"k{number:03}\",\"value\":\"new{number}\",");
        assert!(line.starts_with(&key_and_value), "{line}");
    }
    assert!(lines[500].starts_with("{\"key\":{\"b64\":\"/w==\"},\"value\":\"bytes\","));

    let other = FakeCluster::start(Mood::Good);
    let ran = other.run_with_input(&["import", "-"], exported.as_bytes()).exits(0);
    assert!(ran.out.starts_with("imported 501 lines, "), "{}", ran.out);
    let again = other.out("export k");
    assert_eq!(again.lines().count(), 500);
}

#[test]
fn wrong_lines_are_named_and_the_others_imported() {
    let cluster = cluster();
    let input = "{\"key\":\"a\",\"value\":\"1\"}\nnonsense\n{\"key\":\"b\"}\n\
                 {\"key\":\"c\",\"value\":\"3\"}\n";
    let ran = cluster.run_with_input(&["import", "-"], input.as_bytes()).exits(2);
    assert!(ran.err.starts_with("error: 2 of 4 lines can't be imported; the other 2 are done\n"));
    assert!(ran.err.contains("line 2: expected"), "{}", ran.err);
    assert!(ran.err.contains("line 3: missing field `value`"), "{}", ran.err);
    assert_eq!(cluster.out("scan"), "\"a\" = \"1\"\n\"c\" = \"3\"\n");

    let ran = cluster.run_with_input(&["import", "-", "--dry-run"], input.as_bytes());
    ran.exits(2).says("nothing was sent");
}

#[test]
fn a_file_that_windows_saved_is_imported_whole() {
    let cluster = cluster();
    let text =
        "\u{feff}{\"key\":\"a\",\"value\":\"\u{20ac}\"}\r\n\r\n{\"key\":\"b\",\"value\":\"2\"}\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [text.as_bytes(), &utf16] {
        cluster.run_with_input(&["import", "-"], saved).exits(0);
        assert_eq!(cluster.out("scan"), "\"a\" = \"\u{20ac}\"\n\"b\" = \"2\"\n");
        cluster.out("del a b");
    }
}

#[test]
fn a_numbered_request_is_carried_out_once_however_often_it_is_given() {
    let cluster = cluster();
    let once = "incr n 5 --client-id job --seq 1 --json";
    let first = cluster.out(once);
    assert_eq!(cluster.out(once), first);
    assert_eq!(cluster.out("incr n 5 --client-id job --seq 2"), "10\n");
    let ran = cluster.ctl("incr n --client-id other --seq 9 --json");
    ran.exits(5).prints("\"code\":\"session_forgotten\"");
    assert_eq!(cluster.out("get n"), "10\n");
}

#[test]
fn a_dry_run_sends_nothing() {
    let cluster = cluster();
    assert_eq!(cluster.out("put k v --dry-run"), "would send put \"k\" 1 bytes\n");
    assert_eq!(
        cluster.out("del k --dry-run --json"),
        "{\"v\":1,\"outcome\":\"ok\",\"dry_run\":true,\"op\":\"del\",\"key\":\"k\"}\n"
    );
    assert_eq!(cluster.out("scan"), "");
}
