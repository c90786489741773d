//! Converts Lua errors into the value that a script sees when it catches one, or into the client's
//! reply if the error is uncaught. Also recognises errors caused by a [`LimitError`], which scripts
//! must not catch.

use mlua::{Error, Lua, Result, Value};

use super::limits::LimitError;
use super::memory::memory_limit;
use super::state::UncaughtError;
use crate::redis::{Reply, truncate_for_error};

/// The chunk name in Lua errors of `prelude.lua`, which sets up the environment of scripts. Users
/// don't know that file, so such a location is removed, or replaced with the script line that
/// called the prelude.
pub(super) const PRELUDE_CHUNK_NAME: &str = "prelude";

/// The chunk name of every script in Lua errors.
pub(super) const SCRIPT_CHUNK_NAME: &str = "@user_script";

/// Error messages for clients are truncated to this length.
const MAX_ERROR_BYTES: usize = 4096;

/// An error whose message starts with a Redis error code, which clients match on.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct RedisError(pub(super) String);

/// Creates an error with the generic Redis code `ERR`.
pub(super) fn redis_error(text: &str) -> Error {
    Error::external(RedisError(format!("ERR {text}")))
}

/// The message of an error, without its stack trace.
pub(super) fn error_message(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => error_message(cause),
        Error::RuntimeError(text) | Error::MemoryError(text) => {
            text.split_once("\nstack traceback:").map_or(&text[..], |(text, _)| text).to_owned()
        }
        Error::SyntaxError { message, .. } => message.clone(),
        Error::BadArgument { pos, cause, .. } => {
            format!("bad argument #{pos} ({})", error_message(cause))
        }
        Error::FromLuaConversionError { from, to, .. } => {
            let to = if to == "f64" { "number" } else { to };
            format!("{to} expected, got {from}")
        }
        other => other.to_string(),
    }
}

/// Returns the limit that caused a Lua error value, if any.
pub(super) fn limit_from_value(lua: &Lua, error_value: &Value) -> Option<LimitError> {
    match error_value {
        Value::Error(error) => limit_from_error(lua, error),
        Value::String(text) => limit_from_message(lua, &truncate_message(&text.as_bytes())),
        _ => None,
    }
}

/// Returns the limit that caused an `mlua` error, if any.
pub(super) fn limit_from_error(lua: &Lua, error: &Error) -> Option<LimitError> {
    match error {
        Error::CallbackError { cause, .. } | Error::BadArgument { cause, .. } => {
            limit_from_error(lua, cause)
        }
        Error::MemoryError(_) => Some(LimitError::LuaMemory),
        Error::StackError if may_stack_growth_fail(lua) => Some(LimitError::LuaMemory),
        // `mlua` can reference about 8,000 strings and tables at once.
        Error::StackError => Some(LimitError::Arguments),
        error => error.downcast_ref().copied(),
    }
}

/// Recognises an out-of-memory error by its message, since Lua passes nothing else to a handler. A
/// script's own `error("not enough memory")` doesn't match, because Lua prefixes it with the line
/// number.
fn limit_from_message(lua: &Lua, text: &str) -> Option<LimitError> {
    /// Fragments of the errors that Lua raises when a stack can't grow.
    const STACK_FULL_MESSAGES: [&str; 3] =
        ["too many results to", "too many arguments to", "overflow ("];
    let is_stack_full = may_stack_growth_fail(lua)
        && STACK_FULL_MESSAGES.iter().any(|fragment| text.contains(fragment));
    (text == "not enough memory" || is_stack_full).then_some(LimitError::LuaMemory)
}

/// Whether the memory limit may be why a stack couldn't grow. A stack grows by doubling, so that can happen
/// once half of the memory is in use.
fn may_stack_growth_fail(lua: &Lua) -> bool {
    lua.used_memory() > memory_limit(lua) / 2
}

/// Turns `prelude:12: message` into `message`; `None` if the text doesn't begin with such a location.
fn strip_prelude_location(text: &[u8]) -> Option<&[u8]> {
    let rest = text.strip_prefix(PRELUDE_CHUNK_NAME.as_bytes())?.strip_prefix(b":")?;
    let digit_count = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    rest[digit_count..].strip_prefix(b": ")
}

/// Returns the value that a script gets when it catches an error. A [`RedisError`] becomes a table
/// with the field `err`, and any other error from Rust becomes a string.
pub(super) fn convert_caught_error(lua: &Lua, error_value: Value) -> Result<Value> {
    let error = match error_value {
        Value::Error(error) => error,
        Value::String(text) => {
            let text = match strip_prelude_location(&text.as_bytes()) {
                Some(rest) => lua.create_string(rest)?,
                None => text,
            };
            return Ok(Value::String(text));
        }
        other => return Ok(other),
    };
    let text = lua.create_string(error_message(&error))?;
    if error.downcast_ref::<RedisError>().is_none() {
        return Ok(Value::String(text));
    }
    let table = lua.create_table()?;
    table.raw_set("err", text)?;
    Ok(Value::Table(table))
}

/// Describes an uncaught error for the client. Lua calls this before it unwinds the stack, so the script's
/// line can still be found. It allocates nothing in Lua, whose memory may be exhausted.
pub(super) fn describe_uncaught_error(lua: &Lua, error_value: &Value) -> UncaughtError {
    let location = script_location(lua);
    // Lua's own errors start with the location, so add it to the other errors too.
    let line_prefix = match &location {
        Some(location) => format!("{}: ", location.trim_start_matches('@')),
        // After a tail call, the script has no frame on the stack.
        None => String::new(),
    };
    let message = match error_value {
        Value::Error(error) if error.downcast_ref::<RedisError>().is_some() => error_message(error),
        Value::Error(error) => format!("ERR {line_prefix}{}", error_message(error)),
        Value::Table(table) => match table.raw_get("err") {
            Ok(Value::String(message)) => truncate_message(&message.as_bytes()),
            _ => "ERR the error is a table without the field 'err'".to_owned(),
        },
        Value::String(message) => match strip_prelude_location(&message.as_bytes()) {
            Some(rest) => format!("ERR {line_prefix}{}", truncate_message(rest)),
            None => format!("ERR {}", truncate_message(&message.as_bytes())),
        },
        other => format!("ERR {}", other.to_string().unwrap_or_default()),
    };
    UncaughtError { message, location }
}

/// Builds the reply for a script that failed at `location`.
pub(super) fn script_error_reply(text: &str, digest: &[u8], location: &str) -> Reply {
    Reply::Error(format!("{text} script: {}, on {location}.", truncate_for_error(digest)).into())
}

fn truncate_message(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MAX_ERROR_BYTES)]).into_owned()
}

/// The innermost running line outside the prelude, as `source:line`.
fn script_location(lua: &Lua) -> Option<String> {
    // Lua walks the stack from its top for each level, so an unbounded search would take quadratic time.
    const MAX_LEVELS: usize = 200;
    // Level 0 is the handler itself. `map_while` ends with the stack, and `flatten` skips the levels that have no
    // line or are in the prelude.
    (1..MAX_LEVELS)
        .map_while(|level| {
            lua.inspect_stack(level, |frame| {
                let line = frame.current_line()?;
                let source = frame.source();
                // For a chunk that the script loaded from a string, the source is that string.
                let name =
                    source.source.filter(|name| name.starts_with('@')).or(source.short_src)?;
                (name != PRELUDE_CHUNK_NAME).then(|| format!("{name}:{line}"))
            })
        })
        .flatten()
        .next()
}
