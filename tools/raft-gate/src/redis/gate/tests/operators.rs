//! What an operator looks at and sets, and `WAIT`.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

impl Store {
    #[track_caller]
    fn expect_info(&mut self, client: ClientId, lines: &[&str]) {
        let info = self.call(client, &["INFO", "all"]);
        for line in lines {
            assert!(info.lines().any(|found| found == *line), "{line} isn't in {info}");
        }
    }
}

#[test]
fn each_reply_of_a_pipeline_is_counted_for_its_command() {
    let (mut store, client) = Store::with_client();
    store.give(client, &requests("SET k v; GET; NOPE; INCR k; LPOP k; CLIENT ID; SET k w"));
    store.pass(Duration::from_micros(300));
    store.replies(client);
    store.expect_info(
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
    check(&mut store, client, &[("CONFIG RESETSTAT", "+OK")]);
    let info = store.call(client, &["INFO", "all"]);
    assert!(!info.contains("cmdstat_set") && !info.contains("errorstat_"), "{info}");
}

#[test]
fn only_reads_count_as_hits_and_misses() {
    let (mut store, client) = Store::with_client();
    store.gate.nodes_report = true;
    store.send(client, &requests("SET k v PX 5; HSET h f v; MGET k k x; HGET h g; LPOP l; TTL k"));
    store.pass(Duration::from_secs(1));
    check(&mut store, client, &[("GET k", "$-1")]);
    store.expect_info(client, &["keyspace_hits:4", "keyspace_misses:2", "expired_keys:1"]);
}

#[test]
fn the_slow_log_has_the_slow_call_and_not_those_that_waited_for_it() {
    static READINGS: AtomicU64 = AtomicU64::new(0);
    let (mut store, client) = Store::with_client();
    store.gate.nodes_report = true;
    // The clock is read before the first call, and after each one. So the second call takes 20 ms.
    store.local.environment.clock = || match READINGS.fetch_add(1, Ordering::Relaxed) {
        0 | 1 => Duration::ZERO,
        _ => Duration::from_millis(20),
    };
    store.send(client, &requests("CLIENT SETNAME me; GET a; KEYS *; GET b"));
    let logged = "*1 *6 :0 :1700000000 :20000 *2 $4 KEYS $1 * $4 test $2 me";
    check(&mut store, client, &[("SLOWLOG GET", logged), ("SLOWLOG RESET; SLOWLOG LEN", "+OK :0")]);
}

#[test]
fn only_an_admin_sets_parameters_or_reads_the_slow_log_and_no_token_is_in_it() {
    let mut store = Store::with_users();
    store.gate.nodes_report = true;
    let ann = store.logged_in("ann");
    check(&mut store, ann, &[("CONFIG SET slowlog-log-slower-than 0", "+OK")]);
    let bot = store.logged_in("bot");
    for command in [
        "SLOWLOG GET",
        "SLOWLOG RESET",
        "CONFIG RESETSTAT",
        "CONFIG SET slowlog-max-len 0",
        "CONFIG SET slowlog-max-len 0 notify-keyspace-events KA",
    ] {
        assert!(store.send(bot, &requests(command)).starts_with("-NOPERM"), "{command}");
    }
    store.send(
        bot,
        &requests("MULTI; CONFIG SET slowlog-max-len 0 notify-keyspace-events KA; EXEC"),
    );
    check(&mut store, bot, &[("SET bot 1", "+OK")]);
    let log = store.call(ann, &["SLOWLOG", "GET", "-1"]);
    assert!(log.contains("SET\r\n$3\r\nbot\r\n") && !log.contains("-token"), "{log}");
}

#[test]
fn the_setting_of_notifications_is_no_key_and_survives_a_flush() {
    let (mut store, client) = Store::with_client();
    check(
        &mut store,
        client,
        &[
            ("CONFIG SET notify-keyspace-events Egx", "+OK"),
            ("DBSIZE; KEYS *; FLUSHALL", ":0 *0 +OK"),
            ("CONFIG GET notify*", "*2 $22 notify-keyspace-events $3 gxE"),
        ],
    );
    assert_eq!(store.call(client, &["CONFIG", "SET", "notify-keyspace-events", ""]), "+OK\r\n");
    assert_eq!(store.local.machine.keys(), 0);
}

#[test]
fn wait_counts_a_majority_but_not_for_a_write_of_unknown_outcome() {
    let (mut store, client) = Store::with_client();
    check(&mut store, client, &[("SET k v; WAIT 4 0", "+OK")]);
    store.gate.majority = Some(3);
    store.wait(store.gate.deadline().unwrap().since(store.now.time));
    store.expect(client, ":2");

    store.give(client, &requests("SET k v; WAITAOF 1 1 0"));
    let write = store.next_work().unwrap();
    store.gate.answered(write, Err(unknown()), store.now);
    assert!(store.replies(client).ends_with("*2\r\n:0\r\n:0\r\n"));
    check(&mut store, client, &[("WAIT 1 0", ":0"), ("SET k v; WAITAOF 1 1 0", "+OK *2 :1 :2")]);
}

#[test]
fn replies_can_be_skipped_or_turned_off() {
    let (mut store, client) = Store::with_client();
    let cases = [
        ("INCR k; CLIENT REPLY SKIP; INCR k; INCR k", ":1 :3"),
        ("CLIENT REPLY OFF; INCR k; NOPE; CLIENT REPLY ON; INCR k", "+OK :5"),
    ];
    check(&mut store, client, &cases);
}
