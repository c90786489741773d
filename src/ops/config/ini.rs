//! A parser for the INI dialect of Python's `configparser`. It records the position of each
//! section, key and value.
//!
//! A file is parsed as by `ConfigParser().read(path, encoding="utf-8-sig")`: whole-line comments
//! start with `#` or `;`, `=` or `:` separates key and value, keys are case-insensitive, section
//! names are case-sensitive, and `%%` is a percent sign. Three `configparser` features are errors
//! here, since they would change values silently: `[DEFAULT]`, multi-line values and `%(name)s`
//! interpolation.
//!
//! The parser records each error and continues with the rest of the file.

use std::collections::HashMap;

use super::diagnostics::sanitize;

/// A 1-based position in the file. The column counts characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Position {
    pub(super) line: u32,
    pub(super) column: u32,
}

/// A `key = value` line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct IniEntry {
    /// The key as it is written.
    pub(super) key: String,
    pub(super) key_position: Position,
    /// The trimmed value, with `%%` unescaped to `%`. `None` if it has a syntax error.
    pub(super) value: Option<String>,
    pub(super) value_position: Position,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Section {
    pub(super) name: String,
    pub(super) position: Position,
    pub(super) entries: Vec<IniEntry>,
    pub(super) state: SectionState,
}

/// Whether the entries of a section are used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SectionState {
    /// The first section with this name.
    Valid,
    /// An earlier section has the same name. The keys are checked but not used.
    Duplicate,
    /// The header is invalid, so the keys are ignored.
    Invalid,
}

/// A syntax error in the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SyntaxError {
    pub(super) position: Position,
    pub(super) message: String,
}

/// A parsed INI file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Document {
    pub(super) sections: Vec<Section>,
    pub(super) errors: Vec<SyntaxError>,
    /// The lines of the file, for messages; bytes that aren't UTF-8 are replaced.
    pub(super) lines: Vec<String>,
}

/// Strips the UTF-8 byte order mark that some Windows editors write.
pub fn strip_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

/// Parses a whole file. It never fails: syntax errors are recorded in the document.
pub(super) fn parse(bytes: &[u8]) -> Document {
    let mut parser = Parser::default();
    for (line_number, line) in (1..).zip(split_lines(strip_bom(bytes))) {
        parser.document.lines.push(String::from_utf8_lossy(line).into_owned());
        match std::str::from_utf8(line) {
            Ok(text) => parser.parse_line(line_number, text),
            Err(error) => parser.report_invalid_utf8(line_number, line, error.valid_up_to()),
        }
    }
    parser.document
}

/// Converts a key to lower case, the form in which keys are compared.
pub(super) fn normalize_key(key: &str) -> String {
    key.to_lowercase()
}

#[derive(Default)]
struct Parser {
    document: Document,
    /// The line of each section's first header, by name.
    header_lines: HashMap<String, u32>,
    /// The line of each key in the current section, by normalized name.
    key_lines: HashMap<String, u32>,
    /// The indentation of the last header or key. After a key, a line that is indented further
    /// continues its value.
    indent: usize,
    /// Whether a key has been parsed since the last header, so that a line could continue its
    /// value.
    in_value: bool,
    has_reported_missing_section: bool,
}

impl Parser {
    fn parse_line(&mut self, line_number: u32, line: &str) {
        let text = line.trim_matches(is_space);
        if text.is_empty() || text.starts_with(['#', ';']) {
            return;
        }
        let indent = line.chars().take_while(|character| is_space(*character)).count();
        let column = column_after(indent);
        if let Some(offset) = text.chars().position(|c| c.is_control() && c != '\t') {
            let control_char = text.chars().nth(offset).unwrap_or_default();
            let message = format!(
                "control character U+{:04X}; a value is plain text",
                u32::from(control_char)
            );
            self.report_error(line_number, column_after(indent + offset), message);
            return;
        }
        if self.in_value && indent > self.indent {
            let message = "an indented line continues the value above it, which isn't supported; \
                           remove the indentation";
            self.report_error(line_number, column, message.to_owned());
            // The indentation is probably accidental, so the line is still checked.
            if text.starts_with('[') {
                self.parse_header(line_number, indent, text);
            } else if text.contains(['=', ':']) {
                self.parse_entry(line_number, indent, text);
            }
            return;
        }
        self.indent = indent;
        if text.starts_with('[') {
            self.parse_header(line_number, indent, text);
        } else {
            self.parse_entry(line_number, indent, text);
        }
    }

    fn parse_header(&mut self, line_number: u32, indent: usize, text: &str) {
        let column = column_after(indent);
        self.in_value = false;
        self.key_lines.clear();
        let Some((name, rest)) = text[1..].rsplit_once(']') else {
            self.report_error(
                line_number,
                column,
                "the section header has no closing \"]\"".to_owned(),
            );
            self.start_section("", line_number, column, SectionState::Invalid);
            return;
        };
        let rest = rest.trim_matches(is_space);
        if !rest.is_empty() && !rest.starts_with(['#', ';']) {
            let message = format!("\"{}\" follows the section header", sanitize(rest));
            self.report_error(line_number, column, message);
        }
        let first_line = self.header_lines.get(name).copied();
        let (state, message) = match (name, first_line) {
            ("", _) => (SectionState::Invalid, "a section needs a name".to_owned()),
            ("DEFAULT", _) => {
                let message = "[DEFAULT] isn't supported: write each key in its own section";
                (SectionState::Invalid, message.to_owned())
            }
            (_, Some(first_line)) => {
                let name = sanitize(name);
                let message =
                    format!("section [{name}] appears twice; the first is on line {first_line}");
                (SectionState::Duplicate, message)
            }
            (_, None) => {
                self.header_lines.insert(name.to_owned(), line_number);
                self.start_section(name, line_number, column, SectionState::Valid);
                return;
            }
        };
        self.report_error(line_number, column, message);
        self.start_section(name, line_number, column, state);
    }

    fn start_section(&mut self, name: &str, line: u32, column: u32, state: SectionState) {
        let position = Position { line, column };
        let name = name.to_owned();
        self.document.sections.push(Section { name, position, entries: Vec::new(), state });
    }

    fn parse_entry(&mut self, line_number: u32, indent: usize, text: &str) {
        let column = column_after(indent);
        if self.document.sections.is_empty() {
            // Report this only once, since it would apply to every line of a file in another
            // format.
            if !self.has_reported_missing_section {
                self.has_reported_missing_section = true;
                let message = "this is before the first section, such as [Cluster]";
                self.report_error(line_number, column, message.to_owned());
            }
            return;
        }
        let Some((key, value)) = text.split_once(['=', ':']) else {
            let message = format!(
                "\"{}\" is neither a section, a key with \"=\" or \":\", nor a comment",
                sanitize(text)
            );
            self.report_error(line_number, column, message);
            return;
        };
        let value_start = text.len() - value.trim_start_matches(is_space).len();
        let value_column = column_after(indent + text[..value_start].chars().count());
        let key = key.trim_end_matches(is_space);
        if key.is_empty() {
            self.report_error(line_number, column, "a key is missing before the value".to_owned());
            return;
        }
        self.in_value = true;
        if let Some(first_line) = self.key_lines.get(&normalize_key(key)).copied() {
            let key = sanitize(key);
            let message = format!("key \"{key}\" appears twice; the first is on line {first_line}");
            self.report_error(line_number, column, message);
            return;
        }
        self.key_lines.insert(normalize_key(key), line_number);
        let value = unescape_percent(value.trim_matches(is_space))
            .map_err(|message| self.report_error(line_number, value_column, message.to_owned()))
            .ok();
        if let Some(section) = self.document.sections.last_mut() {
            section.entries.push(IniEntry {
                key: key.to_owned(),
                key_position: Position { line: line_number, column },
                value,
                value_position: Position { line: line_number, column: value_column },
            });
        }
    }

    fn report_invalid_utf8(&mut self, line_number: u32, line: &[u8], offset: usize) {
        let valid_char_count = String::from_utf8_lossy(&line[..offset]).chars().count();
        let byte = line.get(offset).copied().unwrap_or_default();
        let message = format!("byte 0x{byte:02x} isn't UTF-8; save the file as UTF-8");
        self.report_error(line_number, column_after(valid_char_count), message);
    }

    fn report_error(&mut self, line: u32, column: u32, message: String) {
        self.document.errors.push(SyntaxError { position: Position { line, column }, message });
    }
}

/// Splits at `\n`, `\r\n` and `\r`, as Python's text files do.
fn split_lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let Some(end) = rest.iter().position(|byte| matches!(byte, b'\n' | b'\r')) else {
            return Some(std::mem::take(&mut rest));
        };
        let line = &rest[..end];
        let ending_len = if rest[end..].starts_with(b"\r\n") { 2 } else { 1 };
        rest = &rest[end + ending_len..];
        Some(line)
    })
}

/// Whitespace as defined by Python's `str.strip`: Unicode whitespace plus four separator
/// characters.
fn is_space(character: char) -> bool {
    character.is_whitespace() || ('\u{1c}'..='\u{1f}').contains(&character)
}

fn column_after(char_count: usize) -> u32 {
    u32::try_from(char_count).unwrap_or(u32::MAX).saturating_add(1)
}

/// Replaces `%%` with `%`, and rejects any other use of `%`.
fn unescape_percent(value: &str) -> Result<String, &'static str> {
    let mut unescaped = String::with_capacity(value.len());
    let mut characters = value.chars();
    while let Some(character) = characters.next() {
        unescaped.push(character);
        if character == '%' {
            match characters.next() {
                Some('%') => {}
                Some('(') => return Err("%(...)s isn't supported; write the value out"),
                _ => return Err("a single \"%\"; write \"%%\" for a percent sign"),
            }
        }
    }
    Ok(unescaped)
}
