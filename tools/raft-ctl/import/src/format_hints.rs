//! Detects input in formats that `import` can't read, and suggests what to do with it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raft_storage::FileFormat;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

// Hints for JSON lines from other stores: what the line is, and how to convert it.

const CONSUL_KEY_HINT: &str = "a Consul key, whose value is in base64: convert these lines with \
    `jq -c '{key, value: {b64: .value}}'`, or with `jq -c '{key, value}'` if they are plain text";

const CONSUL_API_HINT: &str = "a key from Consul's HTTP API: convert these lines with \
    `jq -c '{key: .Key, value: {b64: (.Value // \"\")}}'`";

const ETCD_KEY_HINT: &str = "an etcd key, in base64: convert these lines with \
    `jq -c '{key: {b64: .key}, value: {b64: (.value // \"\")}}'`, or with `jq -c '{key, value}'` if \
    they are plain text";

const ETCD_RESPONSE_HINT: &str = "an etcd response: convert it with \
    `jq -c '.kvs[] | {key: {b64: .key}, value: {b64: (.value // \"\")}}'`";

/// Consul needs no `flags` to import a key, so such an export looks like any other array.
pub(super) const ARRAY_HINT: &str = "a JSON array, but import takes one object per line. If its \
    values are in base64, as in a Consul export, convert it with \
    `jq -c '.[] | {key, value: {b64: (.value // \"\")}}'`; if they are plain text, with \
    `jq -c '.[]'`";

const SUPPORTED_FORMATS: &str = "import takes JSON lines such as \
    {\"key\":\"user:1\",\"value\":\"ann\"}, a dump.rdb of Redis, or an export of etcd or Consul";

/// The commands with which a file that loads data into Redis usually begins.
const LOADING_COMMANDS: &str = "SET SETEX PSETEX SETNX MSET HSET HMSET LPUSH RPUSH SADD ZADD XADD \
                                GEOADD INCR INCRBY DEL SELECT MULTI FLUSHDB FLUSHALL";

/// The fields by which the exports of other stores are recognized.
#[derive(Deserialize)]
struct MarkerFields {
    /// Present in a key from `consul kv export`.
    flags: Option<IgnoredAny>,
    /// Present in a key from Consul's HTTP API.
    #[serde(rename = "Flags")]
    api_flags: Option<IgnoredAny>,
    /// An etcd key has this field or `mod_revision`.
    create_revision: Option<IgnoredAny>,
    #[serde(alias = "modRevision")]
    mod_revision: Option<IgnoredAny>,
    /// Present in a complete etcd response.
    kvs: Option<IgnoredAny>,
}

/// The fields that may be base64-encoded. A missing field is `Null`.
#[derive(Deserialize)]
struct KeyValueFields {
    #[serde(default)]
    key: Value,
    #[serde(default)]
    value: Value,
}

/// Returns a hint if the line is a Consul or etcd key, whose base64 would otherwise be imported as
/// text.
///
/// The import doesn't decode it: the user may have done that already, and text such as `true` is valid
/// base64, too.
pub(super) fn other_store_hint(object: &[u8]) -> Option<&'static str> {
    let fields: MarkerFields = serde_json::from_slice(object).ok()?;
    let is_etcd_key = fields.create_revision.is_some() || fields.mod_revision.is_some();
    let is_etcd_response = fields.kvs.is_some();
    let is_consul_key = fields.flags.is_some();
    let is_consul_api_key = fields.api_flags.is_some();
    // Return early for an ordinary line, without copying its key and value.
    if !(is_etcd_key || is_etcd_response || is_consul_key || is_consul_api_key) {
        return None;
    }
    let KeyValueFields { key, value } = serde_json::from_slice(object).ok()?;
    match key {
        Value::Null if is_etcd_response => Some(ETCD_RESPONSE_HINT),
        // Consul's HTTP API spells the field "Key".
        Value::Null if is_consul_api_key => Some(CONSUL_API_HINT),
        Value::Null => None,
        _ if is_etcd_key => (is_base64(&key) || is_base64(&value)).then_some(ETCD_KEY_HINT),
        _ if is_consul_key => is_base64(&value).then_some(CONSUL_KEY_HINT),
        _ => None,
    }
}

fn is_base64(field: &Value) -> bool {
    field.as_str().is_some_and(|text| !text.is_empty() && STANDARD.decode(text).is_ok())
}

/// Returns a hint if this first line of a file matches a known binary format.
pub(super) fn binary_file_hint(line: &[u8]) -> Option<String> {
    let format = FileFormat::detect(line)?;
    let advice = match format {
        // These are formats that the import reads.
        FileFormat::Json | FileFormat::RedisDump => return None,
        FileFormat::Compressed(program) => format!("use `{program} -dc FILE | raft-ctl import -`"),
        _ => format.advice(),
    };
    Some(format!("the input is {format}: {advice}"))
}

/// Returns a hint if this first line of a file looks like Redis commands or CSV.
pub(super) fn text_file_hint(line: &[u8]) -> Option<String> {
    // These are binary data, or the remains of a JSON object.
    if line.contains(&0) || line.windows(2).any(|pair| pair == b"\":") {
        return None;
    }
    let first_word = line.split(|byte| *byte == b' ').next()?;
    let is_command = |name: &str| name.as_bytes().eq_ignore_ascii_case(first_word);
    let (format, advice) = if matches!(line, [b'*', b'1'..=b'9', ..]) {
        ("Redis commands", "send them to raft-gate with `redis-cli -h HOST -p PORT --pipe < FILE`")
    } else if LOADING_COMMANDS.split(' ').any(is_command) {
        ("Redis commands", "send them to raft-gate with `redis-cli -h HOST -p PORT < FILE`")
    } else if line.iter().any(|byte| b",;\t".contains(byte)) {
        ("CSV or TSV", "convert each row to a JSON line")
    } else {
        return None;
    };
    Some(format!("the input seems to be {format}, but {SUPPORTED_FORMATS}: {advice}"))
}

/// Whether a line starts like UTF-16-encoded ASCII, in which every other byte is 0.
pub(super) fn is_utf16(line: &[u8]) -> bool {
    const CHECKED_PAIRS: usize = 8;
    let has_one_zero = |pair: &[u8]| (pair[0] == 0) != (pair[1] == 0);
    line.windows(2).take(CHECKED_PAIRS).all(has_one_zero)
}
