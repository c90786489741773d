//! The JSON encoding of keys and values: a string if they are valid UTF-8, otherwise
//! `{"b64":"..."}`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

/// Bytes to write as JSON.
#[derive(Clone, Copy, Debug)]
pub struct Blob<'a>(pub &'a [u8]);

impl Serialize for Blob<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => json!({ "b64": STANDARD.encode(self.0) }).serialize(serializer),
        }
    }
}

/// Bytes read from JSON.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnedBlob(pub Vec<u8>);

impl<'de> Deserialize<'de> for OwnedBlob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<OwnedBlob, D::Error> {
        // A derived implementation would also accept an array in place of the object.
        match Value::deserialize(deserializer)? {
            Value::String(text) => Ok(OwnedBlob(text.into_bytes())),
            other => {
                let base64 = other.get("b64").and_then(Value::as_str);
                let base64 = base64
                    .ok_or_else(|| D::Error::custom("must be a string or {\"b64\":\"...\"}"))?;
                STANDARD
                    .decode(base64)
                    .map(OwnedBlob)
                    .map_err(|_| D::Error::custom("must have base64 with padding as \"b64\""))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_binary_blobs_round_trip() {
        for bytes in [&b"ann"[..], b"", b"\"\\\n", "\u{e9}".as_bytes(), b"\xff\x00", b"{\"b64\":1}"]
        {
            let json = serde_json::to_string(&Blob(bytes)).unwrap();
            let decoded: OwnedBlob = serde_json::from_str(&json).unwrap();
            assert_eq!(decoded.0, bytes, "{json}");
        }
        assert_eq!(serde_json::to_string(&Blob(b"ann")).unwrap(), "\"ann\"");
        assert_eq!(serde_json::to_string(&Blob(b"\xff")).unwrap(), "{\"b64\":\"/w==\"}");
    }

    #[test]
    fn invalid_blobs_are_rejected_with_expected_format() {
        for invalid in ["1", "null", "[]", "[\"YQ==\"]", "{}", "{\"b64\":1}"] {
            let error = serde_json::from_str::<OwnedBlob>(invalid).unwrap_err();
            assert!(error.to_string().contains("a string or"), "{invalid}: {error}");
        }
        let error = serde_json::from_str::<OwnedBlob>("{\"b64\":\"Z\"}").unwrap_err();
        assert!(error.to_string().contains("base64"), "{error}");
    }
}
