//! Runs Redis commands with the largest counts that they accept, and checks that their allocations
//! stay within the memory budget.

mod streaming;

use std::collections::BTreeSet;

use allocation_counter::measure;
use bytes::Bytes;
use raft_commands::redis::{
    Batch, BatchRequest, Call, CallOutcome, Database, LocalExecutor, NO_MEMORY, Reply, execute,
    table,
};
use raft_model::{LogId, Term};

/// The number of elements in each collection, and of repetitions of the arguments between braces.
const ELEMENT_COUNT: usize = 40_000;

/// The memory budgets with which each command runs. The largest is enough for most commands.
const MEMORY_BUDGETS: [usize; 3] = [256 << 10, 4 << 20, 24 << 20];

/// What a command may allocate beyond its budget: its error message, and the few tree nodes on the
/// path to its key.
const SLACK_BYTES: usize = 64 << 10;

/// The commands that remove many keys or elements one by one. Removal is exempt from the budget,
/// and allocates at most `MAX_REMOVAL_BYTES` here.
const REMOVAL_COMMANDS: [&str; 8] =
    ["del", "unlink", "flush", "raft.flush", "lrem", "xgroup", "zremrange", "xtrim"];
const MAX_REMOVAL_BYTES: usize = ELEMENT_COUNT * 512;

/// The commands that must succeed with the largest budget.
const MUST_FIT_COMMANDS: [&str; 6] =
    ["append long x", "copy long new", "flushdb", "get long", "lrange list 0 -1", "smembers set"];

/// The commands whose memory use depends on the data or on their arguments. `#` between braces
/// stands for the repetition index, and `MAX` for the highest count.
const VARIABLE_MEMORY_COMMANDS: &str = "append long x; bitcount long; bitfield long \
                                        {incrby u8 # 1}; bitfield_ro long {get u8 #}; bitop or \
                                        new {absent} long; bitpos long 0; blmpop 0 1 list left \
                                        count MAX; blpop {absent} 0; brpop {absent} 0; bzmpop 0 1 \
                                        zset min count MAX; bzpopmax {absent} 0; bzpopmin \
                                        {absent} 0; copy hash new; copy long new; del {key#}; \
                                        exists {key#}; flushall; flushdb; get long; getdel long; \
                                        getex long; getrange long 0 -1; getset long x; hdel hash \
                                        {#}; hgetall hash; hkeys hash; hmget hash {#}; hmget hash \
                                        {absent}; hmset hash {# y}; hrandfield hash MAX \
                                        withvalues; hrandfield small -3300000 withvalues; \
                                        hrandfield small -20000 withvalues; hrandfield small \
                                        -3300000; hrandfield hash 39999; hscan hash 0 count MAX; \
                                        hset hash {# y}; hvals hash; keys *; lcs text text idx \
                                        withmatchlen; linsert list before absent x; lmpop 1 list \
                                        left count MAX; lpop list MAX; lpos list x count 0; lpush \
                                        list {x}; lpushx list {x}; lrange list 0 -1; lrem list 0 \
                                        x; ltrim list 1 1; mget {long}; mget {absent}; mget \
                                        {key#}; move hash 1; mset {key# y}; msetnx {new# y}; \
                                        pubsub numsub {#}; raft.flush all 0; pfadd new {#}; \
                                        pfcount {absent}; pfmerge new {absent}; raft.watch \
                                        {key#}; rename hash new; rename long new; renamenx hash \
                                        new; rpop list MAX; rpush list {x}; rpushx list {x}; sadd \
                                        set {new#}; scan 0 count MAX; sdiff set absent; \
                                        sdiffstore new set absent; setbit long 7 1; setrange new \
                                        1000000 x; sinter set set; sintercard 2 set set; \
                                        sinterstore new set set; smembers set; smismember set \
                                        {#}; sort set; sort list alpha store new; sort zset by \
                                        key* alpha get key*; sort_ro set by nosort get # get # \
                                        get # get #; sort_ro short alpha {get #}; spop set 39999; \
                                        spop set MAX; srandmember set -3300000; srandmember set \
                                        -20000; srandmember set 39999; srem set {#}; sscan set 0 \
                                        count MAX; substr long 0 -1; sunion set set; sunionstore \
                                        new set set; touch {key#}; unlink {key#}; xack stream \
                                        group {1-#}; xadd stream * {f v}; xautoclaim stream group \
                                        other 0 0 count 1000000; xclaim stream group other 0 \
                                        {1-#}; xdel stream {1-#}; xgroup delconsumer stream group \
                                        worker; xgroup destroy stream group; xinfo stream stream \
                                        full count 0; xpending stream group - + MAX; xrange \
                                        stream - +; xread streams stream 0; xreadgroup group \
                                        group worker streams stream 0; xreadgroup group idle \
                                        worker count MAX streams stream >; xreadgroup group idle \
                                        worker streams stream >; xrevrange stream + -; xtrim \
                                        stream maxlen 0; zadd zset {-1 #}; zdiff 2 zset absent \
                                        withscores; zdiffstore new 2 zset absent; zinter 2 zset \
                                        set withscores; zintercard 2 zset set; zinterstore new 2 \
                                        zset set; zmpop 1 zset min count MAX; zmscore zset {#}; \
                                        zpopmax zset MAX; zpopmin zset 39999; zrandmember zset \
                                        -3300000 withscores; zrandmember zset -20000 withscores; \
                                        zrange zset 0 -1 withscores; zrangebylex zset - +; \
                                        zrangebyscore zset -inf +inf withscores; zrangestore new \
                                        zset 0 -1; zrem zset {#}; zremrangebylex zset (0 +; \
                                        zremrangebyrank zset 1 -1; zremrangebyscore zset 1 +inf; \
                                        zrevrange zset 0 -1 withscores; zrevrangebylex zset + -; \
                                        zrevrangebyscore zset +inf -inf; zscan zset 0 count MAX; \
                                        zunion 2 zset set withscores; zunionstore new 2 zset set";

/// The commands that handle a single element or key, and the script commands, whose limits
/// tests/suites/redis checks.
const OTHER_COMMANDS: &str = "blmove brpoplpush dbsize decr decrby delex echo evalsha evalsha_ro \
                              expire expireat expiretime getbit hexists hget hincrby hincrbyfloat \
                              hlen hsetnx hstrlen incr incrby incrbyfloat lindex llen lmove lset \
                              memory persist pexpire pexpireat pexpiretime ping psetex pttl \
                              publish raft.admin raft.compile raft.keyspace raft.notifications \
                              raft.token randomkey rpoplpush scard select set setex setnx \
                              sismember smove spublish strlen time ttl type unwatch xlen xsetid \
                              zcard zcount zincrby zlexcount zrank zrevrank zscore";

/// Splits a command line into arguments, repeating the part between braces.
fn expand_args(line: &str) -> Vec<Bytes> {
    let line = line.replace("MAX", &(i64::MAX / 2).to_string());
    let (prefix, rest) = line.split_once('{').unwrap_or((&line, "}"));
    let (repeated, suffix) = rest.split_once('}').expect("the brace is closed");
    // `#` has a special meaning in `SORT`.
    let repetition = |index: usize| match repeated {
        "get #" => format!("{repeated} "),
        _ => format!("{} ", repeated.replace('#', &index.to_string())),
    };
    let middle: String = (0..ELEMENT_COUNT).map(repetition).collect();
    let expanded = [prefix, &middle, suffix].concat();
    expanded.split_whitespace().map(|arg| Bytes::from(arg.to_owned())).collect()
}

fn transaction(commands: Vec<Vec<Bytes>>) -> Batch {
    let call = Call { is_transaction: true, commands, ..Call::default() };
    Batch { calls: vec![call], ..Batch::default() }
}

fn large_store() -> LocalExecutor {
    let mut store = LocalExecutor::new(Box::new(()));
    store.call(&["set", "long", &"v".repeat(1_000_000)]);
    store.call(&["set", "text", &"ab".repeat(1000)]);
    let entry = |index| ["xadd", "stream", &format!("1-{index}"), "f", "v"].map(str::to_owned);
    let entries = (0..ELEMENT_COUNT).map(|index| entry(index).map(Bytes::from).to_vec());
    store.execute(None, &transaction(entries.collect()));
    let lines = "mset {key# x}; hset hash {# x}; hset small f v; rpush list {x}; rpush short a b \
                 c d e f g h; sadd set {#}; zadd zset {# #}; xgroup create stream group 0; xgroup \
                 create stream idle 0; xreadgroup group group worker count MAX streams stream >";
    for line in lines.split("; ") {
        let reply = store.call(&expand_args(line));
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    store
}

/// Executes a batch without applying it. Returns its error, if any, and its peak allocation in
/// bytes.
fn measure_batch(
    store: &mut LocalExecutor,
    batch: &Batch,
    budget: usize,
) -> (Option<String>, usize) {
    store.env.memory_bytes = budget;
    let entry_position =
        (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let request = BatchRequest { session: None, user: None, batch };
    let mut state = store.machine.view();
    let mut response = None;
    let allocations = measure(|| {
        response = execute(&mut state, entry_position, &request, &store.env, None).response
    });
    let response =
        Bytes::from(response.expect("a request without a session gets its response directly"));
    let (outcomes, _) = CallOutcome::decode_for_forwarding(&response).expect("invalid response");
    let error = match &outcomes[0] {
        CallOutcome::Reply(Reply::Error(text)) => Some(text.to_string()),
        _ => None,
    };
    (error, allocations.bytes_max as usize)
}

#[test]
fn command_lists_cover_every_command() {
    let variable_memory_names =
        VARIABLE_MEMORY_COMMANDS.split("; ").filter_map(|line| line.split(' ').next());
    let listed: BTreeSet<&str> = variable_memory_names.chain(OTHER_COMMANDS.split(' ')).collect();
    let supported: BTreeSet<&str> = table::all_commands().map(|(_, spec)| spec.name).collect();
    assert_eq!(Vec::from_iter(listed.symmetric_difference(&supported)), Vec::<&&str>::new());
}

#[test]
fn no_command_exceeds_its_memory_budget() {
    let mut store = large_store();
    let single_command = |line: &str| Batch {
        calls: vec![Call::single(Database::default(), expand_args(line))],
        ..Batch::default()
    };
    let repeated_in_transaction = |line: &str| transaction(vec![expand_args(line); ELEMENT_COUNT]);
    let commands = VARIABLE_MEMORY_COMMANDS.split("; ").map(|line| (line, single_command(line)));
    let transactions = ["lrange short 0 -1", "get text", "hget long f", "rpush new x"];
    let mut violations = Vec::new();
    for (line, batch) in
        commands.chain(transactions.map(|line| (line, repeated_in_transaction(line))))
    {
        for budget in MEMORY_BUDGETS {
            let (error, peak_bytes) = measure_batch(&mut store, &batch, budget);
            let is_unexpected_error =
                error.as_ref().is_some_and(|text| text != NO_MEMORY && !text.contains("too many"));
            let must_fit = budget == MEMORY_BUDGETS[2] && MUST_FIT_COMMANDS.contains(&line);
            let is_removal = REMOVAL_COMMANDS.iter().any(|name| line.starts_with(name));
            let max_bytes = budget + if is_removal { MAX_REMOVAL_BYTES } else { SLACK_BYTES };
            if peak_bytes > max_bytes || is_unexpected_error || (must_fit && error.is_some()) {
                violations.push(format!("{line}: {peak_bytes} of {budget} bytes, {error:?}"));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn in_place_updates_are_charged_for_the_whole_value() {
    let mut store = LocalExecutor::new(Box::new(()));
    let keys = (0..16).map(|index| format!("k{index}"));
    for key in keys.clone() {
        store.call(&["set", &key, &"v".repeat(1_000_000)]);
    }
    let batch = transaction(keys.map(|key| expand_args(&format!("append {key} x"))).collect());
    let (error, peak_bytes) = measure_batch(&mut store, &batch, MEMORY_BUDGETS[1]);
    assert_eq!(error.as_deref(), Some(NO_MEMORY));
    assert!(peak_bytes <= MEMORY_BUDGETS[1], "{peak_bytes}");
}

#[test]
fn xreadgroup_without_count_returns_what_fits_the_budget() {
    let mut store = large_store();
    store.env.memory_bytes = 1 << 20;
    let reply = store.call(&expand_args("xreadgroup group idle worker streams stream >"));
    assert!(matches!(reply, Reply::Groups(_)), "{reply:?}");
}

#[test]
fn gate_forwards_large_reply_with_little_memory_overhead() {
    let mut store = LocalExecutor::new(Box::new(()));
    store.call(&["hset", "h", "f", "v"]);
    let calls =
        vec![Call::single(Database::default(), expand_args("hrandfield h -200000 withvalues"))];
    let response = store.read(&Batch { calls, ..Batch::default() });
    let mut out = bytes::BytesMut::new();
    let allocations = measure(|| {
        let (outcomes, _) = CallOutcome::decode_for_forwarding(&response).unwrap();
        let CallOutcome::Reply(reply) = &outcomes[0] else { panic!("the command must not block") };
        reply.encode(raft_commands::redis::RespVersion::Resp2, &mut out);
    });
    assert!(out == ["*400000\r\n", &"$1\r\nf\r\n$1\r\nv\r\n".repeat(200_000)].concat());
    assert!(allocations.bytes_max < 3 * out.len() as u64, "{}", allocations.bytes_max);
}
