//! Runs every Redis command with the largest counts that it takes, and measures what it allocates.

mod in_parts;

use std::collections::BTreeSet;

use allocation_counter::measure;
use bytes::Bytes;
use raft_commands::redis::{
    Batch, Call, CallOutcome, Database, Local, NO_MEMORY, Reply, Request, execute, table,
};
use raft_model::{LogId, Term};

/// How many elements each collection has, and how often the words between braces are repeated.
const MANY: usize = 40_000;

/// The allowances with which each command runs. The largest is enough for most.
const ALLOWANCES: [usize; 3] = [256 << 10, 4 << 20, 24 << 20];

/// What a command may take beyond its allowance: its error, and the few nodes of trees on the way to its key.
const SLACK_BYTES: usize = 64 << 10;

/// The commands that remove many keys or elements one by one. That is exempt from the allowance, and takes at most
/// `REMOVAL_BYTES` here.
const REMOVING: [&str; 8] =
    ["del", "unlink", "flush", "raft.flush", "lrem", "xgroup", "zremrange", "xtrim"];
const REMOVAL_BYTES: usize = MANY * 512;

/// These must succeed with the largest allowance.
const FITTING: [&str; 6] =
    ["append long x", "copy long new", "flushdb", "get long", "lrange list 0 -1", "smembers set"];

/// The commands whose memory depends on the data or on their words. `#` between braces is the number of the
/// repetition, and `MAX` the highest count.
const GROWING: &str = "append long x; bitcount long; bitfield long {incrby u8 # 1}; bitfield_ro long {get u8 #}; \
    bitop or new {absent} long; bitpos long 0; blmpop 0 1 list left count MAX; blpop {absent} 0; brpop {absent} 0; \
    bzmpop 0 1 zset min count MAX; bzpopmax {absent} 0; bzpopmin {absent} 0; copy hash new; copy long new; \
    del {key#}; exists {key#}; flushall; flushdb; get long; getdel long; getex long; getrange long 0 -1; \
    getset long x; hdel hash {#}; hgetall hash; hkeys hash; hmget hash {#}; hmget hash {absent}; \
    hmset hash {# y}; hrandfield hash MAX withvalues; hrandfield small -3300000 withvalues; \
    hrandfield small -20000 withvalues; hrandfield small -3300000; hrandfield hash 39999; \
    hscan hash 0 count MAX; hset hash {# y}; hvals hash; keys *; lcs text text idx withmatchlen; \
    linsert list before absent x; lmpop 1 list left count MAX; lpop list MAX; lpos list x count 0; \
    lpush list {x}; lpushx list {x}; lrange list 0 -1; lrem list 0 x; ltrim list 1 1; mget {long}; mget {absent}; \
    mget {key#}; move hash 1; mset {key# y}; msetnx {new# y}; pubsub numsub {#}; raft.flush all 0; \
    pfadd new {#}; pfcount {absent}; pfmerge new {absent}; \
    raft.watch {key#}; rename hash new; rename long new; renamenx hash new; rpop list MAX; rpush list {x}; \
    rpushx list {x}; sadd set {new#}; scan 0 count MAX; sdiff set absent; sdiffstore new set absent; \
    setbit long 7 1; setrange new 1000000 x; sinter set set; sintercard 2 set set; sinterstore new set set; \
    smembers set; smismember set {#}; sort set; sort list alpha store new; sort zset by key* alpha get key*; \
    sort_ro set by nosort get # get # get # get #; sort_ro short alpha {get #}; spop set 39999; spop set MAX; \
    srandmember set -3300000; srandmember set -20000; srandmember set 39999; srem set {#}; \
    sscan set 0 count MAX; substr long 0 -1; sunion set set; sunionstore new set set; touch {key#}; \
    unlink {key#}; xack stream group {1-#}; xadd stream * {f v}; xautoclaim stream group other 0 0 count 1000000; \
    xclaim stream group other 0 {1-#}; xdel stream {1-#}; xgroup delconsumer stream group worker; \
    xgroup destroy stream group; xinfo stream stream full count 0; xpending stream group - + MAX; \
    xrange stream - +; xread streams stream 0; xreadgroup group group worker streams stream 0; \
    xreadgroup group idle worker count MAX streams stream >; xreadgroup group idle worker streams stream >; \
    xrevrange stream + -; xtrim stream maxlen 0; zadd zset {-1 #}; zdiff 2 zset absent withscores; \
    zdiffstore new 2 zset absent; zinter 2 zset set withscores; zintercard 2 zset set; \
    zinterstore new 2 zset set; zmpop 1 zset min count MAX; zmscore zset {#}; zpopmax zset MAX; \
    zpopmin zset 39999; zrandmember zset -3300000 withscores; zrandmember zset -20000 withscores; \
    zrange zset 0 -1 withscores; zrangebylex zset - +; zrangebyscore zset -inf +inf withscores; \
    zrangestore new zset 0 -1; zrem zset {#}; zremrangebylex zset (0 +; zremrangebyrank zset 1 -1; \
    zremrangebyscore zset 1 +inf; zrevrange zset 0 -1 withscores; zrevrangebylex zset + -; \
    zrevrangebyscore zset +inf -inf; zscan zset 0 count MAX; zunion 2 zset set withscores; \
    zunionstore new 2 zset set";

/// The commands that handle one element or key, and those of scripts, which tests/suites/redis limits.
const OTHERS: &str = "blmove brpoplpush dbsize decr decrby delex echo evalsha evalsha_ro expire expireat \
    expiretime getbit hexists hget hincrby hincrbyfloat hlen hsetnx hstrlen incr incrby incrbyfloat lindex llen \
    lmove lset memory persist pexpire pexpireat pexpiretime ping psetex pttl publish raft.admin raft.compile \
    raft.keyspace raft.notifications raft.token \
    randomkey rpoplpush scard select set setex setnx sismember smove spublish strlen time ttl type \
    unwatch xlen xsetid zcard zcount zincrby zlexcount zrank zrevrank zscore";

/// The words of a line, with those between braces repeated.
fn words(line: &str) -> Vec<Bytes> {
    let line = line.replace("MAX", &(i64::MAX / 2).to_string());
    let (before, rest) = line.split_once('{').unwrap_or((&line, "}"));
    let (repeated, after) = rest.split_once('}').expect("the brace is closed");
    // `SORT` has its own meaning for this sign.
    let numbered = |number: usize| match repeated {
        "get #" => format!("{repeated} "),
        _ => format!("{} ", repeated.replace('#', &number.to_string())),
    };
    let middle: String = (0..MANY).map(numbered).collect();
    let all = [before, &middle, after].concat();
    all.split_whitespace().map(|word| Bytes::from(word.to_owned())).collect()
}

fn transaction(commands: Vec<Vec<Bytes>>) -> Batch {
    let call = Call { is_transaction: true, commands, ..Call::default() };
    Batch { calls: vec![call], ..Batch::default() }
}

fn large_store() -> Local {
    let mut store = Local::new(Box::new(()));
    store.call(&["set", "long", &"v".repeat(1_000_000)]);
    store.call(&["set", "text", &"ab".repeat(1000)]);
    let entry = |number| ["xadd", "stream", &format!("1-{number}"), "f", "v"].map(str::to_owned);
    let entries = (0..MANY).map(|number| entry(number).map(Bytes::from).to_vec());
    store.execute(None, &transaction(entries.collect()));
    let lines = "mset {key# x}; hset hash {# x}; hset small f v; rpush list {x}; rpush short a b c d e f g h; \
        sadd set {#}; zadd zset {# #}; xgroup create stream group 0; xgroup create stream idle 0; \
        xreadgroup group group worker count MAX streams stream >";
    for line in lines.split("; ") {
        let reply = store.call(&words(line));
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    store
}

/// Executes a batch without applying it. Returns its error, if any, and the most bytes that it has taken.
fn run(store: &mut Local, batch: &Batch, allowance: usize) -> (Option<String>, usize) {
    store.environment.memory_bytes = allowance;
    let at = (LogId::new(Term(1), store.machine.applied().index.next()), store.log_time);
    let request = Request { session: None, sent: None, batch };
    let mut state = store.machine.view();
    let mut answer = None;
    let taken =
        measure(|| answer = execute(&mut state, at, &request, &store.environment, None).answer);
    let answer = Bytes::from(answer.expect("it has no session"));
    let (outcomes, _) = CallOutcome::decode_to_pass_on(&answer).expect("it is an answer");
    let error = match &outcomes[0] {
        CallOutcome::Reply(Reply::Error(text)) => Some(text.to_string()),
        _ => None,
    };
    (error, taken.bytes_max as usize)
}

#[test]
fn each_command_is_in_one_of_the_lists() {
    let growing = GROWING.split("; ").filter_map(|line| line.split(' ').next());
    let listed: BTreeSet<&str> = growing.chain(OTHERS.split(' ')).collect();
    let all: BTreeSet<&str> = table::all().map(|(_, entry)| entry.name).collect();
    assert_eq!(Vec::from_iter(listed.symmetric_difference(&all)), Vec::<&&str>::new());
}

#[test]
fn no_command_takes_more_memory_than_its_allowance() {
    let mut store = large_store();
    let alone = |line: &str| Batch {
        calls: vec![Call::one(Database::default(), words(line))],
        ..Batch::default()
    };
    let repeated = |line: &str| transaction(vec![words(line); MANY]);
    let commands = GROWING.split("; ").map(|line| (line, alone(line)));
    let transactions = ["lrange short 0 -1", "get text", "hget long f", "rpush new x"];
    let mut findings = Vec::new();
    for (line, batch) in commands.chain(transactions.map(|line| (line, repeated(line)))) {
        for allowance in ALLOWANCES {
            let (error, taken) = run(&mut store, &batch, allowance);
            let is_mistake =
                error.as_ref().is_some_and(|text| text != NO_MEMORY && !text.contains("too many"));
            let must_fit = allowance == ALLOWANCES[2] && FITTING.contains(&line);
            let removes = REMOVING.iter().any(|name| line.starts_with(name));
            let most = allowance + if removes { REMOVAL_BYTES } else { SLACK_BYTES };
            if taken > most || is_mistake || (must_fit && error.is_some()) {
                findings.push(format!("{line}: {taken} of {allowance} bytes, {error:?}"));
            }
        }
    }
    assert!(findings.is_empty(), "{findings:#?}");
}

#[test]
fn patches_count_with_their_whole_values() {
    let mut store = Local::new(Box::new(()));
    let keys = (0..16).map(|number| format!("k{number}"));
    for key in keys.clone() {
        store.call(&["set", &key, &"v".repeat(1_000_000)]);
    }
    let batch = transaction(keys.map(|key| words(&format!("append {key} x"))).collect());
    let (error, taken) = run(&mut store, &batch, ALLOWANCES[1]);
    assert_eq!(error.as_deref(), Some(NO_MEMORY));
    assert!(taken <= ALLOWANCES[1], "{taken}");
}

#[test]
fn a_consumer_without_a_count_gets_what_fits() {
    let mut store = large_store();
    store.environment.memory_bytes = 1 << 20;
    let reply = store.call(&words("xreadgroup group idle worker streams stream >"));
    assert!(matches!(reply, Reply::Groups(_)), "{reply:?}");
}

#[test]
fn a_gate_takes_little_more_memory_for_a_long_reply_than_its_length() {
    let mut store = Local::new(Box::new(()));
    store.call(&["hset", "h", "f", "v"]);
    let calls = vec![Call::one(Database::default(), words("hrandfield h -200000 withvalues"))];
    let answer = store.read(&Batch { calls, ..Batch::default() });
    let mut out = bytes::BytesMut::new();
    let taken = measure(|| {
        let (outcomes, _) = CallOutcome::decode_to_pass_on(&answer).unwrap();
        let CallOutcome::Reply(reply) = &outcomes[0] else { panic!("it doesn't wait") };
        reply.encode(raft_commands::redis::Version::Two, &mut out);
    });
    assert!(out == ["*400000\r\n", &"$1\r\nf\r\n$1\r\nv\r\n".repeat(200_000)].concat());
    assert!(taken.bytes_max < 3 * out.len() as u64, "{}", taken.bytes_max);
}
