//! Tests of the work and memory budgets of a call. A short call that would cause too much work is
//! rejected, or returns a partial result.

use raft_commands::redis::{
    Batch, BatchRequest, Call, CallOutcome, Database, LocalExecutor, MEMORY_FULL, Reply,
    StoreSizeLimits, execute,
};
use raft_model::{LogId, Term};

use crate::differential::{RedisHarness, new_store};
use crate::keys::{error_text, run_command};

const TOO_MANY_CHANGES_ERROR: &str = "ERR the command makes too many changes; nothing was done";

/// Runs a transaction that repeats `commands` `repeat_count` times.
fn run_transaction(store: &mut LocalExecutor, commands: &[&str], repeat_count: usize) -> Reply {
    let to_args = |command: &&str| command.split(' ').map(|arg| arg.to_owned().into()).collect();
    let commands =
        commands.iter().cycle().take(commands.len() * repeat_count).map(to_args).collect();
    let call =
        Call { is_transaction: true, commands, ..Call::single(Database::default(), Vec::new()) };
    let (_, response) = store.execute(None, &Batch { calls: vec![call], ..Batch::default() });
    let CallOutcome::Reply(reply) =
        CallOutcome::decode_all(&response).expect("malformed response").remove(0)
    else {
        panic!()
    };
    reply
}

#[test]
fn field_overwrite_is_charged_for_the_old_length() {
    let mut store = new_store();
    store.call(&["HSET", "a", "f", &"v".repeat(1 << 20)]);
    let reply = run_transaction(&mut store, &["COPY a b REPLACE", "HSET b f x"], 300);
    assert_eq!(error_text(&reply), TOO_MANY_CHANGES_ERROR);
}

#[test]
fn copy_of_large_collection_is_charged_for_copy_on_write_path() {
    let mut store = new_store();
    (0..2000)
        .for_each(|field| drop(run_command(&mut store, &format!("HSET a field-{field} value"))));
    assert_eq!(
        error_text(&run_transaction(&mut store, &["COPY a b REPLACE"], 3000)),
        TOO_MANY_CHANGES_ERROR
    );
}

#[test]
fn pattern_is_charged_for_each_match_attempt() {
    let mut store = new_store();
    store.call(&["SADD", "s", &"a".repeat(200_000)]);
    let reply = store.call(&["SSCAN", "s", "0", "MATCH", &format!("*{}b", "a".repeat(4000))]);
    assert_eq!(error_text(&reply), "ERR the command takes too many steps; nothing was done");
}

#[test]
fn xreadgroup_delivers_backlog_of_long_entries_in_batches() {
    let mut store = new_store();
    run_command(&mut store, "XGROUP CREATE s group 0 MKSTREAM");
    (0..10).for_each(|_| drop(store.call(&["XADD", "s", "*", "f", &"v".repeat(1_000_000)])));
    run_command(&mut store, "XREADGROUP GROUP group consumer STREAMS s >");
    let Reply::Array(summary) = run_command(&mut store, "XPENDING s group") else { panic!() };
    assert_eq!(summary[0], Reply::Integer(5));
}

#[test]
fn sort_by_nosort_reads_only_the_returned_elements() {
    let mut store = new_store();
    let long_value = "v".repeat(1 << 20);
    (0..70).for_each(|_| drop(store.call(&["RPUSH", "l", &long_value])));
    run_command(&mut store, "RPUSH l a b c");
    let reply = run_command(&mut store, "SORT l BY nosort DESC LIMIT 1 2");
    assert_eq!(reply, Reply::Array(vec![Reply::bulk("b"), Reply::bulk("a")]));
}

/// Executes `line` on a long string with 640 different seeds. Returns how many of the resulting log
/// entries contain the full value instead of a patch (only the changed bytes).
///
/// About one call in 64 logs the full value, so that the log doesn't take too long to replay.
fn count_full_value_entries(store: &mut LocalExecutor, line: &'static str) -> usize {
    store.call(&["SET", "k", &"v".repeat(2000)]);
    let calls = vec![Call::single(Database::default(), line.split(' ').map(Into::into).collect())];
    let position = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let logs_full_value = |seed: &u64| {
        let batch = Batch { seed: *seed, calls: calls.clone(), ..Batch::default() };
        let request = BatchRequest { session: None, user: None, batch: &batch };
        execute(&mut store.machine.view(), position, &request, &store.env, None).command.len() > 99
    };
    (0..640).filter(logs_full_value).count()
}

#[test]
fn small_string_update_is_usually_logged_as_patch() {
    let mut store = new_store();
    for line in ["APPEND k a", "SETRANGE k 5 a", "SETBIT k 99999 1", "BITFIELD k SET u9 77 1"] {
        assert!((1..30).contains(&count_full_value_entries(&mut store, line)), "{line}");
    }
}

#[test]
fn small_dense_hyperloglog_update_is_usually_logged_as_patches() {
    let mut store = new_store();
    // An empty dense HyperLogLog with a cached count, so `PFADD` changes its header too.
    store.call(&["SET", "k", &format!("HYLL{}", "\0".repeat(12_300))]);
    let calls =
        vec![Call::single(Database::default(), ["PFADD", "k", "a", "b"].map(Into::into).to_vec())];
    let position = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let logs_full_value = |seed: &u64| {
        let batch = Batch { seed: *seed, calls: calls.clone(), ..Batch::default() };
        let request = BatchRequest { session: None, user: None, batch: &batch };
        let execution = execute(&mut store.machine.view(), position, &request, &store.env, None);
        execution.command.len() > 300
    };
    assert!((1..30).contains(&(0..640).filter(logs_full_value).count()));
}

#[test]
fn call_logs_full_long_string_at_most_once() {
    let mut store = new_store();
    store.call(&["SET", "k", &"v".repeat(20_000)]);
    let commands = vec![["APPEND", "k", "a"].map(Into::into).to_vec(); 500];
    let call = Call { is_transaction: true, commands, ..Call::default() };
    let batch = Batch { calls: vec![call], ..Batch::default() };
    let position = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let request = BatchRequest { session: None, user: None, batch: &batch };
    let execution = execute(&mut store.machine.view(), position, &request, &store.env, None);
    assert!(execution.command.len() < 40_000, "{}", execution.command.len());
}

#[test]
fn transaction_can_update_long_string_many_times() {
    let mut store = new_store();
    store.call(&["SET", "k", &"v".repeat(1_000_000)]);
    let Reply::Array(lengths) = run_transaction(&mut store, &["APPEND k a"], 700) else { panic!() };
    assert_eq!(lengths[699], Reply::Integer(1_000_700));
}

/// Creates the keys that [`CONSUMER_COMMANDS`] operate on.
const QUEUE_SETUP: [&str; 7] = [
    "XADD stream 1-1 job a",
    "XADD stream 1-2 job b",
    "XGROUP CREATE stream group 0",
    "SADD set a b",
    "RPUSH list a b c",
    "SET text a",
    "SET other a",
];

/// Commands that allocate memory, but that Redis allows even when it is out of memory.
const CONSUMER_COMMANDS: [&str; 9] = [
    "XREADGROUP GROUP group first COUNT 2 STREAMS stream >",
    "XCLAIM stream group second 0 1-1",
    "XAUTOCLAIM stream group third 0 0",
    "XGROUP SETID stream group 0 ENTRIESREAD 0",
    "SMOVE set taken a",
    "RENAME set set-with-a-longer-name",
    "EXPIRE list 100000",
    "GETEX text EX 100000",
    "MOVE other 1",
];

/// Sets the memory limits so that the store is full, except for `consumer_reserve` bytes that only
/// queue consumers may use.
pub(crate) fn exhaust_memory(store: &mut LocalExecutor, consumer_reserve: u64) {
    let Reply::Array(stats) = run_command(store, "RAFT.KEYSPACE") else { panic!() };
    let Reply::Integer(used_bytes) = stats[0] else { panic!() };
    let max_bytes_for_consumers = used_bytes.cast_unsigned() + consumer_reserve;
    store.env.size_limits = StoreSizeLimits {
        max_bytes: 0,
        max_bytes_for_records: 0,
        max_bytes_for_locks: 0,
        max_bytes_for_consumers,
        is_disk_bound: false,
    };
}

#[test]
#[ignore = "needs redis-server"]
fn full_store_allows_consumers_and_rejects_producers_like_redis() {
    let mut harness = RedisHarness::start();
    let to_args = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    QUEUE_SETUP.iter().for_each(|line| harness.assert_same(&to_args(line)));
    harness.call_redis(&["CONFIG", "SET", "maxmemory", "1"]);
    exhaust_memory(&mut harness.store, 10_000);
    let producers = ["XADD stream 2-1 job c", "RPUSH list d", "SADD set c", "COPY list copy"];
    producers.iter().chain(&CONSUMER_COMMANDS).for_each(|line| harness.assert_same(&to_args(line)));
}

#[test]
fn first_write_of_call_decides_access_to_consumer_reserve() {
    let mut store = new_store();
    run_command(&mut store, "RPUSH list a b c d e");
    exhaust_memory(&mut store, 1000);
    assert_eq!(run_command(&mut store, "BLMOVE list active LEFT RIGHT 0"), Reply::bulk("a"));
    let consumer = ["PUBLISH news a", "LPOP list", "RPUSH done a-long-result"];
    assert!(matches!(run_transaction(&mut store, &consumer, 1), Reply::Array(_)));
    for producer in [["DEL absent", "RPUSH new a"], ["RPUSH new a", "LPOP list"]] {
        assert_eq!(
            error_text(&run_transaction(&mut store, &producer, 1)),
            MEMORY_FULL,
            "{producer:?}"
        );
    }
    let beyond_reserve = ["LPOP list", &format!("RPUSH done {}", "v".repeat(1000))];
    assert_eq!(error_text(&run_transaction(&mut store, &beyond_reserve, 1)), MEMORY_FULL);
    assert_eq!(run_command(&mut store, "LLEN list"), Reply::Integer(3));
}

/// A full store has a reserve in which queue workers can record the jobs that they have taken.
#[test]
fn producers_cannot_use_reserve_for_worker_records() {
    let mut store = new_store();
    run_transaction(&mut store, &["RPUSH jobs a b", "SET text short", "HSET job state new"], 1);
    exhaust_memory(&mut store, 2000);
    let limits = &mut store.env.size_limits;
    limits.max_bytes_for_records = limits.max_bytes_for_consumers;
    limits.max_bytes_for_locks = limits.max_bytes_for_consumers;
    let long_value = "v".repeat(200);
    for producer in [
        &["LPUSH jobs c"][..],
        &["SADD queues jobs", "HSET next state new", "RPUSH jobs next", "EXPIRE jobs 60"],
        &["ZADD beats 1 me", "ZADD beats 2 me", "ZREM beats absent", "XADD events * job c"],
        &[&format!("LPUSH jobs {long_value}"), "LTRIM jobs 0 1"],
        &["SADD tags page", "SET page html"],
        &[&format!("SET text {long_value}")],
        &[&format!("APPEND text {long_value}")],
        &["COPY job copy"],
    ] {
        assert_eq!(
            error_text(&run_transaction(&mut store, producer, 1)),
            MEMORY_FULL,
            "{producer:?}"
        );
    }
    for worker in [
        &["SADD workers me"][..],
        &["SET lease me EX 60", &format!("APPEND lease {long_value}")],
        &["ZADD started 1 job", "HSET unacked job body"],
        &["ZADD beats 1 me", "LPOP jobs", "SADD fetched a"],
        &["HSET job state done", "XADD results * job 1", "ZREM started job"],
    ] {
        assert!(matches!(run_transaction(&mut store, worker, 1), Reply::Array(_)), "{worker:?}");
    }
    let beyond_reserve = format!("HSET unacked next {}", "v".repeat(2000));
    assert_eq!(error_text(&run_command(&mut store, &beyond_reserve)), MEMORY_FULL);
}

#[test]
fn long_pattern_can_be_matched_against_many_long_keys() {
    let mut store = new_store();
    let page_key = |i| format!(":1:views.decorators.cache.cache_page.{i:090}");
    for batch in 0..200 {
        let pairs = (0..1000).flat_map(|i| [page_key(1000 * batch + i), String::new()]);
        store.call(&["MSET".to_owned()].into_iter().chain(pairs).collect::<Vec<_>>());
    }
    let header = ":1:views.decorators.cache.cache_header.1";
    store.call(&["SET", header, ""]);
    let reply = run_command(&mut store, "KEYS :1:*views.decorators.cache.cache_header*");
    assert_eq!(reply, Reply::Array(vec![Reply::bulk(header)]));
}

/// Returns a store whose sorted set `z` has `count` members, and their names. Each name is the
/// member's score, padded to 40 digits.
fn store_with_sorted_set(count: usize) -> (LocalExecutor, Vec<String>) {
    let mut store = new_store();
    let members: Vec<String> = (0..count).map(|score| format!("{score:040}")).collect();
    for chunk in members.chunks(10_000) {
        let pairs = chunk.iter().flat_map(|member| [member.as_str(); 2]);
        store.call(&["ZADD", "z"].into_iter().chain(pairs).collect::<Vec<_>>());
    }
    (store, members)
}

// `LocalExecutor` itself checks that applying the entry with the merged removals produces the same
// state as executing the call.
#[test]
fn removals_exceeding_entry_size_are_merged_where_safe() {
    let (mut store, members) = store_with_sorted_set(80_000);
    for line in ["RPUSH popped a b c", "HSET copied a 1 b 2", "HSET rewritten a 1 b 2 c 3"] {
        run_command(&mut store, line);
    }
    let removed_members = members.iter().filter(|member| !member.ends_with("500"));
    let removal = format!("ZREM z {}", removed_members.cloned().collect::<Vec<_>>().join(" "));
    let other_commands = "HDEL copied a, COPY copied copy, HDEL copied b, HDEL rewritten a b, \
        HSET rewritten a 4, LPOP popped, RPOP popped, LPOP popped";
    let commands: Vec<&str> = other_commands.split(", ").chain([removal.as_str()]).collect();
    let Reply::Array(replies) = run_transaction(&mut store, &commands, 1) else { panic!() };
    assert_eq!(replies.last(), Some(&Reply::Integer(79_920)));
    assert_eq!(run_command(&mut store, "ZCARD z"), Reply::Integer(80));
    assert_eq!(run_command(&mut store, "HKEYS copy"), Reply::Array(vec![Reply::bulk("b")]));
    assert_eq!(run_command(&mut store, "HLEN rewritten"), Reply::Integer(2));
    assert_eq!(run_command(&mut store, "EXISTS popped copied"), Reply::Integer(0));
}

#[test]
fn removals_that_cannot_be_merged_are_still_limited() {
    let (mut store, members) = store_with_sorted_set(80_000);
    let removal = format!("ZREM z {}", members.join(" "));
    let reply = run_transaction(&mut store, &["ZADD z 0 new", &removal], 1);
    let expected_error =
        "ERR the command writes more than an entry of the log can hold; nothing was done";
    assert_eq!(error_text(&reply), expected_error);
    assert_eq!(run_command(&mut store, "ZCARD z"), Reply::Integer(80_000));
}

#[test]
fn repeated_long_writes_fit_in_one_entry_with_notifications() {
    let mut store = new_store();
    store.call(&["RAFT.NOTIFICATIONS", "K$"]);
    let set = vec!["SET".into(), "k".into(), vec![b'v'; 100_000].into()];
    let calls = vec![Call { is_transaction: true, commands: vec![set; 100], ..Call::default() }];
    store.execute(None, &Batch { calls, ..Batch::default() });
    assert_eq!(store.published.len(), 100);
}

#[test]
fn notifications_do_not_lower_deletion_limit() {
    let mut store = new_store();
    let keys: Vec<String> = (0..60_000).map(|i| i.to_string()).collect();
    for chunk in keys.chunks(1000) {
        let pairs = chunk.iter().flat_map(|key| [key, "v"]);
        store.call(&Vec::from_iter(["MSET"].into_iter().chain(pairs)));
    }
    store.call(&["RAFT.NOTIFICATIONS", "KEA"]);
    store.env.memory_bytes = 16 << 20;
    assert_eq!(run_command(&mut store, &format!("DEL {}", keys.join(" "))), Reply::Integer(60_000));
    assert_eq!(store.published.len(), 120_000);
}
