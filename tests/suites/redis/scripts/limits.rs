//! Scripts that meet a limit: nothing is done, and the next one runs.

use std::time::Duration;

use super::*;

const LATE: &str = "ERR the script was ended after 200ms (MaxScriptTime), and nothing was done";
const NO_MEMORY: &str = "ERR not enough memory; nothing was done";

fn account() -> Local {
    let mut local = local();
    local.environment.max_script_time = Duration::from_millis(200);
    local.call(&["SET", "a", "100"]);
    local
}

fn balances(local: &mut Local) -> [Reply; 2] {
    ["a", "b"].map(|key| local.call(&["GET", key]))
}

/// Runs a script that needs a good part of its time. On a busy machine it may need all.
fn eval_until_in_time(local: &mut Local, text: &str) -> Reply {
    let in_time =
        (0..10).map(|_| eval(local, text)).find(|reply| *reply != Reply::Error(LATE.into()));
    in_time.unwrap_or_else(|| panic!("{text} is always late"))
}

/// Runs each code between the two halves of a transfer. It must fail with these words, and do nothing.
fn assert_ended(expected: &str, codes: &[impl AsRef<str>]) {
    let mut local = account();
    for code in codes.iter().map(AsRef::as_ref) {
        let text = format!("redis.call('decrby', 'a', 30) {code} redis.call('incrby', 'b', 30)");
        let run = if expected == LATE { eval } else { eval_until_in_time };
        let reply = run(&mut local, &text);
        assert!(matches!(&reply, Reply::Error(it) if it.contains(expected)), "{code}: {reply:?}");
        assert_eq!(balances(&mut local), [Reply::bulk("100"), Reply::Null], "{code}");
        assert_eq!(eval(&mut local, "for i = 1, 1e4 do end return 1"), Reply::Integer(1), "{code}");
    }
}

#[test]
fn a_script_that_computes_too_long_is_ended_whatever_catches_the_error() {
    let endless = [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function loop() while true do end end while true do xpcall(loop, loop) end",
        "xpcall(error, function() while true do end end)",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "local other = coroutine.wrap(function() while true do coroutine.yield() end end)
         while true do pcall(other) end",
        "local function loop() while true do pcall(coroutine.wrap(loop)) end end loop()",
        "while true do load(function() return ' ' end) end",
        "loadstring('local a return ' .. ('a or '):rep(1e5) .. 'a')",
    ];
    assert_ended(LATE, &endless);
}

#[test]
fn a_script_without_memory_does_nothing_whatever_catches_the_error() {
    let greedy = "local function greedy() local s = ('x'):rep(1e6) s = s..s..s..s..s..s..s..s
        return s..s..s..s..s..s..s..s..s..s end";
    let uses = [
        "greedy()",
        "pcall(greedy)",
        "xpcall(greedy, function() return 'fine' end)",
        "xpcall(error, greedy)",
        "coroutine.resume(coroutine.create(greedy))",
        "pcall(coroutine.wrap(greedy))",
        "pcall(load, greedy)",
        "cjson.decode('1') cmsgpack.unpack('1') local a = redis.call('get', 'a') greedy()",
        "pcall(string.gsub, 'a', 'a', greedy)",
    ];
    assert_ended(NO_MEMORY, &uses.map(|code| format!("{greedy} {code}")));
}

#[test]
fn a_script_does_nothing_if_its_memory_ends_in_a_library() {
    let fill =
        "local s, t = ('x'):rep(1e5), {} local m = s..s..s..s..s redis.call('set', 'long', m..m)
        repeat t[#t + 1] = m .. #t until collectgarbage('count') > 63 * 1024";
    let uses = [
        "redis.pcall('getrange', 'long', i, -1)",
        "pcall(redis.call, 'getrange', 'long', i, -1)",
        "pcall(string.match, m, '.*', i)",
        "pcall(cmsgpack.pack, i, m)",
        "pcall(struct.pack, 'ic0', i, m)",
        // Short inputs.
        "pcall(redis.call, 'getrange', 'long', 0, 5e4 + i)",
        "pcall(cjson.decode, '[' .. ('[],'):rep(1e3) .. '1]')",
        "pcall(cmsgpack.unpack, ('\\144'):rep(1e3))",
    ];
    assert_ended(
        NO_MEMORY,
        &uses.map(|code| format!("{fill} for i = 1, 100 do t[#t + 1] = {{{code}}} end")),
    );
}

#[test]
fn a_script_that_passes_another_limit_does_nothing() {
    let long = [
        "pcall(string.rep, 'x', 5e6)",
        "pcall(string.rep, 'x', -2 ^ 31 - 1)",
        "local s = ('x'):rep(1e6) pcall(cjson.encode, {s, s .. s .. s .. s})",
        "local t = {('x'):rep(1e6)} t[2], t[3] = t, t pcall(cmsgpack.pack, t)",
        "local s = ('x'):rep(3e6) pcall(struct.pack, 'ss', s, s)",
    ];
    assert_ended("resulting string too large", &long);
    let deep = [
        "cjson.decode_max_depth(1e6) pcall(cjson.decode, ('['):rep(1e5))",
        "cjson.encode_max_depth(1e6) local t = {} t[1] = t pcall(cjson.encode, t)",
        "pcall(cmsgpack.unpack, ('\\145'):rep(1e5))",
        "do local t = {} t[1] = t return t end",
    ];
    assert_ended("nested too deep", &deep);
    let many = [
        "pcall(cmsgpack.unpack, ('\\1'):rep(1e5))",
        "pcall(struct.unpack, ('b'):rep(1e4), ('x'):rep(1e4))",
    ];
    assert_ended("too many or too long arguments", &many);
    let messages = [
        "do local s = ('x'):rep(4e6) return {s, s, s, s, s, s, s, s, s} end",
        "local s = ('x'):rep(4e6) redis.pcall('del', s, s, s, s, s, s, s, s, s)",
    ];
    assert_ended("at most 33554432 bytes", &messages);
    assert_ended("at most 524288 bytes", &["loadstring((' '):rep(1e6))", &" ".repeat(600_000)]);
    let value = ["while true do pcall(redis.call, 'set', 'c', ('x'):rep(2e6)) end"];
    assert_ended("MaxValueSize", &value);
    let entry = ["local s = ('x'):rep(1e6) for i = 1, 20 do redis.pcall('set', i, s) end"];
    assert_ended("more than an entry of the log can hold", &entry);
}

#[test]
fn a_script_that_fails_for_what_only_redis_has_does_nothing() {
    let unknown = ["redis.call('nosuch')", "do return redis.pcall('nosuch') end"];
    assert_ended("Unknown Redis command called from script: 'nosuch'", &unknown);
    assert_ended("a key has 1 to 4096 bytes", &["redis.call('set', '', 1)"]);
    // A script can still try a command, and do without it.
    let mut local = account();
    eval(&mut local, "redis.pcall('nosuch') redis.call('decrby', 'a', 30)");
    assert_eq!(local.call(&["GET", "a"]), Reply::bulk("70"));
}

#[test]
fn a_mistake_in_a_script_takes_back_nothing_as_in_redis() {
    let recursion = "local function f() coroutine.wrap(f)() end f()";
    for code in ["error('not enough memory')", "error(('x'):rep(4e6), 0)", recursion] {
        let mut local = account();
        let reply = eval(&mut local, &format!("redis.call('decrby', 'a', 30) {code}"));
        assert!(matches!(&reply, Reply::Error(text) if text.len() < 5000), "{code}");
        assert_eq!(local.call(&["GET", "a"]), Reply::bulk("70"), "{code}");
    }
}

#[test]
fn the_scripts_of_a_transaction_share_their_time() {
    let mut local = account();
    let slow = ["EVALSHA", "local t = os.clock() while os.clock() < t + 0.01 do end", "0"];
    let mut commands = vec![&slow[..]; 100];
    commands[0] = &["DECRBY", "a", "30"];
    let reply = execute(&mut local, &batch(&commands));
    assert_eq!(reply, Reply::Array(vec![Reply::Error(LATE.into()); 100]));
    assert_eq!(balances(&mut local), [Reply::bulk("100"), Reply::Null]);
}

#[test]
fn the_time_of_its_commands_is_not_that_of_a_script() {
    let script =
        "for i = 1, 20000 do redis.call('hset', 'h', i, i) end return redis.call('hlen', 'h')";
    assert_eq!(eval_until_in_time(&mut account(), script), Reply::Integer(20_000));
}

#[test]
fn json_is_nested_up_to_1000_levels_as_in_redis() {
    let mut local = local();
    for (open, close, length) in [("[", "]", 2001), ("{\"a\":", "}", 6001)] {
        let mut copy = |levels| {
            let text = format!("('{open}'):rep({levels}) .. 1 .. ('{close}'):rep({levels})");
            eval(&mut local, &format!("return #cjson.encode(cjson.decode({text}))"))
        };
        assert_eq!(copy(1000), Reply::Integer(length));
        assert_error(&copy(1001), "too many nested data structures (1001)");
    }
}

#[test]
fn without_memory_a_script_may_add_data_after_a_pop_or_with_the_flag_for_that() {
    let mut local = local();
    local.call(&["RPUSH", "jobs", "a", "b"]);
    crate::budgets::fill_memory(&mut local, 1000);
    let pops = "return redis.call('rpush', 'active', redis.call('lpop', 'jobs'))";
    assert_eq!(eval(&mut local, pops), Reply::Integer(1));
    let pushes = "return redis.call('rpush', 'jobs', 'c')";
    assert_error(&eval(&mut local, pushes), "OOM");
    assert_eq!(eval(&mut local, &format!("#!lua flags=allow-oom\n{pushes}")), Reply::Integer(2));
}

#[test]
fn a_script_reads_many_jobs_that_differ_only_in_an_id() {
    let mut local = local();
    // Of 516 bytes, Lua's own hash would take those at 22, 39, 56 and so on.
    let job = |id| format!(r#"{{"id":"{id:08}","data":"{}"}}"#, "x".repeat(489));
    for thousand in 0..50 {
        let jobs = (0..1000).map(|id| job(1000 * thousand + id));
        local
            .call(&["RPUSH", "jobs"].map(String::from).into_iter().chain(jobs).collect::<Vec<_>>());
    }
    let script = "local seen, distinct = {}, 0
        for first = 0, 49999, 10000 do
            for _, job in ipairs(redis.call('lrange', 'jobs', first, first + 9999)) do
                distinct = distinct + (seen[job] and 0 or 1)
                seen[job] = true
            end
        end
        return distinct";
    assert_eq!(eval(&mut local, script), Reply::Integer(50_000));
}

#[test]
fn equal_long_strings_stay_one_while_the_garbage_collector_runs() {
    let script = "local kept, padding = {}, ('x'):rep(24)
        for i = 1, 100000 do
            local number = i * 7 % 1009
            local text = padding .. ('y'):rep(number % 16) .. number
            if kept[number] and kept[number] ~= text or tonumber(text:match('%d+')) ~= number then
                return text
            end
            kept[number] = i % 3 == 0 and text or nil
        end
        return 'same'";
    assert_eq!(eval(&mut local(), script), Reply::bulk("same"));
}

#[test]
fn a_script_that_needs_more_memory_than_the_node_has_left_does_nothing() {
    let mut local = local();
    local.call(&["SET", "a", "100"]);
    local.call(&["HSET", "h", "f", "v"]);
    let refused = Reply::Error(raft_commands::redis::NO_MEMORY.into());
    local.environment.memory_bytes = 12 << 20;
    for code in [
        "local s = ('x'):rep(1e6) pcall(function() return s..s..s..s..s end)",
        "redis.pcall('hrandfield', 'h', -100000)",
        "local s = ('x'):rep(5e5) return {s, s, s, s, s, s}",
        "local t = {} for i = 1, 60000 do t[i] = 1 end return t",
        "local s = ('x'):rep(5e5) redis.pcall('del', s, s, s, s, s, s)",
        "local s = ('x'):rep(5e5) pcall(cmsgpack.pack, s, s, s, s, s, s)",
    ] {
        assert!(eval(&mut local, &format!("redis.call('del', 'a') {code}")) == refused, "{code}");
        assert_eq!(local.call(&["GET", "a"]), Reply::bulk("100"), "{code}");
    }
    // Each reply frees its memory for the next.
    let many = "for i = 1, 100 do redis.call('hrandfield', 'h', -2000) end return 1";
    assert_eq!(eval(&mut local, many), Reply::Integer(1));
    // Lua alone takes more than this, and the next script gets a working one.
    local.environment.memory_bytes = 32 << 10;
    assert_eq!(eval(&mut local, "return ('x'):rep(1e4)"), refused);
    local.environment.memory_bytes = usize::MAX;
    assert_eq!(eval(&mut local, "return #('x'):rep(4e6)"), Reply::Integer(4_000_000));
}

#[test]
fn a_long_queue_is_emptied_with_little_memory() {
    const JOBS: i64 = 10_000;
    let fill = format!(
        "for id = 1, {JOBS} do redis.call('rpush', 'q', id) redis.call('hset', 'job:' .. id, 'f', 'v') end"
    );
    let like_rq = "while true do local id = redis.call('lpop', 'q') if not id then break end redis.call('del', 'job:' .. id) end";
    let like_bullmq = "for _, id in ipairs(redis.call('lrange', 'q', 0, -1)) do redis.call('del', 'job:' .. id) end redis.call('del', 'q')";
    for (code, least_script_bytes) in [(like_rq, 0), (like_bullmq, 7 << 20), ("", 0)] {
        let mut local = local();
        eval(&mut local, &fill);
        assert_eq!(local.call(&["DBSIZE"]), Reply::Integer(JOBS + 1));
        // A tenth of what a full node has for 100,000 jobs.
        local.environment.memory_bytes = 1800 << 10;
        local.environment.least_script_bytes = least_script_bytes;
        let reply = if code.is_empty() { local.call(&["FLUSHDB"]) } else { eval(&mut local, code) };
        assert_eq!(local.call(&["DBSIZE"]), Reply::Integer(0), "{code}: {reply:?}");
    }
}
