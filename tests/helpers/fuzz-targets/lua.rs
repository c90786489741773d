//! Fuzzes the Lua libraries that decode bytes: `cjson`, `cmsgpack` and `struct`.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::lua::ThreadRunner;
use raft_commands::redis::{Batch, Call, CallOutcome, Database, LocalExecutor, Reply, Script};
use serde_json::Value;

/// Long enough that no script times out on a busy host. libFuzzer has its own timeout.
const MAX_SCRIPT_TIME: Duration = Duration::from_secs(120);

/// `cjson` prints numbers with 14 significant digits.
const MAX_RELATIVE_ERROR: f64 = 1e-13;

const ROUND_TRIP_JSON: &str = "return cjson.encode(cjson.decode(ARGV[1]))";

const UNPACK_MSGPACK: &str = "cmsgpack.unpack(ARGV[1])";
const CHECK_MSGPACK: &str = include_str!("lua/cmsgpack.lua");

const UNPACK_STRUCT: &str = "\
    pcall(struct.size, ARGV[1])
    pcall(struct.pack, ARGV[1], ARGV[2], -1, 1e300, ARGV[2])
    struct.unpack(ARGV[1], ARGV[2])";
const CHECK_STRUCT: &str = include_str!("lua/struct.lua");

thread_local! {
    /// Reused across inputs, since starting an interpreter takes much longer than running most of
    /// them.
    static EXECUTOR: RefCell<LocalExecutor> = RefCell::new({
        let mut executor = LocalExecutor::new(Box::new(ThreadRunner::new()));
        executor.env.max_script_time = MAX_SCRIPT_TIME;
        executor
    });
}

/// Decodes the input as JSON, encodes the result, and compares that with what `serde_json` reads.
pub fn lua_cjson(input: &[u8]) {
    let expected = serde_json::from_slice::<Value>(input);
    match eval(ROUND_TRIP_JSON, &[input]) {
        Ok(Reply::Bulk(text)) => {
            eval(ROUND_TRIP_JSON, &[&text]).expect("cjson must accept its own output");
            if let Ok(expected) = expected {
                let actual: Value =
                    serde_json::from_slice(&text).expect("cjson must produce valid JSON");
                assert!(is_same_json(&expected, &actual), "{expected} became {actual}");
            }
        }
        Ok(other) => panic!("cjson.encode returned {other:?}"),
        // The two parsers may round a number at the limit of the `f64` range differently.
        Err(error) => assert!(expected.is_err() || error.contains("NaN or Inf"), "{error}"),
    }
}

/// Unpacks the input as MessagePack.
pub fn lua_cmsgpack(input: &[u8]) {
    if eval(UNPACK_MSGPACK, &[input]).is_ok() {
        assert_eq!(eval(CHECK_MSGPACK, &[input]), Ok(Reply::Null));
    }
}

/// Unpacks a record with `struct`.
///
/// Input layout: the length of the format string (1 byte), the format string, and the record.
pub fn lua_struct(input: &[u8]) {
    let [format_len, rest @ ..] = input else { return };
    let (format, record) = rest.split_at(rest.len().min(usize::from(*format_len)));
    if eval(UNPACK_STRUCT, &[format, record]).is_ok() {
        assert_eq!(eval(CHECK_STRUCT, &[format, record]), Ok(Reply::Null));
    }
}

/// Runs a script without keys, and returns its reply or its error message.
fn eval(script: &'static str, script_args: &[&[u8]]) -> Result<Reply, String> {
    // A node doesn't check the digest.
    let digest = Bytes::from(format!("{:040x}", crc32fast::hash(script.as_bytes())));
    let mut args = vec!["EVALSHA".into(), digest.clone(), "0".into()];
    args.extend(script_args.iter().map(|argument| Bytes::copy_from_slice(argument)));
    let batch = Batch {
        scripts: vec![Script { digest, text: script.into() }],
        calls: vec![Call::single(Database::default(), args)],
        ..Batch::default()
    };
    let (_, response) = EXECUTOR.with_borrow_mut(|executor| executor.execute(None, &batch));
    match CallOutcome::decode_all(&response).expect("invalid response").remove(0) {
        CallOutcome::Reply(Reply::Error(error)) => {
            assert!(!error.contains("interpreter"), "the interpreter exited: {error}");
            Err(error.to_string())
        }
        CallOutcome::Reply(reply) => Ok(reply),
        other => panic!("the script blocked: {other:?}"),
    }
}

fn is_same_json(expected: &Value, actual: &Value) -> bool {
    match (expected, actual) {
        (Value::Number(expected), Value::Number(actual)) => {
            let expected = expected.as_f64().expect("a JSON number converts to f64");
            let actual = actual.as_f64().expect("a JSON number converts to f64");
            (expected - actual).abs() <= MAX_RELATIVE_ERROR * expected.abs() + f64::MIN_POSITIVE
        }
        // Lua has only one kind of empty table.
        (Value::Array(expected), Value::Object(actual)) => expected.is_empty() && actual.is_empty(),
        (Value::Array(expected), Value::Array(actual)) => {
            let is_same = |(expected, actual)| is_same_json(expected, actual);
            expected.len() == actual.len() && expected.iter().zip(actual).all(is_same)
        }
        (Value::Object(expected), Value::Object(actual)) => {
            let has_same_field = |(name, expected): (&String, &Value)| {
                actual.get(name).is_some_and(|actual| is_same_json(expected, actual))
            };
            expected.len() == actual.len() && expected.iter().all(has_same_field)
        }
        _ => expected == actual,
    }
}
