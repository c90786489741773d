//! Reads the input of an import: one JSON object per line.

use std::io::{self, BufRead};

use raft_state::kv::MAX_COMMAND_BYTES;
use serde::de::{Deserialize, Deserializer, Error as _};

use super::collection::{self, Sequence};
use super::foreign;
use super::source::{Life, Record, Value};
use crate::input;
use crate::output::OwnedBlob;
use crate::text::{BYTE_ORDER_MARK, Text};

/// The longest line that is accepted: a key and a value of the greatest length, with each of their
/// bytes written as `\u00ff`.
pub(super) const MAX_LINE_BYTES: usize = 6 * MAX_COMMAND_BYTES + (64 << 10);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Line {
    /// Counted from 1.
    pub(crate) number: u64,
    /// The number of the first line of its key; an earlier one if this line continues a collection. An
    /// import can be resumed only at such a line.
    pub(crate) key_start: u64,
    pub(crate) record: Record,
    /// The lease of etcd that the key had. The life of the record applies if that has ended.
    pub(crate) lease: Option<i64>,
}

/// A line that can't be imported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct WrongLine {
    /// Counted from 1.
    pub(crate) number: u64,
    pub(crate) reason: String,
}

/// Reads lines one by one, and skips empty ones.
pub(crate) struct Lines<R> {
    from: Text<R>,
    buffer: Vec<u8>,
    /// The number of the line that was read last.
    pub(super) number: u64,
    /// Whether the last line ended with a carriage return. A line feed may follow.
    after_return: bool,
    /// Whether a carriage return alone has ended a line, as on old Macs.
    has_returns: bool,
    /// Whether everything was read.
    pub(super) ended: bool,
    sequence: Sequence,
    /// A line that was read and not returned yet, because an error about the collection before it came
    /// first.
    held: Option<Result<Line, WrongLine>>,
}

/// The fields of a line with a string.
#[derive(serde::Deserialize)]
struct Object {
    #[serde(deserialize_with = "key")]
    key: OwnedBlob,
    #[serde(deserialize_with = "value")]
    value: OwnedBlob,
    expires_at_ms: Option<i64>,
    etcd_lease: Option<String>,
}

pub(super) fn key<'de, D: Deserializer<'de>>(deserializer: D) -> Result<OwnedBlob, D::Error> {
    named("key", deserializer)
}

fn value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<OwnedBlob, D::Error> {
    named("value", deserializer)
}

/// Reads a field. An error names the field.
fn named<'de, D: Deserializer<'de>>(field: &str, deserializer: D) -> Result<OwnedBlob, D::Error> {
    OwnedBlob::deserialize(deserializer)
        .map_err(|error| D::Error::custom(format!("{field:?} {error}")))
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(from: R) -> Lines<R> {
        Lines {
            from: Text::new(from),
            buffer: Vec::new(),
            number: 0,
            after_return: false,
            has_returns: false,
            ended: false,
            sequence: Sequence::default(),
            held: None,
        }
    }

    /// How many bytes were read.
    pub(crate) fn bytes(&self) -> u64 {
        self.from.bytes_read()
    }

    /// Whether other tools split the input into the same lines.
    pub(crate) fn can_be_cut(&self) -> bool {
        !self.from.is_utf16() && !self.has_returns
    }

    /// The next line, or `None` at the end. After a wrong line, the next one can still be read.
    pub(crate) fn next(&mut self) -> io::Result<Option<Result<Line, WrongLine>>> {
        if self.held.is_some() {
            return Ok(self.held.take());
        }
        let parsed = self.read()?;
        let key = match &parsed {
            Some(Ok(line)) => Some(&line.record.key[..]),
            Some(Err(_)) | None => None,
        };
        let incomplete_collection = self.sequence.end_unless_key_is(key);
        let checked = match parsed {
            Some(Ok(line)) => Some(self.sequence.add(line)),
            wrong_or_end => wrong_or_end,
        };
        let Some(incomplete_collection) = incomplete_collection else { return Ok(checked) };
        self.held = checked;
        Ok(Some(Err(incomplete_collection)))
    }

    /// The line at which to resume an import that has written all lines returned so far.
    pub(crate) fn first_unread(&self) -> u64 {
        match self.sequence.open_since() {
            Some(first_line) => first_line,
            None if self.held.is_some() => self.number,
            None => self.number + 1,
        }
    }

    fn read(&mut self) -> io::Result<Option<Result<Line, WrongLine>>> {
        loop {
            let after_return = std::mem::take(&mut self.after_return);
            self.buffer.clear();
            if !self.ended {
                self.fill_buffer()?;
            }
            if self.buffer.is_empty() {
                self.ended = true;
                return Ok(None);
            }
            // This is only the second half of "\r\n".
            if after_return && self.buffer == b"\n" {
                continue;
            }
            self.has_returns |= after_return;
            self.number += 1;
            if self.number == 1
                && let Some(reason) = foreign::binary_file(&self.buffer)
            {
                // What follows aren't lines, even where a tarball has some.
                self.ended = true;
                return Ok(Some(Err(WrongLine { number: 1, reason })));
            }
            // Joined files have a byte order mark in the middle, too.
            let text = self.buffer.strip_prefix(BYTE_ORDER_MARK.as_bytes());
            let text = text.unwrap_or(&self.buffer).trim_ascii();
            if self.buffer.len() > MAX_LINE_BYTES {
                let reason = format!("the line has more than {MAX_LINE_BYTES} bytes");
                return Ok(Some(Err(WrongLine { number: self.number, reason })));
            }
            if !text.is_empty() {
                return Ok(Some(parse(text, self.number)));
            }
        }
    }

    /// Reads the next line into the buffer, with its end. Of a line that is too long, only the beginning
    /// is kept. At the end of the input, the buffer stays empty.
    fn fill_buffer(&mut self) -> io::Result<()> {
        loop {
            let available = match self.from.fill_buf() {
                Ok(available) => available,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if available.is_empty() {
                return Ok(());
            }
            let end = available.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let taken = end.map_or(available.len(), |end| end + 1);
            self.after_return = end.is_some_and(|end| available[end] == b'\r');
            if self.buffer.len() <= MAX_LINE_BYTES {
                self.buffer.extend_from_slice(&available[..taken]);
            }
            self.from.consume(taken);
            if end.is_some() {
                return Ok(());
            }
        }
    }
}

fn parse(text: &[u8], number: u64) -> Result<Line, WrongLine> {
    let wrong = |reason| WrongLine { number, reason };
    // serde would also take an array for the fields of an object.
    if !text.starts_with(b"{") {
        let what = match text.starts_with(b"[") {
            true => {
                "a JSON array, but import takes one object per line: convert it with `jq -c '.[]'`"
            }
            false => "expected an object such as {\"key\":\"user:1\",\"value\":\"ann\"}",
        };
        return Err(wrong(not_text(text).unwrap_or(what).to_owned()));
    }
    if let Some(advice) = foreign::other_store(text) {
        return Err(wrong(advice.to_owned()));
    }
    let unreadable = |error| wrong(explain(text, &error));
    let mut lease = None;
    let record = match serde_json::from_slice(text) {
        Ok(Object { key, value, expires_at_ms, etcd_lease }) => {
            lease = etcd_lease.as_deref().map(lease_id).transpose().map_err(wrong)?;
            let life = Life::from_deadline(expires_at_ms);
            Record { key: key.0, value: Value::String(value.0), life }
        }
        Err(_) if collection::is_collection(text) => collection::parse(text).map_err(unreadable)?,
        Err(error) => return Err(unreadable(error)),
    };
    input::check_key(&record.key).map_err(wrong)?;
    Ok(Line { number, key_start: number, record, lease })
}

fn lease_id(hexadecimal: &str) -> Result<i64, String> {
    let id = u64::from_str_radix(hexadecimal, 16).map(u64::cast_signed);
    id.map_err(|_| "\"etcd_lease\" must have up to 16 hexadecimal digits".to_owned())
}

/// What a line is, if it isn't text in UTF-8.
fn not_text(text: &[u8]) -> Option<&'static str> {
    let has_zero = text.contains(&0);
    if has_zero && foreign::is_utf16(text) {
        Some("UTF-16 without a byte order mark: save the file as UTF-8")
    } else if has_zero {
        Some("binary data, but import takes one JSON object per line")
    } else if std::str::from_utf8(text).is_err() {
        Some("not UTF-8: save the file as that, or write bytes as {\"b64\":\"...\"}")
    } else {
        None
    }
}

/// Why an object can't be read: what the line is instead, or the JSON library's message without its
/// line number, which is always 1.
fn explain(text: &[u8], error: &serde_json::Error) -> String {
    if let Some(what) = not_text(text) {
        return what.to_owned();
    }
    if error.is_eof() {
        return "the object spans several lines: `jq -c .` writes one per line".to_owned();
    }
    let text = error.to_string();
    match text.rsplit_once(" at line 1 column ") {
        Some((what, column)) => format!("{what} (column {column})"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(value: &[u8]) -> Value {
        Value::String(value.to_vec())
    }

    fn line(number: u64, key: Vec<u8>, value: &[u8]) -> Line {
        let record = Record { key, value: string(value), life: Life::Permanent };
        Line { number, key_start: number, record, lease: None }
    }

    fn all(text: &[u8]) -> Vec<Result<Line, WrongLine>> {
        // A small buffer, so that lines don't end where reads do.
        let mut lines = Lines::new(io::BufReader::with_capacity(7, text));
        let mut found = Vec::new();
        while let Some(line) = lines.next().unwrap() {
            found.push(line);
        }
        assert_eq!(lines.bytes(), text.len() as u64);
        found
    }

    #[test]
    fn lines_are_numbered_and_other_fields_are_ignored() {
        let text = b"{\"key\":\"a\",\"value\":\"1\"}\n\n  \r\n\
                     {\"key\":{\"b64\":\"/w==\"},\"value\":\"\",\"version\":3,\"mod_index\":9}";
        let lines: Vec<Line> = all(text).into_iter().map(Result::unwrap).collect();
        assert_eq!(lines[0], line(1, b"a".to_vec(), b"1"));
        assert_eq!(lines[1], line(4, vec![255], b""));
    }

    #[test]
    fn a_wrong_line_says_what_is_wrong_and_the_next_one_is_read() {
        for (wrong, reason) in [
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
            ("nonsense", "expected an object"),
            ("{", "spans several lines"),
            ("{\"key\":\"a\",\"value\":\"1\"} {}", "trailing"),
            ("{\"key\":\"a\",}", "column"),
        ] {
            let text = format!("{wrong}\n{{\"key\":\"b\",\"value\":\"2\"}}\n");
            let lines = all(text.as_bytes());
            let error = lines[0].as_ref().unwrap_err();
            assert_eq!(error.number, 1);
            assert!(error.reason.contains(reason), "{wrong}: {}", error.reason);
            assert!(!error.reason.contains("line 1"), "{}", error.reason);
            assert_eq!(lines[1].as_ref().unwrap().record.key, b"b");
        }
    }

    #[test]
    fn base64_of_other_stores_is_never_taken_for_text() {
        for (line, reason) in [
            (r#"{"key":"app/db","flags":0,"value":"cG9zdGdyZXM6Ly94"}"#, "of Consul,"),
            (r#"{"Key":"a","Flags":0,"Value":null}"#, "Consul's HTTP API"),
            (
                r#"{"key":"YQ==","create_revision":2,"mod_revision":2,"value":"Yg=="}"#,
                "key of etcd",
            ),
            (r#"{"key":"YQ==","mod_revision":"2"}"#, "key of etcd"),
            (r#"{"key":"YQ==","modRevision":"2","value":"decoded!"}"#, "key of etcd"),
            (r#"{"key":"decoded!","create_revision":2,"value":"Yg=="}"#, "key of etcd"),
            (r#"{"header":{},"kvs":[{"key":"YQ=="}],"count":1}"#, "answer of etcd"),
        ] {
            let found = all(line.as_bytes()).remove(0).unwrap_err().reason;
            assert!(found.contains(reason), "{line}: {found}");
        }
        for (line, value) in [
            (r#"{"key":"a","flags":0,"value":""}"#, ""),
            (r#"{"key":"a","flags":0,"value":"plain text"}"#, "plain text"),
            (r#"{"key":"a","flags":0,"value":{"b64":"dHJ1ZQ=="}}"#, "true"),
            (r#"{"key":{"b64":"YQ=="},"mod_revision":2,"value":{"b64":"Yg=="}}"#, "b"),
            (r#"{"key":"a","value":"Yg==","version":1,"mod_index":2}"#, "Yg=="),
        ] {
            let found = all(line.as_bytes()).remove(0).unwrap().record;
            assert_eq!(
                (&found.key[..], found.value),
                (&b"a"[..], string(value.as_bytes())),
                "{line}"
            );
        }
    }

    #[test]
    fn a_binary_file_is_named_and_not_read_further() {
        let bolt = b"\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\xed\xda\x0c\xed\x02\0\0\0";
        let tar = [&b"keys.jsonl"[..], &[0; 247], b"ustar\0"].concat();
        for (start, name) in [
            (&bolt[..], "database of etcd"),
            (b"\x1f\x8b\x08\0\0\0", "gzip"),
            (b"RAFTSNAP\x01\0", "a snapshot"),
            (&tar, "tarball"),
        ] {
            let file = [start, b"\n{\"key\":\"a\",\"value\":\"1\"}\n"].concat();
            let mut lines = Lines::new(io::BufReader::with_capacity(7, &file[..]));
            let reason = lines.next().unwrap().unwrap().unwrap_err().reason;
            assert!(reason.contains(name), "{reason}");
            assert_eq!(lines.next().unwrap(), None);
        }
    }

    #[test]
    fn files_that_windows_saved_have_the_same_lines() {
        let text = "\u{feff}{\"key\":\"\u{fc}\",\"value\":\"1\"}\r\n\r\n\u{feff}{\"key\":\"b\",\"value\":\"2\"}";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for saved in [text.as_bytes(), &little, &big] {
            let lines: Vec<Line> = all(saved).into_iter().map(Result::unwrap).collect();
            let key = "\u{fc}".as_bytes().to_vec();
            assert_eq!(lines[0], line(1, key, b"1"));
            assert_eq!(lines[1], line(3, b"b".to_vec(), b"2"));
        }
    }

    #[test]
    fn lines_end_as_on_any_system_and_have_the_same_numbers() {
        for (end, can_be_cut) in [("\n", true), ("\r\n", true), ("\r", false)] {
            let text = ["{\"key\":\"a\",\"value\":\"1\"}", "", "wrong", ""].join(end);
            let mut lines = Lines::new(io::BufReader::with_capacity(7, text.as_bytes()));
            assert_eq!(lines.next().unwrap().unwrap().unwrap().number, 1);
            assert_eq!(lines.next().unwrap().unwrap().unwrap_err().number, 3, "{end:?}");
            assert_eq!(lines.next().unwrap(), None);
            assert_eq!(lines.can_be_cut(), can_be_cut, "{end:?}");
        }
    }

    #[test]
    fn letters_of_another_encoding_are_named() {
        let lines = all(b"{\"key\":\"a\",\"value\":\"\xfc\"}\n{\"key\":\"b\",\"value\":\"2\"}");
        assert!(lines[0].as_ref().unwrap_err().reason.starts_with("not UTF-8"));
        assert_eq!(lines[1].as_ref().unwrap().record.key, b"b");
    }

    #[test]
    fn a_line_without_end_takes_no_memory_without_end() {
        let mut text = vec![b'x'; MAX_LINE_BYTES + 1000];
        text.extend_from_slice(b"\n{\"key\":\"b\",\"value\":\"2\"}\n");
        let mut lines = Lines::new(io::BufReader::new(text.as_slice()));
        let error = lines.next().unwrap().unwrap().unwrap_err();
        assert!(error.reason.contains("more than"), "{}", error.reason);
        assert_eq!(lines.next().unwrap().unwrap().unwrap().number, 2);
    }
}
