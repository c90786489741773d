//! Tests of detecting and parsing the JSON exports of etcd and Consul.

use std::io::{Read, Write};

use raft_ctl_core::encoding::BYTE_ORDER_MARK;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::*;

/// Reads an export and returns its items, except for progress updates.
fn read_items(bytes: &[u8]) -> Result<Vec<SourceItem>, CliError> {
    let mut file = tempfile::tempfile().expect("failed to create a temporary file");
    file.write_all(bytes).expect("failed to write the temporary file");
    let file = RereadableFile { file, name: "keys.json".to_owned() };
    let mut items = Vec::new();
    let mut export = ExportSource { file, prefix: Vec::new(), leased_key_expiry: None };
    export.read(&mut |item| {
        if !matches!(item, SourceItem::Progress { .. }) {
            items.push(item);
        }
        Ok(())
    })?;
    Ok(items)
}

/// Generates an etcd or Consul export with random formatting and encoding, along with the expected
/// items.
fn random_export(rng: &mut StdRng) -> (Vec<u8>, Vec<SourceItem>) {
    let is_etcd = rng.random();
    let mut entries = Vec::new();
    let mut items = Vec::new();
    for _ in 0..rng.random_range(0..5) {
        let key: String = (0..rng.random_range(1..9)).map(|_| rng.random::<char>()).collect();
        let value: Vec<u8> = (0..rng.random_range(1..40)).map(|_| rng.random()).collect();
        let base64_value = STANDARD.encode(&value);
        entries.push(if is_etcd {
            json!({ "key": STANDARD.encode(&key), "mod_revision": 2, "value": base64_value })
        } else {
            json!({ "key": key, "flags": 0, "value": base64_value })
        });
        let key = key.into_bytes();
        let value = RecordValue::String(value);
        items.push(SourceItem::Record(ImportRecord {
            key,
            value,
            expiry: RecordExpiry::Permanent,
        }));
    }
    let document =
        if is_etcd { json!({ "count": 1, "header": {}, "kvs": entries }) } else { json!(entries) };
    let text = if rng.random() {
        format!("{document:#}").replace('\n', "\r\n")
    } else {
        document.to_string()
    };
    let with_bom = format!("{BYTE_ORDER_MARK}{text}");
    let bytes = match rng.random_range(0..3) {
        0 => text.into_bytes(),
        1 => with_bom.into_bytes(),
        _ => with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    };
    (bytes, items)
}

#[test]
fn random_exports_are_parsed_and_truncated_ones_are_rejected() {
    for seed in 0..300 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (mut bytes, items) = random_export(rng);
        assert!(is_export(&bytes[..]), "seed {seed}");
        assert_eq!(read_items(&bytes), Ok(items), "seed {seed}");
        let offset = rng.random_range(0..bytes.len());
        assert_eq!(
            read_items(&bytes[..offset]).unwrap_err().code(),
            ErrorCode::BadInput,
            "seed {seed}"
        );
        // A corrupted byte may leave the export valid, so only the error code is checked.
        bytes[offset] = rng.random();
        if let Err(error) = read_items(&bytes) {
            assert_eq!(error.code(), ErrorCode::BadInput, "seed {seed}");
        }
    }
}

#[test]
fn other_json_is_not_detected_as_export() {
    for text in [
        r#"{"key":"a","value":"1"}"#,
        r#"{"header":"h","more":true,"key":"a","value":"1"}"#,
        r#"{"value":"YQ==","flags":0,"key":"a"}"#,
        r#"[{"key":"a","value":"YQ=="}]"#,
        "{}",
        "[1]",
        "",
    ] {
        assert!(!is_export(text.as_bytes()), "{text}");
    }
}

#[test]
fn missing_or_unsupported_data_is_reported() {
    for (text, expected) in [
        (
            r#"{"kvs":[{"key":"YQ==","mod_revision":2,"value":"","lease":7}]}"#,
            "\"a\": the file lacks",
        ),
        (r#"{"kvs":[{"key":"YQ==","mod_revision":2}]}"#, "--keys-only"),
        (r#"{"header":{}} {"header":{},"more":true}"#, "--limit"),
        (r#"[{"key":"a","flags":42,"value":""}]"#, "\"a\": its flags (42)"),
        (r#"[{"key":"a","flags":0,"value":"","namespace":"team"}]"#, "namespace"),
    ] {
        let items = read_items(text.as_bytes()).unwrap();
        let is_reported = |item: &SourceItem| matches!(item, SourceItem::Unsupported(message) if message.contains(expected));
        assert!(items.iter().any(is_reported), "{text}: {items:?}");
    }
}

#[test]
fn endless_string_hits_entry_size_limit() {
    let endless = io::BufReader::new(b"[{\"key\":\"".chain(io::repeat(b'a')));
    let error = parse(endless, &ParsePosition::default(), &mut |_| Ok(())).unwrap_err();
    assert!(error.to_string().contains("a key takes more than"), "{error}");
}
