//! The library `cmsgpack`. As in Redis, it has no binary or extension types: all bytes are strings.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::limits::{Limit, MAX_JSON_NESTING, MAX_MESSAGE_BYTES};
use super::memory::convert;

/// A table that lies deeper is packed as nil, so that one which contains itself has an end.
const MAX_PACKED_NESTING: usize = 16;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", lua.create_function(|lua, text| unpack(lua, (text, 0, None)))?)?;
    let one = |lua: &Lua, (text, offset)| unpack(lua, (text, 1, offset));
    library.set("unpack_one", lua.create_function(one)?)?;
    library.set("unpack_limit", lua.create_function(unpack)?)?;
    Ok(library)
}

fn pack(lua: &Lua, values: MultiValue) -> Result<LuaString> {
    if values.is_empty() {
        return Err(Error::runtime("bad argument #0 to 'pack' (MessagePack pack needs input.)"));
    }
    let mut out = Vec::new();
    values.iter().try_for_each(|value| put(value, 0, &mut out))?;
    lua.create_string(out)
}

fn put(value: &Value, nesting: usize, out: &mut Vec<u8>) -> Result<()> {
    match value {
        Value::Boolean(value) => out.push(0xc2 + u8::from(*value)),
        Value::Integer(number) => put_integer(*number, out),
        Value::Number(number) if *number == 0.0 => out.push(0),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            put_tagged(0xca, (*number as f32).to_bits().into(), 4, out);
        }
        Value::Number(number) => put_tagged(0xcb, number.to_bits(), 8, out),
        Value::String(string) => {
            let bytes = string.as_bytes();
            match bytes.len() as u64 {
                length @ ..32 => out.push(0xa0 | length as u8),
                length @ ..256 => put_tagged(0xd9, length, 1, out),
                length => put_length(0xda, length, out),
            }
            out.extend_from_slice(&bytes);
        }
        Value::Table(table) if nesting < MAX_PACKED_NESTING => put_table(table, nesting + 1, out)?,
        _ => out.push(0xc0),
    }
    if out.len() > MAX_MESSAGE_BYTES { Err(Limit::Text.into()) } else { Ok(()) }
}

/// A first byte, and the lowest bytes of a number.
fn put_tagged(tag: u8, number: u64, width: usize, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(&number.to_be_bytes()[8 - width..]);
}

/// A length in two bytes after this tag, or in four after the next one.
fn put_length(tag: u8, length: u64, out: &mut Vec<u8>) {
    let is_long = length > 0xffff;
    put_tagged(tag + u8::from(is_long), length, if is_long { 4 } else { 2 }, out);
}

fn put_integer(number: i64, out: &mut Vec<u8>) {
    if (-32..128).contains(&number) {
        return out.push(number as u8);
    }
    let (tag, bits) = match number {
        ..0 => (0xd0, 65 - number.leading_ones()),
        _ => (0xcc, 64 - number.leading_zeros()),
    };
    let width = bits.div_ceil(8).next_power_of_two();
    put_tagged(tag + width.ilog2() as u8, number.cast_unsigned(), width as usize, out);
}

/// A table is an array if its keys are the numbers from 1 to their count.
fn put_table(table: &Table, nesting: usize, out: &mut Vec<u8>) -> Result<()> {
    let (mut count, mut last) = (0, 0);
    table.for_each(|key: Value, _: Value| {
        count += 1;
        last = last.max(if let Value::Integer(at @ 1..) = key { at as u64 } else { u64::MAX });
        Ok(())
    })?;
    let (short, long) = if last == count { (0x90, 0xdc) } else { (0x80, 0xde) };
    match count {
        ..16 => out.push(short | count as u8),
        _ => put_length(long, count, out),
    }
    if last == count {
        return (1..=count).try_for_each(|at| put(&table.raw_get(at)?, nesting, out));
    }
    table.for_each(|key, value| put(&key, nesting, out).and_then(|()| put(&value, nesting, out)))
}

/// All values, or with a limit or an offset, the next offset and at most so many values.
fn unpack(lua: &Lua, (text, limit, offset): (LuaString, i64, Option<i64>)) -> Result<MultiValue> {
    let (text, offset) = (text.as_bytes(), offset.unwrap_or(0));
    if limit < 0 || offset < 0 {
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(Error::runtime(text));
    }
    let Some(rest) = text.get(offset as usize..) else {
        let text = format!("Start offset {offset} greater than input length {}.", text.len());
        return Err(Error::runtime(text));
    };
    let (mut reader, mut values) = (Reader { lua, rest }, MultiValue::new());
    let takes_all = limit == 0 && offset == 0;
    while !reader.rest.is_empty() && (takes_all || values.len() < limit as usize) {
        // More than Lua's stack can take.
        if values.len() > 8000 {
            return Err(Limit::Arguments.into());
        }
        values.push_back(convert(lua, reader.rest.len(), || reader.value(0))?);
    }
    if !takes_all {
        let next =
            if reader.rest.is_empty() { -1 } else { (text.len() - reader.rest.len()) as i64 };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

struct Reader<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        let taken = self.rest.split_off(..length as usize);
        taken.ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    fn number(&mut self, width: u64) -> Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn value(&mut self, nesting: usize) -> Result<Value> {
        if nesting > MAX_JSON_NESTING {
            return Err(Limit::Nesting.into());
        }
        let tag = self.number(1)?;
        // The length or the number that the tag has, or that follows it.
        let number = match tag {
            0x80..=0x9f => tag & 0x0f,
            0xa0..=0xbf => tag & 0x1f,
            0xca..=0xd3 => self.number(1 << (tag & 3))?,
            0xd9..=0xdb => self.number(1 << (tag - 0xd9))?,
            0xdc..=0xdf => self.number(2 << (tag & 1))?,
            _ => tag,
        };
        Ok(match tag {
            ..0x80 | 0xe0.. => Value::Integer((tag as i8).into()),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(tag == 0xc3),
            0xca => Value::Number(f32::from_bits(number as u32).into()),
            0xcb => Value::Number(f64::from_bits(number)),
            0xcc..=0xcf => Value::Number(number as f64),
            0xd0..=0xd3 => {
                let unused = 64 - (8 << (tag & 3));
                Value::Integer(number.cast_signed() << unused >> unused)
            }
            0xa0..=0xbf | 0xd9..=0xdb => Value::String(self.lua.create_string(self.take(number)?)?),
            0x90..=0x9f | 0xdc | 0xdd => self.table(number, false, nesting + 1)?,
            0x80..=0x8f | 0xde | 0xdf => self.table(number, true, nesting + 1)?,
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }

    fn table(&mut self, count: u64, is_map: bool, nesting: usize) -> Result<Value> {
        // Without room in advance, so that `#` of an array with holes is what Redis has.
        let table = self.lua.create_table()?;
        for at in 1..=count {
            let key = if is_map { self.value(nesting)? } else { Value::Integer(at as i64) };
            table.raw_set(key, self.value(nesting)?)?;
        }
        Ok(Value::Table(table))
    }
}
