//! Lua's `cjson` library. Strings are byte strings, as everywhere in Redis, so a value that isn't
//! UTF-8 survives a round trip unchanged.

mod settings;

use std::cell::Cell;
use std::io::Write;
use std::ops::Range;
use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaString, Result, Table, Value};

pub(super) use self::settings::JsonSettings;
use self::settings::Switch;
use super::limits::{LimitError, MAX_JSON_DEPTH, MAX_STRING_BYTES};
use super::memory::without_memory_limit_if_safe;

/// The metatable field that makes an empty table encode as an array.
const ARRAY_MARKER: &str = "__is_cjson_array";

const BACKSPACE: u8 = 0x08;
const FORM_FEED: u8 = 0x0c;
const DELETE: u8 = 0x7f;

/// The Lua functions that all instances of the library share. `cjson.new` creates further
/// instances, each with its own settings.
struct LuaBuiltins {
    /// Lua's `string.format`.
    format: Function,
    /// Lua's `getmetatable`. `mlua`'s `Table::metatable` would panic if Lua is out of memory.
    get_metatable: Function,
}

pub(super) fn create_library(lua: &Lua, settings: &Rc<Cell<JsonSettings>>) -> Result<Table> {
    let format = lua.globals().get::<Table>("string")?.get("format")?;
    let get_metatable = lua.globals().get("getmetatable")?;
    new_instance(lua, &Rc::new(LuaBuiltins { format, get_metatable }), settings)
}

/// Creates an instance of the library with the given settings.
fn new_instance(
    lua: &Lua,
    builtins: &Rc<LuaBuiltins>,
    settings: &Rc<Cell<JsonSettings>>,
) -> Result<Table> {
    let library = lua.create_table()?;
    // Each closure outlives this function, so it gets its own clones of the `Rc`s.
    let captured_builtins = Rc::clone(builtins);
    let captured_settings = Rc::clone(settings);
    let encode = move |lua: &Lua, value| {
        let mut encoder = JsonEncoder {
            lua,
            builtins: &captured_builtins,
            settings: captured_settings.get(),
            out: Vec::new(),
        };
        encoder.encode_value(&value, 0)?;
        lua.create_string(&encoder.out)
    };
    library.set("encode", lua.create_function(encode)?)?;
    let captured_settings = Rc::clone(settings);
    let decode = move |lua: &Lua, text: LuaString| {
        let text = text.as_bytes();
        let settings = captured_settings.get();
        let array_metatable = match settings.mark_arrays {
            Switch::On => Some(lua.create_table_from([(ARRAY_MARKER, true)])?),
            _ => None,
        };
        let mut decoder = JsonDecoder { lua, settings, array_metatable, input: &text, pos: 0 };
        let value = without_memory_limit_if_safe(lua, text.len(), || decoder.parse_value(0))?;
        match decoder.peek() {
            None => Ok(value),
            Some(_) => Err(decoder.syntax_error("the end")),
        }
    };
    library.set("decode", lua.create_function(decode)?)?;
    let captured_builtins = Rc::clone(builtins);
    let new =
        lua.create_function(move |lua, ()| new_instance(lua, &captured_builtins, &Rc::default()))?;
    library.set("new", new)?;
    settings::register_functions(&library, lua, settings)?;
    library.set("null", Value::NULL)?;
    library.set("_NAME", "cjson")?;
    library.set("_VERSION", "2.1.0")?;
    Ok(library)
}

/// The state of one `cjson.encode` call. In its methods, `depth` is the number of open tables.
struct JsonEncoder<'a> {
    lua: &'a Lua,
    builtins: &'a LuaBuiltins,
    settings: JsonSettings,
    /// The JSON written so far.
    out: Vec<u8>,
}

impl JsonEncoder<'_> {
    fn encode_value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.check_size(0)?;
        match value {
            value if value.is_nil() || value.is_null() => self.out.extend_from_slice(b"null"),
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::Integer(_) | Value::Number(_) => self.encode_number(value)?,
            Value::String(string) => self.encode_string(&string.as_bytes())?,
            Value::Table(table) => self.encode_table(table, depth + 1)?,
            other => return Err(serialise_error(other, "type not supported")),
        }
        Ok(())
    }

    /// Fails if the output plus `additional` bytes would be too long.
    fn check_size(&self, additional: usize) -> Result<()> {
        if self.out.len() + additional > MAX_STRING_BYTES {
            Err(LimitError::StringSize.into())
        } else {
            Ok(())
        }
    }

    fn encode_table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if depth > self.settings.encode_max_depth {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if depth > MAX_JSON_DEPTH {
            return Err(LimitError::NestingDepth.into());
        }
        match self.array_length(table)? {
            // An empty table is an object, unless it was decoded from an array.
            Some(length) if length > 0 || self.has_array_marker(table)? => {
                self.encode_array(table, length, depth)
            }
            _ => self.encode_object(table, depth),
        }
    }

    fn has_array_marker(&self, table: &Table) -> Result<bool> {
        match self.builtins.get_metatable.call(table)? {
            Value::Table(metatable) => metatable.raw_get(ARRAY_MARKER),
            _ => Ok(false),
        }
    }

    /// The highest index of a table that is to be written as an array; `None` for an object. An array has only
    /// positive integers as keys. It may have holes, which become `null`, as far as the settings allow.
    fn array_length(&self, table: &Table) -> Result<Option<usize>> {
        let mut max_index = 0;
        let mut value_count = 0;
        for pair in table.pairs::<Value, Value>() {
            match pair?.0 {
                Value::Integer(index @ 1..) => max_index = max_index.max(index as usize),
                _ => return Ok(None),
            }
            value_count += 1;
        }
        let JsonSettings { sparse_convert, sparse_ratio, sparse_safe, .. } = self.settings;
        let has_few_holes = max_index <= sparse_safe.max(sparse_ratio.saturating_mul(value_count));
        if sparse_ratio == 0 || has_few_holes {
            return Ok(Some(max_index));
        }
        match sparse_convert {
            Switch::On => Ok(None),
            _ => Err(Error::runtime("Cannot serialise table: excessively sparse array")),
        }
    }

    fn encode_number(&mut self, value: &Value) -> Result<()> {
        if let Some(number) = value.as_f64().filter(|number| !number.is_finite()) {
            self.out.extend_from_slice(match self.settings.encode_invalid_numbers {
                Switch::Off => return Err(serialise_error(value, "must not be NaN or Inf")),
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
            precision => self.builtins.format.call((format!("%.{precision}g"), value))?,
        };
        if let Some(digits) = digits {
            self.out.extend_from_slice(&digits.as_bytes());
        }
        Ok(())
    }

    fn encode_string(&mut self, string: &[u8]) -> Result<()> {
        self.check_size(string.len())?;
        self.out.push(b'"');
        for &byte in string {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend_from_slice(&[b'\\', byte]),
                b'\n' => self.out.extend_from_slice(b"\\n"),
                b'\r' => self.out.extend_from_slice(b"\\r"),
                b'\t' => self.out.extend_from_slice(b"\\t"),
                BACKSPACE => self.out.extend_from_slice(b"\\b"),
                FORM_FEED => self.out.extend_from_slice(b"\\f"),
                // The other control characters.
                0..b' ' | DELETE => {
                    write!(self.out, "\\u{byte:04x}").expect("writing to a Vec can't fail");
                }
                _ => self.out.push(byte),
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    fn encode_array(&mut self, table: &Table, length: usize, depth: usize) -> Result<()> {
        self.out.push(b'[');
        for index in 1..=length {
            if index > 1 {
                self.out.push(b',');
            }
            self.encode_value(&table.raw_get(index)?, depth)?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn encode_object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.out.push(b'{');
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = pair?;
            if index > 0 {
                self.out.push(b',');
            }
            match &name {
                Value::String(name) => self.encode_string(&name.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.encode_number(&name)?;
                    self.out.push(b'"');
                }
                other => {
                    return Err(serialise_error(other, "table key must be a number or string"));
                }
            }
            self.out.push(b':');
            self.encode_value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}

fn serialise_error(value: &Value, reason: &str) -> Error {
    Error::runtime(format_args!("Cannot serialise {}: {reason}", value.type_name()))
}

/// The state of one `cjson.decode` call. In its methods, `depth` is the number of open arrays and
/// objects.
struct JsonDecoder<'a> {
    lua: &'a Lua,
    settings: JsonSettings,
    /// The metatable for decoded arrays, if that setting is enabled.
    array_metatable: Option<Table>,
    input: &'a [u8],
    /// The position in `input` of the first unread byte.
    pos: usize,
}

impl JsonDecoder<'_> {
    /// Skips white space, and returns the next character without consuming it.
    fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.input.get(self.pos) {
            self.pos += 1;
        }
        self.input.get(self.pos).copied()
    }

    /// Skips whitespace, and consumes the next character if it equals `character`.
    fn consume_if(&mut self, character: u8) -> bool {
        let is_next = self.peek() == Some(character);
        self.pos += usize::from(is_next);
        is_next
    }

    fn syntax_error(&self, expected: &str) -> Error {
        let found = if self.pos < self.input.len() { "invalid token" } else { "T_END" };
        let position = self.pos + 1;
        Error::runtime(format_args!(
            "Expected {expected} but found {found} at character {position}"
        ))
    }

    fn parse_value(&mut self, depth: usize) -> Result<Value> {
        match self.peek() {
            Some(b'{') => self.parse_object(depth + 1),
            Some(b'[') => self.parse_array(depth + 1),
            Some(b'"') => self.parse_string().map(Value::String),
            _ => self.parse_literal(),
        }
    }

    /// Consumes the opening bracket of an array or object, and creates its table.
    fn open_container(&mut self, depth: usize) -> Result<Table> {
        self.pos += 1;
        if depth > self.settings.decode_max_depth {
            let message = "Found too many nested data structures";
            return Err(Error::runtime(format!("{message} ({depth}) at character {}", self.pos)));
        }
        if depth > MAX_JSON_DEPTH {
            return Err(LimitError::NestingDepth.into());
        }
        self.lua.create_table()
    }

    /// Parses `true`, `false`, `null` or a number.
    fn parse_literal(&mut self) -> Result<Value> {
        let rest = &self.input[self.pos..];
        let literals = [
            (&b"true"[..], Value::Boolean(true)),
            (b"false", Value::Boolean(false)),
            (b"null", Value::NULL),
        ];
        if let Some((token, value)) =
            literals.into_iter().find(|(token, _)| rest.starts_with(token))
        {
            self.pos += token.len();
            return Ok(value);
        }
        match rest.strip_prefix(b"-").unwrap_or(rest) {
            // A leading zero, a hexadecimal number, a plus sign, `inf` or `nan`.
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] | [b'+' | b'i' | b'I' | b'n' | b'N', ..] => {
                self.parse_nonstandard_number()
            }
            _ if matches!(rest, [b'-' | b'0'..=b'9', ..]) => self.parse_number(),
            _ => Err(self.syntax_error("value")),
        }
    }

    /// Parses a number that is valid in C but not in JSON, such as `NaN`, `0x1f` or `+1`.
    fn parse_nonstandard_number(&mut self) -> Result<Value> {
        let is_number_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let rest = &self.input[self.pos..];
        let token = &rest[..rest.iter().take_while(|byte| is_number_byte(byte)).count()];
        let number = match self.settings.decode_invalid_numbers {
            Switch::On => self.lua.coerce_number(Value::String(self.lua.create_string(token)?))?,
            _ => None,
        };
        let number = number.ok_or_else(|| match token {
            [b'-' | b'0', ..] => {
                let message = "Expected value but found invalid number at character";
                Error::runtime(format_args!("{message} {}", self.pos + 1))
            }
            _ => self.syntax_error("value"),
        })?;
        self.pos += token.len();
        Ok(Value::Number(number))
    }

    fn parse_number(&mut self) -> Result<Value> {
        let is_number_byte =
            |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        let rest = &self.input[self.pos..];
        let digits = &rest[..rest.iter().take_while(|byte| is_number_byte(byte)).count()];
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        let number = number.ok_or_else(|| self.syntax_error("value"))?;
        self.pos += digits.len();
        Ok(Value::Number(number))
    }

    fn parse_array(&mut self, depth: usize) -> Result<Value> {
        let table = self.open_container(depth)?;
        if let Some(metatable) = &self.array_metatable {
            table.set_metatable(Some(metatable.clone()))?;
        }
        let mut length = 0_usize;
        while !self.consume_if(b']') {
            if length > 0 && !self.consume_if(b',') {
                return Err(self.syntax_error("comma or array end"));
            }
            length += 1;
            table.raw_set(length, self.parse_value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn parse_object(&mut self, depth: usize) -> Result<Value> {
        let table = self.open_container(depth)?;
        let mut is_first = true;
        while !self.consume_if(b'}') {
            if !is_first && !self.consume_if(b',') {
                return Err(self.syntax_error("comma or object end"));
            }
            is_first = false;
            if self.peek() != Some(b'"') {
                return Err(self.syntax_error("object key string"));
            }
            let name = self.parse_string()?;
            if !self.consume_if(b':') {
                return Err(self.syntax_error("colon"));
            }
            table.raw_set(name, self.parse_value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn parse_string(&mut self) -> Result<LuaString> {
        // Skip the opening quotation mark.
        self.pos += 1;
        let mut string = Vec::new();
        loop {
            let rest = &self.input[self.pos..];
            let length = rest.iter().position(|byte| matches!(byte, b'"' | b'\\'));
            let length =
                length.ok_or_else(|| Error::runtime("Expected value but found unclosed string"))?;
            string.extend_from_slice(&rest[..length]);
            self.pos += length + 1;
            if rest[length] == b'"' {
                return self.lua.create_string(&string);
            }
            self.parse_escape(&mut string)?;
        }
    }

    /// Parses the escape sequence after a backslash.
    fn parse_escape(&mut self, string: &mut Vec<u8>) -> Result<()> {
        let byte = match self.input.get(self.pos) {
            Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'b') => BACKSPACE,
            Some(b'f') => FORM_FEED,
            Some(b'u') => {
                let character = self
                    .parse_unicode_escape()
                    .ok_or_else(|| self.syntax_error("unicode escape code"))?;
                string.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            _ => return Err(self.syntax_error("escape code")),
        };
        string.push(byte);
        self.pos += 1;
        Ok(())
    }

    /// Parses `uXXXX`, or the UTF-16 surrogate pair `uXXXX\uXXXX` for a character beyond U+FFFF.
    fn parse_unicode_escape(&mut self) -> Option<char> {
        const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;
        let (first, mut rest) = parse_code_unit(&self.input[self.pos..])?;
        let mut second = None;
        if HIGH_SURROGATES.contains(&first) {
            let (unit, after_unit) = parse_code_unit(rest.strip_prefix(b"\\")?)?;
            second = Some(unit);
            rest = after_unit;
        }
        let character = char::decode_utf16([first].into_iter().chain(second)).next()?.ok()?;
        self.pos = self.input.len() - rest.len();
        Some(character)
    }
}

/// Parses a leading `uXXXX`, and returns its value and the rest of the text.
fn parse_code_unit(text: &[u8]) -> Option<(u16, &[u8])> {
    let (digits, rest) = text.strip_prefix(b"u")?.split_first_chunk::<4>()?;
    // `from_str_radix` would also accept a sign.
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    let unit = u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    Some((unit, rest))
}
