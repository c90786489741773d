//! Tests of script limits. A script that exceeds a limit must have no effect, and the next script
//! must run normally.

use std::time::Duration;

use super::*;

const TIMEOUT_ERROR: &str =
    "ERR the script was aborted after 200ms (MaxScriptTime), and nothing was done";
const OUT_OF_MEMORY_ERROR: &str = "ERR not enough memory; nothing was done";

/// Returns a store with a script time limit of 200 ms, in which the account `a` has a balance
/// of 100.
fn store_with_account() -> LocalExecutor {
    let mut store = store_with_lua();
    store.env.max_script_time = Duration::from_millis(200);
    store.call(&["SET", "a", "100"]);
    store
}

fn balances(store: &mut LocalExecutor) -> [Reply; 2] {
    ["a", "b"].map(|key| store.call(&["GET", key]))
}

/// Runs a script that needs much of its time limit, and retries if a busy host makes it time out.
fn eval_retrying_timeouts(store: &mut LocalExecutor, script: &str) -> Reply {
    let final_reply = (0..10)
        .map(|_| eval(store, script))
        .find(|reply| *reply != Reply::Error(TIMEOUT_ERROR.into()));
    final_reply.unwrap_or_else(|| panic!("{script} timed out on every attempt"))
}

/// Runs each snippet between the debit and the credit of a money transfer. Asserts that the script
/// fails with the `expected` error and has no effect.
fn assert_aborted(expected: &str, snippets: &[impl AsRef<str>]) {
    let mut store = store_with_account();
    for snippet in snippets.iter().map(AsRef::as_ref) {
        let script =
            format!("redis.call('decrby', 'a', 30) {snippet} redis.call('incrby', 'b', 30)");
        let run = if expected == TIMEOUT_ERROR { eval } else { eval_retrying_timeouts };
        let reply = run(&mut store, &script);
        assert!(
            matches!(&reply, Reply::Error(message) if message.contains(expected)),
            "{snippet}: {reply:?}"
        );
        assert_eq!(balances(&mut store), [Reply::bulk("100"), Reply::Null], "{snippet}");
        assert_eq!(
            eval(&mut store, "for i = 1, 1e4 do end return 1"),
            Reply::Integer(1),
            "{snippet}"
        );
    }
}

#[test]
fn timeout_cannot_be_caught() {
    let endless_loops = [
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
    assert_aborted(TIMEOUT_ERROR, &endless_loops);
}

#[test]
fn out_of_memory_cannot_be_caught() {
    let greedy = "local function greedy() local s = ('x'):rep(1e6) s = s..s..s..s..s..s..s..s
        return s..s..s..s..s..s..s..s..s..s end";
    let snippets = [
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
    assert_aborted(OUT_OF_MEMORY_ERROR, &snippets.map(|snippet| format!("{greedy} {snippet}")));
}

#[test]
fn out_of_memory_in_library_function_aborts_script() {
    let fill_script =
        "local s, t = ('x'):rep(1e5), {} local m = s..s..s..s..s redis.call('set', 'long', m..m)
        repeat t[#t + 1] = m .. #t until collectgarbage('count') > 63 * 1024";
    let snippets = [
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
    assert_aborted(
        OUT_OF_MEMORY_ERROR,
        &snippets.map(|snippet| {
            format!("{fill_script} for i = 1, 100 do t[#t + 1] = {{{snippet}}} end")
        }),
    );
}

#[test]
fn exceeding_size_or_depth_limits_aborts_script() {
    let long_strings = [
        "pcall(string.rep, 'x', 5e6)",
        "pcall(string.rep, 'x', -2 ^ 31 - 1)",
        "local s = ('x'):rep(1e6) pcall(cjson.encode, {s, s .. s .. s .. s})",
        "local t = {('x'):rep(1e6)} t[2], t[3] = t, t pcall(cmsgpack.pack, t)",
        "local s = ('x'):rep(3e6) pcall(struct.pack, 'ss', s, s)",
    ];
    assert_aborted("resulting string too large", &long_strings);
    let deep_nesting = [
        "cjson.decode_max_depth(1e6) pcall(cjson.decode, ('['):rep(1e5))",
        "cjson.encode_max_depth(1e6) local t = {} t[1] = t pcall(cjson.encode, t)",
        "pcall(cmsgpack.unpack, ('\\145'):rep(1e5))",
        "do local t = {} t[1] = t return t end",
    ];
    assert_aborted("nested too deep", &deep_nesting);
    let many_values = [
        "pcall(cmsgpack.unpack, ('\\1'):rep(1e5))",
        "pcall(struct.unpack, ('b'):rep(1e4), ('x'):rep(1e4))",
    ];
    assert_aborted("too many or too long arguments", &many_values);
    let large_messages = [
        "do local s = ('x'):rep(4e6) return {s, s, s, s, s, s, s, s, s} end",
        "local s = ('x'):rep(4e6) redis.pcall('del', s, s, s, s, s, s, s, s, s)",
    ];
    assert_aborted("at most 33554432 bytes", &large_messages);
    assert_aborted("at most 524288 bytes", &["loadstring((' '):rep(1e6))", &" ".repeat(600_000)]);
    let large_value = ["while true do pcall(redis.call, 'set', 'c', ('x'):rep(2e6)) end"];
    assert_aborted("MaxValueSize", &large_value);
    let large_entry = ["local s = ('x'):rep(1e6) for i = 1, 20 do redis.pcall('set', i, s) end"];
    assert_aborted("more than an entry of the log can hold", &large_entry);
}

#[test]
fn script_failing_on_redis_only_feature_has_no_effect() {
    let unknown_commands = ["redis.call('nosuch')", "do return redis.pcall('nosuch') end"];
    assert_aborted("Unknown Redis command called from script: 'nosuch'", &unknown_commands);
    assert_aborted("a key has 1 to 4096 bytes", &["redis.call('set', '', 1)"]);
    // A script can still probe for a command with `pcall` and continue without it.
    let mut store = store_with_account();
    eval(&mut store, "redis.pcall('nosuch') redis.call('decrby', 'a', 30)");
    assert_eq!(store.call(&["GET", "a"]), Reply::bulk("70"));
}

#[test]
fn script_error_does_not_roll_back_writes_like_redis() {
    let recursion = "local function f() coroutine.wrap(f)() end f()";
    for snippet in ["error('not enough memory')", "error(('x'):rep(4e6), 0)", recursion] {
        let mut store = store_with_account();
        let reply = eval(&mut store, &format!("redis.call('decrby', 'a', 30) {snippet}"));
        assert!(matches!(&reply, Reply::Error(text) if text.len() < 5000), "{snippet}");
        assert_eq!(store.call(&["GET", "a"]), Reply::bulk("70"), "{snippet}");
    }
}

#[test]
fn scripts_in_transaction_share_one_time_limit() {
    let mut store = store_with_account();
    let slow_command = ["EVALSHA", "local t = os.clock() while os.clock() < t + 0.01 do end", "0"];
    let mut commands = vec![&slow_command[..]; 100];
    commands[0] = &["DECRBY", "a", "30"];
    let reply = execute(&mut store, &build_batch(&commands));
    assert_eq!(reply, Reply::Array(vec![Reply::Error(TIMEOUT_ERROR.into()); 100]));
    assert_eq!(balances(&mut store), [Reply::bulk("100"), Reply::Null]);
}

#[test]
fn time_spent_in_commands_does_not_count_against_script() {
    let script =
        "for i = 1, 20000 do redis.call('hset', 'h', i, i) end return redis.call('hlen', 'h')";
    assert_eq!(eval_retrying_timeouts(&mut store_with_account(), script), Reply::Integer(20_000));
}

#[test]
fn json_is_nested_up_to_1000_levels_as_in_redis() {
    let mut store = store_with_lua();
    for (open, close, length) in [("[", "]", 2001), ("{\"a\":", "}", 6001)] {
        let mut round_trip = |levels| {
            let text = format!("('{open}'):rep({levels}) .. 1 .. ('{close}'):rep({levels})");
            eval(&mut store, &format!("return #cjson.encode(cjson.decode({text}))"))
        };
        assert_eq!(round_trip(1000), Reply::Integer(length));
        assert_error(&round_trip(1001), "too many nested data structures (1001)");
    }
}

#[test]
fn full_store_lets_script_add_data_after_pop_or_with_allow_oom() {
    let mut store = store_with_lua();
    store.call(&["RPUSH", "jobs", "a", "b"]);
    crate::budgets::exhaust_memory(&mut store, 1000);
    let pop_script = "return redis.call('rpush', 'active', redis.call('lpop', 'jobs'))";
    assert_eq!(eval(&mut store, pop_script), Reply::Integer(1));
    let push_script = "return redis.call('rpush', 'jobs', 'c')";
    assert_error(&eval(&mut store, push_script), "OOM");
    assert_eq!(
        eval(&mut store, &format!("#!lua flags=allow-oom\n{push_script}")),
        Reply::Integer(2)
    );
}

#[test]
fn many_similar_long_strings_do_not_collide_in_lua_hash() {
    let mut store = store_with_lua();
    // Of these 516 bytes, stock Lua would hash only those at offsets 22, 39, 56 and so on.
    let job = |id| format!(r#"{{"id":"{id:08}","data":"{}"}}"#, "x".repeat(489));
    for chunk in 0..50 {
        let jobs = (0..1000).map(|id| job(1000 * chunk + id));
        store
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
    assert_eq!(eval(&mut store, script), Reply::Integer(50_000));
}

#[test]
fn long_strings_stay_interned_during_garbage_collection() {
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
    assert_eq!(eval(&mut store_with_lua(), script), Reply::bulk("same"));
}

#[test]
fn script_exceeding_remaining_node_memory_has_no_effect() {
    let mut store = store_with_lua();
    store.call(&["SET", "a", "100"]);
    store.call(&["HSET", "h", "f", "v"]);
    let oom_error = Reply::Error(raft_commands::redis::NO_MEMORY.into());
    store.env.memory_bytes = 12 << 20;
    for snippet in [
        "local s = ('x'):rep(1e6) pcall(function() return s..s..s..s..s end)",
        "redis.pcall('hrandfield', 'h', -100000)",
        "local s = ('x'):rep(5e5) return {s, s, s, s, s, s}",
        "local t = {} for i = 1, 60000 do t[i] = 1 end return t",
        "local s = ('x'):rep(5e5) redis.pcall('del', s, s, s, s, s, s)",
        "local s = ('x'):rep(5e5) pcall(cmsgpack.pack, s, s, s, s, s, s)",
    ] {
        assert!(
            eval(&mut store, &format!("redis.call('del', 'a') {snippet}")) == oom_error,
            "{snippet}"
        );
        assert_eq!(store.call(&["GET", "a"]), Reply::bulk("100"), "{snippet}");
    }
    // The memory of each reply is freed before the next command.
    let many_replies = "for i = 1, 100 do redis.call('hrandfield', 'h', -2000) end return 1";
    assert_eq!(eval(&mut store, many_replies), Reply::Integer(1));
    // An empty Lua state needs more than this. The next script must still get a working state.
    store.env.memory_bytes = 32 << 10;
    assert_eq!(eval(&mut store, "return ('x'):rep(1e4)"), oom_error);
    store.env.memory_bytes = usize::MAX;
    assert_eq!(eval(&mut store, "return #('x'):rep(4e6)"), Reply::Integer(4_000_000));
}

#[test]
fn long_queue_is_emptied_with_little_memory() {
    const JOB_COUNT: i64 = 10_000;
    let fill_script = format!(
        "for id = 1, {JOB_COUNT} do redis.call('rpush', 'q', id) redis.call('hset', 'job:' .. \
         id, 'f', 'v') end"
    );
    // RQ and BullMQ are job queue libraries. The empty snippet stands for `FLUSHDB`.
    let rq_script = "while true do local id = redis.call('lpop', 'q') if not id then break end redis.call('del', 'job:' .. id) end";
    let bullmq_script = "for _, id in ipairs(redis.call('lrange', 'q', 0, -1)) do redis.call('del', 'job:' .. id) end redis.call('del', 'q')";
    for (snippet, min_script_bytes) in [(rq_script, 0), (bullmq_script, 7 << 20), ("", 0)] {
        let mut store = store_with_lua();
        eval(&mut store, &fill_script);
        assert_eq!(store.call(&["DBSIZE"]), Reply::Integer(JOB_COUNT + 1));
        // A tenth of what a full node has for 100,000 jobs.
        store.env.memory_bytes = 1800 << 10;
        store.env.min_script_bytes = min_script_bytes;
        let reply =
            if snippet.is_empty() { store.call(&["FLUSHDB"]) } else { eval(&mut store, snippet) };
        assert_eq!(store.call(&["DBSIZE"]), Reply::Integer(0), "{snippet}: {reply:?}");
    }
}
