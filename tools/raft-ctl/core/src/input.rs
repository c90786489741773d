//! Reads and validates user input: keys, values, transactions and confirmations.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_state::kv::{MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_SESSION_NAME_BYTES};

use crate::codes::ErrorCode;
use crate::context::Context;
use crate::encoding::{BYTE_ORDER_MARK, Utf8Reader};
use crate::error::CliError;
use crate::output;

/// Returns the bytes of a key argument after validating their length.
pub fn parse_key(text: &OsStr) -> Result<&[u8], CliError> {
    let bytes = text.as_bytes();
    validate_key(bytes).map_err(|message| {
        let code = if bytes.is_empty() { ErrorCode::Usage } else { ErrorCode::TooLarge };
        CliError::new(code, message).hint("nothing was sent")
    })?;
    Ok(bytes)
}

pub fn parse_keys(args: &[OsString]) -> Result<Vec<&[u8]>, CliError> {
    args.iter().map(|arg| parse_key(arg)).collect()
}

/// Returns the bytes of a session name after validating their length.
pub fn parse_session_name(text: &OsStr) -> Result<&[u8], CliError> {
    let bytes = text.as_bytes();
    match bytes.len() {
        1..=MAX_NAME_BYTES => Ok(bytes),
        _ => Err(CliError::usage(format!(
            "a session name must have 1 to {MAX_NAME_BYTES} bytes, not {}; nothing was sent",
            bytes.len()
        ))),
    }
}

const MAX_NAME_BYTES: usize = MAX_SESSION_NAME_BYTES as usize;

/// Checks that a key is neither empty nor too long.
pub fn validate_key(bytes: &[u8]) -> Result<(), String> {
    match bytes.len() {
        0 => Err("a key must have at least 1 byte".to_owned()),
        length if length > MAX_KEY_BYTES as usize => {
            Err(format!("the key has {length} bytes, {MAX_KEY_BYTES} are allowed"))
        }
        _ => Ok(()),
    }
}

/// Warns if a prefix seems to be meant as a pattern, as in the `KEYS` command of Redis.
pub fn warn_if_pattern(prefix: &[u8]) {
    let Some(star) = prefix.iter().position(|byte| *byte == b'*') else { return };
    let is_only_trailing = star > 0 && star == prefix.len() - 1;
    let advice = if is_only_trailing { ": leave out the *" } else { "" };
    let prefix = output::quote_short(prefix);
    log::warn!("{prefix} is a prefix, not a pattern, so * matches only itself{advice}");
}

/// Reads a value from the argument itself, from standard input (`-` or no argument), or from a file
/// (`@FILE`). With `literal`, the argument is always used as is.
pub fn read_value(argument: Option<&OsString>, literal: bool) -> Result<Vec<u8>, CliError> {
    match argument {
        Some(argument) if literal => Ok(argument.as_bytes().to_vec()),
        Some(argument) => read_argument(argument),
        None => {
            // This may be unintended: a script may have expanded an empty variable.
            let value = read_stdin()?;
            if value.is_empty() {
                log::warn!(
                    "VALUE is missing and standard input is empty, so the new value is empty: is a \
                     variable unset? To write an empty value on purpose, pass ''"
                );
            } else {
                note_implicit_read("value", &value);
            }
            Ok(value)
        }
    }
}

fn note_implicit_read(label: &str, bytes: &[u8]) {
    let amount = output::pluralize(bytes.len() as u64, "byte", "bytes");
    output::print_note(&format!("{label} read from standard input: {amount}"));
}

/// Reads the text of a transaction from the same sources as a value.
pub fn read_transaction(argument: Option<&OsString>) -> Result<String, CliError> {
    let bytes = match argument {
        Some(argument) => read_argument(argument)?,
        None => read_stdin().inspect(|bytes| note_implicit_read("transaction", bytes))?,
    };
    let mut text = String::new();
    match Utf8Reader::new(&bytes[..]).read_to_string(&mut text) {
        Ok(_) => Ok(text.trim_start_matches(BYTE_ORDER_MARK).to_owned()),
        Err(_) => Err(CliError::usage("the transaction isn't valid UTF-8; nothing was sent")),
    }
}

/// Reads the content that an argument refers to.
fn read_argument(argument: &OsStr) -> Result<Vec<u8>, CliError> {
    let bytes = argument.as_bytes();
    if bytes == b"-" {
        return read_stdin();
    }
    match bytes.strip_prefix(b"@") {
        Some(path) => {
            let path = Path::new(OsStr::from_bytes(path));
            read_bounded(
                path,
                File::open(path).map_err(|error| CliError::file_io(path, "read", &error))?,
            )
        }
        None => Ok(bytes.to_vec()),
    }
}

/// Prints `description` and prompts for confirmation. Skips the prompt with `--yes` or without a
/// terminal.
pub fn confirm(description: &str, context: &Context) -> Result<(), CliError> {
    let stdin = io::stdin();
    let stderr = io::stderr();
    if context.global.yes || !stdin.is_terminal() || !stderr.is_terminal() {
        return Ok(());
    }
    output::print_note(description);
    write!(stderr.lock(), "continue? [y/N] ").map_err(CliError::stdout_io)?;
    let mut answer = String::new();
    stdin.read_line(&mut answer).map_err(CliError::stdout_io)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(CliError::usage("not confirmed").hint("nothing was changed; -y answers yes")),
    }
}

/// Whether `raft-ctl shell` reads its commands from standard input.
static STDIN_RESERVED: AtomicBool = AtomicBool::new(false);

/// Reserves standard input for shell commands, so that values can't be read from it.
pub fn reserve_stdin() {
    STDIN_RESERVED.store(true, Ordering::Relaxed);
}

fn read_stdin() -> Result<Vec<u8>, CliError> {
    if STDIN_RESERVED.load(Ordering::Relaxed) {
        return Err(CliError::usage("standard input has the commands, not a value")
            .hint("give the text as an argument or as @FILE, or the commands with --file"));
    }
    let input = io::stdin();
    if input.is_terminal() {
        return Err(CliError::usage("there is nothing to read: standard input is a terminal")
            .hint("give the text as an argument or as @FILE, or use a pipe"));
    }
    read_bounded(Path::new("standard input"), input.lock())
}

/// Reads to the end, and fails if the input exceeds the maximum size of any value.
fn read_bounded(name: &Path, reader: impl Read) -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    let result = reader.take(MAX_COMMAND_BYTES as u64 + 1).read_to_end(&mut bytes);
    if result.map_err(|error| CliError::file_io(name, "read", &error))? <= MAX_COMMAND_BYTES {
        return Ok(bytes);
    }
    let name = name.display();
    let message =
        format!("{name} has more than {MAX_COMMAND_BYTES} bytes, the limit for any value");
    Err(CliError::new(ErrorCode::TooLarge, message).hint("nothing was sent"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_length_is_validated() {
        assert_eq!(parse_key(OsStr::new("k")).unwrap(), b"k");
        assert_eq!(parse_key(OsStr::new("")).unwrap_err().code(), ErrorCode::Usage);
        let oversized_key = OsString::from("x".repeat(MAX_KEY_BYTES as usize + 1));
        assert_eq!(parse_key(&oversized_key).unwrap_err().code(), ErrorCode::TooLarge);
    }

    #[test]
    fn value_is_read_from_argument_or_file() {
        let read = |text: &str, literal| read_value(Some(&OsString::from(text)), literal);
        assert_eq!(read("v", false).unwrap(), b"v");
        assert_eq!(read("@v", true).unwrap(), b"@v");
        assert_eq!(read("-", true).unwrap(), b"-");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"\x00\xff\n").unwrap();
        let path = format!("@{}", file.path().display());
        assert_eq!(read(&path, false).unwrap(), b"\x00\xff\n");
        let error = read("@/nowhere/at/all", false).unwrap_err();
        assert_eq!(error.code(), ErrorCode::LocalIo);
        assert!(error.to_json().contains("/nowhere/at/all"), "{}", error.to_json());
    }
}
