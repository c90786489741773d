//! `MULTI`, `EXEC` and `WATCH`.

use super::*;

#[test]
fn a_transaction_does_nothing_if_a_watched_key_has_changed() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    check(&mut store, one, &[("SET k 1", "+OK"), ("WATCH k", "+OK"), ("MULTI", "+OK")]);
    check(&mut store, one, &[("INCR k", "+QUEUED")]);
    check(&mut store, other, &[("SET k 5", "+OK")]);
    check(&mut store, one, &[("EXEC", "*-1"), ("GET k", "$1 5")]);
    // Also one that only reads, which needs no entry.
    check(&mut store, one, &[("WATCH k", "+OK"), ("MULTI", "+OK"), ("GET k", "+QUEUED")]);
    check(&mut store, other, &[("PEXPIRE k 100000", ":1")]);
    check(&mut store, one, &[("EXEC", "*-1")]);
    check(&mut store, one, &[("MULTI", "+OK"), ("GET k", "+QUEUED"), ("INCR k", "+QUEUED")]);
    check(&mut store, one, &[("EXEC", "*2 $1 5 :6")]);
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
fn what_a_transaction_keeps_until_it_is_carried_out_is_bounded() {
    let (mut store, client) = Store::with_client();
    let long = "x".repeat(1 << 20);
    let (script, mistake) = (["EVAL", "return 1", "0", &long], ["EXPIRE", "k", "1", &long]);
    for command in [&["ECHO", &long][..], &script, &["SET", "k", &long], &mistake] {
        store.call(client, &["MULTI"]);
        for _ in 0..15 {
            assert_eq!(store.call(client, command), "+QUEUED\r\n");
        }
        assert_eq!(store.call(client, command), "-ERR the transaction is too long\r\n");
        let reply = store.call(client, &["EXEC"]);
        assert!(reply.starts_with("-EXECABORT "), "{reply}");
    }
}

#[test]
fn empty_words_of_a_transaction_count_for_their_memory() {
    let (mut store, client) = Store::with_client();
    let mut push = vec![""; 100_000];
    push[..2].copy_from_slice(&["RPUSH", "k"]);
    store.call(client, &["MULTI"]);
    let refusal = (0..25).map(|_| store.call(client, &push)).find(|reply| reply != "+QUEUED\r\n");
    assert_eq!(refusal.unwrap(), "-ERR the transaction is too long\r\n");
}

#[test]
fn a_transaction_keeps_its_watch_whatever_follows_it() {
    let mut store = Store::new();
    let (watcher, writer) = (store.connect(), store.connect());
    for next in ["MULTI; DISCARD", "MULTI; FOO; EXEC"] {
        assert_eq!(store.call(watcher, &["WATCH", "watched"]), "+OK\r\n");
        assert!(store.call(writer, &["INCR", "watched"]).starts_with(':'));
        let replies = store.send(watcher, &requests(&format!("MULTI; GETSET n 1; EXEC; {next}")));
        assert!(replies.starts_with("+OK\r\n+QUEUED\r\n*-1\r\n+OK\r\n"), "{replies:?}");
    }
    assert_eq!(store.call(writer, &["GET", "n"]), "$-1\r\n");
}

#[test]
fn a_watch_notices_a_change_in_the_entry_that_was_open_when_it_came() {
    let mut store = Store::new();
    let (watcher, writer) = (store.connect(), store.connect());
    store.give(watcher, &requests("RPUSH l a; WATCH l; LLEN l"));
    store.give(writer, &requests("RPUSH l b"));
    // Had `WATCH` gone with them, it would have seen one element and the index of both.
    assert_eq!(store.replies(watcher), ":1\r\n+OK\r\n:2\r\n");
    check(&mut store, watcher, &[("MULTI; LPOP l; EXEC", "+OK +QUEUED *1 $1 a")]);
}

#[test]
fn a_transaction_watches_and_changes_thousands_of_keys() {
    let mut store = Store::new();
    let (client, other) = (store.connect(), store.connect());
    let keys: Vec<String> = (0..2000).map(|number| format!("k{number}")).collect();
    let sets = keys.iter().map(|key| format!("SET {key} v; ")).collect::<String>();
    for (changed, reply) in [("k1999", "*-1\r\n"), ("other", "*2000\r\n+OK\r\n")] {
        assert_eq!(store.call(client, &with_many(&["WATCH"], &keys)), "+OK\r\n");
        check(&mut store, other, &[(&format!("INCR {changed}"), ":1")]);
        let replies = store.send(client, &requests(&format!("MULTI; {sets}EXEC")));
        assert!(replies.contains(&format!("+QUEUED\r\n{reply}")), "{changed}");
    }
    check(&mut store, other, &[("DBSIZE", ":2001")]);
}

#[test]
fn watched_keys_take_at_most_8_mib() {
    let (mut store, client) = Store::with_client();
    let keys: Vec<String> = (0..2100).map(|number| format!("{number:4000}")).collect();
    for _ in 0..2 {
        assert_eq!(store.call(client, &with_many(&["WATCH"], &keys[..2000])), "+OK\r\n");
    }
    let refused = "-ERR a connection can watch at most 8 MiB of keys\r\n";
    assert_eq!(store.call(client, &with_many(&["WATCH"], &keys[2000..])), refused);
}

#[test]
fn a_database_that_a_transaction_selects_stays_if_it_has_run() {
    let (mut store, client) = Store::with_client();
    let pipeline = "MULTI; SELECT 2; SET k two; SELECT 99; EXEC; GET k";
    let replies = "+OK +QUEUED +QUEUED +QUEUED *3 +OK +OK -ERR DB index is out of range $3 two";
    check(&mut store, client, &[(pipeline, replies), ("WATCH k; APPEND k !", "+OK :4")]);
    check(&mut store, client, &[("MULTI; SELECT 0; EXEC; GET k", "+OK +QUEUED *-1 $4 two!")]);
}

#[test]
fn the_gate_puts_its_own_replies_among_those_of_a_transaction() {
    let (mut store, client) = Store::with_client();
    let commands = "MULTI; CLIENT SETNAME a; INCR n; CONFIG GET save; UNWATCH; CLIENT GETNAME";
    store.send(client, &requests(commands));
    check(&mut store, client, &[("EXEC", "*5 +OK :1 *2 $4 save $0  +OK $1 a")]);
    check(&mut store, client, &[("MULTI; CLIENT ID; EXEC", "+OK +QUEUED *1 :1")]);
    let replies = store.send(client, &requests(&format!("MULTI; {}EXEC", "INFO; ".repeat(33))));
    assert!(replies.contains("-ERR the transaction is too long\r\n-EXECABORT "), "{replies}");
}

#[test]
fn a_transaction_does_nothing_if_one_of_its_commands_meets_a_limit() {
    let (mut store, client) = Store::with_client();
    let (key, value) = ("k".repeat(5000), "v".repeat((1 << 20) + 1));
    for (command, expected) in [
        (format!("SET {key} v"), "a key has 1 to 4096 bytes"),
        (format!("SET k {value}"), "MaxValueSize"),
        (format!("EVALSHA {} 0", "0".repeat(40)), "-NOSCRIPT "),
        ("EVAL redis.call('nonsense') 0".to_owned(), "Unknown Redis command"),
    ] {
        store.send(client, &requests(&format!("MULTI; INCR a; {command}; INCR b")));
        let reply = store.call(client, &["EXEC"]);
        assert!(reply.starts_with("*3\r\n-") && reply.matches(expected).count() == 3, "{reply}");
        check(&mut store, client, &[("DBSIZE", ":0")]);
    }
}
