//! Recognises keys and tokens by their form.
//!
//! A secret that was given in place of a path turns up wherever that path is quoted: in settings, errors,
//! events and health reasons. It may come from another host, so the report can't compare it with anything.

use serde_json::{Deserializer, Value};

use super::redact::WITHHELD;

/// How PEM and the private keys of age begin.
const MARKERS: [&str; 2] = ["-----BEGIN", "AGE-SECRET-KEY-"];

/// The length of 256 bits in hexadecimal, as in a token, and in Base64.
const MIN_HEX_DIGITS: usize = 64;
const MIN_BASE64_DIGITS: usize = 43;

/// In Base64, at least one of so many characters is a capital, and one a small letter. Paths and names
/// have the same alphabet, but hardly such a mix.
const MAX_DIGITS_PER_CASE: usize = 6;

/// What separates a path from the rest of a message.
const SEPARATOR: &str = ": ";

/// Withholds each secret up to the next separator, since its last line may be too short to recognise.
pub(super) fn withhold(text: &str) -> String {
    let parts = text.split(SEPARATOR).map(|part| match start_of_secret(part) {
        Some(start) => format!("{}{WITHHELD}", &part[..start]),
        None => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join(SEPARATOR)
}

/// The same for each string of a JSON text. The order of its keys stays.
pub(super) fn withhold_in_json(mut json: &str) -> String {
    let mut shown = String::new();
    while let Some(quote) = json.find('"') {
        let mut strings = Deserializer::from_str(&json[quote..]).into_iter::<String>();
        let text = strings.next().and_then(Result::ok).expect("the report is valid JSON");
        shown += &json[..quote];
        shown += &Value::from(withhold(&text)).to_string();
        json = &json[quote + strings.byte_offset()..];
    }
    shown + json
}

fn start_of_secret(text: &str) -> Option<usize> {
    let is_base64 = |digit: char| digit.is_ascii_alphanumeric() || "+/-_".contains(digit);
    let base64 = text.split(|digit| !is_base64(digit)).find(|word| looks_random(word));
    let mut numbers = text.split(|digit: char| !digit.is_ascii_hexdigit());
    let hex = numbers.find(|number| number.len() >= MIN_HEX_DIGITS);
    let signs = MARKERS.into_iter().chain(base64).chain(hex);
    signs.filter_map(|sign| text.find(sign)).min()
}

fn looks_random(word: &str) -> bool {
    let capitals = word.bytes().filter(u8::is_ascii_uppercase).count();
    let small_letters = word.bytes().filter(u8::is_ascii_lowercase).count();
    word.len() >= MIN_BASE64_DIGITS
        && capitals.min(small_letters) * MAX_DIGITS_PER_CASE >= word.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE64: &str = "MC4CAQAwBQYDK2VwBCIEIG5vdCBhIHJlYWwga2V5LCBqdXN0IGFuIGV4YW1wbGUu";

    #[test]
    fn a_secret_is_withheld_and_the_error_around_it_stays() {
        for secret in [
            format!("-----BEGIN PRIVATE KEY-----\n{BASE64}\ntail\n-----END PRIVATE KEY-----"),
            format!("{BASE64} tail=="),
            "AGE-SECRET-KEY-1EXAMPLE".to_owned(),
            "0f".repeat(32),
        ] {
            let error = format!("can't read \"{secret}\": no such file");
            let expected = "can't read \"(withheld): no such file";
            assert_eq!(withhold(&error), expected);
            let json = |text: &str| format!(r#"{{"z":[{}],"a":1}}"#, Value::from(text));
            assert_eq!(withhold_in_json(&json(&error)), json(expected));
        }
    }

    #[test]
    fn paths_names_and_ids_stay() {
        for text in [
            "/srv/Billing/Raft/1/log/0000000000000001-00000000000000000001.seg: damaged",
            "cluster 039304ac67eb780dae4cfc6dde7ee665",
            "; environment RAFT_NODE_BILLING_PRODUCTION_RAFT_1_DATADIRECTORY",
        ] {
            assert_eq!(withhold(text), text);
        }
    }
}
