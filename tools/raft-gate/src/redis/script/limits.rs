//! What a script may use. It runs while no other client is served.

use std::time::Duration;

use crate::redis::resp::Reply;

/// The longest text of a script.
pub(super) const MAX_SCRIPT_BYTES: usize = 512 << 10;

/// The most scripts of `SCRIPT LOAD` that are kept, and the most bytes of their texts. As many of `EVAL`
/// are kept beside them. Clients send a script again if it isn't there.
pub(super) const MAX_SCRIPTS: usize = 10_000;
pub(super) const MAX_SCRIPTS_BYTES: usize = 32 << 20;

/// The longest time that a script may compute: other clients wait as long. Lua carries out more than
/// ten million instructions in this time.
pub(super) const MAX_TIME: Duration = Duration::from_millis(200);

/// After how many instructions the time is checked. One alone can take milliseconds, if it joins long
/// strings.
pub(super) const INSTRUCTIONS_PER_CHECK: u32 = 10;

/// The memory of Lua.
pub(super) const MAX_MEMORY: usize = 64 << 20;

/// If Lua has more than this after a script, it begins anew. Otherwise what one script has left to be
/// collected could be missing for the next one.
pub(super) const MAX_MEMORY_KEPT: usize = 16 << 20;

/// The longest text that a single function makes, such as `string.rep`. It is that of the longest
/// value that a cluster can be set to accept.
pub(super) const MAX_TEXT_BYTES: usize = 4 << 20;

/// The most bytes of a command's words, of its reply, and of the script's reply.
pub(super) const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// The most bytes that a script may write. An entry of the log takes fewer, but a script can write a
/// key several times.
pub(super) const MAX_WRITTEN_BYTES: usize = 64 << 20;

/// How deep tables can be nested in a reply.
pub(super) const MAX_NESTING: usize = 100;

/// The same in a JSON text, whatever the settings of `cjson` allow. It is their default.
pub(super) const MAX_JSON_NESTING: usize = 1000;

/// A limit that ends a script, whether it catches errors or not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Limit {
    #[error("the script was ended after {MAX_TIME:?}")]
    Time,
    #[error("not enough memory")]
    Memory,
    #[error("a script can have at most {MAX_SCRIPT_BYTES} bytes")]
    Script,
    #[error("resulting string too large")]
    Text,
    #[error("a command or a reply of a script can have at most {MAX_MESSAGE_BYTES} bytes")]
    Message,
    #[error("a script can write at most {MAX_WRITTEN_BYTES} bytes")]
    Written,
    #[error("a function has too many or too long arguments")]
    Arguments,
    #[error("tables are nested too deep")]
    Nesting,
    #[error("pattern too complex")]
    Pattern,
}

impl From<Limit> for mlua::Error {
    fn from(limit: Limit) -> mlua::Error {
        mlua::Error::external(limit)
    }
}

impl From<Limit> for Reply {
    fn from(limit: Limit) -> Reply {
        match limit {
            Limit::Time => Reply::error(format_args!("{limit}, and nothing was done")),
            _ => Reply::error(format_args!("{limit}; nothing was done")),
        }
    }
}
