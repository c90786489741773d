//! Detects private keys and tokens by their format, and redacts them.
//!
//! A secret that was passed instead of a path appears wherever that path is quoted: in settings,
//! errors, events and health reasons. It may come from another host, so there is no known value to
//! search for. A report is for strangers, so this redacts more than [`raft_ops::secrets`] does.

use raft_ops::secrets::{KEY_PREFIXES, REDACTED, TOKEN_HEX_DIGITS, find_base64};
use serde_json::{Deserializer, Value};

/// Separates a path from the rest of a message.
const MESSAGE_SEPARATOR: &str = ": ";

/// Redacts each secret up to the next separator, since its last line may be too short to detect.
pub(super) fn redact_text(text: &str) -> String {
    let parts = text.split(MESSAGE_SEPARATOR).map(|part| match find_secret(part) {
        Some(start) => format!("{}{REDACTED}", &part[..start]),
        None => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join(MESSAGE_SEPARATOR)
}

/// Redacts the secrets in each string of a JSON document, preserving the key order.
pub(super) fn redact_json(mut json: &str) -> String {
    let mut redacted = String::new();
    while let Some(quote_offset) = json.find('"') {
        let mut strings = Deserializer::from_str(&json[quote_offset..]).into_iter::<String>();
        let text = strings.next().and_then(Result::ok).expect("the report is valid JSON");
        redacted += &json[..quote_offset];
        redacted += &Value::from(redact_text(&text)).to_string();
        json = &json[quote_offset + strings.byte_offset()..];
    }
    redacted + json
}

/// Returns the offset of the first secret in `text`.
fn find_secret(text: &str) -> Option<usize> {
    let base64 = find_base64(text).map(|range| &text[range]);
    let mut hex_runs = text.split(|ch: char| !ch.is_ascii_hexdigit());
    let hex = hex_runs.find(|run| run.len() >= TOKEN_HEX_DIGITS);
    let needles = KEY_PREFIXES.into_iter().chain(base64).chain(hex);
    needles.filter_map(|needle| text.find(needle)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAKE_KEY_BASE64: &str =
        "MC4CAQAwBQYDK2VwBCIEIG5vdCBhIHJlYWwga2V5LCBqdXN0IGFuIGV4YW1wbGUu";

    #[test]
    fn secret_is_redacted_and_surrounding_error_is_kept() {
        for secret in [
            format!(
                "-----BEGIN PRIVATE KEY-----\n{FAKE_KEY_BASE64}\ntail\n-----END PRIVATE KEY-----"
            ),
            format!("{FAKE_KEY_BASE64} tail=="),
            "AGE-SECRET-KEY-1EXAMPLE".to_owned(),
            "0f".repeat(32),
        ] {
            let error = format!("can't read \"{secret}\": no such file");
            let expected = "can't read \"(withheld): no such file";
            assert_eq!(redact_text(&error), expected);
            let json = |text: &str| format!(r#"{{"z":[{}],"a":1}}"#, Value::from(text));
            assert_eq!(redact_json(&json(&error)), json(expected));
        }
    }

    #[test]
    fn paths_names_and_ids_are_not_redacted() {
        for text in [
            "/srv/Billing/Raft/1/log/0000000000000001-00000000000000000001.seg: damaged",
            "cluster 039304ac67eb780dae4cfc6dde7ee665",
            "; environment RAFT_NODE_BILLING_PRODUCTION_RAFT_1_DATADIRECTORY",
        ] {
            assert_eq!(redact_text(text), text);
        }
    }
}
