//! Tests of `MULTI`, `EXEC` and `WATCH`. Expected replies are RESP with spaces for line ends; `*-1`
//! is an aborted transaction.

use super::*;

#[test]
fn transaction_aborts_if_watched_key_changed() {
    let mut harness = Harness::new();
    let (watcher, other) = (harness.connect(), harness.connect());
    check_replies(
        &mut harness,
        watcher,
        &[("SET k 1", "+OK"), ("WATCH k", "+OK"), ("MULTI", "+OK")],
    );
    check_replies(&mut harness, watcher, &[("INCR k", "+QUEUED")]);
    check_replies(&mut harness, other, &[("SET k 5", "+OK")]);
    check_replies(&mut harness, watcher, &[("EXEC", "*-1"), ("GET k", "$1 5")]);
    // A read-only transaction, which needs no log entry, aborts too.
    check_replies(
        &mut harness,
        watcher,
        &[("WATCH k", "+OK"), ("MULTI", "+OK"), ("GET k", "+QUEUED")],
    );
    check_replies(&mut harness, other, &[("PEXPIRE k 100000", ":1")]);
    check_replies(&mut harness, watcher, &[("EXEC", "*-1")]);
    check_replies(
        &mut harness,
        watcher,
        &[("MULTI", "+OK"), ("GET k", "+QUEUED"), ("INCR k", "+QUEUED")],
    );
    check_replies(&mut harness, watcher, &[("EXEC", "*2 $1 5 :6")]);
}

#[test]
fn failing_command_does_not_affect_rest_of_transaction() {
    let (mut harness, client) = Harness::with_client();
    let error = "-ERR value is not an integer or out of range";
    check_replies(
        &mut harness,
        client,
        &[("SET text x", "+OK"), ("MULTI", "+OK"), ("INCR n", "+QUEUED")],
    );
    check_replies(&mut harness, client, &[("INCR text", "+QUEUED"), ("INCR n", "+QUEUED")]);
    check_replies(
        &mut harness,
        client,
        &[("EXEC", &format!("*3 :1 {error} :2")), ("GET n", "$1 2")],
    );
}

#[test]
fn pipelined_transactions_share_log_entry() {
    let (mut harness, client) = Harness::with_client();
    let commands = encode_pipeline("MULTI; INCR n; SET k v; EXEC").repeat(50);
    let replies = harness.send(client, &commands);
    let reply = |n| format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{n}\r\n+OK\r\n");
    assert_eq!(replies, (1..=50).map(reply).collect::<String>());
    assert_eq!(harness.gate.clients.counters().write_batches, 1);
    // Without a leader, only the last of the replies is an error.
    let client = harness.connect();
    harness.feed(client, &commands[..commands.len() / 50]);
    harness.advance_time(Duration::from_secs(3));
    let replies = harness.take_output(client);
    let expected = "+OK\r\n+QUEUED\r\n+QUEUED\r\n-LOADING ";
    assert!(replies.starts_with(expected), "{replies:?}");
}

#[test]
fn transaction_queue_size_is_bounded() {
    let (mut harness, client) = Harness::with_client();
    let large_value = "x".repeat(1 << 20);
    let (script, invalid_command) =
        (["EVAL", "return 1", "0", &large_value], ["EXPIRE", "k", "1", &large_value]);
    for command in
        [&["ECHO", &large_value][..], &script, &["SET", "k", &large_value], &invalid_command]
    {
        harness.call(client, &["MULTI"]);
        // The 16th command of 1 MiB exceeds the limit of 16 MiB.
        for _ in 0..15 {
            assert_eq!(harness.call(client, command), "+QUEUED\r\n");
        }
        assert_eq!(harness.call(client, command), "-ERR the transaction is too long\r\n");
        let reply = harness.call(client, &["EXEC"]);
        assert!(reply.starts_with("-EXECABORT "), "{reply}");
    }
}

#[test]
fn empty_arguments_count_toward_transaction_memory() {
    let (mut harness, client) = Harness::with_client();
    let mut push = vec![""; 100_000];
    push[..2].copy_from_slice(&["RPUSH", "k"]);
    harness.call(client, &["MULTI"]);
    let error = (0..25).map(|_| harness.call(client, &push)).find(|reply| reply != "+QUEUED\r\n");
    assert_eq!(error.unwrap(), "-ERR the transaction is too long\r\n");
}

#[test]
fn later_pipelined_commands_do_not_clear_watch() {
    let mut harness = Harness::new();
    let (watcher, writer) = (harness.connect(), harness.connect());
    for follow_up in ["MULTI; DISCARD", "MULTI; FOO; EXEC"] {
        assert_eq!(harness.call(watcher, &["WATCH", "watched"]), "+OK\r\n");
        assert!(harness.call(writer, &["INCR", "watched"]).starts_with(':'));
        let replies = harness
            .send(watcher, &encode_pipeline(&format!("MULTI; GETSET n 1; EXEC; {follow_up}")));
        assert!(replies.starts_with("+OK\r\n+QUEUED\r\n*-1\r\n+OK\r\n"), "{replies:?}");
    }
    assert_eq!(harness.call(writer, &["GET", "n"]), "$-1\r\n");
}

#[test]
fn watch_does_not_miss_write_in_open_batch() {
    let mut harness = Harness::new();
    let (watcher, writer) = (harness.connect(), harness.connect());
    harness.feed(watcher, &encode_pipeline("RPUSH l a; WATCH l; LLEN l"));
    harness.feed(writer, &encode_pipeline("RPUSH l b"));
    // If `WATCH` had been batched with the two pushes, it would have seen one element but the log
    // index of both.
    assert_eq!(harness.run_and_read(watcher), ":1\r\n+OK\r\n:2\r\n");
    check_replies(&mut harness, watcher, &[("MULTI; LPOP l; EXEC", "+OK +QUEUED *1 $1 a")]);
}

#[test]
fn transaction_can_watch_and_write_thousands_of_keys() {
    let mut harness = Harness::new();
    let (client, other) = (harness.connect(), harness.connect());
    let keys: Vec<String> = (0..2000).map(|number| format!("k{number}")).collect();
    let sets = keys.iter().map(|key| format!("SET {key} v; ")).collect::<String>();
    for (changed_key, reply) in [("k1999", "*-1\r\n"), ("other", "*2000\r\n+OK\r\n")] {
        assert_eq!(harness.call(client, &concat_args(&["WATCH"], &keys)), "+OK\r\n");
        check_replies(&mut harness, other, &[(&format!("INCR {changed_key}"), ":1")]);
        let replies = harness.send(client, &encode_pipeline(&format!("MULTI; {sets}EXEC")));
        assert!(replies.contains(&format!("+QUEUED\r\n{reply}")), "{changed_key}");
    }
    check_replies(&mut harness, other, &[("DBSIZE", ":2001")]);
}

#[test]
fn watched_keys_take_at_most_8_mib() {
    let (mut harness, client) = Harness::with_client();
    let keys: Vec<String> = (0..2100).map(|number| format!("{number:4000}")).collect();
    for _ in 0..2 {
        assert_eq!(harness.call(client, &concat_args(&["WATCH"], &keys[..2000])), "+OK\r\n");
    }
    let error = "-ERR a connection can watch at most 8 MiB of keys\r\n";
    assert_eq!(harness.call(client, &concat_args(&["WATCH"], &keys[2000..])), error);
}

#[test]
fn select_in_transaction_persists_only_if_executed() {
    let (mut harness, client) = Harness::with_client();
    let pipeline = "MULTI; SELECT 2; SET k two; SELECT 99; EXEC; GET k";
    let replies = "+OK +QUEUED +QUEUED +QUEUED *3 +OK +OK -ERR DB index is out of range $3 two";
    check_replies(&mut harness, client, &[(pipeline, replies), ("WATCH k; APPEND k !", "+OK :4")]);
    check_replies(
        &mut harness,
        client,
        &[("MULTI; SELECT 0; EXEC; GET k", "+OK +QUEUED *-1 $4 two!")],
    );
}

#[test]
fn exec_reply_includes_local_command_replies() {
    let (mut harness, client) = Harness::with_client();
    let commands = "MULTI; CLIENT SETNAME a; INCR n; CONFIG GET save; UNWATCH; CLIENT GETNAME";
    harness.send(client, &encode_pipeline(commands));
    check_replies(&mut harness, client, &[("EXEC", "*5 +OK :1 *2 $4 save $0  +OK $1 a")]);
    check_replies(&mut harness, client, &[("MULTI; CLIENT ID; EXEC", "+OK +QUEUED *1 :1")]);
    let replies =
        harness.send(client, &encode_pipeline(&format!("MULTI; {}EXEC", "INFO; ".repeat(33))));
    assert!(replies.contains("-ERR the transaction is too long\r\n-EXECABORT "), "{replies}");
}

#[test]
fn transaction_has_no_effect_if_command_exceeds_limit() {
    let (mut harness, client) = Harness::with_client();
    let (key, value) = ("k".repeat(5000), "v".repeat((1 << 20) + 1));
    for (command, expected) in [
        (format!("SET {key} v"), "a key has 1 to 4096 bytes"),
        (format!("SET k {value}"), "MaxValueSize"),
        (format!("EVALSHA {} 0", "0".repeat(40)), "-NOSCRIPT "),
        ("EVAL redis.call('nonsense') 0".to_owned(), "Unknown Redis command"),
    ] {
        harness.send(client, &encode_pipeline(&format!("MULTI; INCR a; {command}; INCR b")));
        let reply = harness.call(client, &["EXEC"]);
        assert!(reply.starts_with("*3\r\n-") && reply.matches(expected).count() == 3, "{reply}");
        check_replies(&mut harness, client, &[("DBSIZE", ":0")]);
    }
}
