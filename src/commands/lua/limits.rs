//! The limits on a Lua script's time and memory. Scripts run in the interpreter process. No other
//! Redis command is executed while a script runs.

use std::time::Duration;

use crate::redis::Reply;

/// The maximum length of a script's source code.
pub(super) const MAX_SCRIPT_BYTES: usize = 512 << 10;

/// The number of Lua instructions between two checks of the time limit.
pub(super) const INSTRUCTIONS_PER_TIME_CHECK: u32 = 1000;

/// Returns how long the node waits for the scripts of a command or transaction, if Lua may compute
/// for `max_time`. After that, the node kills the interpreter. This catches an interpreter that
/// gets no CPU time, or spends its time sending commands.
pub(super) fn max_wait(max_time: Duration) -> Duration {
    const MIN_WAIT: Duration = Duration::from_secs(2);
    const WAIT_FACTOR: u32 = 5;
    (WAIT_FACTOR * max_time).max(MIN_WAIT)
}

/// The kernel-enforced memory limit of the interpreter process. It covers Lua's heap, messages, and
/// their copies.
pub(super) const MAX_PROCESS_BYTES: u64 = 512 << 20;
/// The stack size of the interpreter.
pub(super) const STACK_BYTES: usize = 8 << 20;

/// The maximum size of Lua's heap, if the node can spare that much memory.
pub(super) const MAX_LUA_BYTES: usize = 64 << 20;

/// If Lua retains more than `limit / RETAINED_MEMORY_DIVISOR` between two scripts, the interpreter
/// replaces it with a new instance. Otherwise one script's garbage could make the next one run out
/// of memory.
pub(super) const RETAINED_MEMORY_DIVISOR: usize = 4;
pub(super) const MAX_RETAINED_BYTES: usize = MAX_LUA_BYTES / RETAINED_MEMORY_DIVISOR;

/// The maximum length of a string produced by a single function, such as `string.rep`. This is the
/// highest `MaxValueSize` that a cluster can have.
pub(super) const MAX_STRING_BYTES: usize = 4 << 20;

/// The maximum size of a command's arguments, of its reply, and of the script's reply.
pub(super) const MAX_MESSAGE_BYTES: usize = 32 << 20;

/// The maximum length of a `redis.log` line, including its level. Longer lines are truncated.
pub(super) const MAX_LOG_LINE_BYTES: usize = 1024;

/// The maximum nesting depth of tables in a reply.
pub(super) const MAX_REPLY_DEPTH: usize = 100;

/// The maximum nesting depth in JSON and MessagePack, whatever the `cjson` settings allow. It is
/// also the default of those settings.
pub(super) const MAX_JSON_DEPTH: usize = 1000;

/// An exceeded limit. It aborts the script, even if the script catches errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum LimitError {
    /// Lua has computed for longer than this.
    #[error("the script was aborted after {0:?} (MaxScriptTime)")]
    ScriptTime(Duration),
    /// The node has waited for the interpreter for longer than this; see [`max_wait`].
    #[error("the script was aborted after {0:?} in total")]
    WaitTime(Duration),
    /// The node has aborted the script during a command. The client gets the node's reason, not this text.
    #[error("the script was aborted during a command")]
    AbortedByNode,
    #[error("not enough memory")]
    LuaMemory,
    /// A command or the reply of the script needs more memory than the node can spare.
    #[error("the node doesn't have enough memory")]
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
