//! `redis.call` and `redis.pcall` in the interpreter. Each sends its command to the node, and blocks
//! until the reply comes. That time doesn't count toward the script's own limit.

use bytes::Bytes;
use mlua::{Error, Lua, MultiValue, Result, Value};
use raft_model::{ByteReader, PutBytes};

use super::errors::Coded;
use super::limits::Limit;
use super::link::CALL;
use super::memory::without_limit_if_safe;
use super::state::State;
use super::values::{Room, number, to_lua};
use crate::redis::{Reply, digits};

/// A longer reply goes to Lua item by item, since its tree would take several times its length.
const MAX_TREE_BYTES: usize = 16 << 10;

/// The node's answer to a command.
struct Answer {
    reply: Reply,
    /// The length of its message, which bounds the memory that it takes in Lua.
    bytes: usize,
}

impl Answer {
    fn read(message: &Bytes) -> Option<Answer> {
        let read = if message.len() > MAX_TREE_BYTES { Reply::read_lazily } else { Reply::read };
        let reply = read(&mut ByteReader::new(message), message).ok()?;
        Some(Answer { reply, bytes: message.len() })
    }

    /// The error for a command that isn't sent to the node.
    fn error(text: &str) -> Answer {
        Answer { reply: Reply::error(text), bytes: 0 }
    }

    fn to_lua(&self, lua: &Lua, state: &State) -> Result<Value> {
        let convert = || to_lua(lua, &self.reply, state.version.get());
        match self.reply {
            // These take no memory of Lua.
            Reply::Integer(_) | Reply::Null => convert(),
            _ => without_limit_if_safe(lua, self.bytes, convert),
        }
    }
}

/// `redis.call`, which raises the error of its command.
pub(super) fn call(lua: &Lua, state: &State, values: MultiValue) -> Result<Value> {
    state.untimed(|| {
        let answer = ask(lua, state, values)?;
        match answer.reply {
            Reply::Error(text) => Err(Error::external(Coded(text.into_owned()))),
            _ => answer.to_lua(lua, state),
        }
    })
}

/// `redis.pcall`, which returns the error of its command as a table.
pub(super) fn try_call(lua: &Lua, state: &State, values: MultiValue) -> Result<Value> {
    state.untimed(|| ask(lua, state, values)?.to_lua(lua, state))
}

/// Sends a command to the node, and waits for the answer.
fn ask(lua: &Lua, state: &State, values: MultiValue) -> Result<Answer> {
    // A script that was aborted sends no further commands.
    if let Some(limit) = state.aborted_by.get() {
        return Err(state.abort(lua, limit));
    }
    if values.is_empty() {
        return Ok(Answer::error("Please specify at least one argument for this redis lib call"));
    }
    if !values.iter().all(|value| value.is_string() || number(value).is_some()) {
        return Ok(Answer::error("Lua redis lib command arguments must be strings or integers"));
    }
    let mut link = state.link.borrow_mut();
    put_command(&values, state.message_room(), link.draft())?;
    link.send_draft(CALL).map_err(|_| state.abort(lua, Limit::Command))?;
    // Releasing them now overlaps with the node's work.
    drop(values);
    let answer = link.receive_reply().and_then(|message| Answer::read(&message.into()));
    answer.ok_or_else(|| state.abort(lua, Limit::Command))
}

/// Writes strings and numbers as the words of a command. Fails if they exceed the size of a message.
fn put_command(
    values: &MultiValue,
    mut room: Room,
    out: &mut Vec<u8>,
) -> std::result::Result<(), Limit> {
    out.extend((values.len() as u32).to_le_bytes());
    let mut put = |word: &[u8]| -> std::result::Result<(), Limit> {
        room.take(word.len())?;
        out.put_long_bytes(word);
        Ok(())
    };
    values.iter().try_for_each(|value| match value {
        Value::String(string) => put(&string.as_bytes()),
        other => put(digits(number(other).unwrap_or_default()).as_bytes()),
    })
}
