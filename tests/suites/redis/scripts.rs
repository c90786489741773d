//! Scripts: their commands, Lua and its libraries. tests/suites/processes has what needs a process to kill.

mod cases;
mod limits;

use bytes::{Bytes, BytesMut};
use raft_commands::lua::Interpreter;
use raft_commands::redis::{
    Batch, Call, CallOutcome, Database, Local, Reply, Script, Unanswered, Version,
};

use crate::twin::{Resp, Twin};

pub(crate) fn local() -> Local {
    raft_test_support::deadline::start();
    Local::new(Box::new(Interpreter::new()))
}

/// A batch with one call. The word after each `EVALSHA` and its kin is a text, and becomes its digest.
fn batch(commands: &[&[&str]]) -> Batch {
    let (mut scripts, mut call) = (Vec::new(), Call::default());
    for words in commands {
        let mut words: Vec<Bytes> = words.iter().map(|word| word.to_string().into()).collect();
        if words[0].starts_with(b"EVALSHA") || words[0] == "RAFT.COMPILE" {
            let digest = Bytes::from(sha1_smol::Sha1::from(&words[1]).digest().to_string());
            scripts.push(Script { text: std::mem::replace(&mut words[1], digest.clone()), digest });
        }
        call.commands.push(words);
    }
    call.is_transaction = commands.len() > 1;
    Batch { scripts, calls: vec![call], ..Batch::default() }
}

fn first_reply(answer: &Bytes) -> Reply {
    match CallOutcome::decode_all(answer).expect("it is an answer").remove(0) {
        CallOutcome::Reply(reply) => reply,
        CallOutcome::Wait(wait) => panic!("{wait:?}"),
    }
}

fn execute(local: &mut Local, batch: &Batch) -> Reply {
    first_reply(&local.execute(None, batch).1)
}

pub(crate) fn eval(local: &mut Local, text: &str) -> Reply {
    execute(local, &batch(&[&["EVALSHA", text, "0"]]))
}

#[track_caller]
fn assert_error(reply: &Reply, part: &str) {
    assert!(matches!(reply, Reply::Error(text) if text.contains(part)), "no {part:?} in {reply:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn scripts_have_the_replies_of_redis() {
    let (mut twin, mut differences) = (Twin::start(), Vec::new());
    twin.local = local();
    for version in [Version::Two, Version::Three] {
        twin.version = version;
        twin.theirs(&["HELLO", &(version as u8).to_string()]);
        for script in cases::SCRIPTS {
            let clear = ["DEL", "k", "n", "f", "h", "l", "s", "x", "z"];
            twin.alike(&clear, |_| Resp::Leaf('+', String::new()));
            twin.same(&["SET", "text", "some text"]);
            let mut ours = BytesMut::new();
            execute(&mut twin.local, &batch(&[&["EVALSHA", script, "1", "text", "one", "two"]]))
                .encode(version, &mut ours);
            let ours = Resp::read(&mut &ours[..]);
            let theirs = twin.theirs(&["EVAL", script, "1", "text", "one", "two"]);
            if ours != theirs {
                differences.push(format!("{script}\n  ours   {ours:?}\n  theirs {theirs:?}"));
            }
            // What it has written is the same too.
            twin.same(&["MGET", "text", "k", "n", "f"]);
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_digest_stands_for_the_text_that_comes_with_it() {
    let mut local = local();
    let mut named = |text: &'static str| {
        let scripts = vec![Script { digest: "a".into(), text: text.into() }];
        let words = ["EVALSHA", "A", "0"].map(Bytes::from).to_vec();
        let calls = vec![Call::one(Database::default(), words)];
        execute(&mut local, &Batch { scripts, calls, ..Batch::default() })
    };
    assert_eq!(named("return 1"), Reply::Integer(1));
    assert_eq!(named("return 2"), Reply::Integer(2));
    for _ in 0..2 {
        assert_error(&named("return 3 +"), "Error compiling script");
    }
    // After it, Lua begins anew and has no script.
    let large = "local s = ('x'):rep(4e6) return #(s .. s .. s .. s .. s)";
    for _ in 0..2 {
        assert_eq!(named(large), Reply::Integer(20_000_000));
    }
    assert_error(&local.call(&["EVALSHA", "a", "0"]), "NOSCRIPT No matching script");
}

#[test]
fn a_text_whose_arguments_did_not_fit_still_replaces_the_earlier_one() {
    let mut local = local();
    local.environment.memory_bytes = 4 << 20;
    let mut named = |text: &'static str, argument_bytes: usize| {
        let scripts = vec![Script { digest: "a".into(), text: text.into() }];
        let mut words = ["EVALSHA", "a", "0"].map(Bytes::from).to_vec();
        words.push(vec![0; argument_bytes].into());
        let calls = vec![Call::one(Database::default(), words)];
        execute(&mut local, &Batch { scripts, calls, ..Batch::default() })
    };
    assert_eq!(named("return 1", 0), Reply::Integer(1));
    assert_error(&named("return 2", 3 << 19), "OOM");
    assert_eq!(named("return 2", 0), Reply::Integer(2));
}

#[test]
fn the_scripts_of_a_batch_do_what_they_do_alone() {
    let texts = [
        "return redis.call('incr', 'n') .. ARGV[1]",
        "return ARGV[1]",
        "redis.call('incr', 'n') return redis.call('get', 'n')",
        "redis.call('incr', 'n') error(ARGV[1])",
        // It is halted.
        "redis.call('incr', 'n') redis.call('set', 'long', ('x'):rep(2e6))",
        // It ends the batch.
        "return redis.call('incr', 'n') .. ('x'):rep(1.1e6)",
        // After it, Lua begins anew and has no script.
        "redis.call('incr', 'n') local s = ('x'):rep(4e6) return #(s .. s .. s .. s .. s)",
    ];
    let (mut together, mut alone, mut all) = (local(), local(), Batch::default());
    for pair in 0..texts.len().pow(2) {
        for text in [texts[0], texts[pair / texts.len()], texts[pair % texts.len()]] {
            let one = batch(&[&["EVALSHA", text, "0", &pair.to_string()]]);
            all.scripts.extend(one.scripts);
            all.calls.extend(one.calls);
        }
    }
    while !all.calls.is_empty() {
        for outcome in CallOutcome::decode_all(&together.execute(None, &all).1).unwrap() {
            let one = Batch { calls: vec![all.calls.remove(0)], ..all.clone() };
            assert!(outcome == CallOutcome::Reply(execute(&mut alone, &one)), "{:?}", one.calls);
        }
    }
}

#[test]
fn a_script_ends_at_a_command_that_fails_even_if_it_drops_the_reply() {
    let mut local = local();
    let text = "redis.call('set', 'n', 1)
        redis.call('lpush', 'n', 1)
        redis.call('del', 'n')
        while true do end";
    let reply = eval(&mut local, text);
    assert_error(&reply, "WRONGTYPE");
    assert_error(&reply, "on @user_script:2.");
    assert_eq!(local.call(&["GET", "n"]), Reply::bulk("1"));
}

#[test]
fn a_batch_gets_the_first_lines_of_the_log_if_it_asks() {
    let mut local = local();
    let plain =
        batch(&[&["EVALSHA", "for i = 1, 99 do redis.log(redis.LOG_NOTICE, 'a', i) end", "0"]]);
    let asking = Batch { wants_log: true, ..plain.clone() };
    assert_eq!(Batch::decode(&asking.encode().into()).as_ref(), Ok(&asking));
    let lines = |answer| CallOutcome::decode_to_pass_on(&answer).unwrap().1.script_log;
    assert_eq!(lines(local.execute(None, &plain).1), [""; 0]);
    let expected: Vec<_> = (1..=64).map(|number| format!("LOG_NOTICE a {number}")).collect();
    assert_eq!(lines(local.execute(None, &asking).1), expected);
    assert_eq!(lines(local.read(&asking)), expected);
}

#[test]
fn compiling_runs_nothing_and_needs_the_executor() {
    let mut local = local();
    let good = batch(&[&["RAFT.COMPILE", "error()"]]);
    let read =
        raft_commands::redis::read(&local.machine, local.log_time, &good, &local.environment, None);
    assert_eq!(read, Err(Unanswered::Slow));
    assert_eq!(first_reply(&local.read(&good)), Reply::Bulk(good.scripts[0].digest.clone()));
    let bad = first_reply(&local.read(&batch(&[&["RAFT.COMPILE", "#!lua\n\n1"]])));
    let expected =
        "Error compiling script (new function): user_script:3: unexpected symbol near '1'";
    assert_eq!(bad, Reply::error(expected));
}

#[test]
fn a_script_that_only_reads_is_refused_every_write() {
    let mut local = local();
    local.call(&["SET", "a", "1"]);
    let mut read = |text| first_reply(&local.read(&batch(&[&["EVALSHA_RO", text, "1", "a"]])));
    assert_eq!(read("return redis.call('get', KEYS[1])"), Reply::bulk("1"));
    assert_eq!(read("#!lua flags=no-writes\nreturn 2"), Reply::Integer(2));
    assert_error(&read("redis.call('del', 'none')"), "not allowed from read-only scripts");
    assert_error(&read("#!lua\nreturn 2"), "with write flag using *_ro command");
}

#[test]
fn the_count_of_keys_is_checked() {
    for (count, expected) in [("-1", "negative"), ("2", "greater than"), ("x", "not an integer")] {
        assert_error(&execute(&mut local(), &batch(&[&["EVALSHA", "", count, "a"]])), expected);
    }
}

#[test]
fn a_command_of_a_script_does_not_wait() {
    assert_eq!(
        eval(&mut local(), "return type(redis.call('blpop', 'l', 0))"),
        Reply::bulk("boolean")
    );
}

#[test]
fn select_lasts_until_the_script_ends() {
    let script = "redis.call('select', 3) redis.call('set', 'a', 3) return redis.call('keys', '*')";
    let reply = execute(&mut local(), &batch(&[&["EVALSHA", script, "0"], &["GET", "a"]]));
    assert_eq!(reply, Reply::Array(vec![Reply::Array(vec![Reply::bulk("a")]), Reply::Null]));
}

#[test]
fn commands_of_the_gate_and_for_the_gate_are_not_allowed() {
    let mut local = local();
    let commands = [
        "'CLIENT', 'id'",
        "'flushall'",
        "'evalsha', 1, 0",
        "'raft.flush', 'all', ''",
        "'raft.keyspace'",
    ];
    for words in commands {
        let reply = eval(&mut local, &format!("return redis.pcall({words})"));
        assert_eq!(reply, Reply::error("This Redis command is not allowed from script"));
    }
}

#[test]
fn a_script_that_ends_at_a_refused_command_has_no_effect() {
    let mut local = local();
    let refused = "info; flushall; flushdb; wait 0 0; command count; slowlog len; config get x; \
        raft.metrics; memory stats; object encoding k";
    for command in refused.split("; ") {
        let words = command.replace(' ', "', '");
        let script = |call: &str| format!("redis.call('incr', 'k') redis.{call}('{words}')");
        assert_error(&eval(&mut local, &script("call")), "ERR");
        assert_eq!(local.call(&["GET", "k"]), Reply::Null, "{command}");
        assert_eq!(eval(&mut local, &script("pcall")), Reply::Null);
        assert_eq!(local.call(&["GETDEL", "k"]), Reply::bulk("1"), "{command}");
    }
}

#[test]
fn a_script_leaves_nothing_to_the_next_one() {
    let mut local = local();
    let changes = [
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
    let look = "local found = {#KEYS, #ARGV, ('ab'):rep(2), redis.call('get', 'a'), tostring(math.random())}
        for _, library in ipairs({string, table, math, coroutine, os, redis, cjson, bit, cmsgpack, struct}) do
          local names = {type(library.x)}
          for name, value in pairs(library) do names[#names + 1] = name .. type(value) end
          table.sort(names)
          found[#found + 1] = table.concat(names, ' ')
        end
        found[#found + 1] = tostring(pcall(function() return x end)) .. cjson.encode(0.75)
        return found";
    let before = eval(&mut local, look);
    assert!(matches!(&before, Reply::Array(items) if items.len() == 16), "{before:?}");
    for text in changes {
        eval(&mut local, text);
        assert_eq!(eval(&mut local, look), before, "after {text}");
    }
}

#[test]
fn scripts_reach_neither_the_system_nor_bytecode() {
    let mut local = local();
    for name in ["io", "debug", "require", "dofile", "loadfile", "print", "getfenv", "newproxy"] {
        assert_error(&eval(&mut local, &format!("return {name}")), "nonexistent global variable");
    }
    for name in ["os.execute", "os.getenv", "string.dump", "('').dump", "loadstring('\\27Lua')"] {
        assert_eq!(eval(&mut local, &format!("return type(({name}))")), Reply::bulk("nil"));
    }
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31", "2^31, '0'", "2^32, -2^31 - 1"] {
        let reply = eval(&mut local, &format!("return unpack({{1}}, {range})"));
        assert_error(&reply, "too many results to unpack");
    }
}

#[test]
fn scripts_know_the_time_the_memory_and_the_version() {
    let text = "local before = os.clock()
        while os.clock() == before do end
        return collectgarbage('count') > 10
          and redis.REDIS_VERSION_NUM == 0x070204 and redis.REDIS_VERSION == '7.2.4'";
    assert_eq!(eval(&mut local(), text), Reply::Integer(1));
}

#[test]
fn random_numbers_depend_on_the_seed_of_the_batch() {
    let (mut local, batch) =
        (local(), batch(&[&["EVALSHA", "return tostring(math.random())", "0"]]));
    let mut random = |seed| execute(&mut local, &Batch { seed, ..batch.clone() });
    assert_eq!(random(7), random(7));
    assert_ne!(random(7), random(8));
}

#[test]
fn cjson_marks_arrays_if_it_is_asked_to() {
    let script =
        "cjson.decode_array_with_array_mt(true) return cjson.encode(cjson.decode('[[], {}]'))";
    assert_eq!(eval(&mut local(), script), Reply::bulk("[[],{}]"));
}
