//! Commands and their replies, as clients see them.

use super::*;

/// Sends each command, and compares the replies.
fn check(store: &mut Store, client: ClientId, cases: &[(&str, &str)]) {
    for (command, expected) in cases {
        let found = store.send(client, &requests(command)).trim_end().replace("\r\n", " ");
        assert_eq!(found, *expected, "{command}");
    }
}

#[test]
fn a_key_is_absent_from_the_very_moment_at_which_it_expires() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET k v PX 1000", "+OK"), ("PTTL k", ":1000")]);
    store.pass(Duration::from_millis(999));
    check(&mut store, client, &[("GET k", "$1 v"), ("PTTL k", ":1"), ("SET k w NX", "$-1")]);
    store.pass(Duration::from_millis(1));
    check(&mut store, client, &[("GET k", "$-1"), ("TTL k", ":-2"), ("SET k w NX", "+OK")]);
}

#[test]
fn a_transaction_does_nothing_if_a_watched_key_has_changed() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    check(&mut store, one, &[("SET k 1", "+OK"), ("WATCH k", "+OK"), ("MULTI", "+OK")]);
    check(&mut store, one, &[("INCR k", "+QUEUED")]);
    check(&mut store, other, &[("SET k 5", "+OK")]);
    check(&mut store, one, &[("EXEC", "*-1"), ("GET k", "$1 5")]);
    // Also one that reads, which takes another way.
    check(&mut store, one, &[("WATCH k", "+OK"), ("MULTI", "+OK"), ("GET k", "+QUEUED")]);
    check(&mut store, other, &[("PEXPIRE k 100000", ":1")]);
    check(&mut store, one, &[("EXEC", "*-1")]);
    check(&mut store, one, &[("MULTI", "+OK"), ("GET k", "+QUEUED"), ("INCR k", "+QUEUED")]);
    check(&mut store, one, &[("EXEC", "*2 $1 5 :6")]);
}

/// Redis has this command since version 8.4, which the tests don't install.
#[test]
fn a_key_is_deleted_only_under_a_complete_condition() {
    let (mut store, client) = Store::with_client();
    let count = "-ERR wrong number of arguments for 'delex' command";
    let condition = "-ERR Invalid condition. Use IFEQ or IFNE";
    check(&mut store, client, &[("SET k v", "+OK"), ("DELEX k IFEQ", count)]);
    check(&mut store, client, &[("DELEX k IFEQ v v", count), ("DELEX k FOO 1", condition)]);
    check(&mut store, client, &[("DELEX k IFNE v", ":0"), ("DELEX k IFEQ v", ":1")]);
}

#[test]
fn a_failing_command_of_a_transaction_leaves_the_others_alone() {
    let (mut store, client) = Store::with_client();
    let refused = "-ERR value is not an integer or out of range";
    check(&mut store, client, &[("SET text x", "+OK"), ("MULTI", "+OK"), ("INCR n", "+QUEUED")]);
    check(&mut store, client, &[("INCR text", "+QUEUED"), ("INCR n", "+QUEUED")]);
    check(&mut store, client, &[("EXEC", &format!("*3 :1 {refused} :2")), ("GET n", "$1 2")]);
}

#[test]
fn pipelined_commands_take_effect_in_their_order() {
    let (mut store, client) = Store::with_client();
    let all = [requests("INCR n; GET n").repeat(1000), requests("PING")].concat();
    let both = |number: u32| format!(":{number}\r\n${}\r\n{number}\r\n", number.to_string().len());
    assert_eq!(store.send(client, &all), (1..=1000).map(both).collect::<String>() + "+PONG\r\n");
}

#[test]
fn the_commands_of_many_clients_share_an_entry() {
    let mut store = Store::new();
    let clients: Vec<ClientId> = (0..64).map(|_| store.connect()).collect();
    for client in &clients {
        store.give(*client, &encode(&["INCR", "n"]));
    }
    assert!(store.step());
    assert_eq!(store.machine.applied().index, Index(1));
    assert!(!store.step());
    let number = |client: &ClientId| store.output(*client)[1..].trim_end().parse().unwrap();
    let mut replies: Vec<u64> = clients.iter().map(number).collect();
    replies.sort_unstable();
    assert!(replies.into_iter().eq(1..=64));
}

#[test]
fn transactions_that_come_together_share_an_entry() {
    let (mut store, client) = Store::with_client();
    let commands = requests("MULTI; INCR n; SET k v; EXEC").repeat(50);
    let replies = store.send(client, &commands);
    let reply = |n| format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{n}\r\n+OK\r\n");
    assert_eq!(replies, (1..=50).map(reply).collect::<String>());
    assert_eq!(store.gate.counters.changes, 1);
    // Without a leader, only the last of the replies is an error.
    let client = store.connect();
    store.give(client, &commands[..commands.len() / 50]);
    store.wait(Duration::from_secs(3));
    let replies = store.output(client);
    let expected = "+OK\r\n+QUEUED\r\n+QUEUED\r\n-LOADING ";
    assert!(replies.starts_with(expected), "{replies:?}");
}

#[test]
fn databases_are_apart_and_scans_see_only_their_own_keys() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET k zero", "+OK"), ("SELECT 3", "+OK"), ("GET k", "$-1")]);
    check(&mut store, client, &[("MSET k three l three", "+OK"), ("KEYS *", "*2 $1 k $1 l")]);
    check(&mut store, client, &[("SELECT 0", "+OK"), ("KEYS *", "*1 $1 k"), ("DBSIZE", ":1")]);
    check(&mut store, client, &[("SELECT 16", "-ERR DB index is out of range")]);
    check(&mut store, client, &[("SELECT 3", "+OK"), ("FLUSHDB", "+OK"), ("DBSIZE", ":0")]);
    check(&mut store, client, &[("SELECT 0", "+OK"), ("GET k", "$4 zero")]);
}

#[test]
fn thousands_of_keys_are_deleted_counted_and_scanned_in_steps() {
    let (mut store, client) = Store::with_client();
    let names: Vec<String> = (0..1000).map(|number| format!("key:{number:04}")).collect();
    for some in names.chunks(100) {
        let pairs = some.iter().flat_map(|name| [name.as_str(), "v"]);
        let words: Vec<&str> = ["MSET"].into_iter().chain(pairs).collect();
        assert_eq!(store.call(client, &words), "+OK\r\n");
    }
    let mut seen = 0;
    let mut cursor = "0".to_owned();
    loop {
        let reply = store.call(client, &["SCAN", &cursor, "MATCH", "key:0*", "COUNT", "64"]);
        let lines: Vec<&str> = reply.split("\r\n").collect();
        seen += lines.iter().filter(|line| line.starts_with("key:")).count();
        cursor = lines[2].to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen, 1000);
    let all = with_many(&["DEL", "none"], &names);
    assert_eq!(store.call(client, &all), ":1000\r\n");
    assert_eq!(store.call(client, &["DBSIZE"]), ":0\r\n");
}

#[test]
fn clients_are_listed_with_what_they_say_of_themselves() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    check(&mut store, one, &[("CLIENT SETNAME worker", "+OK"), ("SELECT 3", "+OK")]);
    check(&mut store, one, &[("CLIENT SETINFO LIB-NAME redis-py", "+OK"), ("MULTI", "+OK")]);
    let line = "id=1 addr=test name=worker flags=x db=3 sub=0 psub=0 ssub=0 multi=0 watch=0 \
                cmd=multi user=default redir=-1 resp=2 lib-name=redis-py lib-ver=\n";
    for words in [&["CLIENT", "LIST"][..], &["CLIENT", "LIST", "TYPE", "normal"]] {
        let list = store.call(other, words);
        assert!(list.contains(line) && list.contains("\nid=2 addr=test name= flags=N "), "{list}");
    }
    let list = store.call(other, &["CLIENT", "LIST", "ID", "1", "7"]);
    assert_eq!(list, format!("${}\r\n{line}\r\n", line.len()));
    check(&mut store, other, &[("CLIENT LIST TYPE replica", "$0")]);
}

#[test]
fn clients_hear_what_is_wrong_with_their_library_and_where_help_is() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("CLIENT SETINFO foo bar", "-ERR Unrecognized option 'foo'")]);
    let refused = "-ERR lib-name cannot contain spaces, newlines or special characters.\r\n";
    assert_eq!(store.call(client, &["CLIENT", "SETINFO", "lib-name", "a b"]), refused);
    for command in ["ACL", "CLIENT", "COMMAND", "SCRIPT"] {
        let reply = store.call(client, &[command, "FOO"]);
        assert_eq!(reply, format!("-ERR unknown subcommand 'FOO'. Try {command} HELP.\r\n"));
        let lines = store.call(client, &[command, "help"]);
        let title = format!("+{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
        assert!(lines.contains(&title), "{lines}");
        assert!(lines.ends_with("+HELP\r\n+    Print this help.\r\n"), "{lines}");
    }
    let lines = store.call(client, &["SCRIPT", "HELP"]);
    assert!(
        lines.starts_with("*9\r\n") && lines.contains("\r\n+FLUSH [ASYNC|SYNC]\r\n"),
        "{lines}"
    );
}

#[test]
fn commands_say_what_they_take_and_do() {
    let (mut store, client) = Store::with_client();
    let docs = store.call(client, &["COMMAND", "DOCS", "Incr", "nonsense"]);
    assert!(docs.starts_with("*2\r\n$4\r\nincr\r\n*6\r\n"), "{docs}");
    assert!(docs.contains("$7\r\nsummary\r\n$19\r\nAdds 1 to a number.\r\n"), "{docs}");
    let all = store.call(client, &["COMMAND", "DOCS"]);
    let count = store.call(client, &["COMMAND", "COUNT"]);
    let count: usize = count.trim().trim_start_matches(':').parse().unwrap();
    assert!(all.starts_with(&format!("*{}\r\n", 2 * count)), "{count}");
}

#[test]
fn the_settings_that_clients_look_for_are_told() {
    let (mut store, client) = Store::with_client();
    let save = store.call(client, &["CONFIG", "GET", "save"]);
    assert_eq!(save, "*2\r\n$4\r\nsave\r\n$0\r\n\r\n");
    let several = store.call(client, &["config", "get", "APPEND*", "data*"]);
    assert!(several.starts_with("*6\r\n") && several.contains("\r\nalways\r\n"), "{several}");
    assert_eq!(store.call(client, &["CONFIG", "GET", "maxmemory"]), "*0\r\n");
    let refused = store.call(client, &["CONFIG", "SET", "save", "60 1"]);
    assert_eq!(refused, "-ERR unknown subcommand 'SET'. Try CONFIG HELP.\r\n");
}

#[test]
fn info_has_what_clients_look_for_when_they_connect() {
    let (mut store, client) = Store::with_client();
    let info = store.call(client, &["INFO"]);
    // ioredis waits until nothing is being loaded; the tests of redis-py need the others.
    for line in
        ["redis_version:8.4.0", "arch_bits:64", "loading:0", "role:master", "cluster_enabled:0"]
    {
        assert!(info.lines().any(|found| found == line), "{line} isn't in {info}");
    }
    // Dashboards show it.
    let memory = store.call(client, &["INFO", "memory"]);
    let value = |name: &str| memory.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let bytes: f64 = value("used_memory:").parse().unwrap();
    let mebibytes: f64 = value("used_memory_human:").trim_end_matches('M').parse().unwrap();
    assert!(bytes > 1e6 && (mebibytes - bytes / 1_048_576.0).abs() < 0.01, "{memory}");
}

#[test]
fn what_a_transaction_keeps_until_it_is_carried_out_is_bounded() {
    let (mut store, client) = Store::with_client();
    let long = "x".repeat(1 << 20);
    let (script, mistake) = (["EVAL", "return 1", "0", &long], ["EXPIRE", "k", "1", &long]);
    for command in [&["ECHO", &long][..], &script, &["SET", "k", &long], &mistake] {
        store.call(client, &["MULTI"]);
        for _ in 0..7 {
            assert_eq!(store.call(client, command), "+QUEUED\r\n");
        }
        for _ in 0..2 {
            assert_eq!(store.call(client, command), "-ERR the transaction is too long\r\n");
        }
        let reply = store.call(client, &["EXEC"]);
        assert!(reply.starts_with("-EXECABORT "), "{reply}");
    }
}

#[test]
fn a_transaction_that_only_reads_sees_one_moment_even_if_the_values_come_in_parts() {
    let mut store = Store::new();
    let (reader, writer) = (store.connect(), store.connect());
    let (old, new) = ("o".repeat(700 << 10), "n".repeat(700 << 10));
    assert_eq!(store.call(writer, &["MSET", "a", &old, "b", &old]), "+OK\r\n");
    check(&mut store, reader, &[("MULTI", "+OK"), ("GET a", "+QUEUED"), ("GET b", "+QUEUED")]);
    store.give(reader, &encode(&["EXEC"]));
    // Both values are longer than an answer, so the second one is still to come.
    assert!(store.step());
    assert_eq!(store.call(writer, &["MSET", "a", &new, "b", &new]), "+OK\r\n");
    while store.step() {}
    let replies = store.output(reader);
    assert_eq!(replies.matches('n').count(), 2 * new.len());
}

#[test]
fn a_cursor_from_before_a_restart_does_not_continue_the_scan_of_another_client() {
    let (mut store, client) = Store::with_client();
    assert_eq!(store.call(client, &["MSET", "a", "", "b", "", "c", ""]), "+OK\r\n");
    let scan = |store: &mut Store, client, count| {
        let reply = store.call(client, &["SCAN", "0", "COUNT", count]);
        reply.lines().nth(2).unwrap().to_owned()
    };
    let cursor = scan(&mut store, client, "1");
    assert!(cursor.parse::<u64>().unwrap() < 1 << 53, "JavaScript would round {cursor}");
    store.gate = Store::new().gate;
    let (client, other) = (store.connect(), store.connect());
    scan(&mut store, other, "2");
    assert_eq!(
        store.call(client, &["SCAN", &cursor]),
        "-ERR invalid cursor; begin again with 0\r\n"
    );
}

#[test]
fn a_fencing_token_belongs_to_the_entry_that_has_set_the_lock() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET other x", "+OK"), ("SET lock a NX", "+OK")]);
    check(&mut store, client, &[("RAFT.TOKEN lock a", ":2"), ("RAFT.TOKEN lock b", "$-1")]);
    let refused = "-ERR RAFT.TOKEN can't follow a change of its key in the same transaction";
    check(&mut store, client, &[("MULTI", "+OK"), ("SET lock b", "+QUEUED")]);
    check(&mut store, client, &[("RAFT.TOKEN lock b", "+QUEUED")]);
    check(&mut store, client, &[("EXEC", &format!("*2 +OK {refused}"))]);
}

#[test]
fn values_that_come_after_those_of_others_are_read_at_one_moment() {
    let mut store = Store::new();
    let (long, reader, writer) = (store.connect(), store.connect(), store.connect());
    assert_eq!(store.call(writer, &["SET", "long", &"l".repeat((1 << 20) - 300)]), "+OK\r\n");
    let (old, new) = ("o".repeat(200), "n".repeat(200));
    assert_eq!(store.call(writer, &["MSET", "a", &old, "b", &old]), "+OK\r\n");
    store.give(long, &encode(&["GET", "long"]));
    store.give(reader, &encode(&["MGET", "a", "b"]));
    assert!(store.step());
    assert_eq!(store.call(writer, &["MSET", "a", &new, "b", &new]), "+OK\r\n");
    while store.step() {}
    let values = store.output(reader);
    assert_eq!(values.matches('n').count(), 400);
}

#[test]
fn a_command_with_too_many_keys_is_refused_also_if_it_can_be_repeated() {
    let (mut store, client) = Store::with_client();
    let keys: Vec<String> = (0..129).map(|number| format!("key:{number}")).collect();
    let words = with_many(&["RAFT.ONCE", "session", "1", "DEL"], &keys);
    assert_eq!(store.call(client, &words), "-ERR a command can change at most 128 keys\r\n");
}

#[test]
fn a_number_that_belongs_to_another_command_is_refused() {
    let (mut store, client) = Store::with_client();
    // Commands, their replies, and others that come with the same number.
    let cases = [
        ("SET k v", "+OK", ["INCR k", "DEL k", "MSET k v l w"]),
        ("SET k v NX", "$-1", ["SET k v", "INCR k", "DEL k"]),
        ("SET k v PXAT 1", "+OK", ["SET k v", "INCR k", "PEXPIRE k 5"]),
        ("INCR n", ":1", ["SET n 1", "DEL n", "EXPIRE n 5"]),
        ("DEL n", ":1", ["SET n 1", "DEL n k", "PEXPIRE n 5"]),
        ("PEXPIRE k 5", ":0", ["DEL k", "SET k v EX 5", "INCR k"]),
        ("EXPIREAT k 5", ":0", ["INCR k", "SET k v", "DELEX k IFEQ v"]),
        ("MSETNX a 1 b 2", ":1", ["MSET a 1 b 2", "DELEX a IFEQ 1", "INCR a"]),
        ("DELEX a IFEQ 1", ":1", ["DEL a", "SET a 1 NX", "EXPIRE a 5"]),
        ("SET text x", "+OK", ["INCR text", "SETNX text x", "EXPIREAT text 5"]),
        (
            "INCR text",
            "-ERR value is not an integer or out of range",
            ["SET a b", "DEL a", "DELEX a"],
        ),
    ];
    for (number, (command, reply, others)) in cases.iter().enumerate() {
        let once = |command: &str| format!("RAFT.ONCE s {} {command}", number + 1);
        check(&mut store, client, &[(&once(command), reply), (&once(command), reply)]);
        let refused = format!(
            "-ERR number {} of this session belongs to another command; nothing was done",
            number + 1
        );
        for other in others {
            check(&mut store, client, &[(&once(other), &refused)]);
        }
    }
    let refused = store.call(client, &["RAFT.ONCE", "s", "99", "GET", "k"]);
    assert!(refused.contains(" PEXPIRE, "), "{refused}");
}
