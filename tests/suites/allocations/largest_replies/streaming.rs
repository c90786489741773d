//! Tests large Redis replies, which a node encodes and sends in chunks. See the parent module for
//! the notation of the command lines.

use bytes::BytesMut;
use raft_commands::redis::{BatchReadResponse, ChunkedReply, read_chunked};

use super::*;

/// Reads whose memory use doesn't depend on the length of the reply.
const STREAMED_READS: &str = "lrange list 0 -1; lrange list 7 -9; hgetall hash; hkeys hash; hvals \
                              hash; hgetall wide; smembers set; zrange zset 0 -1; zrange zset 5 \
                              -3 rev withscores; zrangebyscore zset (3 +inf limit 9 35000; \
                              zrevrangebyscore zset +inf 2 withscores limit 4 30000; mget long \
                              absent hash short long; hrandfield hash -50000 withvalues; \
                              hrandfield hash MAX; hrandfield wide 2 withvalues; srandmember set \
                              -50000; zrandmember zset -50000 withscores; zrandmember zset MAX";

fn store_with_collections() -> LocalExecutor {
    let mut store = LocalExecutor::new(Box::new(()));
    let large_value = "v".repeat(200_000);
    store.call(&["mset", "long", &large_value, "short", "s"]);
    store.call(&["hset", "wide", "10", &large_value, "9", &large_value, "8", &large_value]);
    for line in ["rpush list {#}", "hset hash {# v#}", "sadd set {#}", "zadd zset {# m#}"] {
        store.call(&expand_args(line));
    }
    store
}

fn batch(lines: &[&str]) -> Batch {
    let calls =
        lines.iter().map(|line| Call::single(Database::default(), expand_args(line))).collect();
    Batch { calls, ..Batch::default() }
}

/// Runs a read as the executor thread does. Returns `None` if the response isn't streamed.
fn start_streamed_read(store: &mut LocalExecutor, batch: &Batch) -> Option<ChunkedReply> {
    let scripts = Some(&mut *store.script_engine);
    match read_chunked(&store.machine, store.log_time, batch, &store.env, scripts) {
        Ok(BatchReadResponse::Chunked(chunked_reply)) => Some(chunked_reply),
        _ => None,
    }
}

fn collect_outcomes(mut chunked_reply: ChunkedReply) -> Vec<CallOutcome> {
    let mut response = BytesMut::new();
    while chunked_reply.remaining_bytes() > 0 {
        let start = response.len();
        chunked_reply.write_next_chunk(&mut response);
        assert!((1..512 << 10).contains(&(response.len() - start)));
    }
    CallOutcome::decode_all(&response.freeze()).expect("invalid response")
}

#[test]
fn streamed_reply_uses_little_memory_and_ignores_later_writes() {
    let mut store = store_with_collections();
    let mut started_reads = Vec::new();
    for line in STREAMED_READS.split("; ") {
        let single_command = batch(&[line]);
        let mut chunked_reply = None;
        let allocations =
            measure(|| chunked_reply = start_streamed_read(&mut store, &single_command));
        assert!(allocations.bytes_max < SLACK_BYTES as u64, "{line}: {}", allocations.bytes_max);
        let expected = store.read(&transaction(vec![expand_args(line)]));
        started_reads.push((line, chunked_reply.expect(line), expected));
    }
    let writes = "lset list 30000 x; lpop list 9; hset hash 5 x; del set; zadd zset -1 m9; setrange long 0 x";
    for line in writes.split("; ") {
        store.call(&expand_args(line));
    }
    for (line, chunked_reply, expected) in started_reads {
        let CallOutcome::Reply(reply) = collect_outcomes(chunked_reply).remove(0) else {
            panic!("{line} must not block")
        };
        let in_transaction = CallOutcome::Reply(Reply::Array(vec![reply]));
        assert!(CallOutcome::decode_all(&expected).unwrap() == [in_transaction], "{line}");
    }
}

#[test]
fn only_large_reply_ends_its_batch_and_usual_limits_apply() {
    let mut store = LocalExecutor::new(Box::new(()));
    store.call(&["sadd", "set", &"m".repeat(100_000)]);
    assert!(start_streamed_read(&mut store, &batch(&["smembers set", "scard set"])).is_none());
    let calls = batch(&["scard set", "srandmember set -3", "scard set"]);
    let outcomes = collect_outcomes(start_streamed_read(&mut store, &calls).unwrap());
    assert!(matches!(
        outcomes[..],
        [CallOutcome::Reply(Reply::Integer(1)), CallOutcome::Reply(Reply::Array(_))]
    ));
    for line in ["srandmember set -700", "srandmember set -MAX"] {
        let reply = store.call(&expand_args(line));
        assert!(matches!(reply, Reply::Error(text) if text.contains("too many")), "{line}");
    }
}
