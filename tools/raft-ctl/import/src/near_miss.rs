//! Finds a field of a JSON line that the import would ignore, although it was meant as one that the
//! import knows. `"ttl":600` would otherwise make a key permanent.

use std::fmt;
use std::ops::Range;

use raft_ctl_core::output;
use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, Visitor};

use super::source::RecordExpiry;

/// How the name of a field for an expiry may begin.
const EXPIRY_WORDS: [&str; 5] = ["expir", "timetolive", "lifetime", "validuntil", "maxage"];

/// The options of Redis' `SET`, and the claim of a JWT.
const EXPIRY_NAMES: [&str; 5] = ["ex", "px", "exat", "pxat", "exp"];

/// Unix times in seconds from 2001 on. In milliseconds, they would all be before 1974.
const TIMES_IN_SECONDS: Range<i64> = 1_000_000_000..100_000_000_000;

/// A field that the import reads if it is present.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OptionalField {
    Expiry,
    Lease,
    Offset,
    More,
}

/// Returns why a line can't be imported, if it has a near miss.
pub(super) fn find(line: &[u8]) -> Option<String> {
    let fields = serde_json::Deserializer::from_slice(line).deserialize_map(Fields::default());
    let (name, intended) = fields.ok()?.into_near_miss()?;
    let advice = match intended {
        OptionalField::Expiry => {
            "the key would never expire: give \"expires_at_ms\", a Unix time in milliseconds"
        }
        OptionalField::Lease => {
            "the key would never expire: give \"etcd_lease\" in hexadecimal, or \"expires_at_ms\""
        }
        OptionalField::Offset => "the collection would be incomplete: write \"offset\"",
        OptionalField::More => "the collection would be incomplete: write \"more\"",
    };
    Some(format!("the field {} is unknown, so {advice}", output::quote_short(name.as_bytes())))
}

/// Returns why a line can't be imported, if its expiry time is in seconds.
pub(super) fn check_unit(expiry: RecordExpiry) -> Option<String> {
    matches!(expiry, RecordExpiry::At(time) if TIMES_IN_SECONDS.contains(&time))
        .then(|| "\"expires_at_ms\" seems to be in seconds: multiply it by 1000".to_owned())
}

/// The fields of a line that matter here.
#[derive(Default)]
struct Fields {
    near_misses: Vec<(String, OptionalField)>,
    has_expiry_time: bool,
    has_lease: bool,
    has_elements: bool,
}

impl Fields {
    fn into_near_miss(self) -> Option<(String, OptionalField)> {
        // A collection can't be attached to a lease.
        let has_expiry = self.has_expiry_time || self.has_lease && !self.has_elements;
        self.near_misses.into_iter().find(|(_, intended)| match intended {
            OptionalField::Expiry | OptionalField::Lease => !has_expiry,
            OptionalField::Offset | OptionalField::More => self.has_elements,
        })
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Fields;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Fields, A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            self.has_elements |= name == "elements";
            if name == "expires_at_ms" {
                self.has_expiry_time |= map.next_value::<Option<IgnoredAny>>()?.is_some();
            } else if name == "etcd_lease" {
                self.has_lease |= map.next_value::<Option<IgnoredAny>>()?.is_some();
            } else if let Some(intended) = intended_field(&name) {
                let is_new = self.near_misses.iter().all(|(_, other)| *other != intended);
                if !means_none(intended, &map.next_value()?) && is_new {
                    self.near_misses.push((name, intended));
                }
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(self)
    }
}

/// Whether ignoring this value gives the intended result, as for the TTL -1 of Redis.
fn means_none(field: OptionalField, value: &serde_json::Value) -> bool {
    let none = if field == OptionalField::Expiry { -1 } else { 0 };
    value.is_null() || *value == false || *value == none
}

/// Returns the field for which an unknown name probably stands.
fn intended_field(name: &str) -> Option<OptionalField> {
    let is_exported = matches!(
        name,
        "key" | "value" | "type" | "length" | "offset" | "more" | "version" | "mod_index"
    );
    if is_exported {
        return None;
    }
    let letters = name.replace(|c: char| !c.is_alphanumeric(), "").to_lowercase();
    // "ttl" is also within words such as "throttled".
    let has_ttl = letters.starts_with("ttl")
        || letters.ends_with("ttl")
        || name.split(['_', '-']).any(|word| word.eq_ignore_ascii_case("ttl"));
    let is_typo = letters.starts_with("ex") && letters.ends_with("satms");
    match &letters[..] {
        "offset" => Some(OptionalField::Offset),
        "more" | "hasmore" => Some(OptionalField::More),
        "lease" | "leaseid" | "etcdlease" | "etcdleaseid" => Some(OptionalField::Lease),
        _ if has_ttl
            || EXPIRY_NAMES.contains(&&letters[..])
            || EXPIRY_WORDS.iter().any(|word| letters.starts_with(word))
            || is_typo =>
        {
            Some(OptionalField::Expiry)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find_in(fields: &str) -> Option<String> {
        find(format!(r#"{{"key":"a",{fields}}}"#).as_bytes())
    }

    #[test]
    fn other_spellings_of_known_fields_are_found() {
        let names = "ttl TTL pttl ttl_seconds ttlMs key_ttl_ms t\\u0074l EX expires expiry expireAt \
                     expires_at expiresAtMs exipres_at_ms expiration time-to-live lease etcdLease";
        for name in names.split(' ') {
            let reason = find_in(&format!(r#""value":"b","{name}":600"#));
            assert!(reason.is_some_and(|reason| reason.contains("\"expires_at_ms\"")), "{name}");
        }
        assert!(find_in(r#""ttl":"10m","expires_at_ms":null"#).is_some());
        assert!(find_in(r#""ttl":600,"etcd_lease":"2a","elements":["x"]"#).is_some());
        assert!(find_in(r#""has_more":true,"elements":[]"#).is_some());
    }

    #[test]
    fn fields_that_change_nothing_are_ignored() {
        for fields in [
            r#""comment":"ttl","throttled":1,"title":1,"export":1,"release":1,"meta":{"ttl":1}"#,
            r#""ttl":-1,"expiry":null,"lease":0"#,
            r#""ttl":600,"expires_at_ms":4102444800000"#,
            r#""value":"b","has_more":true"#,
        ] {
            assert_eq!(find_in(fields), None, "{fields}");
        }
    }
}
