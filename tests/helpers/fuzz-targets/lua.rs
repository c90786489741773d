//! The libraries with which scripts decode bytes: `cjson`, `cmsgpack` and `struct`.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::lua::Interpreter;
use raft_commands::redis::{Batch, Call, CallOutcome, Database, Local, Reply, Script};
use serde_json::Value;

/// So long that a busy machine ends no script. libFuzzer has its own limit.
const MAX_SCRIPT_TIME: Duration = Duration::from_secs(120);

/// `cjson` writes 14 digits of a number.
const RELATIVE_ERROR: f64 = 1e-13;

const RECODE_JSON: &str = "return cjson.encode(cjson.decode(ARGV[1]))";

const UNPACK_MSGPACK: &str = "cmsgpack.unpack(ARGV[1])";
const CHECK_MSGPACK: &str = include_str!("lua/cmsgpack.lua");

const UNPACK_STRUCT: &str = "\
    pcall(struct.size, ARGV[1])
    pcall(struct.pack, ARGV[1], ARGV[2], -1, 1e300, ARGV[2])
    struct.unpack(ARGV[1], ARGV[2])";
const CHECK_STRUCT: &str = include_str!("lua/struct.lua");

thread_local! {
    /// The start of an interpreter takes much longer than most inputs.
    static STORE: RefCell<Local> = RefCell::new({
        let mut local = Local::new(Box::new(Interpreter::new()));
        local.environment.max_script_time = MAX_SCRIPT_TIME;
        local
    });
}

/// Decodes the input as JSON, encodes the result, and compares that with what `serde_json` reads.
pub fn lua_cjson(input: &[u8]) {
    let expected = serde_json::from_slice::<Value>(input);
    match eval(RECODE_JSON, &[input]) {
        Ok(Reply::Bulk(text)) => {
            eval(RECODE_JSON, &[&text]).expect("cjson reads what it has written");
            if let Ok(expected) = expected {
                let found: Value = serde_json::from_slice(&text).expect("cjson writes JSON");
                assert!(is_same_json(&expected, &found), "{expected} became {found}");
            }
        }
        Ok(other) => panic!("cjson.encode has returned {other:?}"),
        // The two may round a number at the end of the range differently.
        Err(error) => assert!(expected.is_err() || error.contains("NaN or Inf"), "{error}"),
    }
}

/// Unpacks the input as MessagePack.
pub fn lua_cmsgpack(input: &[u8]) {
    if eval(UNPACK_MSGPACK, &[input]).is_ok() {
        assert_eq!(eval(CHECK_MSGPACK, &[input]), Ok(Reply::Null));
    }
}

/// Unpacks a record.
///
/// The input: the length of the format (1 byte), the format, and the record.
pub fn lua_struct(input: &[u8]) {
    let [length, rest @ ..] = input else { return };
    let (format, record) = rest.split_at(rest.len().min(usize::from(*length)));
    if eval(UNPACK_STRUCT, &[format, record]).is_ok() {
        assert_eq!(eval(CHECK_STRUCT, &[format, record]), Ok(Reply::Null));
    }
}

/// Runs a script without keys. The error is that of the script.
fn eval(script: &'static str, arguments: &[&[u8]]) -> Result<Reply, String> {
    // A node doesn't check the digest.
    let digest = Bytes::from(format!("{:040x}", crc32fast::hash(script.as_bytes())));
    let mut words = vec!["EVALSHA".into(), digest.clone(), "0".into()];
    words.extend(arguments.iter().map(|argument| Bytes::copy_from_slice(argument)));
    let batch = Batch {
        scripts: vec![Script { digest, text: script.into() }],
        calls: vec![Call::one(Database::default(), words)],
        ..Batch::default()
    };
    let (_, answer) = STORE.with_borrow_mut(|local| local.execute(None, &batch));
    match CallOutcome::decode_all(&answer).expect("the answer can be read").remove(0) {
        CallOutcome::Reply(Reply::Error(error)) => {
            assert!(!error.contains("interpreter"), "the interpreter has ended: {error}");
            Err(error.to_string())
        }
        CallOutcome::Reply(reply) => Ok(reply),
        CallOutcome::Wait(wait) => panic!("a script waits: {wait:?}"),
    }
}

fn is_same_json(expected: &Value, found: &Value) -> bool {
    match (expected, found) {
        (Value::Number(expected), Value::Number(found)) => {
            let expected = expected.as_f64().expect("it is a number");
            let found = found.as_f64().expect("it is a number");
            (expected - found).abs() <= RELATIVE_ERROR * expected.abs() + f64::MIN_POSITIVE
        }
        // Lua has only one kind of empty table.
        (Value::Array(expected), Value::Object(found)) => expected.is_empty() && found.is_empty(),
        (Value::Array(expected), Value::Array(found)) => {
            let is_same = |(expected, found)| is_same_json(expected, found);
            expected.len() == found.len() && expected.iter().zip(found).all(is_same)
        }
        (Value::Object(expected), Value::Object(found)) => {
            let is_found = |(name, expected): (&String, &Value)| {
                found.get(name).is_some_and(|found| is_same_json(expected, found))
            };
            expected.len() == found.len() && expected.iter().all(is_found)
        }
        _ => expected == found,
    }
}
