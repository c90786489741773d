use raft_node::kv::{Action, Operation};
use raft_node::model::LogTime;

use super::limits::{MAX_SCRIPTS, MAX_SCRIPTS_BYTES};
use super::*;
use crate::redis::command::{ReadSet, WriteSet};

/// What a script has returned and changed, or the keys that it needs.
type Outcome = Result<(Reply, WriteSet), Vec<Bytes>>;

/// The only key of these scripts, which doesn't exist.
const KEY: &str = "key";

fn invocation(scripts: &mut Scripts, text: &str, seed: u32) -> Invocation {
    let keys = vec![Bytes::from(KEY)];
    let script = scripts.load(text.as_bytes()).unwrap();
    let (names, arguments) = (keys.clone(), Vec::new());
    Invocation { script, seed, names, keys, arguments, database: Database::default() }
}

fn run(scripts: &mut Scripts, invocation: &Invocation) -> Outcome {
    let read_set = ReadSet::from([(Bytes::from(KEY), None)]);
    let mut view = View::new(&read_set, LogTime(0), 0);
    match scripts.run(invocation, &mut view, Start::now()) {
        Ok(reply) => Ok((reply, view.into_write_set())),
        Err(Halt::Limit(error)) => Ok((error, WriteSet::new())),
        Err(Halt::Missing) => Err(view.missing),
    }
}

fn actions(write_set: &WriteSet) -> Vec<Action<'_>> {
    write_set.iter().map(|(key, write)| write.action(key)).collect()
}

const fn put(key: &str) -> Action<'_> {
    Action::Change(Operation::Put { key: key.as_bytes(), value: b"1" })
}

fn eval(scripts: &mut Scripts, text: &str) -> Outcome {
    let invocation = invocation(scripts, text, 1);
    run(scripts, &invocation)
}

fn reply(scripts: &mut Scripts, text: &str) -> Reply {
    eval(scripts, text).unwrap_or_else(|missing| panic!("{text} needs {missing:?}")).0
}

fn error(reply: &Reply) -> &str {
    let Reply::Error(text) = reply else { panic!("{reply:?} isn't an error") };
    text
}

#[test]
fn a_script_that_takes_too_long_is_ended() {
    let mut scripts = Scripts::default();
    let endless = [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function loop() while true do end end while true do xpcall(loop, loop) end",
        "xpcall(error, function() while true do end end)",
        "while true do redis.pcall('incr', KEYS[1]) end",
        "while true do string.rep('', 1e9) end",
        "while true do string.rep('x', 4e6):upper() end",
        "return string.find(string.rep('a', 1e5), '.-.-.-.-b')",
        "return string.gsub(string.rep('a', 1e5), '.-.-.-.-b', '')",
        "local t = {} for i = 1, 3e5 do t[i] = -i end while true do table.sort(t) end",
        "local t = {} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
        "return cjson.decode('[' .. string.rep('[],', 1e6) .. '0]')",
        "local t = {} for i = 1, 40 do t = {t, t, t, t, t, t, t, t} end return t",
        "coroutine.wrap(function() while true do end end)()",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "local other = coroutine.wrap(function() while true do coroutine.yield() end end)
         while true do pcall(other) end",
        "local function loop() while true do pcall(coroutine.wrap(loop)) end end loop()",
        "local all = {} for i = 1, 100 do all[i] = coroutine.wrap(function()
           while true do pcall(coroutine.yield) end end) end
         while true do for i = 1, 100 do pcall(all[i]) end end",
        "while true do load(function() return ' ' end) end",
        "local t = {} for i = 1, 3e5 do t[i] = {} end while true do collectgarbage() end",
    ];
    for text in endless {
        let reply = reply(&mut scripts, text);
        assert!(
            error(&reply).starts_with("ERR the script was ended after 200ms"),
            "{text}: {reply:?}"
        );
    }
    assert_eq!(reply(&mut scripts, "return 1"), Reply::Integer(1));
}

#[test]
fn a_script_that_uses_too_much_is_refused() {
    let mut scripts = Scripts::default();
    let cases = [
        ("local s = 'x' while true do s = s .. s end", "not enough memory"),
        (
            "local t, s = {}, ('x'):rep(4e6) for i = 1, 100 do t[i] = s .. i end",
            "not enough memory",
        ),
        ("return ('x'):rep(1e9)", "resulting string too large"),
        ("local function f() return f() + 1 end f()", "stack overflow"),
        (
            "local t = setmetatable({}, {}) getmetatable(t).__index = function() return t.x end return t.x",
            "C stack overflow",
        ),
        ("return ('a'):rep(300):find(('a?'):rep(300))", "pattern too complex"),
        ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
        (
            "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
            "not enough memory",
        ),
        ("local t = {} t[1] = t return t", "nested too deep"),
        (
            "local s, t = ('x'):rep(1e6), {} for i = 1, 20 do t[i] = s end return t",
            "at most 16777216 bytes",
        ),
        (
            "local s = ('x'):rep(4e6) return redis.call('mset', 1, s, 2, s, 3, s, 4, s, 5, s)",
            "at most 16777216 bytes",
        ),
        (
            "local s = ('x'):rep(4e6) for i = 1, 20 do redis.call('set', i, s) end",
            "can write at most 67108864 bytes",
        ),
        (
            "for i = 1, 20 do redis.call('setrange', KEYS[1], 4e6, 'x') end",
            "can write at most 67108864 bytes",
        ),
        ("return ('x'):rep(4e6):gsub('.*', ('%0'):rep(2e6))", "resulting string too large"),
        ("return cjson.encode(('x'):rep(4e6) .. ('x'):rep(4e6))", "resulting string too large"),
        (
            "local t = {} for i = 1, 9 do t[i] = ('x'):rep(1e6) end return cjson.encode(t)",
            "resulting string too large",
        ),
        ("return assert(loadstring('\\27Lua'))", "unexpected symbol"),
    ];
    for (text, expected) in cases {
        let reply = reply(&mut scripts, text);
        assert!(error(&reply).contains(expected), "{text}: {reply:?}");
        let many = "local t = {} for i = 1, 1e5 do t[i] = {} end return #t";
        assert_eq!(self::reply(&mut scripts, many), Reply::Integer(100_000), "after {text}");
    }
    let long = reply(&mut scripts, "error(('x'):rep(4e6), 0)");
    assert!(error(&long).len() < 5000);
    let long = scripts.load(&vec![b' '; MAX_SCRIPT_BYTES + 1]);
    assert_eq!(error(&long.unwrap_err()), "ERR a script can have at most 524288 bytes");
}

#[test]
fn a_script_ends_at_once_if_it_needs_a_key_that_was_not_read() {
    let mut scripts = Scripts::default();
    let cases = [
        ("return redis.call('get', 'a')", vec!["a"]),
        ("return redis.call('mget', 'a', KEYS[1], 'b')", vec!["a", "b"]),
        ("pcall(redis.call, 'get', 'a') redis.call('get', 'b') return 1", vec!["a"]),
        ("while true do pcall(redis.call, 'get', 'a') end", vec!["a"]),
        (
            "local function read() redis.call('get', 'a') end
             while true do coroutine.resume(coroutine.create(read)) end",
            vec!["a"],
        ),
        (
            "return xpcall(function() redis.call('get', 'a') end, function() return 1 end)",
            vec!["a"],
        ),
    ];
    for (text, expected) in cases {
        let mut missing = eval(&mut scripts, text).unwrap_err();
        missing.dedup();
        assert_eq!(missing, expected, "{text}");
    }
    let (_, write_set) = eval(&mut scripts, "redis.call('set', 'a', 1)").unwrap();
    assert_eq!(actions(&write_set), [put("a")]);
}

#[test]
fn what_a_script_has_changed_before_its_error_stays() {
    let mut scripts = Scripts::default();
    let (reply, write_set) =
        eval(&mut scripts, "redis.call('set', KEYS[1], 1)\nerror('x')").unwrap();
    assert!(error(&reply).starts_with("ERR user_script:2: x script: "), "{reply:?}");
    assert_eq!(actions(&write_set), [put(KEY)]);
}

#[test]
fn a_script_leaves_nothing_to_the_next_one() {
    let mut scripts = Scripts::default();
    let changes = [
        "x = 1",
        "rawset(_G, 'x', 1)",
        "string.rep = nil redis.call = nil table.x = 1 math.x = 1 cjson.x = 1 bit.x = 1",
        "string.gsub, string.find = 1, 1",
        "getmetatable('').__index = nil",
        "getmetatable('').x = 1",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = nil",
        "local e = select(2, pcall(bit.band)) getmetatable(e).__tostring = nil",
        "redis.setresp(3)",
        "math.randomseed(5)",
        "KEYS[1] = 'other' ARGV[1] = 'other'",
        "loadstring('x = 1')()",
        "coroutine.x = 1 os.clock = nil",
        "coroutine.wrap(function() x = 1 coroutine.yield() end)()",
        "local s = 'x' while true do s = s .. s end",
    ];
    let look = "local found = {KEYS[1], #ARGV, ('ab'):rep(2), redis.call('get', KEYS[1]), tostring(math.random())}
        for _, library in ipairs({string, table, math, cjson, bit, redis, coroutine, os}) do
          local names = {}
          for name, value in pairs(library) do names[#names + 1] = name .. type(value) end
          table.sort(names)
          found[#found + 1] = table.concat(names, ' ')
        end
        found[#found + 1] = tostring(pcall(function() return x end))
        return found";
    let before = reply(&mut scripts, look);
    assert!(matches!(&before, Reply::Array(items) if items.len() == 14), "{before:?}");
    for text in changes {
        reply(&mut scripts, text);
        assert_eq!(reply(&mut scripts, look), before, "after {text}");
    }
}

#[test]
fn scripts_know_the_time_the_memory_and_the_version() {
    let mut scripts = Scripts::default();
    let text = "local before = os.clock()
        for i = 1, 1e5 do end
        local passed = os.clock() - before
        return passed > 0 and collectgarbage('count') > 10
          and redis.REDIS_VERSION_NUM == 8 * 65536 + 4 * 256 and redis.REDIS_VERSION == '8.4.0'";
    assert_eq!(reply(&mut scripts, text), Reply::Integer(1));
    let refused = reply(&mut scripts, "return redis.call('keys', '*')");
    let expected = "ERR unlike in Redis, a script can't use KEYS: it would need all keys script: ";
    assert!(error(&refused).starts_with(expected), "{refused:?}");
}

#[test]
fn random_numbers_are_the_same_only_when_a_script_runs_again() {
    let mut scripts = Scripts::default();
    let mut random = |seed| {
        let invocation = invocation(&mut scripts, "return tostring(math.random())", seed);
        run(&mut scripts, &invocation).unwrap().0
    };
    assert_eq!(random(7), random(7));
    assert_ne!(random(7), random(8));
}

#[test]
fn scripts_are_kept_until_there_are_too_many() {
    let mut scripts = Scripts::default();
    let first = scripts.load(b"return 0").unwrap();
    let second = scripts.load(b"return 1").unwrap();
    for number in 2..MAX_SCRIPTS {
        scripts.load(format!("return {number}").as_bytes()).unwrap();
    }
    assert!(scripts.find(first.digest.to_ascii_uppercase().as_bytes()).is_some());
    scripts.load(b"return 'one more'").unwrap();
    assert!(scripts.find(first.digest.as_bytes()).is_some());
    assert!(scripts.find(second.digest.as_bytes()).is_none());

    let large = |number| format!("return {number} --{}", "x".repeat(MAX_SCRIPT_BYTES - 100));
    let load = |number| scripts.load(large(number).as_bytes()).unwrap().digest.clone();
    let digests: Vec<String> = (100..200).map(load).collect();
    let kept = digests.iter().filter(|digest| scripts.find(digest.as_bytes()).is_some());
    assert_eq!(kept.count(), MAX_SCRIPTS_BYTES / large(100).len());
}
