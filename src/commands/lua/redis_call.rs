//! `redis.call` and `redis.pcall` in the interpreter process. Each sends its command to the node
//! and blocks until the reply arrives. The wait doesn't count toward the script's time limit.

use bytes::Bytes;
use mlua::{Error, Lua, MultiValue, Result, Value};
use raft_model::{ByteReader, PutBytes};

use super::conversion::{MessageBudget, as_number, to_lua};
use super::errors::RedisError;
use super::limits::LimitError;
use super::memory::without_memory_limit_if_safe;
use super::protocol::CALL;
use super::state::ScriptState;
use crate::redis::{Reply, format_double};

/// A longer reply is converted to Lua item by item, since decoding it completely would take several
/// times its length in memory.
const MAX_EAGER_DECODE_BYTES: usize = 16 << 10;

/// The node's response to a command.
struct CommandResponse {
    reply: Reply,
    /// The length of the message, which bounds the memory that the reply needs in Lua.
    encoded_len: usize,
}

impl CommandResponse {
    fn decode(message: &Bytes) -> Option<CommandResponse> {
        let decode =
            if message.len() > MAX_EAGER_DECODE_BYTES { Reply::read_lazily } else { Reply::read };
        let reply = decode(&mut ByteReader::new(message), message).ok()?;
        Some(CommandResponse { reply, encoded_len: message.len() })
    }

    /// Creates the error response for a command that isn't sent to the node.
    fn error(text: &str) -> CommandResponse {
        CommandResponse { reply: Reply::error(text), encoded_len: 0 }
    }

    fn to_lua(&self, lua: &Lua, state: &ScriptState) -> Result<Value> {
        let convert = || to_lua(lua, &self.reply, state.resp_version.get());
        match self.reply {
            // These replies need no Lua allocation.
            Reply::Integer(_) | Reply::Null => convert(),
            _ => without_memory_limit_if_safe(lua, self.encoded_len, convert),
        }
    }
}

/// `redis.call`, which raises a Lua error if the command fails.
pub(super) fn call(lua: &Lua, state: &ScriptState, args: MultiValue) -> Result<Value> {
    state.run_untimed(|| {
        let response = send_command(lua, state, args)?;
        match response.reply {
            Reply::Error(text) => Err(Error::external(RedisError(text.into_owned()))),
            _ => response.to_lua(lua, state),
        }
    })
}

/// `redis.pcall`, which returns the command's error as a table.
pub(super) fn pcall(lua: &Lua, state: &ScriptState, args: MultiValue) -> Result<Value> {
    state.run_untimed(|| send_command(lua, state, args)?.to_lua(lua, state))
}

/// Sends a command to the node, and waits for the response.
fn send_command(lua: &Lua, state: &ScriptState, args: MultiValue) -> Result<CommandResponse> {
    // A script that was aborted sends no further commands.
    if let Some(limit) = state.aborted_by.get() {
        return Err(state.abort(lua, limit));
    }
    if args.is_empty() {
        return Ok(CommandResponse::error(
            "Please specify at least one argument for this redis lib call",
        ));
    }
    if !args.iter().all(|value| value.is_string() || as_number(value).is_some()) {
        return Ok(CommandResponse::error(
            "Lua redis lib command arguments must be strings or integers",
        ));
    }
    let mut channel = state.channel.borrow_mut();
    encode_command(&args, state.message_budget(), channel.start_message())?;
    channel.finish_message(CALL).map_err(|_| state.abort(lua, LimitError::AbortedByNode))?;
    // Free the arguments now, while the node is executing the command.
    drop(args);
    let response =
        channel.receive_reply().and_then(|message| CommandResponse::decode(&message.into()));
    response.ok_or_else(|| state.abort(lua, LimitError::AbortedByNode))
}

/// Encodes strings and numbers as command arguments. Fails if they exceed the message budget.
fn encode_command(
    args: &MultiValue,
    mut budget: MessageBudget,
    out: &mut Vec<u8>,
) -> std::result::Result<(), LimitError> {
    out.extend((args.len() as u32).to_le_bytes());
    let mut put_arg = |arg: &[u8]| -> std::result::Result<(), LimitError> {
        budget.charge(arg.len())?;
        out.put_long_bytes(arg);
        Ok(())
    };
    args.iter().try_for_each(|value| match value {
        Value::String(string) => put_arg(&string.as_bytes()),
        other => put_arg(format_double(as_number(other).unwrap_or_default()).as_bytes()),
    })
}
