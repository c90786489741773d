//! Tests of the monitoring and administration commands (`INFO`, `SLOWLOG`, `CONFIG`), `WAIT` and
//! `CLIENT REPLY`. Expected replies are RESP with spaces for line ends.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

impl Harness {
    #[track_caller]
    fn assert_info_contains(&mut self, client: ClientId, lines: &[&str]) {
        let info = self.call(client, &["INFO", "all"]);
        for line in lines {
            assert!(info.lines().any(|actual| actual == *line), "{line} isn't in {info}");
        }
    }
}

#[test]
fn command_stats_count_each_pipelined_reply() {
    let (mut harness, client) = Harness::with_client();
    // A wait for a commit group would add to the times.
    harness.gate.disable_gathering();
    harness
        .feed(client, &encode_pipeline("SET k v; GET; NOPE; INCR k; LPOP k; CLIENT ID; SET k w"));
    harness.advance_clock(Duration::from_micros(300));
    harness.run_and_read(client);
    harness.assert_info_contains(
        client,
        &[
            "cmdstat_set:calls=2,usec=300,usec_per_call=150.00,rejected_calls=0,failed_calls=0",
            "cmdstat_get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0",
            "cmdstat_incr:calls=1,usec=300,usec_per_call=300.00,rejected_calls=0,failed_calls=1",
            "cmdstat_client|id:calls=1,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=0",
            "errorstat_ERR:count=3",
            "errorstat_WRONGTYPE:count=1",
        ],
    );
    check_replies(&mut harness, client, &[("CONFIG RESETSTAT", "+OK")]);
    let info = harness.call(client, &["INFO", "all"]);
    assert!(!info.contains("cmdstat_set") && !info.contains("errorstat_"), "{info}");
}

#[test]
fn only_reads_count_as_hits_and_misses() {
    let (mut harness, client) = Harness::with_client();
    harness.send(
        client,
        &encode_pipeline("SET k v PX 5; HSET h f v; MGET k k x; HGET h g; LPOP l; TTL k"),
    );
    harness.advance_clock(Duration::from_secs(1));
    check_replies(&mut harness, client, &[("GET k", "$-1")]);
    harness
        .assert_info_contains(client, &["keyspace_hits:4", "keyspace_misses:2", "expired_keys:1"]);
}

#[test]
fn slow_log_excludes_calls_that_only_waited() {
    static CLOCK_READS: AtomicU64 = AtomicU64::new(0);
    let (mut harness, client) = Harness::with_client();
    // The clock is read before the first call, and after each one. So the second call takes 20 ms.
    harness.node.env.clock = || match CLOCK_READS.fetch_add(1, Ordering::Relaxed) {
        0 | 1 => Duration::ZERO,
        _ => Duration::from_millis(20),
    };
    harness.send(client, &encode_pipeline("CLIENT SETNAME me; GET a; KEYS *; GET b"));
    // One entry: id, Unix time, duration in microseconds, command, client address and client name.
    let expected_log = "*1 *6 :0 :1700000000 :20000 *2 $4 KEYS $1 * $4 test $2 me";
    check_replies(
        &mut harness,
        client,
        &[("SLOWLOG GET", expected_log), ("SLOWLOG RESET; SLOWLOG LEN", "+OK :0")],
    );
}

#[test]
fn config_set_and_slow_log_require_admin_and_tokens_are_not_logged() {
    let mut harness = Harness::with_users();
    // `ann` is an admin, and `bot` is not.
    let ann = harness.connect_as("ann");
    check_replies(&mut harness, ann, &[("CONFIG SET slowlog-log-slower-than 0", "+OK")]);
    let bot = harness.connect_as("bot");
    for command in [
        "SLOWLOG GET",
        "SLOWLOG RESET",
        "CONFIG RESETSTAT",
        "CONFIG SET slowlog-max-len 0",
        "CONFIG SET slowlog-max-len 0 notify-keyspace-events KA",
    ] {
        assert!(harness.send(bot, &encode_pipeline(command)).starts_with("-NOPERM"), "{command}");
    }
    harness.send(
        bot,
        &encode_pipeline("MULTI; CONFIG SET slowlog-max-len 0 notify-keyspace-events KA; EXEC"),
    );
    check_replies(&mut harness, bot, &[("SET bot 1", "+OK")]);
    let log = harness.call(ann, &["SLOWLOG", "GET", "-1"]);
    assert!(log.contains("SET\r\n$3\r\nbot\r\n") && !log.contains("-token"), "{log}");
}

#[test]
fn notification_setting_is_not_a_key_and_survives_flush() {
    let (mut harness, client) = Harness::with_client();
    check_replies(
        &mut harness,
        client,
        &[
            ("CONFIG SET notify-keyspace-events Egx", "+OK"),
            ("DBSIZE; KEYS *; FLUSHALL", ":0 *0 +OK"),
            ("CONFIG GET notify*", "*2 $22 notify-keyspace-events $3 gxE"),
        ],
    );
    assert_eq!(harness.call(client, &["CONFIG", "SET", "notify-keyspace-events", ""]), "+OK\r\n");
    assert_eq!(harness.node.machine.key_count(), 0);
}

#[test]
fn wait_reports_quorum_unless_write_outcome_is_unknown() {
    let (mut harness, client) = Harness::with_client();
    // `WAIT` gets no reply until the quorum size is known.
    check_replies(&mut harness, client, &[("SET k v; WAIT 4 0", "+OK")]);
    harness.gate.env.set_quorum_size(3);
    harness.advance_time(harness.gate.next_deadline().unwrap().since(harness.now.time));
    harness.assert_replies(client, ":2");

    harness.feed(client, &encode_pipeline("SET k v; WAITAOF 1 1 0"));
    let write = harness.next_work().unwrap();
    harness.gate.handle_response(write, Err(unknown_outcome_error()), harness.now);
    assert!(harness.run_and_read(client).ends_with("*2\r\n:0\r\n:0\r\n"));
    check_replies(
        &mut harness,
        client,
        &[("WAIT 1 0", ":0"), ("SET k v; WAITAOF 1 1 0", "+OK *2 :1 :2")],
    );
}

#[test]
fn replies_can_be_skipped_or_turned_off() {
    let (mut harness, client) = Harness::with_client();
    let cases = [
        ("INCR k; CLIENT REPLY SKIP; INCR k; INCR k", ":1 :3"),
        ("CLIENT REPLY OFF; INCR k; NOPE; CLIENT REPLY ON; INCR k", "+OK :5"),
    ];
    check_replies(&mut harness, client, &cases);
}
