//! Random writes of all types, and what a server has after them.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redis::{Connection, Value};

use crate::gate::ask;

const DATABASES: [u8; 3] = [0, 1, 15];

/// In these, `%` is a digit. As a word, `V` is a value, `N` a small number, and `F` a score.
const WRITES: &str = "SET s% V; SET s% V EX 5000; SET s% V XX KEEPTTL; SETEX s% 7000 V; APPEND s% V; \
    SETRANGE s% N V; GETEX s% PERSIST; GETDEL s%; MSET s% V s% V; SETBIT s% N 1; INCR n%; INCR n%; \
    INCRBYFLOAT f% 0.5; SET brief% V PX 1; RPUSH l% V V V; LPUSH l% V; LPOP l%; LSET l% N V; \
    LMOVE l% l% LEFT RIGHT; BLPOP l% 0.001; SORT l% ALPHA STORE sorted; HSET h% V V V V; HDEL h% V; \
    HINCRBY h% n N; HINCRBYFLOAT h% f 0.25; SADD e% V V; SADD i% N -70000 5000000000; SPOP e%; \
    SUNIONSTORE e% e% i%; ZADD z% F V F V; ZINCRBY z% 1.5 V; ZPOPMIN z%; ZRANGESTORE z% z% 0 N; \
    XADD x% * a V; XADD x% * b V c V; XADD x% MAXLEN ~ 5 LIMIT 100 * a V; XTRIM x% MAXLEN N; \
    XGROUP CREATE x% g 0 MKSTREAM; XREADGROUP GROUP g c% COUNT 2 STREAMS x% >; \
    XREADGROUP GROUP g c% COUNT 1 NOACK STREAMS x% >; XAUTOCLAIM x% g c% 0 0 COUNT 1; \
    XGROUP DELCONSUMER x% g c%; XGROUP CREATECONSUMER x% g idle; EXPIRE l% 9000; EXPIRE h% 8000 NX; \
    PEXPIRE x% 6000000; PERSIST l%; RENAME h% h%; COPY z% z% DB 1 REPLACE; MOVE e% 15; UNLINK e% z%; \
    EVAL redis.call('incr',KEYS[1]);redis.call('sadd','scripted',math.random(99)) 1 n%; PUBLISH news V";

pub(super) struct Writer(StdRng);

impl Writer {
    pub(super) fn new() -> Writer {
        Writer(StdRng::seed_from_u64(1))
    }

    /// Sends so many groups of commands. Some are transactions, and some commands fail.
    pub(super) fn write(&mut self, redis: &mut Connection, groups: usize) {
        let forms: Vec<&str> = WRITES.split("; ").collect();
        for _ in 0..groups {
            let mut group = redis::pipe();
            if self.0.random_ratio(1, 3) {
                group.atomic();
            }
            for number in 0..10 {
                if number % 5 == 0 {
                    group.cmd("SELECT").arg(DATABASES.choose(&mut self.0));
                }
                let mut command = redis::Cmd::new();
                let form = forms.choose(&mut self.0).expect("there are some");
                form.split(' ').for_each(|word| _ = command.arg(self.word(word)));
                group.add_command(command);
            }
            group.ignore_errors().exec(redis).expect("Redis answers");
        }
        ask::<()>(redis, "SELECT 0").expect("Redis answers");
    }

    fn word(&mut self, form: &str) -> Vec<u8> {
        let random = &mut self.0;
        let text = match (form, random.random_range(0..8)) {
            ("V", 0) => return (0..random.random_range(0..70)).map(|_| random.random()).collect(),
            ("V", 1) => "long ".repeat(random.random_range(0..1000)),
            ("V", 2..5) => (random.random::<i64>() >> random.random_range(0..64)).to_string(),
            ("V" | "N", _) => random.random_range(0..20).to_string(),
            ("F", 0) => "-inf".to_owned(),
            ("F", _) => format!("{:e}", random.random::<f64>() * 1e3),
            _ => form.replace('%', &random.random_range(0..4).to_string()),
        };
        text.into_bytes()
    }
}

/// Collections of several parts, a pending entry that is deleted, and a stream without entries.
pub(super) fn write_large(redis: &mut Connection) {
    let script = "for n = 1, 2500 do
            redis.call('rpush', 'large:list', n % 7); redis.call('sadd', 'large:set', n)
            redis.call('hset', 'large:hash', n, -n); redis.call('zadd', 'large:zset', n / 7, n)
            redis.call('xadd', 'large:stream', n .. '-' .. 9000 - n, 'n', n)
        end
        for _, bytes in ipairs({125, 126, 16377, 16378, 16379}) do
            redis.call('xadd', 'lengths', '*', 'f', string.rep('x', bytes))
        end";
    redis::cmd("EVAL").arg(script).arg(0).exec(redis).expect("the script is right");
    for line in [
        "XGROUP CREATE large:stream g 0",
        "XREADGROUP GROUP g ben COUNT 30 STREAMS large:stream >",
        "XREADGROUP GROUP g ann COUNT 30 STREAMS large:stream >",
        "XDEL large:stream 2-8998",
        "XGROUP CREATE empty g $ MKSTREAM",
        "EXPIRE large:hash 5000",
    ] {
        ask::<Value>(redis, line).expect(line);
    }
}

/// Each key with its database, its deadline in milliseconds since 1970 or -1, and all that it holds.
pub(super) type Content = BTreeMap<(u8, String), (i64, String)>;

pub(super) fn content(server: &mut Connection) -> Content {
    let mut content = Content::new();
    for database in DATABASES.into_iter().rev() {
        ask::<()>(server, &format!("SELECT {database}")).expect("it has the database");
        let keys: Vec<String> = ask(server, "KEYS *").expect("it answers");
        for key in keys.into_iter().filter(|key| !key.starts_with("brief")) {
            let deadline = ask(server, &format!("PEXPIRETIME {key}")).expect("it answers");
            let value = value(server, &key).expect("it answers");
            content.insert((database, key), (deadline, value));
        }
    }
    content
}

fn value(server: &mut Connection, key: &str) -> redis::RedisResult<String> {
    type Word = Vec<u8>;
    let line = |form: &str| form.replace('%', key);
    let kind: String = ask(server, &line("TYPE %"))?;
    let value = match &kind[..] {
        "string" => format!("{:?}", ask::<Value>(server, &line("GET %"))?),
        "list" => format!("{:?}", ask::<Value>(server, &line("LRANGE % 0 -1"))?),
        "set" => {
            let members: std::collections::BTreeSet<Word> = ask(server, &line("SMEMBERS %"))?;
            format!("{members:?}")
        }
        "hash" => format!("{:?}", ask::<BTreeMap<Word, Word>>(server, &line("HGETALL %"))?),
        "zset" => {
            format!("{:?}", ask::<Vec<(Word, f64)>>(server, &line("ZRANGE % 0 -1 WITHSCORES"))?)
        }
        _ => {
            type Fields = BTreeMap<String, Value>;
            let stream: Fields = ask(server, &line("XINFO STREAM %"))?;
            let counters = ["last-generated-id", "entries-added", "max-deleted-entry-id"];
            let mut all = Vec::from(counters.map(|name| stream[name].clone()));
            all.push(ask(server, &line("XRANGE % - +"))?);
            for group in ask::<Vec<Fields>>(server, &line("XINFO GROUPS %"))? {
                all.extend(["name", "last-delivered-id"].map(|name| group[name].clone()));
                let pending: Vec<[Value; 4]> = ask(server, &line("XPENDING % g - + 9999"))?;
                all.extend(
                    pending.into_iter().flat_map(|[id, owner, _, count]| [id, owner, count]),
                );
                let consumers: Vec<Fields> = ask(server, &line("XINFO CONSUMERS % g"))?;
                // Redis creates a consumer that gets nothing, and doesn't always tell its replicas.
                let counts = |it: &&Fields| it["pending"] != Value::Int(0) || is_idle(it);
                all.extend(consumers.iter().filter(counts).map(|it| it["name"].clone()));
            }
            format!("{all:?}")
        }
    };
    Ok(format!("{kind} {value}"))
}

fn is_idle(consumer: &BTreeMap<String, Value>) -> bool {
    consumer["name"] == Value::BulkString(b"idle".to_vec())
}

/// Times to live in the writes differ by 1,000 s, which is more than any election delays them.
#[track_caller]
pub(super) fn assert_same(expected: &Content, found: &Content) {
    assert_eq!(Vec::from_iter(expected.keys()), Vec::from_iter(found.keys()));
    for ((key, (deadline, value)), found) in expected.iter().zip(found.values()) {
        assert!((deadline - found.0).abs() < 200_000, "{key:?}: {deadline} and {}", found.0);
        assert!(*value == found.1, "{key:?}:\n{value:.3000}\n{:.3000}", found.1);
    }
}
