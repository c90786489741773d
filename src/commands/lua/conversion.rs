//! Converts between Redis replies and Lua values, following Redis' rules: a command's reply for the
//! calling script, and a script's result for its client.

use mlua::{IntoLua, Lua, LuaString, Result, Table, Value};

use super::limits::{LimitError, MAX_MESSAGE_BYTES, MAX_REPLY_DEPTH};
use crate::redis::{Reply, RespVersion, format_double};

/// The bytes that a message between the interpreter process and the node may still use. A small
/// table can expand to a huge reply if it contains the same string many times.
pub(super) struct MessageBudget {
    /// The remaining encoded size of the message.
    message_bytes: usize,
    /// The memory that the message may still use in transit, in the interpreter and the node
    /// combined.
    memory_bytes: usize,
}

impl MessageBudget {
    pub(super) const fn new(memory_bytes: usize) -> MessageBudget {
        MessageBudget { message_bytes: MAX_MESSAGE_BYTES, memory_bytes }
    }

    /// Deducts the cost of a value whose string data has `length` bytes.
    pub(super) fn charge(&mut self, length: usize) -> std::result::Result<(), LimitError> {
        /// The encoded size of a value, excluding its string data.
        const VALUE_OVERHEAD_BYTES: usize = 32;
        /// Both processes hold the data in a message and in a reply, where each value also has a
        /// slot in a vector.
        const COPIES_IN_TRANSIT: usize = 4;
        const VALUE_MEMORY_BYTES: usize = 200;
        self.message_bytes = self
            .message_bytes
            .checked_sub(length + VALUE_OVERHEAD_BYTES)
            .ok_or(LimitError::MessageSize)?;
        let memory_bytes = COPIES_IN_TRANSIT * length + VALUE_MEMORY_BYTES;
        self.memory_bytes =
            self.memory_bytes.checked_sub(memory_bytes).ok_or(LimitError::NodeMemory)?;
        Ok(())
    }
}

/// Converts a command's reply to a Lua value, using the types of the given RESP version.
pub(super) fn to_lua(lua: &Lua, reply: &Reply, version: RespVersion) -> Result<Value> {
    // Lua's own limit bounds the memory of these values.
    let budget = MessageBudget::new(usize::MAX);
    LuaValueBuilder { lua, is_resp3: version == RespVersion::Resp3, budget }.build_value(reply)
}

/// Converts replies to Lua values.
struct LuaValueBuilder<'a> {
    lua: &'a Lua,
    is_resp3: bool,
    budget: MessageBudget,
}

impl LuaValueBuilder<'_> {
    fn build_value(&mut self, reply: &Reply) -> Result<Value> {
        let LuaValueBuilder { lua, is_resp3, .. } = *self;
        // Lua has no type for most replies. They become a table with one field, whose name
        // identifies the type.
        let tagged_table =
            |name: &str, value| lua.create_table_from([(name, value)]).map(Value::Table);
        match reply {
            Reply::Status(text) => tagged_table("ok", self.build_string(text.as_bytes())?),
            Reply::Error(text) => tagged_table("err", self.build_string(text.as_bytes())?),
            Reply::Integer(number) => Ok(Value::Integer(*number)),
            Reply::Null | Reply::NullArray if is_resp3 => Ok(Value::Nil),
            Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
            Reply::Boolean(value) if is_resp3 => Ok(Value::Boolean(*value)),
            Reply::Boolean(value) => Ok(Value::Integer((*value).into())),
            Reply::Double(number) if is_resp3 => tagged_table("double", Value::Number(*number)),
            // `format_double` drops the sign of negative zero.
            Reply::Double(number) if number.to_bits() == (-0_f64).to_bits() => {
                self.build_string(b"-0")
            }
            Reply::Double(number) => self.build_string(format_double(*number).as_bytes()),
            Reply::BigNumber(text) if is_resp3 => {
                tagged_table("big_number", self.build_string(text.as_bytes())?)
            }
            Reply::BigNumber(text) => self.build_string(text.as_bytes()),
            Reply::Verbatim(format, text) if is_resp3 => {
                let fields =
                    [("format", self.build_string(format)?), ("string", self.build_string(text)?)];
                tagged_table("verbatim_string", lua.create_table_from(fields)?.into_lua(lua)?)
            }
            Reply::Bulk(bytes) | Reply::Verbatim(_, bytes) => self.build_string(bytes),
            Reply::Set(items) if is_resp3 => tagged_table(
                "set",
                self.build_map(items.iter().map(|item| (item, &Reply::Boolean(true))))?,
            ),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                self.build_list(items.iter(), Self::build_value)
            }
            Reply::Map(pairs) | Reply::Groups(pairs) if is_resp3 => tagged_table(
                "map",
                self.build_map(pairs.iter().map(|(name, value)| (name, value)))?,
            ),
            Reply::Encoded(encoded) => match encoded.array_items() {
                Some(items) => self.build_list(items, |builder, item| builder.build_value(&item)),
                None => self.build_value(&encoded.decode()),
            },
            Reply::Groups(pairs) => self.build_list(pairs.iter(), Self::build_pair),
            Reply::Pairs(pairs) if is_resp3 => self.build_list(pairs.iter(), Self::build_pair),
            Reply::Map(pairs) | Reply::Pairs(pairs) => self.build_list(
                pairs.iter().flat_map(|(name, value)| [name, value]),
                Self::build_value,
            ),
        }
    }

    fn build_string(&mut self, bytes: &[u8]) -> Result<Value> {
        self.budget.charge(bytes.len())?;
        self.lua.create_string(bytes).map(Value::String)
    }

    fn build_pair(&mut self, (name, value): &(Reply, Reply)) -> Result<Value> {
        self.build_list([name, value].into_iter(), Self::build_value)
    }

    fn build_list<T>(
        &mut self,
        items: impl Iterator<Item = T>,
        convert: fn(&mut Self, T) -> Result<Value>,
    ) -> Result<Value> {
        let table = self.lua.create_table_with_capacity(items.size_hint().0, 0)?;
        for (index, item) in items.enumerate() {
            table.raw_set(index + 1, convert(self, item)?)?;
        }
        Ok(Value::Table(table))
    }

    fn build_map<'r>(
        &mut self,
        pairs: impl Iterator<Item = (&'r Reply, &'r Reply)>,
    ) -> Result<Value> {
        let table = self.lua.create_table()?;
        for (name, value) in pairs {
            table.raw_set(self.build_value(name)?, self.build_value(value)?)?;
        }
        Ok(Value::Table(table))
    }
}

/// Returns the value as a number, if it is one. Unlike `Value::as_f64`, this accepts
/// `Value::Integer`, which `mlua` uses for whole numbers.
pub(super) const fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Interprets the low `width` bytes of `bits` as a two's complement number. `width` must be in
/// `1..=8`.
pub(super) const fn sign_extend(bits: u64, width: usize) -> i64 {
    let unused_bits = u64::BITS - u8::BITS * width as u32;
    // The arithmetic shift to the right fills the unused bits with the sign.
    bits.cast_signed() << unused_bits >> unused_bits
}

/// Converts a script's return value to the reply for its client.
pub(super) fn to_reply(
    value: &Value,
    version: RespVersion,
    budget: MessageBudget,
) -> Result<Reply> {
    ReplyBuilder { version, budget }.build_reply(value, 0)
}

/// Converts Lua values to replies.
struct ReplyBuilder {
    version: RespVersion,
    budget: MessageBudget,
}

impl ReplyBuilder {
    fn build_reply(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        // Values other than strings still cost the per-value overhead.
        self.budget.charge(value.as_string().map_or(0, |string| string.as_bytes().len()))?;
        Ok(match value {
            Value::String(string) => Reply::Bulk(string.as_bytes().to_vec().into()),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Boolean(value) if self.version == RespVersion::Resp3 => Reply::Boolean(*value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth == MAX_REPLY_DEPTH => {
                return Err(LimitError::NestingDepth.into());
            }
            Value::Table(table) => self.convert_table(table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    /// A table is an array, unless it has a field that names another kind of reply.
    fn convert_table(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        if let Value::String(text) = table.raw_get("err")? {
            return Ok(Reply::Error(self.convert_line(&text)?.into()));
        }
        if let Value::String(text) = table.raw_get("ok")? {
            return Ok(Reply::Status(self.convert_line(&text)?.into()));
        }
        if let Some(number) = as_number(&table.raw_get("double")?) {
            return Ok(Reply::Double(number));
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return Ok(Reply::BigNumber(self.convert_line(&digits)?.replace(['\r', '\n'], " ")));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            self.budget.charge(text.as_bytes().len())?;
            let format = format.as_bytes();
            let letter = |index| format.get(index).copied().unwrap_or(b' ');
            let format = [letter(0), letter(1), letter(2)];
            return Ok(Reply::Verbatim(format, text.as_bytes().to_vec().into()));
        }
        if let Value::Table(table) = table.raw_get("map")? {
            let pairs = table.pairs().map(|pair| {
                let (name, value) = pair?;
                Ok((self.build_reply(&name, depth)?, self.build_reply(&value, depth)?))
            });
            return pairs.collect::<Result<_>>().map(Reply::Map);
        }
        if let Value::Table(table) = table.raw_get("set")? {
            let items = table.pairs::<Value, Value>().map(|pair| self.build_reply(&pair?.0, depth));
            return items.collect::<Result<_>>().map(Reply::Set);
        }
        // As in Redis, an array ends at its first nil.
        let mut items = Vec::new();
        loop {
            match table.raw_get(items.len() + 1)? {
                Value::Nil => return Ok(Reply::Array(items)),
                value => items.push(self.build_reply(&value, depth)?),
            }
        }
    }

    /// Converts the text of a single-line reply, such as a status or an error.
    fn convert_line(&mut self, text: &LuaString) -> Result<String> {
        let text = text.to_string_lossy();
        self.budget.charge(text.len())?;
        Ok(text)
    }
}
