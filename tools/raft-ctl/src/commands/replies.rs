//! Formats the replies to Redis commands, as the log and sessions hold them.

use bytes::Bytes;
use raft_node::redis::{Outcome, Reply, digits};
use serde_json::{Value, json};

use crate::output::{self, Blob};

/// The answer to a batch, as JSON and as text. `None` if it is the answer to something else.
pub(super) fn decode(answer: &[u8]) -> Option<(Value, String)> {
    let outcomes = Outcome::decode_all(&Bytes::copy_from_slice(answer)).ok()?;
    let (values, texts): (Vec<_>, Vec<_>) = outcomes
        .iter()
        .map(|outcome| match outcome {
            Outcome::Reply(reply) => both(reply),
            Outcome::Wait(wait) => {
                let keys: Vec<_> = wait.keys.iter().map(|key| Blob(key)).collect();
                (json!({ "waits_for": keys }), "(waits)".to_owned())
            }
        })
        .unzip();
    Some((values.into(), texts.join("; ")))
}

fn both(reply: &Reply) -> (Value, String) {
    let list = |items: &mut dyn Iterator<Item = &Reply>| {
        let (values, texts): (Vec<_>, Vec<_>) = items.map(both).unzip();
        (values.into(), format!("[{}]", texts.join(", ")))
    };
    let text = |name: &str, text: &str| {
        (json!({ name: text }), format!("({name}) {}", output::quoted(text.as_bytes())))
    };
    match reply {
        Reply::Status(status) => text("status", status),
        Reply::Error(error) => text("error", error),
        Reply::Integer(number) => (json!(number), number.to_string()),
        Reply::Boolean(value) => (json!(value), value.to_string()),
        // JSON has no infinity.
        Reply::Double(number) => (json!(digits(*number)), digits(*number)),
        Reply::BigNumber(digits) => (json!(digits), output::quoted(digits.as_bytes())),
        Reply::Bulk(bytes) | Reply::Text(_, bytes) => (json!(Blob(bytes)), output::quoted(bytes)),
        Reply::Null | Reply::NullArray => (Value::Null, "nil".to_owned()),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => list(&mut items.iter()),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Groups(pairs) => {
            list(&mut pairs.iter().flat_map(|(name, value)| [name, value]))
        }
    }
}
