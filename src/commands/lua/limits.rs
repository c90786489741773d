//! The limits on a script's time and memory. No other Redis command is executed while a script runs.

use std::time::Duration;

use crate::redis::Reply;

/// The longest text of a script.
pub(super) const MAX_SCRIPT_BYTES: usize = 512 << 10;

/// After how many instructions Lua checks its time.
pub(super) const INSTRUCTIONS_PER_CHECK: u32 = 1000;

/// How long the node waits for the scripts of a command or transaction, if Lua may compute for `max_time`. After
/// that it kills the interpreter. This catches one that gets no processor, or spends its time on sending commands.
pub(super) fn max_wait(max_time: Duration) -> Duration {
    const MIN_WAIT: Duration = Duration::from_secs(2);
    const FACTOR: u32 = 5;
    (FACTOR * max_time).max(MIN_WAIT)
}

/// What the kernel lets the interpreter's process have: the memory of Lua, messages, and their copies.
pub(super) const MAX_PROCESS_BYTES: u64 = 512 << 20;
pub(super) const STACK_BYTES: usize = 8 << 20;

/// The most bytes that Lua itself may allocate, if the node has them to spare.
pub(super) const MAX_LUA_BYTES: usize = 64 << 20;

/// If Lua holds more than this part of its limit between two scripts, the interpreter replaces it with a new
/// instance. Otherwise the garbage of one script could make the next one run out of memory.
pub(super) const RETAINED_MEMORY_DIVISOR: usize = 4;
pub(super) const MAX_RETAINED_BYTES: usize = MAX_LUA_BYTES / RETAINED_MEMORY_DIVISOR;

/// The longest text that a single function makes, such as `string.rep`. This is the highest
/// `MaxValueSize` that a cluster can have.
pub(super) const MAX_STRING_BYTES: usize = 4 << 20;

/// The most bytes of a command's words, of its reply, and of the script's reply.
pub(super) const MAX_MESSAGE_BYTES: usize = 32 << 20;

/// The longest line of `redis.log`, with its level. The rest is cut off.
pub(super) const MAX_LOG_LINE_BYTES: usize = 1024;

/// How deep tables can be nested in a reply.
pub(super) const MAX_REPLY_DEPTH: usize = 100;

/// The same in JSON and MessagePack, whatever the settings of `cjson` allow. It is their default.
pub(super) const MAX_JSON_DEPTH: usize = 1000;

/// A limit that ends a script, whether it catches errors or not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum LimitError {
    /// Lua has computed for longer than this.
    #[error("the script was ended after {0:?} (MaxScriptTime)")]
    ScriptTime(Duration),
    /// The node has waited for the interpreter for longer than this; see [`max_wait`].
    #[error("the script was ended after {0:?} in all")]
    WaitTime(Duration),
    /// The node has aborted the script during a command. The client gets the node's reason, not this text.
    #[error("a command has ended the script")]
    AbortedByNode,
    #[error("not enough memory")]
    LuaMemory,
    /// A command or the reply of the script needs more memory than the node can spare.
    #[error("the node has not enough memory")]
    NodeMemory,
    #[error("a script can have at most {MAX_SCRIPT_BYTES} bytes")]
    ScriptSize,
    #[error("resulting string too large")]
    StringSize,
    #[error("a command or a reply of a script can have at most {MAX_MESSAGE_BYTES} bytes")]
    MessageSize,
    #[error("a function has too many or too long arguments")]
    Arguments,
    #[error("tables are nested too deep")]
    NestingDepth,
}

impl From<LimitError> for mlua::Error {
    fn from(limit: LimitError) -> mlua::Error {
        mlua::Error::external(limit)
    }
}

impl From<LimitError> for Reply {
    fn from(limit: LimitError) -> Reply {
        match limit {
            LimitError::ScriptTime(_) | LimitError::WaitTime(_) => {
                Reply::error(format_args!("{limit}, and nothing was done"))
            }
            _ => Reply::error(format_args!("{limit}; nothing was done")),
        }
    }
}
