//! Replies as values of Lua, and values of Lua as replies.

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::limits::{Limit, MAX_MESSAGE_BYTES, MAX_NESTING};
use super::state::State;
use crate::redis::resp::{Reply, Version};

/// How many bytes a message may still have. A small table can stand for a huge reply, if it contains
/// the same text many times.
pub(super) struct Room(usize);

impl Room {
    pub(super) const fn new() -> Room {
        Room(MAX_MESSAGE_BYTES)
    }

    /// Uses room for a text of this length.
    pub(super) fn take(&mut self, length: usize) -> std::result::Result<(), Limit> {
        /// What a value needs besides its text.
        const VALUE_BYTES: usize = 32;
        self.0 = self.0.checked_sub(length + VALUE_BYTES).ok_or(Limit::Message)?;
        Ok(())
    }
}

/// The reply to a command as a value of Lua. What is absent is `false` in version 2 of the protocol,
/// and `nil` in version 3.
pub(super) fn to_lua(lua: &Lua, reply: &Reply, state: &State, room: &mut Room) -> Result<Value> {
    state.check(lua)?;
    let mut string = |bytes: &[u8]| {
        room.take(bytes.len())?;
        lua.create_string(bytes)
    };
    let field = |name: &str, text: LuaString| {
        let table = lua.create_table()?;
        table.raw_set(name, text)?;
        Ok(Value::Table(table))
    };
    match reply {
        Reply::Status(text) => field("ok", string(text.as_bytes())?),
        Reply::Error(text) => field("err", string(text.as_bytes())?),
        Reply::Integer(number) => Ok(Value::Integer(*number)),
        Reply::Bulk(bytes) => string(bytes).map(Value::String),
        Reply::Null if state.version.get() == Version::Three => Ok(Value::Nil),
        Reply::Null => Ok(Value::Boolean(false)),
        Reply::Array(items) => {
            let table = lua.create_table()?;
            for (at, item) in items.iter().enumerate() {
                table.raw_set(at + 1, to_lua(lua, item, state, room)?)?;
            }
            Ok(Value::Table(table))
        }
        _ => Err(Error::runtime("scripts can't use this kind of reply")),
    }
}

/// A number of Lua. `mlua` has another kind of value for whole ones, which its `as_f64` doesn't take.
pub(super) const fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// What a script returns, as the reply to its client.
pub(super) fn to_reply(lua: &Lua, value: &Value, state: &State) -> Result<Reply> {
    Converter { lua, state, room: Room::new() }.reply(value, 0)
}

struct Converter<'a> {
    lua: &'a Lua,
    state: &'a State,
    room: Room,
}

impl Converter<'_> {
    fn reply(&mut self, value: &Value, nesting: usize) -> Result<Reply> {
        self.state.check(self.lua)?;
        self.room.take(0)?;
        Ok(match value {
            Value::String(string) => {
                let bytes = string.as_bytes();
                self.room.take(bytes.len())?;
                Reply::Bulk(bytes.to_vec().into())
            }
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Boolean(value) if self.state.version.get() == Version::Three => {
                Reply::Boolean(*value)
            }
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if nesting == MAX_NESTING => return Err(Limit::Nesting.into()),
            Value::Table(table) => self.table(table, nesting + 1)?,
            _ => Reply::Null,
        })
    }

    /// A table is an array, unless it has a field that names another kind of reply.
    fn table(&mut self, table: &Table, nesting: usize) -> Result<Reply> {
        if let Value::String(text) = table.raw_get("err")? {
            return Ok(Reply::Error(self.line(&text)?.into()));
        }
        if let Value::String(text) = table.raw_get("ok")? {
            return Ok(Reply::Status(self.line(&text)?.into()));
        }
        if let Some(number) = number(&table.raw_get("double")?) {
            return Ok(Reply::Double(number));
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return Ok(Reply::BigNumber(self.line(&digits)?.replace(['\r', '\n'], " ")));
        }
        if let Value::Table(text) = table.raw_get("verbatim_string")?
            && let Value::String(format) = text.raw_get("format")?
            && let Value::String(text) = text.raw_get("string")?
        {
            self.room.take(text.as_bytes().len())?;
            let format = format.as_bytes();
            let letter = |at| format.get(at).copied().unwrap_or(b' ');
            let format = [letter(0), letter(1), letter(2)];
            return Ok(Reply::Text(format, text.as_bytes().to_vec().into()));
        }
        if let Value::Table(table) = table.raw_get("map")? {
            let pairs = table.pairs().map(|pair| {
                let (name, value) = pair?;
                Ok((self.reply(&name, nesting)?, self.reply(&value, nesting)?))
            });
            return pairs.collect::<Result<_>>().map(Reply::Map);
        }
        if let Value::Table(table) = table.raw_get("set")? {
            let items = table.pairs::<Value, Value>().map(|pair| self.reply(&pair?.0, nesting));
            return items.collect::<Result<_>>().map(Reply::Set);
        }
        let mut items = Vec::new();
        loop {
            match table.raw_get(items.len() + 1)? {
                Value::Nil => return Ok(Reply::Array(items)),
                value => items.push(self.reply(&value, nesting)?),
            }
        }
    }

    fn line(&mut self, text: &LuaString) -> Result<String> {
        self.room.take(text.as_bytes().len())?;
        Ok(text.to_string_lossy())
    }
}
