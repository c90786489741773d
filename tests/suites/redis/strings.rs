//! Tests of the string and bitmap commands. See `CommandGenerator::expand` for the template syntax.

use raft_commands::redis::Reply;

use crate::differential::{RedisHarness, new_store};
use crate::keys::{error_text, run_command};

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("key", "a|a|b|c|hash"),
    ("value", "\"\"|0|7|-3|007|9223372036854775807|hello|ohmytext|mynewtext|\u{ff}\u{7f}"),
    ("offset", "0|1|2|5|9|23|-1|-2|-9|-100|100"),
    ("number", "$offset|$offset|x|9223372036854775807|-9223372036854775808"),
    ("expiry", "||EX,5000|PX,0|EX,x|EXAT,1|PXAT,4000000000000|KEEPTTL|PERSIST|EX"),
    ("type", "i1|u1|i5|u8|i8|u13|i64|u63|u64|x"),
    ("field", "$type 0|3|8|#1|#2|70|70|-1"),
    ("operand", "0|1|-1|100|-200|70000|4611686018427387904"),
    ("action", "GET,$field|SET,$field,$operand|INCRBY,$field,$operand|OVERFLOW,SAT|OVERFLOW,FAIL|"),
];

fn compare_with_redis(templates: &[&str]) {
    RedisHarness::start().run_rounds(30, 150, |harness, generator| {
        let template = generator.pick(templates);
        harness.assert_same(&generator.expand(template, PLACEHOLDERS));
        harness.assert_same(&generator.expand("GET a|b|c", PLACEHOLDERS));
    });
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    compare_with_redis(&[
        "HSET hash f v",
        "DEL|PERSIST|GET|GETDEL|STRLEN|INCR|DECR $key",
        "SET $key $value ||NX|XX|NX,XX |GET $expiry",
        "SETNX|GETSET|APPEND $key $value",
        "SETEX|PSETEX $key 0|x|5000000 $value",
        "GETEX $key $expiry",
        "MGET $key $key |$key",
        "MSET|MSETNX $key $value |$key|$key,$value",
        "INCRBY|DECRBY $key $number",
        "GETRANGE|SUBSTR $key $number $number",
        "SETRANGE $key $offset|x $value",
        "LCS $key $key |LEN|IDX|IDX |WITHMATCHLEN|x |MINMATCHLEN,2|MINMATCHLEN|LEN",
    ]);
}

#[test]
#[ignore = "needs redis-server"]
fn bit_commands_match_redis() {
    compare_with_redis(&[
        "HSET hash f v",
        "DEL $key",
        "SET $key $value",
        "SETBIT $key $offset|x 0|1|1|2",
        "GETBIT $key $number",
        "BITCOUNT $key |$offset,$offset|$offset,$offset,BIT|$offset,$offset,BYTE",
        "BITPOS $key 0|1|2 |$offset|$offset,$offset|$offset,$offset,BIT|$offset,$offset,BYTE",
        "BITOP AND|OR|XOR|NOT|x $key $key |$key",
        "BITFIELD $key $action $action $action",
        "BITFIELD|BITFIELD_RO $key $action |||GET|OVERFLOW,x",
    ]);
}

/// Uses only sums that `long double` represents exactly, for which Redis behaves the same on every
/// CPU.
#[test]
#[ignore = "needs redis-server"]
fn incrbyfloat_matches_redis() {
    compare_with_redis(&[
        "HSET hash f v",
        "SET $key 3|1.5|x|1e3|\"\"|inf",
        "INCRBYFLOAT $key 1|-2.25|.5|+4.|-125e-3|2E10|x|inf|nan|-0",
    ]);
}

#[test]
fn incrbyfloat_is_exact_to_17_decimal_places() {
    let cases = [
        ("0.1", "0.2", "0.3"),
        ("10.5", "0.1", "10.6"),
        ("1000.1", "0.1", "1000.2"),
        ("5.0e3", "2.0e2", "5200"),
        ("1", "-1.1", "-0.1"),
        ("0.1", "-0.1", "0"),
        ("0", "0.024390243902439025", "0.02439024390243903"),
        ("0.02439024390243903", "-0.024390243902439025", "0"),
        ("10.6", "1e-300", "10.6"),
        ("9223372036854775807", "1", "9223372036854775808"),
        ("1e21", "1e21", "2000000000000000000000"),
        ("0e99999", "1e22", "10000000000000000000000"),
    ];
    let mut store = new_store();
    for (initial, increment, sum) in cases {
        store.call(&["SET", "a", initial]);
        assert_eq!(store.call(&["INCRBYFLOAT", "a", increment]), Reply::bulk(sum));
    }
    run_command(&mut store, "SET a 1e308");
    let reply = run_command(&mut store, "INCRBYFLOAT a 1e308");
    assert_eq!(error_text(&reply), "ERR increment would produce NaN or Infinity");
}

#[test]
fn ifeq_and_ifne_compare_the_value() {
    let mut store = new_store();
    let steps = [
        ("SET a 1 IFEQ 1", Reply::Null),
        ("SET a 1 IFNE 1", Reply::OK),
        ("SET a 2 IFNE 1 GET", Reply::bulk("1")),
        ("SET a 2 IFEQ 1", Reply::OK),
        ("DELEX a IFEQ 1", Reply::Integer(0)),
        ("DELEX a IFNE 2", Reply::Integer(0)),
        ("DELEX a IFEQ 2", Reply::Integer(1)),
        ("DELEX a IFNE 2", Reply::Integer(0)),
        ("SADD a 1", Reply::Integer(1)),
        ("DELEX a IFEQ 1", Reply::Error(raft_commands::redis::WRONG_TYPE.into())),
        ("DELEX a", Reply::Integer(1)),
    ];
    for (command, reply) in steps {
        assert_eq!(run_command(&mut store, command), reply, "{command}");
    }
}

#[test]
fn commands_exceeding_size_or_step_limits_are_rejected() {
    let mut store = new_store();
    let cases = [
        ("SETRANGE a 9223372036854775807 x", "string exceeds maximum allowed size"),
        ("SETBIT a 4294967295 1", "string exceeds maximum allowed size"),
        ("BITFIELD a SET i64 #9223372036854775807 1", "bit offset is not an integer"),
        ("SETRANGE a 1048576 x", "MaxValueSize allows 1048576"),
        ("LCS long long", "takes too many steps"),
    ];
    assert_eq!(run_command(&mut store, "SETRANGE long 70000 x"), Reply::Integer(70_001));
    for (command, expected_error) in cases {
        assert!(
            error_text(&run_command(&mut store, command)).contains(expected_error),
            "{command}"
        );
    }
    assert_eq!(run_command(&mut store, "EXISTS a"), Reply::Integer(0));
}

#[test]
#[ignore = "needs redis-server"]
fn partial_updates_of_long_values_match_redis() {
    let placeholders = [("offset", "0|3|299|300|700|5001"), ("bit", "0|9|2399|2400|9001|50003")];
    let templates = [
        "SETRANGE k $offset a|bcd",
        "APPEND k e|fgh",
        "SETBIT k $bit 0|1",
        "BITFIELD k SET u13 $bit 0|5000 INCRBY i7 $bit 3",
        "DEL,k|PERSIST,k|EXPIRE,k,1000",
    ];
    RedisHarness::start().run_rounds(20, 30, |harness, generator| {
        let template = generator.pick(&templates);
        harness.assert_same(&generator.expand(template, &placeholders));
        harness.assert_same(&["GET", "k"]);
    });
}
