//! The commands for HyperLogLogs.

use raft_commands::redis::{Local, Reply};
use rand::RngExt;

use crate::keys::{error, say};
use crate::twin::{Dice, Resp, Twin, local};

const PARTS: &[(&str, &str)] = &[
    ("key", "a|a|a|b|b|c|c|absent|hash|text"),
    ("element", "\"\"|x|y|7|eight-by|longer-than-two-words|\u{ff}"),
];

const NOT_A_SKETCH: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";

/// A `PFADD` of so many random elements.
fn pfadd(key: &str, count: usize, dice: &mut Dice) -> Vec<String> {
    let elements = (0..count).map(|_| dice.0.random::<u32>().to_string());
    ["PFADD", key].map(String::from).into_iter().chain(elements).collect()
}

/// Compares the count of a copy, since Redis writes the count into the value.
fn same_count(twin: &mut Twin, key: &str) {
    twin.same(&["COPY", key, "copy"]);
    twin.same(&["PFCOUNT", "copy"]);
    twin.same(&["DEL", "copy"]);
}

fn set(store: &mut Local, key: &str, value: &[u8]) {
    assert_eq!(store.call(&[&b"SET"[..], key.as_bytes(), value]), Reply::OK);
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_and_bytes_of_redis() {
    let templates = [
        "HSET,hash,f,v|SET,text,7|SET,text,HYLL",
        "DEL|PERSIST $key",
        "EXPIRE $key 5000",
        "PFADD $key |$element |$element",
        "PFCOUNT $key $key |$key",
        "PFMERGE $key |$key |$key",
    ];
    Twin::start().rounds(12, 80, |twin, dice| {
        let template = dice.one(&templates);
        twin.same(&dice.fill(template, PARTS));
        let key = dice.one(&["a", "b", "c", "text"]);
        let count = dice.one(&[1, 3, 30, 300]);
        twin.same(&pfadd(key, count, dice));
        twin.same(&["GET", key]);
        same_count(twin, key);
    });
}

#[test]
#[ignore = "needs redis-server"]
fn a_value_becomes_dense_at_the_same_element_as_in_redis() {
    Twin::start().rounds(2, 2000, |twin, dice| {
        twin.same(&pfadd("a", 1, dice));
        twin.same(&["STRLEN", "a"]);
    });
}

/// `Twin` exchanges only text, so these scripts move a value as one decimal number for each byte.
const GET_BYTES: &str = "return (redis.call('GET', KEYS[1]):gsub('.', \
    function(byte) return byte:byte() .. ' ' end))";
const SET_BYTES: &str = "return redis.call('SET', KEYS[1], (ARGV[1]:gsub('(%d+) ', string.char)))";

#[test]
#[ignore = "needs redis-server"]
fn values_move_in_both_directions() {
    Twin::start().rounds(4, 10, |twin, dice| {
        let count = dice.one(&[1, 20, 100, 300, 5000]);
        twin.theirs(&pfadd("a", count, dice));
        // The value arrives with a cached count.
        twin.theirs(&["PFCOUNT", "a"]);
        let Resp::Leaf('$', text) = twin.theirs(&["EVAL", GET_BYTES, "1", "a"]) else { panic!() };
        let value: Vec<u8> = text.split_whitespace().map(|byte| byte.parse().unwrap()).collect();
        set(&mut twin.local, "a", &value);
        twin.same(&["PFCOUNT", "a"]);
        twin.same(&pfadd("a", 2, dice));
        twin.same(&["GET", "a"]);

        twin.ours(&pfadd("a", count, dice));
        let Reply::Bulk(value) = say(&mut twin.local, "GET a") else { panic!() };
        let numbers: Vec<String> = value.iter().map(|byte| format!("{byte} ")).collect();
        twin.theirs(&["EVAL", SET_BYTES, "1", "a", &numbers.concat()]);
        twin.same(&["GET", "a"]);
        twin.same(&["PFCOUNT", "a"]);
    });
}

#[test]
fn a_damaged_value_gives_an_error_and_stays_as_it_is() {
    let cases: [(&[u8], &str); 6] = [
        (b"HYLL\x01", NOT_A_SKETCH),
        (b"HYLX\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff", NOT_A_SKETCH),
        (b"HYLL\x02\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff", NOT_A_SKETCH),
        (b"HYLL\x00\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff", NOT_A_SKETCH),
        (b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", CORRUPT),
        (b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x83", CORRUPT),
    ];
    let mut store = local();
    for (value, text) in cases {
        set(&mut store, "a", value);
        for command in ["PFADD a x", "PFCOUNT a", "PFCOUNT b a", "PFMERGE a", "PFMERGE b a"] {
            assert_eq!(error(&say(&mut store, command)), text, "{command} on {value:?}");
        }
        assert_eq!(say(&mut store, "GET a"), Reply::bulk(value));
        assert_eq!(say(&mut store, "GET b"), Reply::Null);
    }
}

#[test]
fn a_cached_count_is_used_until_the_value_changes() {
    let mut store = local();
    set(&mut store, "a", b"HYLL\x01\0\0\0\x09\0\0\0\0\0\0\0\x7f\xff");
    let steps =
        [("PFADD a", 0), ("PFCOUNT a", 9), ("PFCOUNT a a", 0), ("PFADD a x", 1), ("PFCOUNT a", 1)];
    for (command, reply) in steps {
        assert_eq!(say(&mut store, command), Reply::Integer(reply), "{command}");
    }
}

#[test]
fn a_change_keeps_the_time_to_live() {
    let mut store = local();
    for command in ["PFADD a x", "PFADD b y", "EXPIRE a 5000", "PFADD a z", "PFMERGE a b"] {
        say(&mut store, command);
    }
    assert_eq!(say(&mut store, "PFCOUNT a"), Reply::Integer(3));
    assert_eq!(say(&mut store, "TTL a"), Reply::Integer(5000));
}
