//! Scripts as clients run them, and as a real Redis does.

mod limits;

use super::redis::Redis;
use super::*;

/// Scripts whose replies must be those of Redis.
const SCRIPTS: &[&str] = &[
    // Values and replies.
    "return 3.99",
    "return -3.99",
    "return 'text'",
    "return true",
    "return false",
    "return nil",
    "return {1, 2, {3, 'x', {}}, false, true, 5.5}",
    "return {1, nil, 3}",
    "return {ok = 'fine'}",
    "return {ok = 1}",
    "return {err = 'a thing'}",
    "return {err = 'thing'}",
    "return {1, {err = 'MY thing'}, {ok = 'fine'}}",
    "return {double = 3.25}",
    "return {double = 3}",
    "return {double = 1e20}",
    "return {double = 1 / 0}",
    "return {double = '3'}",
    "return {big_number = '123'}",
    "return {big_number = '1\\r\\n2'}",
    "return {big_number = 123}",
    "return {verbatim_string = {string = 'abc', format = 'txt'}}",
    "return {verbatim_string = {string = 'a\\0c', format = 'mkdn'}}",
    "return {verbatim_string = {string = 'abc', format = 'x'}}",
    "return {verbatim_string = {string = 'abc'}}",
    "return {verbatim_string = 'abc'}",
    "return {map = {a = 1}}",
    "return {set = {a = true}}",
    "return function() end",
    "return _G",
    "return {KEYS[1], KEYS[2], #KEYS, ARGV[1], ARGV[2], #ARGV}",
    "redis.setresp(3) return {true, false, 1}",
    "redis.setresp(3) return type(redis.call('get', 'none'))",
    "return type(redis.call('get', 'none'))",
    "return {type(redis.call('set', 'k', 'v')), redis.call('set', 'k', 'v').ok}",
    "return redis.pcall('incr', 'text').err",
    // Commands.
    "return redis.call('get', KEYS[1])",
    "return redis.call('GET', 'text')",
    "return redis.call('incr', 'n')",
    "return redis.call('incrby', 'n', 2e9)",
    "return redis.call('mget', 'text', 'none', 'n')",
    "redis.call('set', 'f', 0.1 + 0.2) return redis.call('get', 'f')",
    "redis.call('set', 'f', 9007199254740991) return redis.call('get', 'f')",
    "redis.call('set', 'f', -1.5) return redis.call('get', 'f')",
    "redis.call('set', 'f', 1e20) return redis.call('get', 'f')",
    "redis.call('set', 'f', 1e15) return redis.call('get', 'f')",
    "redis.call('set', 'f', 2 ^ 53) return redis.call('get', 'f')",
    "redis.call('set', 'f', 3.0) return redis.call('get', 'f')",
    "redis.call('set', 'f', -1 / 0) return redis.call('get', 'f')",
    "redis.call('set', 'f', '\\0\\255\\r\\n') return #redis.call('get', 'f')",
    "return redis.call('ping')",
    "return redis.call('ping', 'x')",
    "return redis.call('echo', 'x')",
    "return #redis.call('time')",
    "redis.call('set', 'k', 'v', 'px', 100000) return redis.call('pttl', 'k') > 90000",
    "redis.call('del', 'k') return redis.call('exists', 'k')",
    "local all = {} for i = 1, 100 do all[i] = i end return redis.call('exists', unpack(all))",
    // Errors.
    "return redis.call('incr', 'text')",
    "redis.call('set', 'k', 'v')\nredis.call('incr', 'text')",
    "return redis.pcall('incr', 'text')",
    "return redis.call()",
    "return redis.pcall()",
    "return redis.call('get')",
    "return redis.call('eval', 'return 1', 0)",
    "return redis.call('multi')",
    "return redis.call('get', {})",
    "return redis.pcall('get', true)",
    "return redis.call('set', 'k', 'v', 'zz')",
    "return redis.error_reply('MY thing')",
    "return redis.error_reply('thing')",
    "return redis.error_reply('-MY thing')",
    "return redis.error_reply(1)",
    "return redis.status_reply('fine')",
    "return redis.status_reply()",
    "return redis.sha1hex()",
    "return redis.setresp(4)",
    "return redis.setresp()",
    "return redis.log()",
    "return redis.log('a', 'b')",
    "return redis.log(redis.LOG_WARNING, 'x')",
    "return redis.log(redis.LOG_DEBUG, 'x', 1, true, {}, nil)",
    "return redis.log('2', 'x')",
    "return redis.log(2.5, 'x')",
    "return redis.log(2)",
    "error('boom')",
    "error('boom', 0)",
    "error({err = 'MY boom'})",
    "error()",
    "foo()",
    "return x",
    "x = 1",
    "string = 1",
    "KEYS = {}",
    "_G.x = 1",
    "return 1 +",
    "local t = nil\nreturn t.x",
    "local function f() return f() + 1 end return f()",
    "local ok, e = pcall(redis.call, 'incr', 'text') return {tostring(ok), e}",
    "local ok, e = pcall(error, {err = 'MY boom'}) return e",
    "local ok, e = pcall(error, 'x') return e",
    "local ok, e = pcall(error) return tostring(e)",
    "local t = {} for i = 1, 50 do t[i] = i end return select('#', pcall(unpack, t))",
    "local ok, e = pcall(function() return unknown end) return e",
    "local ok, e = xpcall(function() redis.call('incr', 'text') end, function(e) return e.err end) return e",
    "return loadstring('return 1 + 1')()",
    "return loadstring('return KEYS[1]')()",
    "return tostring(loadstring('1'))",
    "local done = false return load(function() if not done then done = true return 'return 7' end end)()",
    "return type(load(function() end))",
    "return {select('#', redis.set_repl(redis.REPL_ALL)), redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE}",
    "return {type(collectgarbage('count')), collectgarbage(), collectgarbage('collect')}",
    "local c = coroutine.wrap(function(a) local b = coroutine.yield(a + 1) return b * 2 end) return {c(1), c(5)}",
    "local c = coroutine.create(function(...) coroutine.yield(...) end)
     return {coroutine.status(c), select('#', coroutine.resume(c, 1, nil, nil)), coroutine.status(c),
       select('#', coroutine.resume(c)), coroutine.status(c), select(2, coroutine.resume(c))}",
    "return select(2, coroutine.resume(coroutine.create(function() error('x') end)))",
    "return select(2, coroutine.resume(coroutine.create(function() redis.call('incr', 'text') end))).err",
    "return coroutine.wrap(function() return redis.call('get', KEYS[1]) end)()",
    "coroutine.wrap(function() redis.call('incr', 'text') end)()",
    "coroutine.wrap(function() error({err = 'MY boom'}) end)()",
    "local t = {} for i = 1, 200 do t[i] = i end
     return select('#', coroutine.wrap(function() return unpack(t) end)())",
    "coroutine.yield()",
    "return redis.sha1hex('')",
    "return redis.sha1hex(1)",
    "return tostring(redis.replicate_commands())",
    "math.randomseed(10) return {tostring(math.random()), math.random(100), math.random(5, 9)}",
    "math.randomseed(-3) return {tostring(math.random()), math.random(100), math.random(5, 9)}",
    "return {bit.band(0xff, 15, 7), bit.bor(1, 2, 4), bit.bxor(1, 3), bit.bnot(0), bit.tobit(0xffffffff)}",
    "return {bit.lshift(1, 31), bit.rshift(-1, 28), bit.arshift(-256, 4), bit.rol(0x12345678, 12), bit.ror(1, 1)}",
    "return {bit.tohex(255), bit.tohex(255, 4), bit.tohex(255, -4), bit.bswap(1), bit.tohex(1, -2147483648)}",
    // The libraries.
    "return {(' x '):rep(3), ('abc'):upper(), ('abc'):sub(-2), #('abc'), ('abc'):reverse(), ('a'):byte()}",
    "return string.format('%5.2f|%d|%s|%q|%x', 3.14159, 42, 'x', 'a\"b', 255)",
    "local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 0) table.insert(t, 9) return {table.concat(t, ','), table.remove(t), #t}",
    "local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t",
    "return {tostring(1e15), tostring(0.1), tostring(1e100), tostring(10), tonumber('0x10'), tonumber('z', 36)}",
    "return {select('#', 1, 2), select(2, 'a', 'b'), type(next), _VERSION, unpack({1, 2})}",
    "return {string.find('hello', 'l'), string.find('hello', 'xyz'), string.find('a.b', '.', 1, true)}",
    "return {string.find('hello world', '(o)%s(w)')}",
    "return {string.find('hello', '', 10), string.find('hello', 'l', -2), string.find('', '')}",
    "return {string.match('key=value', '(%w+)=(%w+)')}",
    "return {string.match('  trim  ', '^%s*(.-)%s*$'), string.match('2024-01-02', '%d+', 5)}",
    "return {string.match('f(a(b)c)d', '%b()'), string.match('THE (quick) fox', '%f[%a]%a+%f[%A]')}",
    "return {string.match('hello', '()ll()'), string.match('abcabc', '(abc)%1'), string.match('[]]', '[]]+')}",
    "return {string.match('a-b', '[%w-]+'), string.match('x^y', '[^^]+'), string.match('a%b', '%%b'), string.match('aXb', '%u')}",
    "return {string.gsub('hello world', 'o', '0')}",
    "return {string.gsub('hello world', '%w+', '<%0>', 1)}",
    "return {string.gsub('abc', '%w*', 'x')}",
    "return {string.gsub('abc', '', '-')}",
    "return {string.gsub('abc', '^a', 'x'), string.gsub('hello', '(l)(l)', '%2%%%1')}",
    "return {string.gsub('$name is $age', '%$(%w+)', {name = 'Bob'})}",
    "return {string.gsub('abc', '%w', function(c) if c == 'b' then return c:upper() end end)}",
    "local r = {} for k, v in string.gmatch('a=1, b=2', '(%w+)=(%w+)') do r[#r + 1] = k .. v end return r",
    "local r = {} for w in ('one two'):gmatch('%a+') do r[#r + 1] = w end return r",
    "local r = {} for w in ('ab'):gmatch('x*') do r[#r + 1] = '<' .. w .. '>' end return r",
    "return string.find('abc', '[a')",
    "return string.find('abc', '%')",
    "local changed = string.gsub('abc', 'b', '%2')",
    "return cjson.encode({1, 2, {a = 'x'}, true, false, cjson.null, 1.5, 1e20, {}})",
    "return cjson.encode({[1] = 'a', [3] = 'c'})",
    "return cjson.encode('a\"b\\\\c/d\\n\\t\\1\\127')",
    "return cjson.encode({[100] = 1})",
    "return cjson.encode(0.1 + 0.2) .. cjson.encode(123456789012345678) .. cjson.encode(-0.5)",
    "return cjson.decode('{\"a\": [1, 2, {\"b\": null}], \"c\": \"x\\\\u00e9\\\\n\"}').c",
    "local d = cjson.decode('{\"a\": [1, 2, {\"b\": null}]}') return {d.a[1], #d.a, tostring(d.a[3].b == cjson.null)}",
    "return cjson.decode('\"\\\\ud83d\\\\ude00\"')",
    "return table.concat(cjson.decode('[0.0, -5e3, -1, 0.3e-3, 1023.2, 0e10]'), ' ')",
    "return cjson.decode(cjson.encode('\\255\\0')) == '\\255\\0'",
    "return cjson.decode('[1, 2')",
    "return cjson.decode('x')",
    "return cjson.encode(function() end)",
    // Functions that the gate guards or replaces.
    "return {string.gsub('aaa', 'a', 'b', #ARGV .. '')}",
    "return {string.gsub('aaa', 'a', string.upper, '2')}",
    "return {string.gsub('aaa', 'a', 'b', 1.9), string.gsub('aaa', 'a', 'b', -1), string.gsub('aaa', 'a', 'b', 0)}",
    "return {string.gsub(1221, 2, 3), string.gsub('abc', '()b()', '%1%2'), string.gsub('abc', 'b', 'x%')}",
    "return {string.gsub('abc', '%w', '%1'), string.gsub('aab', '^a', {a = 1.5}), string.gsub('', '', 'x')}",
    "return {string.gsub('a=1,b=2', '(%w)=(%w)', function(k, v) return v .. k end)}",
    "return {string.gsub('abc', '()(.)', {'x', false, 'z'}), string.gsub('abc', 'x*', function() return '-' end)}",
    "return {string.gsub('abc', '.', setmetatable({}, {__index = function(_, c) return c .. c end}))}",
    "return {string.gsub('ab', '.', function(c) return (c:gsub('.', '<%0>')) end)}",
    "local changed = string.gsub('abc', 'b', {b = {}})",
    "local changed = string.gsub('abc', 'x', true)",
    "local changed = string.gsub('abc', 'b', function() redis.call('incr', 'text') end)",
    "local r = {} for w in string.gmatch('^a^a', '^a') do r[#r + 1] = w end return r",
    "local r = {} for w in string.gmatch('a^^b', '^*') do r[#r + 1] = w end return r",
    "local r = {} for w in string.gmatch(121, 1) do r[#r + 1] = w end return r",
    "local r = {} for k, at in ('ab '):rep(600):gmatch('(%a+)()') do r[#r + 1] = k .. at end return r",
    "local it = ('a b'):gmatch('%a') return {it(), it(), select('#', it()), select('#', it())}",
    "return {string.rep('ab', '2'), string.rep(1, 2.9), string.rep('x', -1), string.rep('x', 2^32 + 1)}",
    "return {unpack({1, 2, 3}, '2'), unpack({1, 2, 3}, 2.9, 3), unpack({1, 2, 3}, 2^32 + 1, 2^32 + 2)}",
    "local all = {unpack({}, 1, 1e4)}",
    "local all = {unpack({}, 'x')}",
    "local all = {unpack(1, 1, 1)}",
    "local t = {1, 2} table.insert(t, 0, 'x') table.insert(t, '2', 'y') return {t[0], t[1] or 0, t[2], t[3], t[4]}",
    "local t = {1, 2} table.insert(t, -6e4, 'x') return {t[-6e4], t[1] or 0, t[2], t[3]}",
    "local t = {} for i = 1, 6e4 do t[i] = i end table.insert(t, 2, 0) return {#t, t[1], t[2], t[3], t[#t]}",
    "local t = {} for i = 1, 6e4 do t[i] = i end return {table.remove(t, 2), #t, t[1], t[2], t[#t]}",
    "local t = {1, 2, 3} return {select('#', table.remove(t, -1e9)), table.remove(t, '1'), table.remove(t), #t}",
    "table.insert({}, 'x', 1)",
    "table.insert({}, 1, 1, 1)",
    "table.remove(nil, 1)",
    "local t = {} for i = 1, 6e4 do t[i] = 'x' end t[5e4 + 1] = 1 return redis.sha1hex(table.concat(t, ',', '1'))",
    "return {table.concat({1, 2, 3}, ',', 2), table.concat({1, 2, 3}, nil, 3, 2), table.concat({})}",
    "local text = table.concat({1}, ',', 1, 2^31 - 1)",
    "return {table.foreach({a = 1}, type), table.foreachi({5, 6}, function(i, v) if i == 2 then return v end end)}",
    "table.foreach({}, 1)",
    "table.sort({1, 2}, 1)",
    "return {math.max(1, '7', 3, 4, 5, 6), math.min(9, 8, 7, 6, 5, 4), string.char(97, 98, 99, 100, 101)}",
    "local n = math.max(1, 'x')",
    "local text = string.format('%d', 'x')",
    "local c = coroutine.wrap(function() error('x') end) c()",
    "local c = coroutine.wrap(function() end) c() c()",
    "return select(2, loadstring('\\27Lua'))",
    "return {loadstring('')() == nil, loadstring('return ' .. ('1 + '):rep(500) .. '1')()}",
    "\x1bLua",
    "",
    // The settings of cjson. Redis keeps them for the next scripts, so these use copies.
    "return {cjson._NAME, cjson._VERSION, cjson.encode_max_depth(), cjson.decode_max_depth(), cjson.encode_number_precision(),
       cjson.encode_keep_buffer(), cjson.encode_invalid_numbers(), cjson.decode_invalid_numbers(), cjson.encode_sparse_array()}",
    "local j = cjson.new() return {j.encode_keep_buffer(false), j.encode_keep_buffer('on'), j.encode_max_depth('5'), cjson.encode_max_depth()}",
    "local j = cjson.new() j.encode_sparse_array(true) return j.encode({[100] = 1})",
    "local j = cjson.new() j.encode_sparse_array(nil, 0) return j.encode({[20] = 1})",
    "local j = cjson.new() j.encode_sparse_array('on', 1, 2) return {j.encode({[2] = 1}), j.encode({[3] = 1})}",
    "local j = cjson.new() j.encode_number_precision(3) return j.encode({math.pi, 12345, 100, [4] = {[0.12345] = 1}})",
    "local j = cjson.new() j.encode_max_depth(2) j.encode({{1}}) redis.call('set', 'k', 1) j.encode({{{}}})",
    "local j = cjson.new() j.decode_max_depth(2) j.decode('[[1]]') redis.call('set', 'k', 1) j.decode('[{\"a\": []}]')",
    "local j = cjson.new() j.encode_invalid_numbers(true) return j.encode({0 / 0, 1 / 0, -1 / 0})",
    "local j = cjson.new() return {j.encode_invalid_numbers('null'), j.encode({0 / 0, 1 / 0})}",
    "return cjson.encode(1 / 0)",
    "return table.concat(cjson.decode('[Infinity, -inf, NaN, 0x1F, -0X10, +1, 007]'), ' ')",
    "local j = cjson.new() j.decode_invalid_numbers(false) return j.decode('[0, -0.5, 10]')",
    "local j = cjson.new() j.decode_invalid_numbers(false) return j.decode('[01]')",
    "local j = cjson.new() j.decode_invalid_numbers(false) return j.decode('-inf')",
    "local j = cjson.new() j.decode_invalid_numbers(false) return j.decode('NaN')",
    "cjson.encode_number_precision(15)",
    "cjson.encode_max_depth(0)",
    "cjson.encode_max_depth('x')",
    "cjson.encode_max_depth(1, 2)",
    "cjson.encode_keep_buffer('null')",
    "cjson.encode_keep_buffer({})",
    // The first line.
    "#!lua\nreturn 1",
    "#!lua flags=no-writes\nreturn redis.call('get', 'text')",
    "#!lua flags=no-writes\nreturn redis.call('set', 'text', 1)",
    "#!lua flags=nosuch\nreturn 1",
    "#!lua other=1\nreturn 1",
    "#!python\nreturn 1",
    "#!lua",
];

#[test]
#[ignore = "needs redis-server"]
fn scripts_have_the_replies_of_redis() {
    let mut redis = Redis::start();
    for version in ["2", "3"] {
        let (mut store, client) = redis.twin(version);
        for script in SCRIPTS {
            let mut compare = |words: &[&str]| redis.compare(&mut store, client, words, script);
            compare(&["FLUSHALL"]);
            compare(&["SET", "text", "some text"]);
            compare(&["EVAL", script, "1", "text", "one", "two"]);
            // What it has written is the same too.
            compare(&["MGET", "text", "k", "n", "f"]);
        }
    }
}

/// Scripts as the lock libraries of Python, Go and Node send them: the value says whose lock it is.
const RELEASE: &str = "
    local token = redis.call('get', KEYS[1])
    if not token or token ~= ARGV[1] then
        return 0
    end
    redis.call('del', KEYS[1])
    return 1";
const EXTEND: &str = "
    if redis.call('GET', KEYS[1]) ~= ARGV[1] then
        return 0
    end
    local left = redis.call('PTTL', KEYS[1])
    if left < 0 then
        left = 0
    end
    return redis.call('PEXPIRE', KEYS[1], ARGV[2] + left)";
const ACQUIRE_ALL: &str = "
    for _, key in ipairs(KEYS) do
        if redis.call('exists', key) == 1 then
            return 0
        end
    end
    for _, key in ipairs(KEYS) do
        redis.call('set', key, ARGV[1], 'PX', ARGV[2])
    end
    return #KEYS";

#[test]
fn locks_are_acquired_extended_and_released_by_scripts() {
    let (mut store, client) = Store::with_client();
    let check = |store: &mut Store, words: &[&str], expected: &str| {
        assert_eq!(store.call(client, words), expected, "{words:?}");
    };
    check(&mut store, &["SET", "lock", "mine", "NX", "PX", "1000"], "+OK\r\n");
    check(&mut store, &["EVAL", EXTEND, "1", "lock", "mine", "500"], ":1\r\n");
    check(&mut store, &["PTTL", "lock"], ":1500\r\n");
    check(&mut store, &["EVAL", EXTEND, "1", "lock", "other", "500"], ":0\r\n");
    check(&mut store, &["EVAL", ACQUIRE_ALL, "2", "free", "lock", "other", "500"], ":0\r\n");
    check(&mut store, &["EVAL", RELEASE, "1", "lock", "other"], ":0\r\n");
    check(&mut store, &["EVAL", RELEASE, "1", "lock", "mine"], ":1\r\n");
    check(&mut store, &["EVAL", RELEASE, "1", "lock", "mine"], ":0\r\n");
    check(&mut store, &["EVAL", ACQUIRE_ALL, "2", "free", "lock", "other", "500"], ":2\r\n");
    store.pass(Duration::from_millis(500));
    check(&mut store, &["EVAL", RELEASE, "1", "lock", "other"], ":0\r\n");
}

#[test]
fn a_script_is_found_by_its_digest_once_it_was_sent() {
    let (mut store, client) = Store::with_client();
    let digest = "a27e7e8a43702b7046d4f6a7ccf5b60cef6b9bd9";
    let absent = "-NOSCRIPT No matching script. Please use EVAL.\r\n";
    assert_eq!(store.call(client, &["EVALSHA", digest, "0"]), absent);
    let reply = store.call(client, &["SCRIPT", "LOAD", "return 1+1"]);
    assert_eq!(reply, format!("$40\r\n{digest}\r\n"));
    assert_eq!(store.call(client, &["EVALSHA", &digest.to_uppercase(), "0"]), ":2\r\n");
    assert_eq!(store.call(client, &["SCRIPT", "EXISTS", digest, "x"]), "*2\r\n:1\r\n:0\r\n");
    assert_eq!(store.call(client, &["SCRIPT", "FLUSH"]), "+OK\r\n");
    assert_eq!(store.call(client, &["EVALSHA", digest, "0"]), absent);
}

#[test]
fn a_script_runs_again_if_its_key_has_changed_meanwhile() {
    let mut store = Store::new();
    let (one, other) = (store.connect(), store.connect());
    let script = "redis.call('set', 'n', (redis.call('get', 'n') or 0) + 1)";
    store.give(one, &encode(&["EVAL", script, "1", "n"]));
    let work = store.next_work().unwrap();
    let before = store.answer(&work);
    assert_eq!(store.call(other, &["INCRBY", "n", "10"]), ":10\r\n");
    store.gate.answered(work, Ok(before), store.now);
    while store.step() {}
    assert_eq!(store.call(other, &["GET", "n"]), "$2\r\n11\r\n");
}

#[test]
fn keys_of_a_script_belong_to_the_database_of_its_client() {
    let (mut store, client) = Store::with_client();
    assert_eq!(store.call(client, &["SELECT", "3"]), "+OK\r\n");
    let script = "redis.call('set', KEYS[1], KEYS[1]) return redis.call('get', 'k')";
    assert_eq!(store.call(client, &["EVAL", script, "1", "k"]), "$1\r\nk\r\n");
    assert_eq!(store.call(client, &["GET", "k"]), "$1\r\nk\r\n");
    assert_eq!(store.call(client, &["SELECT", "0"]), "+OK\r\n");
    assert_eq!(store.call(client, &["GET", "k"]), "$-1\r\n");
}

const LATE: &str = "the script was ended after 200ms";

/// Sends a script that needs a good part of its time. On a busy machine it may need all, and has then done
/// nothing.
fn call_until_in_time(store: &mut Store, client: ClientId, words: &[&str]) -> String {
    let in_time = (0..10).map(|_| store.call(client, words)).find(|reply| !reply.contains(LATE));
    in_time.expect("the script is always ended")
}

#[test]
fn gsub_replaces_100_000_matches() {
    let (mut store, client) = Store::with_client();
    let script = "local text, count = ARGV[1]:gsub('a', 'bc') return {count, text == ARGV[2]}";
    let words = ["EVAL", script, "0", &"a".repeat(100_000), &"bc".repeat(100_000)];
    assert_eq!(call_until_in_time(&mut store, client, &words), "*2\r\n:100000\r\n:1\r\n");
}

#[test]
fn settings_of_cjson_last_for_one_script() {
    let (mut store, client) = Store::with_client();
    let script = "cjson.decode_array_with_array_mt(true) cjson.encode_number_precision(1)
        return cjson.encode(cjson.decode('[[], {}, 0.75]'))";
    assert_eq!(store.call(client, &["EVAL", script, "0"]), "$11\r\n[[],{},0.8]\r\n");
    let script = "return cjson.encode(cjson.decode('[[], {}, 0.75]'))";
    assert_eq!(store.call(client, &["EVAL", script, "0"]), "$12\r\n[{},{},0.75]\r\n");
}

#[test]
fn a_script_hears_which_command_is_missing() {
    let (mut store, client) = Store::with_client();
    let reply = store.call(client, &["EVAL", "return redis.call('LPUSH', KEYS[1], 1)", "1", "k"]);
    assert!(reply.starts_with("-ERR Unknown Redis command called from script: 'LPUSH'"), "{reply}");
}
