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

/// Where the bytes of a value come from.
#[derive(Clone, Copy, Debug)]
pub enum ValueSource<'a> {
    Argument(&'a OsStr),
    File(&'a Path),
    Stdin,
}

impl<'a> ValueSource<'a> {
    /// The source of a value that is given as an argument. `file_option` is the option that reads
    /// it from a file instead.
    pub fn from_argument(
        argument: &'a OsStr,
        literal: bool,
        file_option: &str,
    ) -> Result<ValueSource<'a>, CliError> {
        match argument.as_bytes() {
            _ if literal => Ok(ValueSource::Argument(argument)),
            b"-" => Ok(ValueSource::Stdin),
            // The caller may mean the file, as in curl, or the text.
            [b'@', name @ ..] if may_be_file(Path::new(OsStr::from_bytes(name))) => {
                let (value, name) = (output::quote(argument.as_bytes()), output::shell_quote(name));
                Err(CliError::usage(format!("the value {value} names a file; nothing was sent"))
                    .hint(format!(
                        "write `{file_option} {name}` for the file's content, or add --literal for \
                         the text itself"
                    )))
            }
            _ => Ok(ValueSource::Argument(argument)),
        }
    }

    pub fn from_file(path: &'a Path) -> ValueSource<'a> {
        if path.as_os_str() == "-" { ValueSource::Stdin } else { ValueSource::File(path) }
    }

    pub fn read(self) -> Result<Vec<u8>, CliError> {
        match self {
            ValueSource::Argument(argument) => Ok(argument.as_bytes().to_vec()),
            ValueSource::File(path) => {
                let file = File::open(path);
                read_bounded(path, file.map_err(|error| CliError::file_io(path, "read", &error))?)
            }
            ValueSource::Stdin => read_stdin(),
        }
    }
}

/// Whether `path` is anything but a directory, or lies in one that this user can't search.
fn may_be_file(path: &Path) -> bool {
    match path.symlink_metadata() {
        Ok(_) => !path.is_dir(),
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    }
}

/// Reads a value from the argument itself, or from standard input (`-`). A missing argument may be
/// an empty variable, and standard input may then belong to the script, as in a `while read` loop.
pub fn read_value(argument: Option<&OsString>, literal: bool) -> Result<Vec<u8>, CliError> {
    let argument = argument.ok_or_else(|| {
        CliError::usage("the value is missing; nothing was sent")
            .hint("is a variable unset? Pass '' for an empty value, or --file - for standard input")
    })?;
    ValueSource::from_argument(argument, literal, "--file")?.read()
}

/// Reads standard input in place of a missing transaction. Unlike a value, a transaction has
/// spaces, so no script can pass it in an unquoted variable.
fn read_missing_transaction() -> Result<Vec<u8>, CliError> {
    let bytes = read_stdin()?;
    if bytes.is_empty() {
        let message = "the transaction is missing, and standard input is empty; nothing was sent";
        return Err(
            CliError::usage(message).hint("is a variable unset? For an empty transaction, pass ''")
        );
    }
    let amount = output::pluralize(bytes.len() as u64, "byte", "bytes");
    output::print_note(&format!("transaction read from standard input: {amount}"));
    Ok(bytes)
}

/// Reads the text of a transaction from the argument itself, from standard input (`-` or no
/// argument), or from a file (`@FILE`). Neither `-` nor `@FILE` is a valid transaction.
pub fn read_transaction(argument: Option<&OsString>) -> Result<String, CliError> {
    let bytes = match argument.map(|argument| argument.as_bytes()) {
        None => read_missing_transaction()?,
        Some(b"-") => read_stdin()?,
        Some([b'@', name @ ..]) => ValueSource::File(Path::new(OsStr::from_bytes(name))).read()?,
        Some(text) => text.to_vec(),
    };
    let mut text = String::new();
    match Utf8Reader::new(&bytes[..]).read_to_string(&mut text) {
        Ok(_) => Ok(text.trim_start_matches(BYTE_ORDER_MARK).to_owned()),
        Err(_) => Err(CliError::usage("the transaction isn't valid UTF-8; nothing was sent")),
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

/// Whether a command of this process has read standard input to its end.
static STDIN_CONSUMED: AtomicBool = AtomicBool::new(false);

fn read_stdin() -> Result<Vec<u8>, CliError> {
    const FROM_FILE: &str = "give the text as an argument, or name a file (--file, or txn @FILE)";
    if STDIN_RESERVED.load(Ordering::Relaxed) {
        return Err(CliError::usage("standard input has the commands, not a value").hint(FROM_FILE));
    }
    let input = io::stdin();
    if input.is_terminal() {
        return Err(CliError::usage("there is nothing to read: standard input is a terminal")
            .hint(format!("{FROM_FILE}, or use a pipe")));
    }
    if STDIN_CONSUMED.swap(true, Ordering::Relaxed) {
        return Err(CliError::usage("an earlier command has read all of standard input")
            .hint(format!("{FROM_FILE}; nothing was sent")));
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
}
