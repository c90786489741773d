//! Lua's `struct` library, which packs numbers and strings like the fields of a C struct on a
//! little-endian host.
//!
//! A format has a letter for each field. Lower case is signed, and `n` is a number.
//!
//! | Letters | Meaning |
//! |---|---|
//! | `b` `B`, `h` `H`, `l` `L` `T` | an integer of 1, 2 or 8 bytes |
//! | `in` `In` | an integer of `n` bytes, by default 4 |
//! | `f`, `d` | a float, a double |
//! | `s` | a string that ends with a zero byte |
//! | `cn` | `n` bytes, by default 1; `c0` packs the whole string, and unpacks as many as the field before says |
//! | `x` | a zero byte without a value |
//! | `<`, `>` | The following fields are little-endian, or big-endian. |
//! | `!n` | The following numbers are aligned to their size, but to at most `n` bytes, by default 8. |

use mlua::{Error, FromLua, Lua, LuaString, MultiValue, Result, Table, Value};

use super::conversion::{as_number, sign_extend};
use super::limits::{LimitError, MAX_STRING_BYTES};

const MAX_INTEGER_BYTES: usize = 32;

pub(super) fn create_library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", lua.create_function(unpack)?)?;
    library.set("size", lua.create_function(size)?)?;
    Ok(library)
}

/// A format string parser: the unread input, and the options set so far.
struct FormatParser<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
    /// The name of the Lua function, for errors.
    function_name: &'static str,
}

/// A field of a packed struct.
struct StructField {
    letter: u8,
    /// The field's offset, after any padding.
    start: usize,
    /// The field's size in bytes; 0 if it depends on the value.
    size: usize,
}

impl<'a> FormatParser<'a> {
    const fn new(rest: &'a [u8], function_name: &'static str) -> FormatParser<'a> {
        FormatParser { rest, is_big_endian: false, alignment: 1, function_name }
    }

    fn bad_argument(&self, arg_number: usize, reason: &str) -> Error {
        Error::runtime(format_args!(
            "bad argument #{arg_number} to '{}' ({reason})",
            self.function_name
        ))
    }

    /// Parses the next field. `end` is the offset at which the previous field ends.
    fn next_field(&mut self, end: usize) -> Result<Option<StructField>> {
        while let Some(&letter) = self.rest.split_off_first() {
            let size = match letter {
                b'c' => {
                    return Ok(Some(StructField {
                        letter,
                        start: end,
                        size: self.read_number_or(1)?,
                    }));
                }
                b's' => return Ok(Some(StructField { letter, start: end, size: 0 })),
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'i' | b'I' => self.read_number_or(4)?,
                _ => {
                    self.set_option(letter)?;
                    continue;
                }
            };
            if size > MAX_INTEGER_BYTES {
                let message =
                    format!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}");
                return Err(Error::runtime(message));
            }
            // This is the formula that Redis uses. It rounds up only for sizes that are powers of
            // two, but `i3` must get the same padding as in Redis.
            let mask = size.clamp(1, self.alignment) - 1;
            let padding = (mask + 1 - (end & mask)) & mask;
            return Ok(Some(StructField { letter, start: end + padding, size }));
        }
        Ok(None)
    }

    /// Applies a letter that sets an option instead of describing a field.
    fn set_option(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.read_number_or(8)? {
                bytes if bytes.is_power_of_two() => self.alignment = bytes,
                bytes => {
                    return Err(Error::runtime(format!("alignment {bytes} is not a power of 2")));
                }
            },
            _ => {
                return Err(self
                    .bad_argument(1, &format!("invalid format option '{}'", char::from(letter))));
            }
        }
        Ok(())
    }

    /// Reads the number after a letter, as in `i2`; `default` if there is none.
    fn read_number_or(&mut self, default: usize) -> Result<usize> {
        let digit_count = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(digit_count);
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = String::from_utf8_lossy(digits).parse::<i32>();
        number.map(|number| number as usize).map_err(|_| Error::runtime("integral size overflow"))
    }
}

/// `struct.pack`: encodes the values according to the format.
fn pack(lua: &Lua, (format, mut values): (LuaString, MultiValue)) -> Result<LuaString> {
    let format = format.as_bytes();
    let mut parser = FormatParser::new(&format, "pack");
    let mut out = Vec::new();
    let value_count = values.len();
    while let Some(StructField { letter, start, size }) = parser.next_field(out.len())? {
        out.resize(start, 0);
        let mut next_value = || values.pop_front().unwrap_or(Value::Nil);
        match letter {
            b'x' => out.push(0),
            b'c' | b's' => {
                let text = LuaString::from_lua(next_value(), lua)?.as_bytes();
                let length = if size == 0 { text.len() } else { size };
                let Some(text) = text.get(..length) else {
                    // The format is argument 1, and Redis reports the argument after the invalid
                    // one.
                    let arg_number = value_count - values.len() + 2;
                    return Err(parser.bad_argument(arg_number, "string too short"));
                };
                out.extend(text);
                if letter == b's' {
                    out.push(0);
                }
            }
            _ => {
                let bits = number_to_bits(letter, f64::from_lua(next_value(), lua)?);
                out.extend(bits.to_le_bytes());
                // Truncate or zero-pad the eight bytes to the field's size.
                out.resize(start + size, 0);
                if parser.is_big_endian {
                    out[start..].reverse();
                }
            }
        }
        if out.len() > MAX_STRING_BYTES {
            return Err(LimitError::StringSize.into());
        }
    }
    lua.create_string(out)
}

/// The bits that represent a number in a field with this letter.
fn number_to_bits(letter: u8, number: f64) -> u64 {
    match letter {
        b'f' => (number as f32).to_bits().into(),
        b'd' => number.to_bits(),
        _ if number < 0.0 => (number as i64).cast_unsigned(),
        _ => number as u64,
    }
}

/// `struct.unpack`: returns the values of the fields, followed by the position of the first unread byte.
fn unpack(
    lua: &Lua,
    (format, data, start_position): (LuaString, LuaString, Option<i64>),
) -> Result<MultiValue> {
    let format = format.as_bytes();
    let mut parser = FormatParser::new(&format, "unpack");
    let data = data.as_bytes();
    let mut values = MultiValue::new();
    // Lua counts positions from 1.
    let mut end = match start_position.unwrap_or(1) {
        ..1 => return Err(parser.bad_argument(3, "offset must be 1 or greater")),
        start_position => start_position as usize - 1,
    };
    while let Some(StructField { letter, start, mut size }) = parser.next_field(end)? {
        let rest = data.get(start..);
        if letter == b's' {
            let length = rest.and_then(|rest| rest.iter().position(|byte| *byte == 0));
            size = length.ok_or_else(|| Error::runtime("unfinished string in data"))? + 1;
        } else if letter == b'c' && size == 0 {
            // `c0` takes its length from the previous field, which then isn't returned.
            let length = values.pop_back().as_ref().and_then(as_number);
            size =
                length.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))? as usize;
        }
        let bytes = rest.and_then(|rest| rest.get(..size));
        let bytes = bytes.ok_or_else(|| parser.bad_argument(2, "data string too short"))?;
        end = start + size;
        values.push_back(match letter {
            b'x' => continue,
            b'c' => Value::String(lua.create_string(bytes)?),
            b's' => Value::String(lua.create_string(&bytes[..size - 1])?),
            _ => Value::Number(read_number(letter, bytes, parser.is_big_endian)),
        });
    }
    values.push_back(Value::Number((end + 1) as f64));
    Ok(values)
}

fn read_number(letter: u8, bytes: &[u8], is_big_endian: bool) -> f64 {
    let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
    let bits =
        if is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
    match letter {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        b'a'..=b'z' => sign_extend(bits, bytes.len().clamp(1, size_of::<u64>())) as f64,
        _ => bits as f64,
    }
}

/// `struct.size`: returns the packed size of a format whose fields all have a fixed size.
fn size(_: &Lua, format: LuaString) -> Result<usize> {
    let format = format.as_bytes();
    let mut parser = FormatParser::new(&format, "size");
    let mut end = 0;
    while let Some(field) = parser.next_field(end)? {
        end = match (field.letter, field.size) {
            (b's', _) => return Err(parser.bad_argument(1, "option 's' has no fixed size")),
            (b'c', 0) => return Err(parser.bad_argument(1, "option 'c0' has no fixed size")),
            _ => field.start + field.size,
        };
    }
    Ok(end)
}
