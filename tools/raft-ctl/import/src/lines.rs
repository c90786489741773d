//! Reads the input of an import: one JSON object per line. A string takes one line, while a
//! collection (such as a hash or a list) may span consecutive lines with the same key.

use std::io::{self, BufRead};

use raft_ctl_core::encoding::{BYTE_ORDER_MARK, Utf8Reader};
use raft_ctl_core::input;
use raft_ctl_core::output::OwnedBlob;
use raft_state::kv::MAX_COMMAND_BYTES;
use serde::de::{Deserialize, Deserializer, Error as _, IgnoredAny};

use super::collection::{self, CollectionTracker};
use super::format_hints;
use super::near_miss;
use super::source::{ImportRecord, RecordExpiry, RecordValue};

/// The maximum line length: a maximum-size key and value, with every byte escaped as in `\u00ff`.
pub(super) const MAX_LINE_BYTES: usize = 6 * MAX_COMMAND_BYTES + (64 << 10);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ImportLine {
    /// The 1-based line number.
    pub(crate) number: u64,
    /// The number of this key's first line, which precedes `number` if this line continues a
    /// collection. An import can be resumed only at such a line.
    pub(crate) key_start_line: u64,
    pub(crate) record: ImportRecord,
    /// The key's original etcd lease. The record's expiry applies if that lease no longer exists.
    pub(crate) lease_id: Option<i64>,
}

/// Why a line can't be imported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LineError {
    /// The 1-based line number.
    pub(crate) number: u64,
    pub(crate) reason: String,
}

/// What the lines so far say about the format of the input.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SeenFormat {
    Nothing,
    /// Another text format, which was reported once. Its further lines are skipped.
    Foreign,
    JsonLines,
}

/// Reads lines one by one, and skips empty ones.
pub(crate) struct LineReader<R> {
    input: Utf8Reader<R>,
    buffer: Vec<u8>,
    /// The number of the line that was read last.
    pub(super) line_number: u64,
    /// Whether the last line ended with a carriage return. A line feed may follow.
    is_after_cr: bool,
    /// Whether any line has ended with a bare carriage return, as on classic Mac OS.
    has_bare_cr: bool,
    pub(super) is_eof: bool,
    seen_format: SeenFormat,
    collections: CollectionTracker,
    /// A line that was read but not returned yet, because an error about the preceding collection
    /// had to be returned first.
    pending: Option<Result<ImportLine, LineError>>,
}

/// The fields of a line with a string value.
#[derive(serde::Deserialize)]
struct StringLineJson {
    #[serde(deserialize_with = "deserialize_key")]
    key: OwnedBlob,
    #[serde(deserialize_with = "deserialize_value")]
    value: OwnedBlob,
    expires_at_ms: Option<i64>,
    etcd_lease: Option<String>,
}

pub(super) fn deserialize_key<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<OwnedBlob, D::Error> {
    deserialize_field("key", deserializer)
}

fn deserialize_value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<OwnedBlob, D::Error> {
    deserialize_field("value", deserializer)
}

/// Deserializes a field, and adds its name to any error.
fn deserialize_field<'de, D: Deserializer<'de>>(
    field: &str,
    deserializer: D,
) -> Result<OwnedBlob, D::Error> {
    OwnedBlob::deserialize(deserializer)
        .map_err(|error| D::Error::custom(format!("{field:?} {error}")))
}

impl<R: BufRead> LineReader<R> {
    pub(crate) fn new(input: R) -> LineReader<R> {
        LineReader {
            input: Utf8Reader::new(input),
            buffer: Vec::new(),
            line_number: 0,
            is_after_cr: false,
            has_bare_cr: false,
            is_eof: false,
            seen_format: SeenFormat::Nothing,
            collections: CollectionTracker::default(),
            pending: None,
        }
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.input.bytes_read()
    }

    /// Whether line-oriented tools would split the input into the same lines.
    pub(crate) fn is_splittable(&self) -> bool {
        !self.input.is_utf16() && !self.has_bare_cr
    }

    /// Returns the next line, or `None` at the end of the input. Reading can continue after an
    /// invalid line.
    pub(crate) fn next_line(&mut self) -> io::Result<Option<Result<ImportLine, LineError>>> {
        if self.pending.is_some() {
            return Ok(self.pending.take());
        }
        let parsed = self.parse_next_line()?;
        let key = match &parsed {
            Some(Ok(line)) => Some(&line.record.key[..]),
            Some(Err(_)) | None => None,
        };
        let incomplete_collection = self.collections.close_on_key_change(key);
        let validated = match parsed {
            Some(Ok(line)) => Some(self.collections.add_line(line)),
            error_or_eof => error_or_eof,
        };
        let Some(incomplete_collection) = incomplete_collection else { return Ok(validated) };
        self.pending = validated;
        Ok(Some(Err(incomplete_collection)))
    }

    /// The line at which to resume an import that has written all lines returned so far.
    pub(crate) fn resume_line(&self) -> u64 {
        match self.collections.open_collection_start() {
            Some(first_line) => first_line,
            None if self.pending.is_some() => self.line_number,
            None => self.line_number + 1,
        }
    }

    /// Reads and parses the next non-empty line. Unlike `next_line`, this doesn't check collections
    /// across lines.
    fn parse_next_line(&mut self) -> io::Result<Option<Result<ImportLine, LineError>>> {
        loop {
            let is_after_cr = std::mem::take(&mut self.is_after_cr);
            self.buffer.clear();
            if !self.is_eof {
                self.read_raw_line()?;
            }
            if self.buffer.is_empty() {
                self.is_eof = true;
                return Ok(None);
            }
            // This is only the second half of "\r\n".
            if is_after_cr && self.buffer == b"\n" {
                continue;
            }
            self.has_bare_cr |= is_after_cr;
            self.line_number += 1;
            if self.line_number == 1
                && let Some(reason) = format_hints::binary_file_hint(&self.buffer)
            {
                // Stop reading a binary file, even if it contains lines, as a tarball may.
                self.is_eof = true;
                return Ok(Some(Err(LineError { number: 1, reason })));
            }
            // Concatenated files can have a byte order mark in the middle, too.
            let text = self.buffer.strip_prefix(BYTE_ORDER_MARK.as_bytes());
            let text = text.unwrap_or(&self.buffer).trim_ascii();
            if self.buffer.len() > MAX_LINE_BYTES {
                let reason = format!("the line has more than {MAX_LINE_BYTES} bytes");
                return Ok(Some(Err(LineError { number: self.line_number, reason })));
            }
            let is_json = matches!(text, [b'{' | b'[', ..]);
            if text.is_empty() || (self.seen_format == SeenFormat::Foreign && !is_json) {
                continue;
            }
            if self.seen_format == SeenFormat::Nothing
                && !is_json
                && let Some(reason) = format_hints::text_file_hint(text)
            {
                self.seen_format = SeenFormat::Foreign;
                return Ok(Some(Err(LineError { number: self.line_number, reason })));
            }
            self.seen_format = SeenFormat::JsonLines;
            // The last element of an array may look like a valid line, but be in base64.
            self.is_eof |= text.starts_with(b"[") && opens_array(text);
            return Ok(Some(parse_line(text, self.line_number)));
        }
    }

    /// Reads the next line into the buffer, including its terminator. An overlong line is
    /// truncated. At the end of the input, the buffer stays empty.
    fn read_raw_line(&mut self) -> io::Result<()> {
        loop {
            let available = match self.input.fill_buf() {
                Ok(available) => available,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if available.is_empty() {
                return Ok(());
            }
            let end = available.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let len = end.map_or(available.len(), |end| end + 1);
            self.is_after_cr = end.is_some_and(|end| available[end] == b'\r');
            if self.buffer.len() <= MAX_LINE_BYTES {
                self.buffer.extend_from_slice(&available[..len]);
            }
            self.input.consume(len);
            if end.is_some() {
                return Ok(());
            }
        }
    }
}

/// Whether the line is the beginning of a JSON array that later lines continue.
fn opens_array(text: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(text).is_err_and(|error| error.is_eof())
}

fn parse_line(text: &[u8], number: u64) -> Result<ImportLine, LineError> {
    let line_error = |reason| LineError { number, reason };
    // serde would also accept an array in place of an object.
    if !text.starts_with(b"{") {
        let message = if text.starts_with(b"[") {
            format_hints::ARRAY_HINT
        } else {
            "expected an object such as {\"key\":\"user:1\",\"value\":\"ann\"}"
        };
        return Err(line_error(encoding_error(text).unwrap_or(message).to_owned()));
    }
    if let Some(hint) = format_hints::other_store_hint(text) {
        return Err(line_error(hint.to_owned()));
    }
    let json_error = |error| line_error(describe_json_error(text, &error));
    let mut lease_id = None;
    let record = match serde_json::from_slice(text) {
        Ok(StringLineJson { key, value, expires_at_ms, etcd_lease }) => {
            lease_id = etcd_lease.as_deref().map(parse_lease_id).transpose().map_err(line_error)?;
            let expiry = RecordExpiry::from_unix_ms(expires_at_ms);
            ImportRecord { key: key.0, value: RecordValue::String(value.0), expiry }
        }
        Err(_) if collection::is_collection(text) => collection::parse(text).map_err(json_error)?,
        Err(error) => return Err(json_error(error)),
    };
    input::validate_key(&record.key).map_err(line_error)?;
    if let Some(reason) = near_miss::check_unit(record.expiry).or_else(|| near_miss::find(text)) {
        return Err(line_error(reason));
    }
    Ok(ImportLine { number, key_start_line: number, record, lease_id })
}

fn parse_lease_id(hex: &str) -> Result<i64, String> {
    let id = u64::from_str_radix(hex, 16).map(u64::cast_signed);
    id.map_err(|_| "\"etcd_lease\" must have up to 16 hexadecimal digits".to_owned())
}

/// Describes the problem if a line isn't UTF-8 text.
fn encoding_error(text: &[u8]) -> Option<&'static str> {
    let has_zero = text.contains(&0);
    if has_zero && format_hints::is_utf16(text) {
        Some("UTF-16 without a byte order mark: save the file as UTF-8")
    } else if has_zero {
        Some("binary data, but import takes one JSON object per line")
    } else if std::str::from_utf8(text).is_err() {
        Some("not UTF-8: save the file as UTF-8, or write bytes as {\"b64\":\"...\"}")
    } else {
        None
    }
}

/// Describes why a line failed to parse. The line number in `serde_json`'s message is always 1, so
/// it is removed.
fn describe_json_error(text: &[u8], error: &serde_json::Error) -> String {
    if let Some(message) = encoding_error(text) {
        return message.to_owned();
    }
    if error.is_eof() {
        return "the object is cut short, as in a failed export, or spans several lines: `jq -c .` \
                writes one per line".to_owned();
    }
    let error_text = error.to_string();
    match error_text.rsplit_once(" at line 1 column ") {
        Some((message, column)) => format!("{message} (column {column})"),
        None => error_text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string_value(value: &[u8]) -> RecordValue {
        RecordValue::String(value.to_vec())
    }

    fn string_line(number: u64, key: Vec<u8>, value: &[u8]) -> ImportLine {
        let record =
            ImportRecord { key, value: string_value(value), expiry: RecordExpiry::Permanent };
        ImportLine { number, key_start_line: number, record, lease_id: None }
    }

    /// Asserts that reading ends after one invalid line.
    fn read_only_error(text: &[u8]) -> LineError {
        let mut reader = LineReader::new(text);
        let error = reader.next_line().unwrap().unwrap().unwrap_err();
        assert_eq!(reader.next_line().unwrap(), None);
        error
    }

    fn read_all(text: &[u8]) -> Vec<Result<ImportLine, LineError>> {
        // Use a small buffer, so that lines span several reads.
        let mut reader = LineReader::new(io::BufReader::with_capacity(7, text));
        let mut results = Vec::new();
        while let Some(line) = reader.next_line().unwrap() {
            results.push(line);
        }
        assert_eq!(reader.bytes_read(), text.len() as u64);
        results
    }

    #[test]
    fn lines_are_numbered_and_other_fields_are_ignored() {
        let text = b"{\"key\":\"a\",\"value\":\"1\"}\n\n  \r\n\
                     {\"key\":{\"b64\":\"/w==\"},\"value\":\"\",\"version\":3,\"mod_index\":9}";
        let lines: Vec<ImportLine> = read_all(text).into_iter().map(Result::unwrap).collect();
        assert_eq!(lines[0], string_line(1, b"a".to_vec(), b"1"));
        assert_eq!(lines[1], string_line(4, vec![255], b""));
    }

    #[test]
    fn invalid_line_reports_reason_and_reading_continues() {
        for (invalid_line, reason) in [
            ("{\"key\":\"a\"}", "missing field `value`"),
            ("{\"key\":\"\",\"value\":\"\"}", "at least 1 byte"),
            ("{\"key\":1,\"value\":\"\"}", "\"key\" must be a string or"),
            ("{\"key\":\"a\",\"value\":null}", "\"value\" must be a string or"),
            ("{\"key\":\"a\",\"value\":{\"b64\":\"Z\"}}", "\"value\" must have base64"),
            ("[{\"key\":\"a\",\"value\":\"1\"}]", "a JSON array"),
            ("{\0\"\0k\0e\0y\0", "UTF-16 without a byte order mark"),
            ("\0{\0\"\0k\0e\0y\0", "UTF-16 without a byte order mark"),
            ("\x7fELF\x02\x01\x01\0\0", "binary data"),
            ("[\"a\",\"1\"]", "a JSON array"),
            ("{\"key\":\"a\",\"value\":[\"true\"]}", "\"value\" must be a string or"),
            (r#"{"key":"a","value":"","etcd_lease":"x"}"#, "hexadecimal digits"),
            (r#"{"key":"a","value":"","expires_at_ms":1800000000}"#, "in seconds"),
            ("nonsense", "expected an object"),
            ("{", "spans several lines"),
            ("{\"key\":\"a\",\"value\":\"1\"} {}", "trailing"),
            ("{\"key\":\"a\",}", "column"),
        ] {
            let text = format!("{invalid_line}\n{{\"key\":\"b\",\"value\":\"2\"}}\n");
            let lines = read_all(text.as_bytes());
            let error = lines[0].as_ref().unwrap_err();
            assert_eq!(error.number, 1);
            assert!(error.reason.contains(reason), "{invalid_line}: {}", error.reason);
            assert!(!error.reason.contains("line 1"), "{}", error.reason);
            assert_eq!(lines[1].as_ref().unwrap().record.key, b"b");
        }
    }

    #[test]
    fn no_element_of_an_array_is_imported_as_a_line() {
        let element = r#"{"key":"port","value":"ODA4MA=="}"#;
        for text in [
            format!("[{element}]"),
            format!("[\n{element}\n]"),
            format!("\n[{element},\n{element}\n]"),
        ] {
            let error = read_only_error(text.as_bytes());
            assert!(error.reason.contains("in base64, as in a Consul export"), "{}", error.reason);
        }
    }

    #[test]
    fn parts_of_an_append_only_file_are_named() {
        for text in
            ["*2\r\n$6\r\nSELECT\r\n", "#TS:1\r\n*2\r\n", "file appendonly.aof.1.base.rdb seq 1"]
        {
            let error = read_only_error(text.as_bytes());
            assert!(error.reason.contains("append-only file"), "{}", error.reason);
        }
    }

    #[test]
    fn base64_from_other_stores_is_not_imported_as_text() {
        for (line, reason) in [
            (r#"{"key":"app/db","flags":0,"value":"cG9zdGdyZXM6Ly94"}"#, "a Consul key,"),
            (r#"{"Key":"a","Flags":0,"Value":null}"#, "Consul's HTTP API"),
            (
                r#"{"key":"YQ==","create_revision":2,"mod_revision":2,"value":"Yg=="}"#,
                "an etcd key",
            ),
            (r#"{"key":"YQ==","mod_revision":"2"}"#, "an etcd key"),
            (r#"{"key":"YQ==","modRevision":"2","value":"decoded!"}"#, "an etcd key"),
            (r#"{"key":"decoded!","create_revision":2,"value":"Yg=="}"#, "an etcd key"),
            (r#"{"header":{},"kvs":[{"key":"YQ=="}],"count":1}"#, "etcd response"),
        ] {
            let actual = read_all(line.as_bytes()).remove(0).unwrap_err().reason;
            assert!(actual.contains(reason), "{line}: {actual}");
        }
        for (line, value) in [
            (r#"{"key":"a","flags":0,"value":""}"#, ""),
            (r#"{"key":"a","flags":0,"value":"plain text"}"#, "plain text"),
            (r#"{"key":"a","flags":0,"value":{"b64":"dHJ1ZQ=="}}"#, "true"),
            (r#"{"key":{"b64":"YQ=="},"mod_revision":2,"value":{"b64":"Yg=="}}"#, "b"),
            (r#"{"key":"a","value":"Yg==","version":1,"mod_index":2}"#, "Yg=="),
        ] {
            let actual = read_all(line.as_bytes()).remove(0).unwrap().record;
            assert_eq!(
                (&actual.key[..], actual.value),
                (&b"a"[..], string_value(value.as_bytes())),
                "{line}"
            );
        }
    }

    #[test]
    fn binary_file_is_identified_and_not_read_further() {
        let bolt = b"\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\xed\xda\x0c\xed\x02\0\0\0";
        let tar = [&b"keys.jsonl"[..], &[0; 247], b"ustar\0"].concat();
        for (header, name) in [
            (&bolt[..], "etcd database"),
            (b"\x1f\x8b\x08\0\0\0", "gzip"),
            (b"RAFTSNAP\x01\0", "a snapshot"),
            (&tar, "tarball"),
        ] {
            let file = [header, b"\n{\"key\":\"a\",\"value\":\"1\"}\n"].concat();
            let mut reader = LineReader::new(io::BufReader::with_capacity(7, &file[..]));
            let reason = reader.next_line().unwrap().unwrap().unwrap_err().reason;
            assert!(reason.contains(name), "{reason}");
            assert_eq!(reader.next_line().unwrap(), None);
        }
    }

    #[test]
    fn byte_order_marks_and_utf16_are_supported() {
        let text = "\u{feff}{\"key\":\"\u{fc}\",\"value\":\"1\"}\r\n\r\n\u{feff}{\"key\":\"b\",\"value\":\"2\"}";
        let utf16_le: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let utf16_be: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for encoded in [text.as_bytes(), &utf16_le, &utf16_be] {
            let lines: Vec<ImportLine> =
                read_all(encoded).into_iter().map(Result::unwrap).collect();
            let key = "\u{fc}".as_bytes().to_vec();
            assert_eq!(lines[0], string_line(1, key, b"1"));
            assert_eq!(lines[1], string_line(3, b"b".to_vec(), b"2"));
        }
    }

    #[test]
    fn all_line_endings_give_same_line_numbers() {
        for (line_ending, is_splittable) in [("\n", true), ("\r\n", true), ("\r", false)] {
            let text = ["{\"key\":\"a\",\"value\":\"1\"}", "", "wrong", ""].join(line_ending);
            let mut reader = LineReader::new(io::BufReader::with_capacity(7, text.as_bytes()));
            assert_eq!(reader.next_line().unwrap().unwrap().unwrap().number, 1);
            assert_eq!(
                reader.next_line().unwrap().unwrap().unwrap_err().number,
                3,
                "{line_ending:?}"
            );
            assert_eq!(reader.next_line().unwrap(), None);
            assert_eq!(reader.is_splittable(), is_splittable, "{line_ending:?}");
        }
    }

    #[test]
    fn invalid_utf8_is_reported() {
        let lines =
            read_all(b"{\"key\":\"a\",\"value\":\"\xfc\"}\n{\"key\":\"b\",\"value\":\"2\"}");
        assert!(lines[0].as_ref().unwrap_err().reason.starts_with("not UTF-8"));
        assert_eq!(lines[1].as_ref().unwrap().record.key, b"b");
    }

    #[test]
    fn overlong_line_is_rejected_and_reading_continues() {
        let mut text = vec![b'x'; MAX_LINE_BYTES + 1000];
        text.extend_from_slice(b"\n{\"key\":\"b\",\"value\":\"2\"}\n");
        let mut reader = LineReader::new(io::BufReader::new(text.as_slice()));
        let error = reader.next_line().unwrap().unwrap().unwrap_err();
        assert!(error.reason.contains("more than"), "{}", error.reason);
        assert_eq!(reader.next_line().unwrap().unwrap().unwrap().number, 2);
    }
}
