//! Scripts and transactions that meet a limit of the gate: nothing is done, and the gate goes on.

use std::sync::mpsc::{RecvTimeoutError, channel};

use rustix::time::{ClockId, clock_gettime};

use super::*;

const NO_MEMORY: &str = "not enough memory";
const NO_SCRIPT: &str = "-NOSCRIPT No matching script. Please use EVAL.\r\n";

/// A client of a gate in which the key `a` is 100.
struct Account {
    store: Store,
    client: ClientId,
}

impl Account {
    fn new() -> Account {
        let (mut store, client) = Store::with_client();
        store.call(client, &["SET", "a", "100"]);
        Account { store, client }
    }

    fn call(&mut self, words: &[&str]) -> String {
        self.store.call(self.client, words)
    }

    fn eval(&mut self, script: &str) -> String {
        self.call(&["EVAL", script, "0"])
    }

    /// `SCRIPT LOAD`. Returns the digest.
    fn load(&mut self, script: &str) -> String {
        let reply = self.call(&["SCRIPT", "LOAD", script]);
        reply.strip_prefix("$40\r\n").expect(&reply).trim_end().to_owned()
    }

    /// Sends a command in a transaction, between the two halves of a transfer. Returns the reply to `EXEC`.
    fn transfer_around(&mut self, command: &[&str]) -> String {
        self.call(&["MULTI"]);
        for words in [&["DECRBY", "a", "30"], command, &["INCRBY", "b", "30"]] {
            assert_eq!(self.call(words), "+QUEUED\r\n");
        }
        self.call(&["EXEC"])
    }

    fn is_untouched(&mut self) -> bool {
        self.call(&["MGET", "a", "b"]) == "*2\r\n$3\r\n100\r\n$-1\r\n"
    }
}

/// Runs a test with as much stack as the gate's main thread has. It fails if the gate computes for far
/// longer than a script may: without its guard, some code runs for seconds, and some for hours.
fn without_hanging(name: &str, test: impl FnOnce() + Send + 'static) {
    let (sender, done) = channel();
    let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(move || {
        test();
        sender.send(clock_gettime(ClockId::ThreadCPUTime).tv_sec).unwrap();
    });
    drop(thread.unwrap());
    match done.recv_timeout(Duration::from_secs(120)) {
        Ok(seconds) => assert!(seconds < 5, "{name} has held up the gate for {seconds} s"),
        Err(RecvTimeoutError::Timeout) => panic!("{name} hangs"),
        Err(RecvTimeoutError::Disconnected) => panic!("{name} has failed"),
    }
}

/// Runs code in a script, between the two halves of a transfer. Each time, the script must fail with the
/// given words and do nothing.
fn assert_ended(cases: &'static [(&str, &str)]) {
    for (code, expected) in cases {
        without_hanging(code, move || {
            let mut account = Account::new();
            let script =
                format!("redis.call('decrby', 'a', 30) {code} redis.call('incrby', 'b', 30)");
            let words = ["EVAL", &script, "2", "a", "b"];
            let reply = match *expected {
                LATE => account.call(&words),
                _ => call_until_in_time(&mut account.store, account.client, &words),
            };
            assert!(reply.starts_with("-ERR ") && reply.contains(expected), "{reply}");
            assert!(account.is_untouched(), "{reply}");
            assert_eq!(account.eval("return 1"), ":1\r\n");
        });
    }
}

/// Code that needs 80 MB at once, between other code.
macro_rules! greedy {
    ($before:literal, $after:literal) => {
        concat!(
            "local function greedy() local s = ('x'):rep(1e6) s = s..s..s..s..s..s..s..s ",
            "return s..s..s..s..s..s..s..s..s..s end ",
            $before,
            "greedy",
            $after
        )
    };
}

#[test]
fn a_script_without_memory_does_nothing_whatever_catches_the_error() {
    assert_ended(&[
        (greedy!("", "()"), NO_MEMORY),
        (greedy!("pcall(", ")"), NO_MEMORY),
        (greedy!("xpcall(", ", function() return 'fine' end)"), NO_MEMORY),
        (greedy!("xpcall(error, ", ")"), NO_MEMORY),
        (greedy!("coroutine.resume(coroutine.create(", "))"), NO_MEMORY),
        (greedy!("pcall(coroutine.wrap(", "))"), NO_MEMORY),
        (greedy!("pcall(load, ", ")"), NO_MEMORY),
        (greedy!("pcall(string.gsub, 'a', 'a', ", ")"), NO_MEMORY),
        (greedy!("string.gsub('a', 'a', {}) pcall(", ")"), NO_MEMORY),
        (
            "local s = ('x'):rep(1e6) s = '<' .. s .. s .. s .. '>'
             pcall(string.gsub, ('x'):rep(30) .. s, ('(.'):rep(30) .. '%b<>' .. (')'):rep(30), {})",
            NO_MEMORY,
        ),
    ]);
}

#[test]
fn a_script_does_nothing_if_its_memory_ends_in_a_library() {
    /// Leaves 1 MB or less, and then runs the code.
    macro_rules! when_full {
        ($code:literal) => {
            concat!(
                "local s, t = ('x'):rep(1e5), {} local m = s..s..s..s..s ",
                "redis.call('set', 'long', m..m) local text = ('f{}'):rep(1e5) ",
                "repeat t[#t + 1] = m .. #t until collectgarbage('count') > 63 * 1024 ",
                "for i = 1, 100 do t[#t + 1] = ",
                $code,
                " end"
            )
        };
    }
    assert_ended(&[
        (when_full!("redis.call('getrange', 'long', i, -1)"), NO_MEMORY),
        (when_full!("redis.pcall('getrange', 'long', i, -1)"), NO_MEMORY),
        (when_full!("{pcall(redis.call, 'getrange', 'long', i, -1)}"), NO_MEMORY),
        (when_full!("{pcall(string.match, m, '.*', i)}"), NO_MEMORY),
        (when_full!("{loadstring(text)}"), NO_MEMORY),
    ]);
}

#[test]
fn a_script_that_passes_another_limit_does_nothing() {
    assert_ended(&[
        ("pcall(function() while true do end end)", LATE),
        ("pcall(string.rep, 'x', 5e6)", "string too large"),
        ("pcall(string.rep, 'x', -2 ^ 31 - 1)", "string too large"),
        ("pcall(string.gsub, ('x'):rep(1e6), '.+', ('%0'):rep(100))", "string too large"),
        ("pcall(string.find, ('a'):rep(300), ('a?'):rep(300))", "pattern too complex"),
        ("local s = ('x'):rep(1e6) pcall(cjson.encode, {s, s, s, s, s})", "string too large"),
        ("cjson.decode_max_depth(1e6) pcall(cjson.decode, ('['):rep(1e5))", "nested too deep"),
        ("cjson.encode_max_depth(1e6) local t = {} t[1] = t pcall(cjson.encode, t)", "too deep"),
        ("loadstring((' '):rep(1e6))", "at most 524288 bytes"),
        ("do local t = {} t[1] = t return t end", "nested too deep"),
        ("do local s = ('x'):rep(4e6) return {s, s, s, s, s} end", "at most 16777216 bytes"),
        (
            "local s = ('x'):rep(4e6) redis.pcall('mset', 1, s, 2, s, 3, s, 4, s, 5, s)",
            "at most 16777216 bytes",
        ),
        (
            "local s = ('x'):rep(4e6) for i = 1, 20 do redis.pcall('set', 'c', s) end
             redis.pcall('set', 'c', 1)",
            "at most 67108864 bytes",
        ),
        ("redis.call('set', 'c', ('x'):rep(2e6))", "MaxValueSize"),
        ("for i = 1, 200 do redis.call('set', i, i) end", "at most 128 keys"),
    ]);
}

#[test]
fn a_script_that_fails_for_what_only_redis_has_does_nothing() {
    assert_ended(&[
        ("redis.call('lpush', 'list', 1)", "Unknown Redis command"),
        ("do return redis.pcall('lpush', 'list', 1) end", "Unknown Redis command"),
        ("redis.call('keys', '*')", "can't use KEYS"),
        ("redis.call('set', '', 1)", "a key has 1 to 4096 bytes"),
        ("redis.call('set', '\\255', 1)", "can't begin with the byte 0xff"),
        ("redis.call('setrange', 'a', 5e6, 'x')", "MaxValueSize"),
        ("cmsgpack.pack(1)", "nonexistent global variable 'cmsgpack'"),
    ]);
    // A script can still try a command, and do without it.
    let script = "redis.pcall('lpush', 'list', 1) return redis.call('decrby', 'a', 30)";
    let mut account = Account::new();
    assert_eq!(account.eval(script), ":70\r\n");
    assert_eq!(account.call(&["GET", "a"]), "$2\r\n70\r\n");
}

#[test]
fn a_transaction_does_nothing_if_one_of_its_commands_meets_a_limit() {
    let (long_key, long_script) = ("k".repeat(5000), " ".repeat(600_000));
    let cases: [(&[&str], &str); 8] = [
        (&["EVAL", "while true do end", "0"], LATE),
        (&["EVAL", greedy!("pcall(", ")"), "0"], NO_MEMORY),
        (&["EVAL", &slow_to_compile(), "0"], LATE),
        (&["EVAL", &long_script, "0"], "at most 524288 bytes"),
        (&["EVAL", "redis.call('lpush', 'list', 1)", "0"], "Unknown Redis command"),
        (&["EVAL", "return 1", "1", &long_key], "a key has 1 to 4096 bytes"),
        (&["EVALSHA", &"0".repeat(40), "0"], NO_SCRIPT),
        (&["SET", &long_key, "v"], "a key has 1 to 4096 bytes"),
    ];
    for (command, expected) in cases {
        let mut account = Account::new();
        let reply = account.transfer_around(command);
        assert!(reply.starts_with("*3\r\n-"), "{expected}: {reply}");
        assert_eq!(reply.matches(expected).count(), 3, "{reply}");
        assert!(account.is_untouched(), "{expected}");
    }
}

#[test]
fn the_scripts_of_a_transaction_share_their_time() {
    let mut account = Account::new();
    account.call(&["MULTI"]);
    account.call(&["DECRBY", "a", "30"]);
    for _ in 0..100 {
        account.call(&["EVAL", "local t = os.clock() while os.clock() < t + 0.01 do end", "0"]);
    }
    assert_eq!(account.call(&["EXEC"]).matches(LATE).count(), 101);
    assert!(account.is_untouched());
}

#[test]
fn a_mistake_in_a_script_takes_back_nothing_as_in_redis() {
    for script in ["error('not enough memory')", "return 1 +"] {
        let mut account = Account::new();
        let reply = account.transfer_around(&["EVAL", script, "0"]);
        assert!(reply.starts_with("*3\r\n:70\r\n-ERR ") && reply.ends_with(":30\r\n"), "{reply}");
        assert_eq!(account.call(&["MGET", "a", "b"]), "*2\r\n$2\r\n70\r\n$2\r\n30\r\n");
    }
}

#[test]
fn a_script_that_is_ended_takes_back_nothing_of_its_pipeline() {
    let mut account = Account::new();
    let change = encode(&["EVAL", "return redis.call('incr', 'a')", "1", "a"]);
    let ended = encode(&["EVAL", "redis.call('del', 'a') string.rep('x', 1e9)", "1", "a"]);
    let replies = account.store.send(account.client, &[&change[..], &ended, &change].concat());
    assert_eq!(replies, ":101\r\n-ERR resulting string too large; nothing was done\r\n:102\r\n");
    assert_eq!(account.call(&["GET", "a"]), "$3\r\n102\r\n");
}

#[test]
fn eval_evicts_no_script_of_script_load() {
    let mut account = Account::new();
    account.eval("return 'loaded later'");
    let digests = [account.load("return 'loaded'"), account.load("return 'loaded later'")];
    account.eval("return 'loaded'");
    account.eval("return 1+1");
    for number in 0..10_000 {
        account.eval(&format!("return {number}"));
    }
    let sent = "a27e7e8a43702b7046d4f6a7ccf5b60cef6b9bd9";
    let known = account.call(&["SCRIPT", "EXISTS", &digests[0], &digests[1], sent]);
    assert_eq!(known, "*3\r\n:1\r\n:1\r\n:0\r\n");
    let reply = account.transfer_around(&["EVALSHA", &digests[0], "0"]);
    assert_eq!(reply, "*3\r\n:70\r\n$6\r\nloaded\r\n:30\r\n");
}

#[test]
fn a_script_that_was_queued_runs_although_it_is_flushed_before_exec() {
    let mut account = Account::new();
    let digest = account.load("return 5");
    account.call(&["MULTI"]);
    account.call(&["EVALSHA", &digest, "0"]);
    let other = account.store.connect();
    assert_eq!(account.store.call(other, &["SCRIPT", "FLUSH"]), "+OK\r\n");
    assert_eq!(account.call(&["EXEC"]), "*1\r\n:5\r\n");
    assert_eq!(account.call(&["EVALSHA", &digest, "0"]), NO_SCRIPT);
}

#[test]
fn json_is_nested_up_to_1000_levels_as_in_redis() {
    without_hanging("cjson", || {
        let mut account = Account::new();
        for (open, close, length) in [("[", "]", 2001), ("{\"a\":", "}", 6001)] {
            let copy = |levels| {
                let text = format!("('{open}'):rep({levels}) .. 1 .. ('{close}'):rep({levels})");
                format!("return #cjson.encode(cjson.decode({text}))")
            };
            assert_eq!(account.eval(&copy(1000)), format!(":{length}\r\n"));
            assert!(account.eval(&copy(1001)).contains("too many nested data structures (1001)"));
        }
        let reply = account.eval("local t = {} t[1] = t return cjson.encode(t)");
        assert!(reply.contains("Cannot serialise, excessive nesting (1001)"), "{reply}");
    });
}

/// The time that Lua needs to compile this grows with the square of its length.
fn slow_to_compile() -> String {
    format!("local a return {}a", "a or ".repeat(50_000))
}

#[test]
fn a_script_that_can_not_be_compiled_is_not_kept() {
    let mut account = Account::new();
    for (script, expected) in [(slow_to_compile(), LATE), ("1".into(), "Error compiling script")] {
        let reply = account.call(&["SCRIPT", "LOAD", &script]);
        assert!(reply.starts_with("-ERR ") && reply.contains(expected), "{reply}");
        let digest = sha1_smol::Sha1::from(&script).digest().to_string();
        assert_eq!(account.call(&["EVALSHA", &digest, "0"]), NO_SCRIPT);
    }
}

#[test]
fn others_are_served_while_a_pipeline_of_scripts_is_compiled() {
    for command in [&["SCRIPT", "LOAD", "TEXT"], &["EVAL", "TEXT", "0"]] {
        let mut store = Store::new();
        let (slow, other) = (store.connect(), store.connect());
        let text = slow_to_compile();
        let words = command.map(|word| if word == "TEXT" { &text } else { word });
        let (bytes, ping) = (encode(&words).repeat(2), encode(&["PING"]));
        for (client, mut bytes) in [(slow, &bytes[..]), (other, &ping[..])] {
            while !bytes.is_empty() {
                store.gate.clients[client.place].input.fill(&mut bytes, &mut [0; 4096]).unwrap();
                store.gate.serve(client.place, store.now);
            }
        }
        assert_eq!(store.output(other), "+PONG\r\n");
        assert_eq!(store.output(slow), "");
        assert_eq!(store.replies(slow).matches(LATE).count(), 2);
    }
}

#[test]
fn no_range_of_unpack_ends_the_gate() {
    let mut account = Account::new();
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31", "2^31, '0'", "2^32, -2^31 - 1"] {
        let reply = account.eval(&format!("return unpack({{1}}, {range})"));
        assert!(reply.starts_with("-ERR too many results to unpack"), "{range}: {reply}");
    }
    for range in ["-2^31, -2^31", "2^31 - 1, 2^31 - 1", "0 / 0, 1 / 0"] {
        assert_eq!(account.eval(&format!("return select('#', unpack({{1}}, {range}))")), ":1\r\n");
    }
}

/// Code with a table `t` that has 30 entries and the length 2^29.
macro_rules! sparse {
    ($code:literal) => {
        concat!(
            "local fields = '' for i = 0, 29 do fields = fields .. '[2^' .. i .. '] = 1,' end ",
            "local t = loadstring('return {' .. fields .. '}')() assert(#t == 2^29) ",
            $code
        )
    };
}

/// Code with a table `t` that has 4 MB of digits 7,000 times.
macro_rules! digits {
    ($code:literal) => {
        concat!("local s, t = ('0'):rep(4e6), {} for i = 1, 7000 do t[i] = s end ", $code)
    };
}

#[test]
fn no_function_of_lua_holds_up_the_gate() {
    const ARGUMENTS: &str = "too many or too long arguments";
    assert_ended(&[
        ("table.insert({}, 2^31, 1)", LATE),
        ("table.insert({}, -2^31, 1)", LATE),
        (sparse!("table.insert(t, 1, 1)"), LATE),
        (sparse!("table.remove(t, 1)"), LATE),
        (sparse!("table.sort(t, rawequal)"), LATE),
        (sparse!("table.foreachi(t, math.randomseed)"), LATE),
        (digits!("table.sort(t, math.ldexp)"), LATE),
        (digits!("table.foreach(t, function(_, s) local n = s + 0 end)"), LATE),
        (digits!("math.max(unpack(t))"), ARGUMENTS),
        (digits!("math.min(unpack(t))"), ARGUMENTS),
        (digits!("string.char(unpack(t))"), ARGUMENTS),
        (digits!("string.format(('%d'):rep(7000), unpack(t))"), ARGUMENTS),
        (digits!("bit.band(unpack(t))"), ARGUMENTS),
        (digits!("bit.bor(unpack(t))"), ARGUMENTS),
        (digits!("bit.bxor(unpack(t))"), ARGUMENTS),
        (digits!("for i = 1, 999 do t[i + 7000] = 'x' end redis.log(0, unpack(t))"), ARGUMENTS),
        ("loadstring('local a return ' .. ('a or '):rep(1e5) .. 'a')", LATE),
        ("loadstring('local a while a do ' .. ('if a then break end '):rep(25e3) .. 'end')", LATE),
        ("string.find(('a'):rep(1e6), '[' .. ('b'):rep(1e6) .. 'a]*c')", LATE),
        ("string.find(('a'):rep(1e6), '[' .. ('b'):rep(4e6) .. ']')", LATE),
        ("string.find(('a'):rep(1e6), '%f[' .. ('b'):rep(4e6) .. ']')", LATE),
    ]);
}

#[test]
fn arguments_with_the_same_hash_do_not_hold_up_the_gate() {
    without_hanging("EVAL", || {
        // Lua's hash of 64 bytes takes every third one.
        let argument = |number: usize| {
            let digits = format!("{number:06}");
            format!("{}{}x{}x{}x", "x".repeat(55), &digits[..2], &digits[2..4], &digits[4..])
        };
        let arguments: Vec<String> = (0..100_000).map(argument).collect();
        let reply = Account::new().call(&with_many(&["EVAL", "return #ARGV", "0"], &arguments));
        assert!(reply.contains(LATE) || reply == ":100000\r\n", "{reply}");
    });
}
