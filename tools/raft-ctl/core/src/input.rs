//! Keys, values and confirmations from the command line.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_state::kv::{MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_SESSION_NAME_BYTES};

use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::output;
use crate::text::{BYTE_ORDER_MARK, Text};

/// The bytes of a key, if their length is allowed.
pub fn key(text: &OsStr) -> Result<&[u8], CliError> {
    let bytes = text.as_bytes();
    check_key(bytes).map_err(|message| {
        let code = if bytes.is_empty() { Code::Usage } else { Code::TooLarge };
        CliError::new(code, message).hint("nothing was sent")
    })?;
    Ok(bytes)
}

pub fn keys(texts: &[OsString]) -> Result<Vec<&[u8]>, CliError> {
    texts.iter().map(|text| key(text)).collect()
}

/// The bytes of a session's name.
pub fn session(text: &OsStr) -> Result<&[u8], CliError> {
    let bytes = text.as_bytes();
    match bytes.len() {
        1..=MAX_NAME_BYTES => Ok(bytes),
        _ => Err(CliError::usage(format!(
            "the name of a session has 1 to {MAX_NAME_BYTES} bytes, not {}; nothing was sent",
            bytes.len()
        ))),
    }
}

const MAX_NAME_BYTES: usize = MAX_SESSION_NAME_BYTES as usize;

/// Says why bytes can't be a key.
pub fn check_key(bytes: &[u8]) -> Result<(), String> {
    match bytes.len() {
        0 => Err("a key has at least 1 byte".to_owned()),
        length if length > MAX_KEY_BYTES as usize => {
            Err(format!("the key has {length} bytes, {MAX_KEY_BYTES} are allowed"))
        }
        _ => Ok(()),
    }
}

/// The value that an argument stands for: itself, standard input (`-` or no argument), or the
/// content of a file (`@FILE`). With `literal`, it always stands for itself.
pub fn value(argument: Option<&OsString>, literal: bool) -> Result<Vec<u8>, CliError> {
    match argument {
        Some(argument) if literal => Ok(argument.as_bytes().to_vec()),
        _ => read("value", argument),
    }
}

/// The text of a transaction, read from the same places as a value.
pub fn transaction(argument: Option<&OsString>) -> Result<String, CliError> {
    let mut text = String::new();
    match Text::new(&read("transaction", argument)?[..]).read_to_string(&mut text) {
        Ok(_) => Ok(text.trim_start_matches(BYTE_ORDER_MARK).to_owned()),
        Err(_) => Err(CliError::usage("the transaction isn't text in UTF-8; nothing was sent")),
    }
}

/// Reads what an argument stands for; `what` names it in messages.
fn read(what: &str, argument: Option<&OsString>) -> Result<Vec<u8>, CliError> {
    let bytes = match argument.map(|argument| argument.as_bytes()) {
        Some(b"-") => return standard_input(),
        Some(bytes) => bytes,
        None => {
            // This may be a mistake: a variable of a script was empty, and the command reads on.
            let bytes = standard_input()?;
            let taken = match bytes.len() {
                0 => format!("nothing, so the {what} is empty"),
                length => output::counted(length as u64, "byte", "bytes"),
            };
            output::note(&format!("{what} read from standard input: {taken}"));
            return Ok(bytes);
        }
    };
    match bytes.strip_prefix(b"@") {
        Some(path) => {
            let path = Path::new(OsStr::from_bytes(path));
            bounded(path, File::open(path).map_err(|error| CliError::file(path, "read", &error))?)
        }
        None => Ok(bytes.to_vec()),
    }
}

/// Says `what` will happen, and asks whether to go on. Only a person at a terminal is asked.
pub fn confirm(what: &str, context: &Context) -> Result<(), CliError> {
    let stdin = io::stdin();
    let stderr = io::stderr();
    if context.global.yes || !stdin.is_terminal() || !stderr.is_terminal() {
        return Ok(());
    }
    output::note(what);
    write!(stderr.lock(), "continue? [y/N] ").map_err(CliError::output)?;
    let mut answer = String::new();
    stdin.read_line(&mut answer).map_err(CliError::output)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(CliError::usage("not confirmed").hint("nothing was changed; -y answers yes")),
    }
}

/// Whether standard input has the commands of a shell.
static IS_RESERVED: AtomicBool = AtomicBool::new(false);

/// Keeps values from being read from standard input, which has the commands of a shell.
pub fn reserve() {
    IS_RESERVED.store(true, Ordering::Relaxed);
}

fn standard_input() -> Result<Vec<u8>, CliError> {
    if IS_RESERVED.load(Ordering::Relaxed) {
        return Err(CliError::usage("standard input has the commands, not a value")
            .hint("give the text as an argument or as @FILE, or the commands with --file"));
    }
    let input = io::stdin();
    if input.is_terminal() {
        return Err(CliError::usage("there is nothing to read: standard input is a terminal")
            .hint("give the text as an argument or as @FILE, or use a pipe"));
    }
    bounded(Path::new("standard input"), input.lock())
}

/// Reads all bytes, unless there are more than any value can have.
fn bounded(name: &Path, from: impl Read) -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    let read = from.take(MAX_COMMAND_BYTES as u64 + 1).read_to_end(&mut bytes);
    if read.map_err(|error| CliError::file(name, "read", &error))? <= MAX_COMMAND_BYTES {
        return Ok(bytes);
    }
    let name = name.display();
    let text = format!("{name} has more than {MAX_COMMAND_BYTES} bytes, the limit for any value");
    Err(CliError::new(Code::TooLarge, text).hint("nothing was sent"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_a_length_between_its_bounds() {
        assert_eq!(key(OsStr::new("k")).unwrap(), b"k");
        assert_eq!(key(OsStr::new("")).unwrap_err().code(), Code::Usage);
        let long = OsString::from("x".repeat(MAX_KEY_BYTES as usize + 1));
        assert_eq!(key(&long).unwrap_err().code(), Code::TooLarge);
    }

    #[test]
    fn a_value_is_itself_or_what_is_in_a_file() {
        let itself = |text: &str, literal| value(Some(&OsString::from(text)), literal);
        assert_eq!(itself("v", false).unwrap(), b"v");
        assert_eq!(itself("@v", true).unwrap(), b"@v");
        assert_eq!(itself("-", true).unwrap(), b"-");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"\x00\xff\n").unwrap();
        let path = format!("@{}", file.path().display());
        assert_eq!(itself(&path, false).unwrap(), b"\x00\xff\n");
        let error = itself("@/nowhere/at/all", false).unwrap_err();
        assert_eq!(error.code(), Code::LocalIo);
        assert!(error.json().contains("/nowhere/at/all"), "{}", error.json());
    }
}
