//! Tests of Lua scripting: the script commands, the sandbox and its libraries. Tests that must kill
//! a process are in tests/suites/processes.

mod cases;
mod limits;

use bytes::{Bytes, BytesMut};
use raft_commands::lua::ThreadRunner;
use raft_commands::redis::{
    Batch, Call, CallOutcome, Database, LocalExecutor, ReadDeferredError, Reply, RespVersion,
    Script,
};

use crate::differential::{RedisHarness, RespValue};

pub(crate) fn store_with_lua() -> LocalExecutor {
    raft_test_support::deadline::start();
    LocalExecutor::new(Box::new(ThreadRunner::new()))
}

/// Builds a batch with one call: a single command, or a transaction if there are several. The first
/// argument of `EVALSHA`, `EVALSHA_RO` and `RAFT.COMPILE` is given as Lua source, and is replaced
/// with its digest.
fn build_batch(commands: &[&[&str]]) -> Batch {
    let (mut scripts, mut call) = (Vec::new(), Call::default());
    for args in commands {
        let mut args: Vec<Bytes> = args.iter().map(|arg| arg.to_string().into()).collect();
        if args[0].starts_with(b"EVALSHA") || args[0] == "RAFT.COMPILE" {
            let digest = Bytes::from(sha1_smol::Sha1::from(&args[1]).digest().to_string());
            scripts.push(Script { text: std::mem::replace(&mut args[1], digest.clone()), digest });
        }
        call.commands.push(args);
    }
    call.is_transaction = commands.len() > 1;
    Batch { scripts, calls: vec![call], ..Batch::default() }
}

fn first_reply(response: &Bytes) -> Reply {
    match CallOutcome::decode_all(response).expect("malformed response").remove(0) {
        CallOutcome::Reply(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn execute(store: &mut LocalExecutor, batch: &Batch) -> Reply {
    first_reply(&store.execute(None, batch).1)
}

pub(crate) fn eval(store: &mut LocalExecutor, script: &str) -> Reply {
    execute(store, &build_batch(&[&["EVALSHA", script, "0"]]))
}

#[track_caller]
fn assert_error(reply: &Reply, expected: &str) {
    assert!(
        matches!(reply, Reply::Error(text) if text.contains(expected)),
        "no {expected:?} in {reply:?}"
    );
}

#[test]
#[ignore = "needs redis-server"]
fn script_replies_match_redis() {
    let (mut harness, mut differences) = (RedisHarness::start(), Vec::new());
    harness.store = store_with_lua();
    for version in [RespVersion::Resp2, RespVersion::Resp3] {
        harness.resp_version = version;
        harness.call_redis(&["HELLO", &(version as u8).to_string()]);
        for script in cases::SCRIPTS {
            let clear_command = ["DEL", "k", "n", "f", "h", "l", "s", "x", "z"];
            harness.assert_same_by(&clear_command, |_| RespValue::Scalar('+', String::new()));
            harness.assert_same(&["SET", "text", "some text"]);
            let mut actual = BytesMut::new();
            execute(
                &mut harness.store,
                &build_batch(&[&["EVALSHA", script, "1", "text", "one", "two"]]),
            )
            .encode(version, &mut actual);
            let actual = RespValue::read(&mut &actual[..]);
            let expected = harness.call_redis(&["EVAL", script, "1", "text", "one", "two"]);
            if actual != expected {
                differences.push(format!("{script}\n  ours   {actual:?}\n  theirs {expected:?}"));
            }
            // The script's writes must match too.
            harness.assert_same(&["MGET", "text", "k", "n", "f"]);
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn digest_refers_to_source_sent_in_same_batch() {
    let mut store = store_with_lua();
    let mut eval_under_same_digest = |text: &'static str| {
        let scripts = vec![Script { digest: "a".into(), text: text.into() }];
        let args = ["EVALSHA", "A", "0"].map(Bytes::from).to_vec();
        let calls = vec![Call::single(Database::default(), args)];
        execute(&mut store, &Batch { scripts, calls, ..Batch::default() })
    };
    assert_eq!(eval_under_same_digest("return 1"), Reply::Integer(1));
    assert_eq!(eval_under_same_digest("return 2"), Reply::Integer(2));
    for _ in 0..2 {
        assert_error(&eval_under_same_digest("return 3 +"), "Error compiling script");
    }
    // After this script, the Lua state is recreated with an empty script cache.
    let large_script = "local s = ('x'):rep(4e6) return #(s .. s .. s .. s .. s)";
    for _ in 0..2 {
        assert_eq!(eval_under_same_digest(large_script), Reply::Integer(20_000_000));
    }
    assert_error(&store.call(&["EVALSHA", "a", "0"]), "NOSCRIPT No matching script");
}

#[test]
fn new_source_replaces_cached_script_even_if_its_args_exceed_memory() {
    let mut store = store_with_lua();
    store.env.memory_bytes = 4 << 20;
    let mut eval_under_same_digest = |text: &'static str, argument_bytes: usize| {
        let scripts = vec![Script { digest: "a".into(), text: text.into() }];
        let mut args = ["EVALSHA", "a", "0"].map(Bytes::from).to_vec();
        args.push(vec![0; argument_bytes].into());
        let calls = vec![Call::single(Database::default(), args)];
        execute(&mut store, &Batch { scripts, calls, ..Batch::default() })
    };
    assert_eq!(eval_under_same_digest("return 1", 0), Reply::Integer(1));
    assert_error(&eval_under_same_digest("return 2", 3 << 19), "OOM");
    assert_eq!(eval_under_same_digest("return 2", 0), Reply::Integer(2));
}

#[test]
fn scripts_behave_the_same_batched_and_alone() {
    let sources = [
        "return redis.call('incr', 'n') .. ARGV[1]",
        "return ARGV[1]",
        "redis.call('incr', 'n') return redis.call('get', 'n')",
        "redis.call('incr', 'n') error(ARGV[1])",
        // This script is aborted.
        "redis.call('incr', 'n') redis.call('set', 'long', ('x'):rep(2e6))",
        // This script ends the batch early.
        "return redis.call('incr', 'n') .. ('x'):rep(1.1e6)",
        // After this script, the Lua state is recreated with an empty script cache.
        "redis.call('incr', 'n') local s = ('x'):rep(4e6) return #(s .. s .. s .. s .. s)",
    ];
    let (mut batched_store, mut unbatched_store, mut combined_batch) =
        (store_with_lua(), store_with_lua(), Batch::default());
    for pair_index in 0..sources.len().pow(2) {
        for source in
            [sources[0], sources[pair_index / sources.len()], sources[pair_index % sources.len()]]
        {
            let single_batch = build_batch(&[&["EVALSHA", source, "0", &pair_index.to_string()]]);
            combined_batch.scripts.extend(single_batch.scripts);
            combined_batch.calls.extend(single_batch.calls);
        }
    }
    while !combined_batch.calls.is_empty() {
        for outcome in
            CallOutcome::decode_all(&batched_store.execute(None, &combined_batch).1).unwrap()
        {
            let single_batch =
                Batch { calls: vec![combined_batch.calls.remove(0)], ..combined_batch.clone() };
            assert!(
                outcome == CallOutcome::Reply(execute(&mut unbatched_store, &single_batch)),
                "{:?}",
                single_batch.calls
            );
        }
    }
}

#[test]
fn failed_command_stops_script_even_if_reply_is_unused() {
    let mut store = store_with_lua();
    let script = "redis.call('set', 'n', 1)
        redis.call('lpush', 'n', 1)
        redis.call('del', 'n')
        while true do end";
    let reply = eval(&mut store, script);
    assert_error(&reply, "WRONGTYPE");
    assert_error(&reply, "on @user_script:2.");
    assert_eq!(store.call(&["GET", "n"]), Reply::bulk("1"));
}

#[test]
fn batch_returns_first_script_log_lines_on_request() {
    let mut store = store_with_lua();
    let without_log = build_batch(&[&[
        "EVALSHA",
        "for i = 1, 99 do redis.log(redis.LOG_NOTICE, 'a', i) end",
        "0",
    ]]);
    let with_log = Batch { wants_log: true, ..without_log.clone() };
    assert_eq!(Batch::decode(&with_log.encode().into()).as_ref(), Ok(&with_log));
    let log_lines = |response| CallOutcome::decode_for_forwarding(&response).unwrap().1.script_log;
    assert_eq!(log_lines(store.execute(None, &without_log).1), [""; 0]);
    let expected: Vec<_> = (1..=64).map(|number| format!("LOG_NOTICE a {number}")).collect();
    assert_eq!(log_lines(store.execute(None, &with_log).1), expected);
    assert_eq!(log_lines(store.read(&with_log)), expected);
}

#[test]
fn compiling_runs_nothing_and_needs_the_executor() {
    let mut store = store_with_lua();
    let valid_batch = build_batch(&[&["RAFT.COMPILE", "error()"]]);
    let result =
        raft_commands::redis::read(&store.machine, store.log_time, &valid_batch, &store.env, None);
    assert_eq!(result, Err(ReadDeferredError::NeedsExecutor));
    assert_eq!(
        first_reply(&store.read(&valid_batch)),
        Reply::Bulk(valid_batch.scripts[0].digest.clone())
    );
    let syntax_error = first_reply(&store.read(&build_batch(&[&["RAFT.COMPILE", "#!lua\n\n1"]])));
    let expected =
        "Error compiling script (new function): user_script:3: unexpected symbol near '1'";
    assert_eq!(syntax_error, Reply::error(expected));
}

#[test]
fn read_only_script_cannot_write() {
    let mut store = store_with_lua();
    store.call(&["SET", "a", "1"]);
    let mut eval_ro =
        |script| first_reply(&store.read(&build_batch(&[&["EVALSHA_RO", script, "1", "a"]])));
    assert_eq!(eval_ro("return redis.call('get', KEYS[1])"), Reply::bulk("1"));
    assert_eq!(eval_ro("#!lua flags=no-writes\nreturn 2"), Reply::Integer(2));
    assert_error(&eval_ro("redis.call('del', 'none')"), "not allowed from read-only scripts");
    assert_error(&eval_ro("#!lua\nreturn 2"), "with write flag using *_ro command");
}

#[test]
fn numkeys_is_validated() {
    for (numkeys, expected) in [("-1", "negative"), ("2", "greater than"), ("x", "not an integer")]
    {
        assert_error(
            &execute(&mut store_with_lua(), &build_batch(&[&["EVALSHA", "", numkeys, "a"]])),
            expected,
        );
    }
}

#[test]
fn blocking_command_in_script_does_not_block() {
    assert_eq!(
        eval(&mut store_with_lua(), "return type(redis.call('blpop', 'l', 0))"),
        Reply::bulk("boolean")
    );
}

#[test]
fn select_lasts_until_the_script_ends() {
    let script = "redis.call('select', 3) redis.call('set', 'a', 3) return redis.call('keys', '*')";
    let reply =
        execute(&mut store_with_lua(), &build_batch(&[&["EVALSHA", script, "0"], &["GET", "a"]]));
    assert_eq!(reply, Reply::Array(vec![Reply::Array(vec![Reply::bulk("a")]), Reply::Null]));
}

#[test]
fn server_commands_are_not_allowed_in_scripts() {
    let mut store = store_with_lua();
    let commands = [
        "'CLIENT', 'id'",
        "'flushall'",
        "'evalsha', 1, 0",
        "'raft.flush', 'all', ''",
        "'raft.keyspace'",
    ];
    for args in commands {
        let reply = eval(&mut store, &format!("return redis.pcall({args})"));
        assert_eq!(reply, Reply::error("This Redis command is not allowed from script"));
    }
}

#[test]
fn script_aborted_by_forbidden_command_has_no_effect() {
    let mut store = store_with_lua();
    let forbidden = "info; flushall; flushdb; wait 0 0; command count; slowlog len; config get x; \
        raft.metrics; memory stats; object encoding k";
    for command in forbidden.split("; ") {
        let args = command.replace(' ', "', '");
        let script = |call: &str| format!("redis.call('incr', 'k') redis.{call}('{args}')");
        assert_error(&eval(&mut store, &script("call")), "ERR");
        assert_eq!(store.call(&["GET", "k"]), Reply::Null, "{command}");
        assert_eq!(eval(&mut store, &script("pcall")), Reply::Null);
        assert_eq!(store.call(&["GETDEL", "k"]), Reply::bulk("1"), "{command}");
    }
}

#[test]
fn script_state_does_not_leak_into_next_script() {
    let mut store = store_with_lua();
    let mutations = [
        "x = 1",
        "rawset(_G, 'x', 1)",
        "string.rep = nil table.x = 1 math.x = 1 coroutine.x = 1 os.clock = nil",
        "for _, it in ipairs({redis, cjson, bit, cmsgpack, struct}) do rawset(it, 'x', 1) end",
        "getmetatable(redis).__index.x = 1",
        "getmetatable('').__index = nil",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = nil",
        "local e = select(2, pcall(bit.band)) getmetatable(e).__tostring = nil",
        "redis.setresp(3)",
        "cjson.encode_number_precision(1)",
        "math.randomseed(5)",
        "KEYS[1] = 'other' ARGV[1] = 'other'",
        "loadstring('x = 1')()",
        "coroutine.wrap(function() x = 1 coroutine.yield() end)()",
        "local s = 'x' while true do s = s .. s end",
    ];
    let probe = "local found = {#KEYS, #ARGV, ('ab'):rep(2), redis.call('get', 'a'), tostring(math.random())}
        for _, library in ipairs({string, table, math, coroutine, os, redis, cjson, bit, cmsgpack, struct}) do
          local names = {type(library.x)}
          for name, value in pairs(library) do names[#names + 1] = name .. type(value) end
          table.sort(names)
          found[#found + 1] = table.concat(names, ' ')
        end
        found[#found + 1] = tostring(pcall(function() return x end)) .. cjson.encode(0.75)
        return found";
    let before = eval(&mut store, probe);
    assert!(matches!(&before, Reply::Array(items) if items.len() == 16), "{before:?}");
    for script in mutations {
        eval(&mut store, script);
        assert_eq!(eval(&mut store, probe), before, "after {script}");
    }
}

#[test]
fn scripts_cannot_access_system_or_bytecode() {
    let mut store = store_with_lua();
    for name in ["io", "debug", "require", "dofile", "loadfile", "print", "getfenv", "newproxy"] {
        assert_error(&eval(&mut store, &format!("return {name}")), "nonexistent global variable");
    }
    for name in ["os.execute", "os.getenv", "string.dump", "('').dump", "loadstring('\\27Lua')"] {
        assert_eq!(eval(&mut store, &format!("return type(({name}))")), Reply::bulk("nil"));
    }
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31", "2^31, '0'", "2^32, -2^31 - 1"] {
        let reply = eval(&mut store, &format!("return unpack({{1}}, {range})"));
        assert_error(&reply, "too many results to unpack");
    }
}

#[test]
fn scripts_can_read_clock_memory_usage_and_version() {
    let script = "local before = os.clock()
        while os.clock() == before do end
        return collectgarbage('count') > 10
          and redis.REDIS_VERSION_NUM == 0x070204 and redis.REDIS_VERSION == '7.2.4'";
    assert_eq!(eval(&mut store_with_lua(), script), Reply::Integer(1));
}

#[test]
fn random_numbers_depend_on_the_seed_of_the_batch() {
    let (mut store, batch) =
        (store_with_lua(), build_batch(&[&["EVALSHA", "return tostring(math.random())", "0"]]));
    let mut random = |seed| execute(&mut store, &Batch { seed, ..batch.clone() });
    assert_eq!(random(7), random(7));
    assert_ne!(random(7), random(8));
}

#[test]
fn cjson_preserves_empty_arrays_with_array_metatable() {
    let script =
        "cjson.decode_array_with_array_mt(true) return cjson.encode(cjson.decode('[[], {}]'))";
    assert_eq!(eval(&mut store_with_lua(), script), Reply::bulk("[[],{}]"));
}
