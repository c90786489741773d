//! Lua's `cmsgpack` library. As in Redis, it has no binary or extension types: all bytes are
//! strings.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::conversion::sign_extend;
use super::limits::{LimitError, MAX_JSON_DEPTH, MAX_MESSAGE_BYTES};
use super::memory::{memory_limit, without_memory_limit_if_safe};

/// A table that is nested deeper is packed as nil, so that packing a cyclic table terminates.
const MAX_PACK_DEPTH: usize = 16;

/// The maximum number of results that a function can push on Lua's stack (`LUAI_MAXCSTACK`).
const MAX_RESULTS: usize = 8000;

/// The limit that makes `unpack` return all values, if it starts at offset 0.
const NO_LIMIT: i64 = 0;

/// The next offset that `unpack` returns when no input is left.
const END_OF_INPUT: i64 = -1;

/// The first byte of each value, named as in the MessagePack specification. Numbers are big-endian.
mod tag {
    // Each "fix" tag starts a range of bytes, where `length = byte - tag`. The bytes below `FIXMAP`
    // and from `NEGATIVE_FIXINT` on are small integers that encode themselves.
    pub(super) const FIXMAP: u8 = 0x80;
    pub(super) const FIXARRAY: u8 = 0x90;
    pub(super) const FIXSTR: u8 = 0xa0;
    pub(super) const NIL: u8 = 0xc0;
    pub(super) const FALSE: u8 = 0xc2;
    pub(super) const TRUE: u8 = 0xc3;
    pub(super) const FLOAT_32: u8 = 0xca;
    pub(super) const FLOAT_64: u8 = 0xcb;
    // Within each of these families, the next tag is followed by twice as many bytes.
    pub(super) const UINT_8: u8 = 0xcc;
    pub(super) const UINT_64: u8 = 0xcf;
    pub(super) const INT_8: u8 = 0xd0;
    pub(super) const INT_64: u8 = 0xd3;
    pub(super) const STR_8: u8 = 0xd9;
    pub(super) const STR_16: u8 = 0xda;
    pub(super) const STR_32: u8 = 0xdb;
    pub(super) const ARRAY_16: u8 = 0xdc;
    pub(super) const ARRAY_32: u8 = 0xdd;
    pub(super) const MAP_16: u8 = 0xde;
    pub(super) const MAP_32: u8 = 0xdf;
    pub(super) const NEGATIVE_FIXINT: u8 = 0xe0;
}

pub(super) fn create_library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    let unpack_all = |lua: &Lua, input: LuaString| unpack(lua, (input, NO_LIMIT, None));
    library.set("unpack", lua.create_function(unpack_all)?)?;
    let unpack_one = |lua: &Lua, (input, offset)| unpack(lua, (input, 1, offset));
    library.set("unpack_one", lua.create_function(unpack_one)?)?;
    library.set("unpack_limit", lua.create_function(unpack)?)?;
    Ok(library)
}

fn pack(lua: &Lua, values: MultiValue) -> Result<LuaString> {
    if values.is_empty() {
        return Err(Error::runtime("bad argument #0 to 'pack' (MessagePack pack needs input.)"));
    }
    let mut out = Vec::new();
    // The output ends up in memory twice: here and in Lua.
    let max_bytes = memory_limit(lua) / 2;
    values.iter().try_for_each(|value| put_value(value, 0, max_bytes, &mut out))?;
    lua.create_string(out)
}

fn put_value(value: &Value, depth: usize, max_bytes: usize, out: &mut Vec<u8>) -> Result<()> {
    match value {
        Value::Boolean(false) => out.push(tag::FALSE),
        Value::Boolean(true) => out.push(tag::TRUE),
        Value::Integer(number) => put_integer(*number, out),
        // Negative zero, which `mlua` doesn't treat as an integer.
        Value::Number(number) if *number == 0.0 => put_integer(0, out),
        // Four bytes suffice if no precision is lost.
        Value::Number(number) if f64::from(*number as f32) == *number => {
            put_tagged(tag::FLOAT_32, (*number as f32).to_bits().into(), size_of::<f32>(), out);
        }
        Value::Number(number) => put_tagged(tag::FLOAT_64, number.to_bits(), size_of::<f64>(), out),
        Value::String(string) => {
            let bytes = string.as_bytes();
            match bytes.len() as u64 {
                length @ ..32 => out.push(tag::FIXSTR + length as u8),
                length @ ..256 => put_tagged(tag::STR_8, length, size_of::<u8>(), out),
                length => put_length(tag::STR_16, length, out),
            }
            out.extend_from_slice(&bytes);
        }
        Value::Table(table) if depth < MAX_PACK_DEPTH => {
            put_table(table, depth + 1, max_bytes, out)?
        }
        _ => out.push(tag::NIL),
    }
    if out.len() > MAX_MESSAGE_BYTES {
        return Err(LimitError::StringSize.into());
    }
    if out.len() > max_bytes { Err(LimitError::LuaMemory.into()) } else { Ok(()) }
}

/// Appends a tag and the low `width` bytes of a number.
fn put_tagged(tag: u8, number: u64, width: usize, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(&number.to_be_bytes()[size_of::<u64>() - width..]);
}

/// Appends a length with `tag_16` if it fits into 16 bits, and otherwise with the 32-bit tag that
/// follows it.
fn put_length(tag_16: u8, length: u64, out: &mut Vec<u8>) {
    if length <= u16::MAX.into() {
        put_tagged(tag_16, length, size_of::<u16>(), out);
    } else {
        put_tagged(tag_16 + 1, length, size_of::<u32>(), out);
    }
}

/// Appends an integer in its shortest form.
fn put_integer(number: i64, out: &mut Vec<u8>) {
    let (tag_8, bits) = match number {
        // A "fixint" is its own tag.
        -32..128 => return out.push(number as u8),
        // Keep one of the leading one bits as the sign bit.
        ..-32 => (tag::INT_8, i64::BITS - number.leading_ones() + 1),
        128.. => (tag::UINT_8, i64::BITS - number.leading_zeros()),
    };
    let width = bits.div_ceil(u8::BITS).next_power_of_two();
    // The tags for 1, 2, 4 and 8 bytes are consecutive.
    put_tagged(tag_8 + width.ilog2() as u8, number.cast_unsigned(), width as usize, out);
}

/// Appends a table: as an array if its keys are exactly `1..=count`, and otherwise as a map.
fn put_table(table: &Table, depth: usize, max_bytes: usize, out: &mut Vec<u8>) -> Result<()> {
    let mut count = 0;
    let mut max_index = 0;
    let mut has_other_keys = false;
    table.for_each(|key: Value, _: Value| {
        count += 1;
        match key {
            Value::Integer(index @ 1..) => max_index = max_index.max(index as u64),
            _ => has_other_keys = true,
        }
        Ok(())
    })?;
    if !has_other_keys && max_index == count {
        put_container_header(tag::FIXARRAY, tag::ARRAY_16, count, out);
        return (1..=count)
            .try_for_each(|index| put_value(&table.raw_get(index)?, depth, max_bytes, out));
    }
    put_container_header(tag::FIXMAP, tag::MAP_16, count, out);
    table.for_each(|key, value| {
        put_value(&key, depth, max_bytes, out)?;
        put_value(&value, depth, max_bytes, out)
    })
}

/// Appends the header of an array or a map.
fn put_container_header(fixed_tag: u8, tag_16: u8, count: u64, out: &mut Vec<u8>) {
    match count {
        ..16 => out.push(fixed_tag + count as u8),
        _ => put_length(tag_16, count, out),
    }
}

/// Decodes values from `input`. Without a limit and an offset, it returns all of them. Otherwise it
/// returns the offset at which to continue, followed by at most `limit` values.
fn unpack(lua: &Lua, (input, limit, offset): (LuaString, i64, Option<i64>)) -> Result<MultiValue> {
    let input = input.as_bytes();
    let offset = offset.unwrap_or(0);
    if limit < 0 || offset < 0 {
        let message =
            format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(Error::runtime(message));
    }
    let Some(rest) = input.get(offset as usize..) else {
        let message = format!("Start offset {offset} greater than input length {}.", input.len());
        return Err(Error::runtime(message));
    };
    let mut decoder = MsgpackDecoder { lua, rest };
    let mut values = MultiValue::new();
    let unpacks_all = limit == NO_LIMIT && offset == 0;
    while !decoder.rest.is_empty() && (unpacks_all || values.len() < limit as usize) {
        if values.len() > MAX_RESULTS {
            return Err(LimitError::Arguments.into());
        }
        values.push_back(without_memory_limit_if_safe(lua, decoder.rest.len(), || {
            decoder.read_value(0)
        })?);
    }
    if !unpacks_all {
        let next_offset = if decoder.rest.is_empty() {
            END_OF_INPUT
        } else {
            (input.len() - decoder.rest.len()) as i64
        };
        values.push_front(Value::Integer(next_offset));
    }
    Ok(values)
}

struct MsgpackDecoder<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl<'a> MsgpackDecoder<'a> {
    fn read_bytes(&mut self, length: u64) -> Result<&'a [u8]> {
        let bytes = self.rest.split_off(..length as usize);
        bytes.ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    /// Reads an unsigned integer of `width` bytes.
    fn read_uint(&mut self, width: u64) -> Result<u64> {
        let append = |number: u64, byte: &u8| number << u8::BITS | u64::from(*byte);
        Ok(self.read_bytes(width)?.iter().fold(0, append))
    }

    fn read_value(&mut self, depth: usize) -> Result<Value> {
        if depth > MAX_JSON_DEPTH {
            return Err(LimitError::NestingDepth.into());
        }
        let tag = self.read_bytes(1)?[0];
        // Within a family, each tag doubles the width of the number that follows it. Hence the
        // shifts below.
        Ok(match tag {
            ..tag::FIXMAP | tag::NEGATIVE_FIXINT.. => Value::Integer(tag.cast_signed().into()),
            tag::FIXMAP..tag::FIXARRAY => self.read_map((tag - tag::FIXMAP).into(), depth)?,
            tag::FIXARRAY..tag::FIXSTR => self.read_array((tag - tag::FIXARRAY).into(), depth)?,
            tag::FIXSTR..tag::NIL => self.read_string((tag - tag::FIXSTR).into())?,
            tag::NIL => Value::Nil,
            tag::FALSE => Value::Boolean(false),
            tag::TRUE => Value::Boolean(true),
            tag::FLOAT_32 => Value::Number(f32::from_bits(self.read_uint(4)? as u32).into()),
            tag::FLOAT_64 => Value::Number(f64::from_bits(self.read_uint(8)?)),
            tag::UINT_8..=tag::UINT_64 => {
                Value::Number(self.read_uint(1 << (tag - tag::UINT_8))? as f64)
            }
            tag::INT_8..=tag::INT_64 => {
                let width = 1 << (tag - tag::INT_8);
                Value::Integer(sign_extend(self.read_uint(width)?, width as usize))
            }
            tag::STR_8..=tag::STR_32 => {
                let length = self.read_uint(1 << (tag - tag::STR_8))?;
                self.read_string(length)?
            }
            tag::ARRAY_16 | tag::ARRAY_32 => {
                let count = self.read_uint(2 << (tag - tag::ARRAY_16))?;
                self.read_array(count, depth)?
            }
            tag::MAP_16 | tag::MAP_32 => {
                let count = self.read_uint(2 << (tag - tag::MAP_16))?;
                self.read_map(count, depth)?
            }
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }

    fn read_string(&mut self, length: u64) -> Result<Value> {
        self.lua.create_string(self.read_bytes(length)?).map(Value::String)
    }

    fn read_array(&mut self, count: u64, depth: usize) -> Result<Value> {
        // The table isn't preallocated. Lua's `#` of an array with nils depends on the table's capacity, and
        // must give the same result as in Redis.
        let table = self.lua.create_table()?;
        for index in 1..=count {
            table.raw_set(Value::Integer(index as i64), self.read_value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn read_map(&mut self, count: u64, depth: usize) -> Result<Value> {
        let table = self.lua.create_table()?;
        for _ in 0..count {
            let key = self.read_value(depth + 1)?;
            let value = self.read_value(depth + 1)?;
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }
}
