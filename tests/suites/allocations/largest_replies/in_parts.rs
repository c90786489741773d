//! The replies that a node encodes in parts.

use bytes::BytesMut;
use raft_commands::redis::{ReadAnswer, ReplyParts, read_in_parts};

use super::*;

/// The memory of these reads doesn't depend on the length of their replies.
const LISTINGS: &str = "lrange list 0 -1; lrange list 7 -9; hgetall hash; hkeys hash; hvals hash; hgetall wide; \
    smembers set; zrange zset 0 -1; zrange zset 5 -3 rev withscores; zrangebyscore zset (3 +inf limit 9 35000; \
    zrevrangebyscore zset +inf 2 withscores limit 4 30000; mget long absent hash short long; \
    hrandfield hash -50000 withvalues; hrandfield hash MAX; hrandfield wide 2 withvalues; \
    srandmember set -50000; zrandmember zset -50000 withscores; zrandmember zset MAX";

fn store_with_collections() -> Local {
    let mut store = Local::new(Box::new(()));
    let long = "v".repeat(200_000);
    store.call(&["mset", "long", &long, "short", "s"]);
    store.call(&["hset", "wide", "10", &long, "9", &long, "8", &long]);
    for line in ["rpush list {#}", "hset hash {# v#}", "sadd set {#}", "zadd zset {# m#}"] {
        store.call(&words(line));
    }
    store
}

fn batch(lines: &[&str]) -> Batch {
    let calls = lines.iter().map(|line| Call::one(Database::default(), words(line))).collect();
    Batch { calls, ..Batch::default() }
}

/// Reads as the executor thread does. `None` if the answer is built whole.
fn parts_of(store: &mut Local, batch: &Batch) -> Option<ReplyParts> {
    let scripts = Some(&mut *store.scripts);
    match read_in_parts(&store.machine, store.log_time, batch, &store.environment, scripts) {
        Ok(ReadAnswer::InParts(parts)) => Some(parts),
        _ => None,
    }
}

fn joined(mut parts: ReplyParts) -> Vec<CallOutcome> {
    let mut answer = BytesMut::new();
    while parts.left_bytes() > 0 {
        let start = answer.len();
        parts.put_next(&mut answer);
        assert!((1..512 << 10).contains(&(answer.len() - start)));
    }
    CallOutcome::decode_all(&answer.freeze()).expect("it is an answer")
}

#[test]
fn the_parts_take_little_memory_and_are_the_reply_of_a_transaction_whatever_is_written_later() {
    let mut store = store_with_collections();
    let mut begun = Vec::new();
    for line in LISTINGS.split("; ") {
        let alone = batch(&[line]);
        let mut parts = None;
        let taken = measure(|| parts = parts_of(&mut store, &alone));
        assert!(taken.bytes_max < SLACK_BYTES as u64, "{line}: {}", taken.bytes_max);
        let whole = store.read(&transaction(vec![words(line)]));
        begun.push((line, parts.expect(line), whole));
    }
    let writes = "lset list 30000 x; lpop list 9; hset hash 5 x; del set; zadd zset -1 m9; setrange long 0 x";
    for line in writes.split("; ") {
        store.call(&words(line));
    }
    for (line, parts, whole) in begun {
        let CallOutcome::Reply(reply) = joined(parts).remove(0) else {
            panic!("{line} doesn't wait")
        };
        let in_transaction = CallOutcome::Reply(Reply::Array(vec![reply]));
        assert!(CallOutcome::decode_all(&whole).unwrap() == [in_transaction], "{line}");
    }
}

#[test]
fn only_a_long_reply_ends_its_batch_and_it_has_the_usual_limits() {
    let mut store = Local::new(Box::new(()));
    store.call(&["sadd", "set", &"m".repeat(100_000)]);
    assert!(parts_of(&mut store, &batch(&["smembers set", "scard set"])).is_none());
    let calls = batch(&["scard set", "srandmember set -3", "scard set"]);
    let outcomes = joined(parts_of(&mut store, &calls).unwrap());
    assert!(matches!(
        outcomes[..],
        [CallOutcome::Reply(Reply::Integer(1)), CallOutcome::Reply(Reply::Array(_))]
    ));
    for line in ["srandmember set -700", "srandmember set -MAX"] {
        let reply = store.call(&words(line));
        assert!(matches!(reply, Reply::Error(text) if text.contains("too many")), "{line}");
    }
}
