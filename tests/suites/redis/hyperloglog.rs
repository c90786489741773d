//! Tests of the HyperLogLog commands. See `CommandGenerator::expand` for the template syntax.
//!
//! As in Redis, a value consists of `HYLL`, the encoding (0 dense, 1 sparse), 3 unused bytes, an
//! 8-byte cached count, and the registers.

use raft_commands::redis::{LocalExecutor, Reply};
use rand::RngExt;

use crate::differential::{CommandGenerator, RedisHarness, RespValue, new_store};
use crate::keys::{error_text, run_command};

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("key", "a|a|a|b|b|c|c|absent|hash|text"),
    ("element", "\"\"|x|y|7|eight-by|longer-than-two-words|\u{ff}"),
];

const NOT_HLL_ERROR: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT_HLL_ERROR: &str = "INVALIDOBJ Corrupted HLL object detected";

/// Returns a `PFADD` command with `count` random elements.
fn random_pfadd(key: &str, count: usize, generator: &mut CommandGenerator) -> Vec<String> {
    let elements = (0..count).map(|_| generator.0.random::<u32>().to_string());
    ["PFADD", key].map(String::from).into_iter().chain(elements).collect()
}

/// Compares `PFCOUNT` on a copy of `key`, because Redis modifies the value to cache the count.
fn assert_same_count(harness: &mut RedisHarness, key: &str) {
    harness.assert_same(&["COPY", key, "copy"]);
    harness.assert_same(&["PFCOUNT", "copy"]);
    harness.assert_same(&["DEL", "copy"]);
}

fn set_raw_value(store: &mut LocalExecutor, key: &str, value: &[u8]) {
    assert_eq!(store.call(&[&b"SET"[..], key.as_bytes(), value]), Reply::OK);
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis_in_replies_and_bytes() {
    let templates = [
        "HSET,hash,f,v|SET,text,7|SET,text,HYLL",
        "DEL|PERSIST $key",
        "EXPIRE $key 5000",
        "PFADD $key |$element |$element",
        "PFCOUNT $key $key |$key",
        "PFMERGE $key |$key |$key",
    ];
    RedisHarness::start().run_rounds(12, 80, |harness, generator| {
        let template = generator.pick(&templates);
        harness.assert_same(&generator.expand(template, PLACEHOLDERS));
        let key = generator.pick(&["a", "b", "c", "text"]);
        let count = generator.pick(&[1, 3, 30, 300]);
        harness.assert_same(&random_pfadd(key, count, generator));
        harness.assert_same(&["GET", key]);
        assert_same_count(harness, key);
    });
}

#[test]
#[ignore = "needs redis-server"]
fn value_becomes_dense_at_same_element_as_in_redis() {
    RedisHarness::start().run_rounds(2, 2000, |harness, generator| {
        harness.assert_same(&random_pfadd("a", 1, generator));
        harness.assert_same(&["STRLEN", "a"]);
    });
}

/// `RedisHarness` exchanges only text, so these scripts transfer a value as one decimal number per
/// byte.
const GET_BYTES_SCRIPT: &str = "return (redis.call('GET', KEYS[1]):gsub('.', \
    function(byte) return byte:byte() .. ' ' end))";
const SET_BYTES_SCRIPT: &str =
    "return redis.call('SET', KEYS[1], (ARGV[1]:gsub('(%d+) ', string.char)))";

#[test]
#[ignore = "needs redis-server"]
fn values_are_interchangeable_with_redis() {
    RedisHarness::start().run_rounds(4, 10, |harness, generator| {
        let count = generator.pick(&[1, 20, 100, 300, 5000]);
        harness.call_redis(&random_pfadd("a", count, generator));
        // The value arrives with a cached count.
        harness.call_redis(&["PFCOUNT", "a"]);
        let RespValue::Scalar('$', text) =
            harness.call_redis(&["EVAL", GET_BYTES_SCRIPT, "1", "a"])
        else {
            panic!()
        };
        let value: Vec<u8> = text.split_whitespace().map(|byte| byte.parse().unwrap()).collect();
        set_raw_value(&mut harness.store, "a", &value);
        harness.assert_same(&["PFCOUNT", "a"]);
        harness.assert_same(&random_pfadd("a", 2, generator));
        harness.assert_same(&["GET", "a"]);

        harness.call_store(&random_pfadd("a", count, generator));
        let Reply::Bulk(value) = run_command(&mut harness.store, "GET a") else { panic!() };
        let numbers: Vec<String> = value.iter().map(|byte| format!("{byte} ")).collect();
        harness.call_redis(&["EVAL", SET_BYTES_SCRIPT, "1", "a", &numbers.concat()]);
        harness.assert_same(&["GET", "a"]);
        harness.assert_same(&["PFCOUNT", "a"]);
    });
}

#[test]
fn corrupt_value_causes_error_and_is_not_modified() {
    let cases: [(&[u8], &str); 6] = [
        (b"HYLL\x01", NOT_HLL_ERROR),
        (b"HYLX\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff", NOT_HLL_ERROR),
        (b"HYLL\x02\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff", NOT_HLL_ERROR),
        (b"HYLL\x00\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff", NOT_HLL_ERROR),
        (b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", CORRUPT_HLL_ERROR),
        (b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x83", CORRUPT_HLL_ERROR),
    ];
    let mut store = new_store();
    for (value, expected_error) in cases {
        set_raw_value(&mut store, "a", value);
        for command in ["PFADD a x", "PFCOUNT a", "PFCOUNT b a", "PFMERGE a", "PFMERGE b a"] {
            assert_eq!(
                error_text(&run_command(&mut store, command)),
                expected_error,
                "{command} on {value:?}"
            );
        }
        assert_eq!(run_command(&mut store, "GET a"), Reply::bulk(value));
        assert_eq!(run_command(&mut store, "GET b"), Reply::Null);
    }
}

#[test]
fn cached_count_is_used_until_value_changes() {
    let mut store = new_store();
    // An empty HyperLogLog whose cached count is 9.
    set_raw_value(&mut store, "a", b"HYLL\x01\0\0\0\x09\0\0\0\0\0\0\0\x7f\xff");
    let steps =
        [("PFADD a", 0), ("PFCOUNT a", 9), ("PFCOUNT a a", 0), ("PFADD a x", 1), ("PFCOUNT a", 1)];
    for (command, expected) in steps {
        assert_eq!(run_command(&mut store, command), Reply::Integer(expected), "{command}");
    }
}

#[test]
fn updates_preserve_ttl() {
    let mut store = new_store();
    for command in ["PFADD a x", "PFADD b y", "EXPIRE a 5000", "PFADD a z", "PFMERGE a b"] {
        run_command(&mut store, command);
    }
    assert_eq!(run_command(&mut store, "PFCOUNT a"), Reply::Integer(3));
    assert_eq!(run_command(&mut store, "TTL a"), Reply::Integer(5000));
}
