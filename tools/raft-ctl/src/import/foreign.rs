//! Recognizes input that isn't meant for `import`, and says what to do with it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

const CONSUL: &str = "a key of Consul, whose value is in base64: convert these lines with \
    `jq -c '{key, value: {b64: .value}}'`, or with `jq -c '{key, value}'` if they are plain text";

const CONSUL_API: &str = "a key of Consul's HTTP API: convert these lines with \
    `jq -c '{key: .Key, value: {b64: (.Value // \"\")}}'`";

const ETCD: &str = "a key of etcd, in base64: convert these lines with \
    `jq -c '{key: {b64: .key}, value: {b64: (.value // \"\")}}'`, or with `jq -c '{key, value}'` if \
    they are plain text";

const ETCD_ANSWER: &str = "an answer of etcd: convert it with \
    `jq -c '.kvs[] | {key: {b64: .key}, value: {b64: (.value // \"\")}}'`";

/// Binary files: at which offset they have which bytes, and what they are.
const BINARY_FILES: &[(usize, &[u8], &str)] = &[
    (0, b"RAFTSNAP", "a snapshot: `raft --restore FILE` makes a new cluster from it"),
    (0, b"RAFTSEGM", "a segment of a node's log: `raft-ctl log dump` shows its entries"),
    (
        16,
        b"\xed\xda\x0c\xed",
        "a database of etcd (bbolt): start etcd with it, and use `--from etcd://HOST:PORT`",
    ),
    (0, b"SQLite format 3\0", "a database of SQLite, not JSON lines"),
    (0, b"\x1f\x8b", "compressed with gzip: use `gzip -dc FILE | raft-ctl import -`"),
    (0, b"\x28\xb5\x2f\xfd", "compressed with zstd: use `zstd -dc FILE | raft-ctl import -`"),
    (0, b"\xfd7zXZ\0", "compressed with xz: use `xz -dc FILE | raft-ctl import -`"),
    (0, b"BZh", "compressed with bzip2: use `bzip2 -dc FILE | raft-ctl import -`"),
    (0, b"PK\x03\x04", "a zip archive: unpack it first"),
    (256, b"\0ustar", "a tar archive: unpack it first"),
];

/// The fields by which the exports of other stores are recognized.
#[derive(Deserialize)]
struct Marks {
    flags: Option<IgnoredAny>,
    #[serde(rename = "Flags")]
    api_flags: Option<IgnoredAny>,
    create_revision: Option<IgnoredAny>,
    #[serde(alias = "modRevision")]
    mod_revision: Option<IgnoredAny>,
    kvs: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Pair {
    #[serde(default)]
    key: Value,
    #[serde(default)]
    value: Value,
}

/// What to do if this object is from Consul or etcd. Their base64 would pass for text.
///
/// It isn't decoded: a user may have done that already, and text such as `true` is base64, too.
pub(super) fn other_store(object: &[u8]) -> Option<&'static str> {
    let Marks { flags, api_flags, create_revision, mod_revision, kvs } =
        serde_json::from_slice(object).ok()?;
    let is_etcd = create_revision.or(mod_revision).is_some();
    if !is_etcd && flags.or(api_flags).or(kvs).is_none() {
        return None;
    }
    let Pair { key, value } = serde_json::from_slice(object).ok()?;
    match key {
        Value::Null => kvs.and(Some(ETCD_ANSWER)).or(api_flags.and(Some(CONSUL_API))),
        _ if is_etcd => (is_base64(&key) || is_base64(&value)).then_some(ETCD),
        _ => (flags.is_some() && is_base64(&value)).then_some(CONSUL),
    }
}

fn is_base64(field: &Value) -> bool {
    field.as_str().is_some_and(|text| !text.is_empty() && STANDARD.decode(text).is_ok())
}

/// What a file with this first line is, if it is a binary one of a known kind.
pub(super) fn binary_file(line: &[u8]) -> Option<String> {
    let has = |offset: usize, magic| line.get(offset..).is_some_and(|it| it.starts_with(magic));
    let (_, _, what) = BINARY_FILES.iter().find(|(offset, magic, _)| has(*offset, *magic))?;
    Some(format!("the input is {what}"))
}

/// Whether a line begins like ASCII in UTF-16: every other byte is 0.
pub(super) fn is_utf16(line: &[u8]) -> bool {
    line.windows(2).take(8).all(|pair| (pair[0] == 0) != (pair[1] == 0))
}
