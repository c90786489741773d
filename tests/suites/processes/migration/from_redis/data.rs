//! Generates random Redis writes of all types, and reads back a server's keyspace for comparison.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redis::{Connection, Value};

use crate::gate::redis_query;

const DATABASES: [u8; 3] = [0, 1, 15];

/// Command templates. `%` stands for a random digit from 0 to 3. The argument `V` stands for a
/// value, `N` for a small number, and `F` for a score.
const WRITE_TEMPLATES: &str = "SET s% V; SET s% V EX 5000; SET s% V XX KEEPTTL; SETEX s% 7000 V; \
                               APPEND s% V; SETRANGE s% N V; GETEX s% PERSIST; GETDEL s%; MSET s% \
                               V s% V; SETBIT s% N 1; INCR n%; INCR n%; INCRBYFLOAT f% 0.5; SET \
                               brief% V PX 1; RPUSH l% V V V; LPUSH l% V; LPOP l%; LSET l% N V; \
                               LMOVE l% l% LEFT RIGHT; BLPOP l% 0.001; SORT l% ALPHA STORE \
                               sorted; HSET h% V V V V; HDEL h% V; HINCRBY h% n N; HINCRBYFLOAT \
                               h% f 0.25; SADD e% V V; SADD i% N -70000 5000000000; SPOP e%; \
                               SUNIONSTORE e% e% i%; ZADD z% F V F V; ZINCRBY z% 1.5 V; ZPOPMIN \
                               z%; ZRANGESTORE z% z% 0 N; XADD x% * a V; XADD x% * b V c V; XADD \
                               x% MAXLEN ~ 5 LIMIT 100 * a V; XTRIM x% MAXLEN N; XGROUP CREATE x% \
                               g 0 MKSTREAM; XREADGROUP GROUP g c% COUNT 2 STREAMS x% >; \
                               XREADGROUP GROUP g c% COUNT 1 NOACK STREAMS x% >; XAUTOCLAIM x% g \
                               c% 0 0 COUNT 1; XGROUP DELCONSUMER x% g c%; XGROUP CREATECONSUMER \
                               x% g idle; EXPIRE l% 9000; EXPIRE h% 8000 NX; PEXPIRE x% 6000000; \
                               PERSIST l%; RENAME h% h%; COPY z% z% DB 1 REPLACE; MOVE e% 15; \
                               UNLINK e% z%; EVAL \
                               redis.call('incr',KEYS[1]);redis.call('sadd','scripted',math.random(99)) \
                               1 n%; PUBLISH news V";

pub(super) struct RandomWriter(StdRng);

impl RandomWriter {
    pub(super) fn new() -> RandomWriter {
        RandomWriter(StdRng::seed_from_u64(1))
    }

    /// Sends `pipeline_count` pipelines of random commands. Some pipelines are transactions, and
    /// some commands fail.
    pub(super) fn write(&mut self, redis: &mut Connection, pipeline_count: usize) {
        let templates: Vec<&str> = WRITE_TEMPLATES.split("; ").collect();
        for _ in 0..pipeline_count {
            let mut pipeline = redis::pipe();
            if self.0.random_ratio(1, 3) {
                pipeline.atomic();
            }
            for i in 0..10 {
                if i % 5 == 0 {
                    pipeline.cmd("SELECT").arg(DATABASES.choose(&mut self.0));
                }
                let mut command = redis::Cmd::new();
                let template =
                    templates.choose(&mut self.0).expect("the template list is not empty");
                template.split(' ').for_each(|arg| _ = command.arg(self.expand_arg(arg)));
                pipeline.add_command(command);
            }
            pipeline.ignore_errors().exec(redis).expect("the pipeline failed");
        }
        redis_query::<()>(redis, "SELECT 0").expect("SELECT failed");
    }

    fn expand_arg(&mut self, template: &str) -> Vec<u8> {
        let rng = &mut self.0;
        let text = match (template, rng.random_range(0..8)) {
            ("V", 0) => return (0..rng.random_range(0..70)).map(|_| rng.random()).collect(),
            ("V", 1) => "long ".repeat(rng.random_range(0..1000)),
            ("V", 2..5) => (rng.random::<i64>() >> rng.random_range(0..64)).to_string(),
            ("V" | "N", _) => rng.random_range(0..20).to_string(),
            ("F", 0) => "-inf".to_owned(),
            ("F", _) => format!("{:e}", rng.random::<f64>() * 1e3),
            _ => template.replace('%', &rng.random_range(0..4).to_string()),
        };
        text.into_bytes()
    }
}

/// Writes collections that take several chunks to transfer, a pending stream entry that has been
/// deleted, and an empty stream.
pub(super) fn write_large_collections(redis: &mut Connection) {
    let script = "for n = 1, 2500 do
            redis.call('rpush', 'large:list', n % 7); redis.call('sadd', 'large:set', n)
            redis.call('hset', 'large:hash', n, -n); redis.call('zadd', 'large:zset', n / 7, n)
            redis.call('xadd', 'large:stream', n .. '-' .. 9000 - n, 'n', n)
        end
        for _, bytes in ipairs({125, 126, 16377, 16378, 16379}) do
            redis.call('xadd', 'lengths', '*', 'f', string.rep('x', bytes))
        end";
    redis::cmd("EVAL").arg(script).arg(0).exec(redis).expect("the script failed");
    for line in [
        "XGROUP CREATE large:stream g 0",
        "XREADGROUP GROUP g ben COUNT 30 STREAMS large:stream >",
        "XREADGROUP GROUP g ann COUNT 30 STREAMS large:stream >",
        "XDEL large:stream 2-8998",
        "XGROUP CREATE empty g $ MKSTREAM",
        "EXPIRE large:hash 5000",
    ] {
        redis_query::<Value>(redis, line).expect(line);
    }
}

/// Maps each `(database, key)` to its expiry (Unix time in milliseconds, or -1) and its formatted
/// value.
pub(super) type KeyspaceDump = BTreeMap<(u8, String), (i64, String)>;

pub(super) fn dump_keyspace(server: &mut Connection) -> KeyspaceDump {
    let mut keyspace = KeyspaceDump::new();
    for database in DATABASES.into_iter().rev() {
        redis_query::<()>(server, &format!("SELECT {database}")).expect("SELECT failed");
        let keys: Vec<String> = redis_query(server, "KEYS *").expect("KEYS failed");
        // The `brief` keys expire after 1 ms, so they can't be compared.
        for key in keys.into_iter().filter(|key| !key.starts_with("brief")) {
            let expiry =
                redis_query(server, &format!("PEXPIRETIME {key}")).expect("PEXPIRETIME failed");
            let value = dump_value(server, &key).expect("failed to read the value");
            keyspace.insert((database, key), (expiry, value));
        }
    }
    keyspace
}

fn dump_value(server: &mut Connection, key: &str) -> redis::RedisResult<String> {
    type Bytes = Vec<u8>;
    let command = |template: &str| template.replace('%', key);
    let key_type: String = redis_query(server, &command("TYPE %"))?;
    let value = match &key_type[..] {
        "string" => format!("{:?}", redis_query::<Value>(server, &command("GET %"))?),
        "list" => format!("{:?}", redis_query::<Value>(server, &command("LRANGE % 0 -1"))?),
        "set" => {
            let members: std::collections::BTreeSet<Bytes> =
                redis_query(server, &command("SMEMBERS %"))?;
            format!("{members:?}")
        }
        "hash" => {
            format!("{:?}", redis_query::<BTreeMap<Bytes, Bytes>>(server, &command("HGETALL %"))?)
        }
        "zset" => {
            format!(
                "{:?}",
                redis_query::<Vec<(Bytes, f64)>>(server, &command("ZRANGE % 0 -1 WITHSCORES"))?
            )
        }
        _ => {
            type Fields = BTreeMap<String, Value>;
            let stream: Fields = redis_query(server, &command("XINFO STREAM %"))?;
            let counters = ["last-generated-id", "entries-added", "max-deleted-entry-id"];
            let mut parts = Vec::from(counters.map(|name| stream[name].clone()));
            parts.push(redis_query(server, &command("XRANGE % - +"))?);
            for group in redis_query::<Vec<Fields>>(server, &command("XINFO GROUPS %"))? {
                parts.extend(["name", "last-delivered-id"].map(|name| group[name].clone()));
                let pending: Vec<[Value; 4]> =
                    redis_query(server, &command("XPENDING % g - + 9999"))?;
                parts.extend(
                    pending.into_iter().flat_map(|[id, owner, _, count]| [id, owner, count]),
                );
                let consumers: Vec<Fields> = redis_query(server, &command("XINFO CONSUMERS % g"))?;
                // Redis creates a consumer even if it reads nothing, but doesn't always replicate
                // that.
                let is_comparable = |consumer: &&Fields| {
                    consumer["pending"] != Value::Int(0) || is_explicitly_created(consumer)
                };
                parts.extend(
                    consumers.iter().filter(is_comparable).map(|consumer| consumer["name"].clone()),
                );
            }
            format!("{parts:?}")
        }
    };
    Ok(format!("{key_type} {value}"))
}

/// Whether this is the consumer that `WRITE_TEMPLATES` creates with `XGROUP CREATECONSUMER`.
fn is_explicitly_created(consumer: &BTreeMap<String, Value>) -> bool {
    consumer["name"] == Value::BulkString(b"idle".to_vec())
}

/// Asserts that two keyspaces are equal, with a tolerance for expiry times. The TTLs in the
/// templates are 1,000 s apart, which is more than any election can shift them.
#[track_caller]
pub(super) fn assert_same_keyspace(expected: &KeyspaceDump, actual: &KeyspaceDump) {
    assert_eq!(Vec::from_iter(expected.keys()), Vec::from_iter(actual.keys()));
    for ((key, (expiry, value)), actual_entry) in expected.iter().zip(actual.values()) {
        assert!(
            (expiry - actual_entry.0).abs() < 200_000,
            "{key:?}: {expiry} and {}",
            actual_entry.0
        );
        assert!(*value == actual_entry.1, "{key:?}:\n{value:.3000}\n{:.3000}", actual_entry.1);
    }
}
