//! Formats the Redis replies that are stored in the log and in client sessions. Each function
//! returns both forms: `(JSON, text)`.

use bytes::Bytes;
use raft_commands::redis::{CallOutcome, Reply, format_double};
use serde_json::{Value, json};

use crate::output::{self, Blob};

/// Formats the response to a batch of Redis commands as JSON and as text. Returns `None` for any
/// other response.
pub fn format_batch_response(response: &[u8]) -> Option<(Value, String)> {
    let outcomes = CallOutcome::decode_all(&Bytes::copy_from_slice(response)).ok()?;
    let (values, texts): (Vec<_>, Vec<_>) = outcomes.iter().map(format_outcome).unzip();
    Some((Value::Array(values), texts.join("; ")))
}

fn format_outcome(outcome: &CallOutcome) -> (Value, String) {
    match outcome {
        CallOutcome::Reply(reply) => format_reply(reply),
        // A blocking command, such as BLPOP, that has found nothing yet.
        CallOutcome::Wait(wait) => {
            let keys: Vec<_> = wait.keys.iter().map(|key| Blob(key)).collect();
            (json!({ "waits_for": keys }), "(waits)".to_owned())
        }
        CallOutcome::Skipped => (Value::Null, "(skipped)".to_owned()),
    }
}

fn format_reply(reply: &Reply) -> (Value, String) {
    match reply {
        Reply::Status(status) => format_labelled("status", status),
        Reply::Error(error) => format_labelled("error", error),
        Reply::Integer(number) => (json!(number), number.to_string()),
        Reply::Boolean(value) => (json!(value), value.to_string()),
        // This becomes a string, since JSON has no infinity.
        Reply::Double(number) => (json!(format_double(*number)), format_double(*number)),
        Reply::BigNumber(digits) => (json!(digits), output::quote(digits.as_bytes())),
        Reply::Bulk(bytes) | Reply::Verbatim(_, bytes) => {
            (json!(Blob(bytes)), output::quote(bytes))
        }
        Reply::Encoded(encoded) => format_reply(&encoded.decode()),
        Reply::Null | Reply::NullArray => (Value::Null, "nil".to_owned()),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            format_list(items.iter().collect())
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Groups(pairs) => {
            format_list(pairs.iter().flat_map(|(name, value)| [name, value]).collect())
        }
    }
}

/// Formats as `{"status":"OK"}` and `(status) "OK"`. The label distinguishes such replies from
/// ordinary strings.
fn format_labelled(label: &str, text: &str) -> (Value, String) {
    (json!({ label: text }), format!("({label}) {}", output::quote(text.as_bytes())))
}

fn format_list(items: Vec<&Reply>) -> (Value, String) {
    let (values, texts): (Vec<_>, Vec<_>) = items.into_iter().map(format_reply).unzip();
    (Value::Array(values), format!("[{}]", texts.join(", ")))
}
