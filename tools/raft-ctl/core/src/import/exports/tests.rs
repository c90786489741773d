use std::io::{Read, Write};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::*;
use crate::text::BYTE_ORDER_MARK;

/// Reads an export, and returns its items without those about progress.
fn read(bytes: &[u8]) -> Result<Vec<Item>, CliError> {
    let mut file = tempfile::tempfile().expect("a file can be made");
    file.write_all(bytes).expect("it can be written");
    let file = Rereadable { file, name: "keys.json".to_owned() };
    let mut items = Vec::new();
    let mut export = Export { file, prefix: Vec::new(), life_of_leased_keys: None };
    export.read(&mut |item| {
        if !matches!(item, Item::Progress { .. }) {
            items.push(item);
        }
        Ok(())
    })?;
    Ok(items)
}

/// An export of etcd or Consul as some program may have saved it, and its items.
fn sample(random: &mut StdRng) -> (Vec<u8>, Vec<Item>) {
    let is_etcd = random.random();
    let mut entries = Vec::new();
    let mut items = Vec::new();
    for _ in 0..random.random_range(0..5) {
        let key: String = (0..random.random_range(1..9)).map(|_| random.random::<char>()).collect();
        let value: Vec<u8> = (0..random.random_range(1..40)).map(|_| random.random()).collect();
        let encoded = STANDARD.encode(&value);
        entries.push(match is_etcd {
            true => json!({ "key": STANDARD.encode(&key), "mod_revision": 2, "value": encoded }),
            false => json!({ "key": key, "flags": 0, "value": encoded }),
        });
        let key = key.into_bytes();
        let value = Value::String(value);
        items.push(Item::Record(Record { key, value, life: Life::Permanent }));
    }
    let all =
        if is_etcd { json!({ "count": 1, "header": {}, "kvs": entries }) } else { json!(entries) };
    let text =
        if random.random() { format!("{all:#}").replace('\n', "\r\n") } else { all.to_string() };
    let marked = format!("{BYTE_ORDER_MARK}{text}");
    let bytes = match random.random_range(0..3) {
        0 => text.into_bytes(),
        1 => marked.into_bytes(),
        _ => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    };
    (bytes, items)
}

#[test]
fn random_exports_are_read_whole_and_refused_if_cut() {
    for seed in 0..300 {
        let random = &mut StdRng::seed_from_u64(seed);
        let (mut bytes, items) = sample(random);
        assert!(is_export(&bytes[..]), "seed {seed}");
        assert_eq!(read(&bytes), Ok(items), "seed {seed}");
        let at = random.random_range(0..bytes.len());
        assert_eq!(read(&bytes[..at]).unwrap_err().code(), Code::BadInput, "seed {seed}");
        bytes[at] = random.random();
        if let Err(error) = read(&bytes) {
            assert_eq!(error.code(), Code::BadInput, "seed {seed}");
        }
    }
}

#[test]
fn json_lines_and_other_json_are_no_exports() {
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
fn what_a_file_lacks_or_the_cluster_cannot_hold_is_named() {
    for (text, why) in [
        (
            r#"{"kvs":[{"key":"YQ==","mod_revision":2,"value":"","lease":7}]}"#,
            "\"a\": the file lacks",
        ),
        (r#"{"kvs":[{"key":"YQ==","mod_revision":2}]}"#, "--keys-only"),
        (r#"{"header":{}} {"header":{},"more":true}"#, "--limit"),
        (r#"[{"key":"a","flags":42,"value":""}]"#, "\"a\": its flags (42)"),
        (r#"[{"key":"a","flags":0,"value":"","namespace":"team"}]"#, "namespace"),
    ] {
        let items = read(text.as_bytes()).unwrap();
        let is_named = |item: &Item| matches!(item, Item::Unsupported(what) if what.contains(why));
        assert!(items.iter().any(is_named), "{text}: {items:?}");
    }
}

#[test]
fn a_value_without_end_takes_no_memory_without_end() {
    let endless = io::BufReader::new(b"[{\"key\":\"".chain(io::repeat(b'a')));
    let error = parse(endless, &Position::default(), &mut |_| Ok(())).unwrap_err();
    assert!(error.to_string().contains("a key takes more than"), "{error}");
}
