//! The library `struct`: numbers and strings as the fields of a record in C, on a little-endian machine.

use mlua::{Error, FromLua, Lua, LuaString, MultiValue, Result, Table, Value};

use super::limits::{Limit, MAX_TEXT_BYTES};
use super::values::number;

const MAX_INTEGER_BYTES: usize = 32;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", lua.create_function(unpack)?)?;
    library.set("size", lua.create_function(size)?)?;
    Ok(library)
}

/// What is left of a format, and what it has set.
struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
    /// The function that reads it.
    name: &'static str,
}

impl<'a> Format<'a> {
    const fn new(rest: &'a [u8], name: &'static str) -> Format<'a> {
        Format { rest, is_big_endian: false, alignment: 1, name }
    }

    fn bad(&self, argument: usize, problem: &str) -> Error {
        Error::runtime(format_args!("bad argument #{argument} to '{}' ({problem})", self.name))
    }

    /// The letter of the next field, where it begins if the last one ends at `end`, and its size.
    fn next(&mut self, end: usize) -> Result<Option<(u8, usize, usize)>> {
        while let Some(&letter) = self.rest.split_off_first() {
            let size = match letter {
                b'c' => return Ok(Some((letter, end, self.count(1)?))),
                b's' => return Ok(Some((letter, end, 0))),
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'i' | b'I' => self.count(4)?,
                _ => {
                    self.set(letter)?;
                    continue;
                }
            };
            if size > MAX_INTEGER_BYTES {
                let text =
                    format!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}");
                return Err(Error::runtime(text));
            }
            let mask = size.clamp(1, self.alignment) - 1;
            return Ok(Some((letter, end + ((mask + 1 - (end & mask)) & mask), size)));
        }
        Ok(None)
    }

    fn set(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.count(8)? {
                bytes if bytes.is_power_of_two() => self.alignment = bytes,
                bytes => {
                    return Err(Error::runtime(format!("alignment {bytes} is not a power of 2")));
                }
            },
            _ => {
                return Err(self.bad(1, &format!("invalid format option '{}'", char::from(letter))));
            }
        }
        Ok(())
    }

    /// The number after a letter.
    fn count(&mut self, default: usize) -> Result<usize> {
        let digits;
        (digits, self.rest) =
            self.rest.split_at(self.rest.iter().take_while(|it| it.is_ascii_digit()).count());
        if digits.is_empty() {
            return Ok(default);
        }
        let count = String::from_utf8_lossy(digits).parse::<i32>();
        count.map(|count| count as usize).map_err(|_| Error::runtime("integral size overflow"))
    }
}

fn pack(lua: &Lua, (format, mut values): (LuaString, MultiValue)) -> Result<LuaString> {
    let (format, mut out, count) = (format.as_bytes(), Vec::new(), values.len());
    let mut format = Format::new(&format, "pack");
    while let Some((letter, start, size)) = format.next(out.len())? {
        out.resize(start, 0);
        let mut next = || values.pop_front().unwrap_or(Value::Nil);
        match letter {
            b'x' => out.push(0),
            b'c' | b's' => {
                let text = LuaString::from_lua(next(), lua)?.as_bytes();
                let text = if size == 0 { Some(&text[..]) } else { text.get(..size) };
                out.extend(
                    text.ok_or_else(|| format.bad(count - values.len() + 2, "string too short"))?,
                );
                out.extend((letter == b's').then_some(0));
            }
            _ => {
                let bits = match (letter, f64::from_lua(next(), lua)?) {
                    (b'f', number) => (number as f32).to_bits().into(),
                    (b'd', number) => number.to_bits(),
                    (_, number @ ..0.0) => (number as i64).cast_unsigned(),
                    (_, number) => number as u64,
                };
                out.extend(bits.to_le_bytes());
                out.resize(start + size, 0);
                if format.is_big_endian {
                    out[start..].reverse();
                }
            }
        }
        if out.len() > MAX_TEXT_BYTES {
            return Err(Limit::Text.into());
        }
    }
    lua.create_string(out)
}

/// The values, and the position after them.
fn unpack(
    lua: &Lua,
    (format, data, first): (LuaString, LuaString, Option<i64>),
) -> Result<MultiValue> {
    let (format, data, mut values) = (format.as_bytes(), data.as_bytes(), MultiValue::new());
    let mut format = Format::new(&format, "unpack");
    let mut end = match first.unwrap_or(1) {
        ..1 => return Err(format.bad(3, "offset must be 1 or greater")),
        first => first as usize - 1,
    };
    while let Some((letter, start, mut size)) = format.next(end)? {
        let rest = data.get(start..);
        if letter == b's' {
            let length = rest.and_then(|rest| rest.iter().position(|byte| *byte == 0));
            size = length.ok_or_else(|| Error::runtime("unfinished string in data"))? + 1;
        } else if letter == b'c' && size == 0 {
            let length = values.pop_back().as_ref().and_then(number);
            size =
                length.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))? as usize;
        }
        let bytes = rest.and_then(|rest| rest.get(..size));
        let bytes = bytes.ok_or_else(|| format.bad(2, "data string too short"))?;
        end = start + size;
        values.push_back(match letter {
            b'x' => continue,
            b'c' => Value::String(lua.create_string(bytes)?),
            b's' => Value::String(lua.create_string(&bytes[..size - 1])?),
            _ => Value::Number(read_number(letter, bytes, format.is_big_endian)),
        });
    }
    values.push_back(Value::Number((end + 1) as f64));
    Ok(values)
}

fn read_number(letter: u8, bytes: &[u8], is_big_endian: bool) -> f64 {
    let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
    let bits =
        if is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
    let unused = 64 - 8 * bytes.len().clamp(1, 8);
    match letter {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        b'a'..=b'z' => (bits.cast_signed() << unused >> unused) as f64,
        _ => bits as f64,
    }
}

fn size(_: &Lua, format: LuaString) -> Result<usize> {
    let (format, mut end) = (format.as_bytes(), 0);
    let mut format = Format::new(&format, "size");
    while let Some(field) = format.next(end)? {
        end = match field {
            (b's', ..) => return Err(format.bad(1, "option 's' has no fixed size")),
            (b'c', _, 0) => return Err(format.bad(1, "option 'c0' has no fixed size")),
            (_, start, size) => start + size,
        };
    }
    Ok(end)
}
