//! Calls that look small and are much work: they are refused, or do a part.

use raft_commands::redis::{
    Batch, Call, CallOutcome, Database, Local, MEMORY_FULL, Reply, Request, Spare, execute,
};
use raft_model::{LogId, Term};

use crate::formats::local_of_level_7;
use crate::keys::{error, say};
use crate::twin::{Twin, local};

const TOO_MANY_CHANGES: &str = "ERR the command makes too many changes; nothing was done";

/// Runs a transaction that repeats these commands.
fn repeat(store: &mut Local, commands: &[&str], times: usize) -> Reply {
    let words = |command: &&str| command.split(' ').map(|it| it.to_owned().into()).collect();
    let commands = commands.iter().cycle().take(commands.len() * times).map(words).collect();
    let call =
        Call { is_transaction: true, commands, ..Call::one(Database::default(), Vec::new()) };
    let (_, answer) = store.execute(None, &Batch { calls: vec![call], ..Batch::default() });
    let CallOutcome::Reply(reply) =
        CallOutcome::decode_all(&answer).expect("it is an answer").remove(0)
    else {
        panic!()
    };
    reply
}

#[test]
fn overwriting_a_field_counts_by_its_length() {
    let mut store = local();
    store.call(&["HSET", "a", "f", &"v".repeat(1 << 20)]);
    let reply = repeat(&mut store, &["COPY a b REPLACE", "HSET b f x"], 300);
    assert_eq!(error(&reply), TOO_MANY_CHANGES);
}

#[test]
fn the_copy_of_a_large_collection_counts_for_the_path_that_a_change_copies() {
    let mut store = local();
    (0..2000).for_each(|field| drop(say(&mut store, &format!("HSET a field-{field} value"))));
    assert_eq!(error(&repeat(&mut store, &["COPY a b REPLACE"], 3000)), TOO_MANY_CHANGES);
}

#[test]
fn a_pattern_counts_for_each_place_where_it_is_tried() {
    let mut store = local();
    store.call(&["SADD", "s", &"a".repeat(200_000)]);
    let reply = store.call(&["SSCAN", "s", "0", "MATCH", &format!("*{}b", "a".repeat(4000))]);
    assert_eq!(error(&reply), "ERR the command takes too many steps; nothing was done");
}

#[test]
fn a_group_gets_a_backlog_of_long_entries_in_parts() {
    let mut store = local();
    say(&mut store, "XGROUP CREATE s group 0 MKSTREAM");
    (0..10).for_each(|_| drop(store.call(&["XADD", "s", "*", "f", &"v".repeat(1_000_000)])));
    say(&mut store, "XREADGROUP GROUP group consumer STREAMS s >");
    let Reply::Array(summary) = say(&mut store, "XPENDING s group") else { panic!() };
    assert_eq!(summary[0], Reply::Integer(5));
}

#[test]
fn sort_without_an_order_reads_only_what_it_answers() {
    let mut store = local();
    let long = "v".repeat(1 << 20);
    (0..70).for_each(|_| drop(store.call(&["RPUSH", "l", &long])));
    say(&mut store, "RPUSH l a b c");
    let reply = say(&mut store, "SORT l BY nosort DESC LIMIT 1 2");
    assert_eq!(reply, Reply::Array(vec![Reply::bulk("b"), Reply::bulk("a")]));
}

/// How many of 640 executions of a command log a long value whole.
fn whole_values(store: &mut Local, line: &'static str) -> usize {
    store.call(&["SET", "k", &"v".repeat(2000)]);
    let calls = vec![Call::one(Database::default(), line.split(' ').map(Into::into).collect())];
    let at = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let is_whole = |seed: &u64| {
        let batch = Batch { seed: *seed, calls: calls.clone(), ..Batch::default() };
        let request = Request { session: None, sent: None, batch: &batch };
        execute(&mut store.machine.view(), at, &request, &store.environment, None).command.len()
            > 99
    };
    (0..640).filter(is_whole).count()
}

#[test]
fn a_small_change_of_a_long_string_is_mostly_logged_as_a_patch_from_level_8_on() {
    let (mut store, mut earlier) = (local(), local_of_level_7());
    for line in ["APPEND k a", "SETRANGE k 5 a", "SETBIT k 99999 1", "BITFIELD k SET u9 77 1"] {
        assert!((1..30).contains(&whole_values(&mut store, line)), "{line}");
        assert_eq!(whole_values(&mut earlier, line), 640, "{line}");
    }
}

#[test]
fn a_small_change_of_a_dense_hyperloglog_is_mostly_logged_as_patches() {
    let mut store = local();
    // It is empty, and has a cached count, so its header changes too.
    store.call(&["SET", "k", &format!("HYLL{}", "\0".repeat(12_300))]);
    let calls =
        vec![Call::one(Database::default(), ["PFADD", "k", "a", "b"].map(Into::into).to_vec())];
    let at = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let is_long = |seed: &u64| {
        let batch = Batch { seed: *seed, calls: calls.clone(), ..Batch::default() };
        let request = Request { session: None, sent: None, batch: &batch };
        let done = execute(&mut store.machine.view(), at, &request, &store.environment, None);
        done.command.len() > 300
    };
    assert!((1..30).contains(&(0..640).filter(is_long).count()));
}

#[test]
fn a_call_logs_a_long_string_whole_at_most_once() {
    let mut store = local();
    store.call(&["SET", "k", &"v".repeat(20_000)]);
    let commands = vec![["APPEND", "k", "a"].map(Into::into).to_vec(); 500];
    let call = Call { is_transaction: true, commands, ..Call::default() };
    let batch = Batch { calls: vec![call], ..Batch::default() };
    let at = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let request = Request { session: None, sent: None, batch: &batch };
    let done = execute(&mut store.machine.view(), at, &request, &store.environment, None);
    assert!(done.command.len() < 40_000, "{}", done.command.len());
}

#[test]
fn a_transaction_can_change_a_long_string_very_often() {
    let mut store = local();
    store.call(&["SET", "k", &"v".repeat(1_000_000)]);
    let Reply::Array(lengths) = repeat(&mut store, &["APPEND k a"], 700) else { panic!() };
    assert_eq!(lengths[699], Reply::Integer(1_000_700));
}

/// What [`CONSUMERS`] work on.
const QUEUES: [&str; 7] = [
    "XADD stream 1-1 job a",
    "XADD stream 1-2 job b",
    "XGROUP CREATE stream group 0",
    "SADD set a b",
    "RPUSH list a b c",
    "SET text a",
    "SET other a",
];

/// Commands that need memory, and that Redis allows without any.
const CONSUMERS: [&str; 9] = [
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

/// Leaves a store no memory but so much for consumers.
pub(crate) fn fill_memory(store: &mut Local, for_consumers: u64) {
    let Reply::Array(totals) = say(store, "RAFT.KEYSPACE") else { panic!() };
    let Reply::Integer(size) = totals[0] else { panic!() };
    let max_bytes_for_consumers = size.cast_unsigned() + for_consumers;
    store.environment.spare = Spare {
        max_bytes: 0,
        max_bytes_for_records: 0,
        max_bytes_for_locks: 0,
        max_bytes_for_consumers,
        is_of_volume: false,
    };
}

#[test]
#[ignore = "needs redis-server"]
fn without_memory_consumers_work_and_producers_are_refused_as_in_redis() {
    let mut twin = Twin::start();
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    QUEUES.iter().for_each(|line| twin.same(&words(line)));
    twin.theirs(&["CONFIG", "SET", "maxmemory", "1"]);
    fill_memory(&mut twin.local, 10_000);
    let producers = ["XADD stream 2-1 job c", "RPUSH list d", "SADD set c", "COPY list copy"];
    producers.iter().chain(&CONSUMERS).for_each(|line| twin.same(&words(line)));
}

#[test]
fn the_first_change_of_a_call_decides_whether_it_may_use_the_reserve_for_consumers() {
    let mut store = local();
    say(&mut store, "RPUSH list a b c d e");
    fill_memory(&mut store, 1000);
    assert_eq!(say(&mut store, "BLMOVE list active LEFT RIGHT 0"), Reply::bulk("a"));
    let consumer = ["PUBLISH news a", "LPOP list", "RPUSH done a-long-result"];
    assert!(matches!(repeat(&mut store, &consumer, 1), Reply::Array(_)));
    for producer in [["DEL absent", "RPUSH new a"], ["RPUSH new a", "LPOP list"]] {
        assert_eq!(error(&repeat(&mut store, &producer, 1)), MEMORY_FULL, "{producer:?}");
    }
    let beyond_reserve = ["LPOP list", &format!("RPUSH done {}", "v".repeat(1000))];
    assert_eq!(error(&repeat(&mut store, &beyond_reserve, 1)), MEMORY_FULL);
    assert_eq!(say(&mut store, "LLEN list"), Reply::Integer(3));
}

#[test]
fn workers_have_a_reserve_for_their_records_that_no_producer_can_take() {
    let mut store = local();
    repeat(&mut store, &["RPUSH jobs a b", "SET text short", "HSET job state new"], 1);
    fill_memory(&mut store, 2000);
    let spare = &mut store.environment.spare;
    spare.max_bytes_for_records = spare.max_bytes_for_consumers;
    spare.max_bytes_for_locks = spare.max_bytes_for_consumers;
    let long = "v".repeat(200);
    for producer in [
        &["LPUSH jobs c"][..],
        &["SADD queues jobs", "HSET next state new", "RPUSH jobs next", "EXPIRE jobs 60"],
        &["ZADD beats 1 me", "ZADD beats 2 me", "ZREM beats absent", "XADD events * job c"],
        &[&format!("LPUSH jobs {long}"), "LTRIM jobs 0 1"],
        &["SADD tags page", "SET page html"],
        &[&format!("SET text {long}")],
        &[&format!("APPEND text {long}")],
        &["COPY job copy"],
    ] {
        assert_eq!(error(&repeat(&mut store, producer, 1)), MEMORY_FULL, "{producer:?}");
    }
    for worker in [
        &["SADD workers me"][..],
        &["SET lease me EX 60", &format!("APPEND lease {long}")],
        &["ZADD started 1 job", "HSET unacked job body"],
        &["ZADD beats 1 me", "LPOP jobs", "SADD fetched a"],
        &["HSET job state done", "XADD results * job 1", "ZREM started job"],
    ] {
        assert!(matches!(repeat(&mut store, worker, 1), Reply::Array(_)), "{worker:?}");
    }
    let beyond_reserve = format!("HSET unacked next {}", "v".repeat(2000));
    assert_eq!(error(&say(&mut store, &beyond_reserve)), MEMORY_FULL);
}

#[test]
fn a_long_pattern_can_be_tried_on_many_long_keys() {
    let mut store = local();
    let page = |number| format!(":1:views.decorators.cache.cache_page.{number:090}");
    for thousand in 0..200 {
        let pairs = (0..1000).flat_map(|number| [page(1000 * thousand + number), String::new()]);
        store.call(&["MSET".to_owned()].into_iter().chain(pairs).collect::<Vec<_>>());
    }
    let header = ":1:views.decorators.cache.cache_header.1";
    store.call(&["SET", header, ""]);
    let found = say(&mut store, "KEYS :1:*views.decorators.cache.cache_header*");
    assert_eq!(found, Reply::Array(vec![Reply::bulk(header)]));
}

/// A store with a sorted set `z` of so many members. Their names are their scores, with 40 digits.
fn with_members(count: usize) -> (Local, Vec<String>) {
    let mut store = local();
    let members: Vec<String> = (0..count).map(|score| format!("{score:040}")).collect();
    for part in members.chunks(10_000) {
        let pairs = part.iter().flat_map(|member| [member.as_str(); 2]);
        store.call(&["ZADD", "z"].into_iter().chain(pairs).collect::<Vec<_>>());
    }
    (store, members)
}

// `Local` checks that the entry with the merged removals gives the state that the call has left.
#[test]
fn removals_that_are_too_many_for_an_entry_are_merged_where_that_changes_nothing() {
    let (mut store, members) = with_members(80_000);
    for line in ["RPUSH popped a b c", "HSET copied a 1 b 2", "HSET rewritten a 1 b 2 c 3"] {
        say(&mut store, line);
    }
    let removed = members.iter().filter(|member| !member.ends_with("500"));
    let removal = format!("ZREM z {}", removed.cloned().collect::<Vec<_>>().join(" "));
    let others = "HDEL copied a, COPY copied copy, HDEL copied b, HDEL rewritten a b, \
        HSET rewritten a 4, LPOP popped, RPOP popped, LPOP popped";
    let commands: Vec<&str> = others.split(", ").chain([removal.as_str()]).collect();
    let Reply::Array(replies) = repeat(&mut store, &commands, 1) else { panic!() };
    assert_eq!(replies.last(), Some(&Reply::Integer(79_920)));
    assert_eq!(say(&mut store, "ZCARD z"), Reply::Integer(80));
    assert_eq!(say(&mut store, "HKEYS copy"), Reply::Array(vec![Reply::bulk("b")]));
    assert_eq!(say(&mut store, "HLEN rewritten"), Reply::Integer(2));
    assert_eq!(say(&mut store, "EXISTS popped copied"), Reply::Integer(0));
}

#[test]
fn removals_that_cannot_be_merged_are_still_limited() {
    let (mut store, members) = with_members(80_000);
    let removal = format!("ZREM z {}", members.join(" "));
    let reply = repeat(&mut store, &["ZADD z 0 new", &removal], 1);
    let refusal = "ERR the command writes more than an entry of the log can hold; nothing was done";
    assert_eq!(error(&reply), refusal);
    assert_eq!(say(&mut store, "ZCARD z"), Reply::Integer(80_000));
}

#[test]
fn repeated_writes_of_a_long_value_fit_into_an_entry_with_their_notifications() {
    let mut local = local();
    local.call(&["RAFT.NOTIFICATIONS", "K$"]);
    let set = vec!["SET".into(), "k".into(), vec![b'v'; 100_000].into()];
    let calls = vec![Call { is_transaction: true, commands: vec![set; 100], ..Call::default() }];
    local.execute(None, &Batch { calls, ..Batch::default() });
    assert_eq!(local.published.len(), 100);
}

#[test]
fn notifications_do_not_lower_the_number_of_keys_that_a_call_may_delete() {
    let mut store = local();
    let keys: Vec<String> = (0..60_000).map(|number| number.to_string()).collect();
    for part in keys.chunks(1000) {
        let pairs = part.iter().flat_map(|key| [key, "v"]);
        store.call(&Vec::from_iter(["MSET"].into_iter().chain(pairs)));
    }
    store.call(&["RAFT.NOTIFICATIONS", "KEA"]);
    store.environment.memory_bytes = 16 << 20;
    assert_eq!(say(&mut store, &format!("DEL {}", keys.join(" "))), Reply::Integer(60_000));
    assert_eq!(store.published.len(), 120_000);
}
