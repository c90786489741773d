//! The library `cjson`. Texts are bytes, as everywhere in Redis, so that a value which isn't UTF-8
//! can be encoded and comes back as it was.

mod settings;

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaString, Result, Table, Value};

pub(super) use self::settings::Settings;
use self::settings::Switch;
use super::limits::{Limit, MAX_JSON_NESTING, MAX_TEXT_BYTES};
use super::memory::without_limit_if_safe;

/// The field of a metatable that makes an empty table an array.
const ARRAY_MARK: &str = "__is_cjson_array";

const BACKSPACE: u8 = 0x08;
const FORM_FEED: u8 = 0x0c;
const DELETE: u8 = 0x7f;

/// What all instances of the library share. `cjson.new` makes further ones, each with its own settings.
struct Shared {
    /// Lua's `string.format`.
    format: Function,
    /// Lua's `getmetatable`. `Table::metatable` of `mlua` would panic if Lua's memory is full.
    metatable: Function,
}

pub(super) fn library(lua: &Lua, settings: &Rc<Cell<Settings>>) -> Result<Table> {
    let format = lua.globals().get::<Table>("string")?.get("format")?;
    let metatable = lua.globals().get("getmetatable")?;
    new_instance(lua, &Rc::new(Shared { format, metatable }), settings)
}

/// An instance of the library with these settings.
fn new_instance(lua: &Lua, shared: &Rc<Shared>, settings: &Rc<Cell<Settings>>) -> Result<Table> {
    let library = lua.create_table()?;
    // Each closure outlives this function, so it gets its own clones of the `Rc`s.
    let own_shared = Rc::clone(shared);
    let own_settings = Rc::clone(settings);
    let encode = move |lua: &Lua, value| {
        let mut writer =
            Writer { lua, shared: &own_shared, settings: own_settings.get(), text: Vec::new() };
        writer.value(&value, 0)?;
        lua.create_string(&writer.text)
    };
    library.set("encode", lua.create_function(encode)?)?;
    let own_settings = Rc::clone(settings);
    let decode = move |lua: &Lua, text: LuaString| {
        let text = text.as_bytes();
        let settings = own_settings.get();
        let array_mark = match settings.marks_arrays {
            Switch::On => Some(lua.create_table_from([(ARRAY_MARK, true)])?),
            _ => None,
        };
        let mut reader = Reader { lua, settings, array_mark, text: &text, at: 0 };
        let value = without_limit_if_safe(lua, text.len(), || reader.value(0))?;
        match reader.peek() {
            None => Ok(value),
            Some(_) => Err(reader.expected("the end")),
        }
    };
    library.set("decode", lua.create_function(decode)?)?;
    let own_shared = Rc::clone(shared);
    let new = lua.create_function(move |lua, ()| new_instance(lua, &own_shared, &Rc::default()))?;
    library.set("new", new)?;
    settings::add_to(&library, lua, settings)?;
    library.set("null", Value::NULL)?;
    library.set("_NAME", "cjson")?;
    library.set("_VERSION", "2.1.0")?;
    Ok(library)
}

/// One run of `cjson.encode`. In its methods, `nesting` counts the tables that are open.
struct Writer<'a> {
    lua: &'a Lua,
    shared: &'a Shared,
    settings: Settings,
    /// The JSON so far.
    text: Vec<u8>,
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, nesting: usize) -> Result<()> {
        self.check_room(0)?;
        match value {
            value if value.is_nil() || value.is_null() => self.text.extend_from_slice(b"null"),
            Value::Boolean(true) => self.text.extend_from_slice(b"true"),
            Value::Boolean(false) => self.text.extend_from_slice(b"false"),
            Value::Integer(_) | Value::Number(_) => self.number(value)?,
            Value::String(string) => self.string(&string.as_bytes())?,
            Value::Table(table) => self.table(table, nesting + 1)?,
            other => return Err(unsuitable(other, "type not supported")),
        }
        Ok(())
    }

    /// Fails if so many more bytes would make the JSON too long. With 0 it checks what is already written.
    fn check_room(&self, bytes: usize) -> Result<()> {
        if self.text.len() + bytes > MAX_TEXT_BYTES { Err(Limit::Text.into()) } else { Ok(()) }
    }

    fn table(&mut self, table: &Table, nesting: usize) -> Result<()> {
        if nesting > self.settings.encode_depth {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({nesting})")));
        }
        if nesting > MAX_JSON_NESTING {
            return Err(Limit::Nesting.into());
        }
        match self.array_length(table)? {
            // An empty table is an object, unless it was decoded from an array.
            Some(length) if length > 0 || self.has_array_mark(table)? => {
                self.array(table, length, nesting)
            }
            _ => self.object(table, nesting),
        }
    }

    fn has_array_mark(&self, table: &Table) -> Result<bool> {
        match self.shared.metatable.call(table)? {
            Value::Table(metatable) => metatable.raw_get(ARRAY_MARK),
            _ => Ok(false),
        }
    }

    /// The highest index of a table that is to be written as an array; `None` for an object. An array has only
    /// positive integers as keys. It may have holes, which become `null`, as far as the settings allow.
    fn array_length(&self, table: &Table) -> Result<Option<usize>> {
        let mut last = 0;
        let mut count = 0;
        for pair in table.pairs::<Value, Value>() {
            match pair?.0 {
                Value::Integer(at @ 1..) => last = last.max(at as usize),
                _ => return Ok(None),
            }
            count += 1;
        }
        let Settings { converts_sparse, sparse_ratio, sparse_safe, .. } = self.settings;
        let has_few_holes = last <= sparse_safe.max(sparse_ratio.saturating_mul(count));
        if sparse_ratio == 0 || has_few_holes {
            return Ok(Some(last));
        }
        match converts_sparse {
            Switch::On => Ok(None),
            _ => Err(Error::runtime("Cannot serialise table: excessively sparse array")),
        }
    }

    fn number(&mut self, value: &Value) -> Result<()> {
        if let Some(number) = value.as_f64().filter(|number| !number.is_finite()) {
            self.text.extend_from_slice(match self.settings.encodes_invalid {
                Switch::Off => return Err(unsuitable(value, "must not be NaN or Inf")),
                Switch::Null => b"null",
                Switch::On if number.is_nan() => b"nan",
                Switch::On if number > 0.0 => b"inf",
                Switch::On => b"-inf",
            });
            return Ok(());
        }
        let digits = match self.settings.precision {
            // Lua's own conversion has this precision, and saves the call of `string.format`.
            settings::MAX_PRECISION => self.lua.coerce_string(value.clone())?,
            precision => self.shared.format.call((format!("%.{precision}g"), value))?,
        };
        if let Some(digits) = digits {
            self.text.extend_from_slice(&digits.as_bytes());
        }
        Ok(())
    }

    fn string(&mut self, string: &[u8]) -> Result<()> {
        self.check_room(string.len())?;
        self.text.push(b'"');
        for &byte in string {
            match byte {
                b'"' | b'\\' | b'/' => self.text.extend_from_slice(&[b'\\', byte]),
                b'\n' => self.text.extend_from_slice(b"\\n"),
                b'\r' => self.text.extend_from_slice(b"\\r"),
                b'\t' => self.text.extend_from_slice(b"\\t"),
                BACKSPACE => self.text.extend_from_slice(b"\\b"),
                FORM_FEED => self.text.extend_from_slice(b"\\f"),
                // The other control characters.
                0..b' ' | DELETE => {
                    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
                    self.text.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
                }
                _ => self.text.push(byte),
            }
        }
        self.text.push(b'"');
        Ok(())
    }

    fn array(&mut self, table: &Table, length: usize, nesting: usize) -> Result<()> {
        self.text.push(b'[');
        for at in 1..=length {
            if at > 1 {
                self.text.push(b',');
            }
            self.value(&table.raw_get(at)?, nesting)?;
        }
        self.text.push(b']');
        Ok(())
    }

    fn object(&mut self, table: &Table, nesting: usize) -> Result<()> {
        self.text.push(b'{');
        for (at, pair) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = pair?;
            if at > 0 {
                self.text.push(b',');
            }
            match &name {
                Value::String(name) => self.string(&name.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.text.push(b'"');
                    self.number(&name)?;
                    self.text.push(b'"');
                }
                other => {
                    return Err(unsuitable(other, "table key must be a number or string"));
                }
            }
            self.text.push(b':');
            self.value(&value, nesting)?;
        }
        self.text.push(b'}');
        Ok(())
    }
}

fn unsuitable(value: &Value, reason: &str) -> Error {
    Error::runtime(format_args!("Cannot serialise {}: {reason}", value.type_name()))
}

/// One run of `cjson.decode`. In its methods, `nesting` counts the arrays and objects that are open.
struct Reader<'a> {
    lua: &'a Lua,
    settings: Settings,
    /// The metatable of arrays, if they get one.
    array_mark: Option<Table>,
    text: &'a [u8],
    /// The position in `text` of the first unread byte.
    at: usize,
}

impl Reader<'_> {
    /// Skips white space, and returns the next character without consuming it.
    fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.at) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    /// Reads the next character that isn't a space, if it is this one.
    fn takes(&mut self, character: u8) -> bool {
        let is_next = self.peek() == Some(character);
        self.at += usize::from(is_next);
        is_next
    }

    fn expected(&self, what: &str) -> Error {
        let found = if self.at < self.text.len() { "invalid token" } else { "T_END" };
        let place = self.at + 1;
        Error::runtime(format_args!("Expected {what} but found {found} at character {place}"))
    }

    fn value(&mut self, nesting: usize) -> Result<Value> {
        match self.peek() {
            Some(b'{') => self.object(nesting + 1),
            Some(b'[') => self.array(nesting + 1),
            Some(b'"') => self.string().map(Value::String),
            _ => self.word(),
        }
    }

    /// Reads the first character of an array or an object, and makes its table.
    fn open(&mut self, nesting: usize) -> Result<Table> {
        self.at += 1;
        if nesting > self.settings.decode_depth {
            let text = "Found too many nested data structures";
            return Err(Error::runtime(format!("{text} ({nesting}) at character {}", self.at)));
        }
        if nesting > MAX_JSON_NESTING {
            return Err(Limit::Nesting.into());
        }
        self.lua.create_table()
    }

    /// Reads a constant or a number.
    fn word(&mut self) -> Result<Value> {
        let rest = &self.text[self.at..];
        let words = [
            (&b"true"[..], Value::Boolean(true)),
            (b"false", Value::Boolean(false)),
            (b"null", Value::NULL),
        ];
        if let Some((word, value)) = words.into_iter().find(|(word, _)| rest.starts_with(word)) {
            self.at += word.len();
            return Ok(value);
        }
        match rest.strip_prefix(b"-").unwrap_or(rest) {
            // A leading zero, a hexadecimal number, a plus sign, `inf` or `nan`.
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] | [b'+' | b'i' | b'I' | b'n' | b'N', ..] => {
                self.invalid_number()
            }
            _ if matches!(rest, [b'-' | b'0'..=b'9', ..]) => self.number(),
            _ => Err(self.expected("value")),
        }
    }

    /// Reads a number that C knows and JSON doesn't, such as `NaN`, `0x1f` or `+1`.
    fn invalid_number(&mut self) -> Result<Value> {
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let rest = &self.text[self.at..];
        let word = &rest[..rest.iter().take_while(|byte| is_part(byte)).count()];
        let number = match self.settings.decodes_invalid {
            Switch::On => self.lua.coerce_number(Value::String(self.lua.create_string(word)?))?,
            _ => None,
        };
        let number = number.ok_or_else(|| match word {
            [b'-' | b'0', ..] => {
                let text = "Expected value but found invalid number at character";
                Error::runtime(format_args!("{text} {}", self.at + 1))
            }
            _ => self.expected("value"),
        })?;
        self.at += word.len();
        Ok(Value::Number(number))
    }

    fn number(&mut self) -> Result<Value> {
        let is_part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        let rest = &self.text[self.at..];
        let digits = &rest[..rest.iter().take_while(|byte| is_part(byte)).count()];
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        let number = number.ok_or_else(|| self.expected("value"))?;
        self.at += digits.len();
        Ok(Value::Number(number))
    }

    fn array(&mut self, nesting: usize) -> Result<Value> {
        let table = self.open(nesting)?;
        if let Some(mark) = &self.array_mark {
            table.set_metatable(Some(mark.clone()))?;
        }
        let mut length = 0_usize;
        while !self.takes(b']') {
            if length > 0 && !self.takes(b',') {
                return Err(self.expected("comma or array end"));
            }
            length += 1;
            table.raw_set(length, self.value(nesting)?)?;
        }
        Ok(Value::Table(table))
    }

    fn object(&mut self, nesting: usize) -> Result<Value> {
        let table = self.open(nesting)?;
        let mut is_first = true;
        while !self.takes(b'}') {
            if !is_first && !self.takes(b',') {
                return Err(self.expected("comma or object end"));
            }
            is_first = false;
            if self.peek() != Some(b'"') {
                return Err(self.expected("object key string"));
            }
            let name = self.string()?;
            if !self.takes(b':') {
                return Err(self.expected("colon"));
            }
            table.raw_set(name, self.value(nesting)?)?;
        }
        Ok(Value::Table(table))
    }

    fn string(&mut self) -> Result<LuaString> {
        // The opening quotation mark.
        self.at += 1;
        let mut string = Vec::new();
        loop {
            let rest = &self.text[self.at..];
            let length = rest.iter().position(|byte| matches!(byte, b'"' | b'\\'));
            let length =
                length.ok_or_else(|| Error::runtime("Expected value but found unclosed string"))?;
            string.extend_from_slice(&rest[..length]);
            self.at += length + 1;
            if rest[length] == b'"' {
                return self.lua.create_string(&string);
            }
            self.escaped(&mut string)?;
        }
    }

    /// Reads what follows a backslash.
    fn escaped(&mut self, string: &mut Vec<u8>) -> Result<()> {
        let byte = match self.text.get(self.at) {
            Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'b') => BACKSPACE,
            Some(b'f') => FORM_FEED,
            Some(b'u') => {
                let character =
                    self.unicode_escape().ok_or_else(|| self.expected("unicode escape code"))?;
                string.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            _ => return Err(self.expected("escape code")),
        };
        string.push(byte);
        self.at += 1;
        Ok(())
    }

    /// Reads `uXXXX`, or `uXXXX\uXXXX` for a character beyond U+FFFF, which takes two code units of UTF-16.
    fn unicode_escape(&mut self) -> Option<char> {
        const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;
        let (first, mut rest) = code_unit(&self.text[self.at..])?;
        let mut second = None;
        if HIGH_SURROGATES.contains(&first) {
            let (unit, after) = code_unit(rest.strip_prefix(b"\\")?)?;
            second = Some(unit);
            rest = after;
        }
        let character = char::decode_utf16([first].into_iter().chain(second)).next()?.ok()?;
        self.at = self.text.len() - rest.len();
        Some(character)
    }
}

/// The number in the `uXXXX` with which a text begins, and the rest of the text.
fn code_unit(text: &[u8]) -> Option<(u16, &[u8])> {
    let (digits, rest) = text.strip_prefix(b"u")?.split_first_chunk::<4>()?;
    // `from_str_radix` would also accept a sign.
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    let unit = u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    Some((unit, rest))
}
