//! Commands from a file or from standard input.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_ctl_args::ShellArgs;
use raft_ctl_core::codes::Code;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output;
use raft_ctl_core::signals;
use raft_ctl_core::text::{BYTE_ORDER_MARK, NO_LETTER, Text};
use raft_state::kv::MAX_COMMAND_BYTES;
use signal_hook::consts::SIGINT;

use super::words::Words;
use super::{INTERRUPTED, Shell, cannot_run, is_end};

/// Runs the commands up to the first one that fails, or all of them with --keep-going. Returns the
/// exit code of the first one that has failed. Ctrl-C ends them all.
pub(super) fn run(args: &ShellArgs, shell: &mut Shell) -> Result<Exit, CliError> {
    let (name, source): (_, Box<dyn BufRead>) = match &args.file {
        Some(path) => {
            let file = File::open(path).map_err(|error| CliError::file(path, "read", &error))?;
            (path.as_path(), Box::new(BufReader::new(file)))
        }
        None => {
            input::reserve();
            (Path::new("standard input"), Box::new(BufReader::new(io::stdin())))
        }
    };
    // While the shell waits for a command, Ctrl-C ends it.
    let is_waiting = Arc::new(AtomicBool::new(false));
    if !signals::ignored().contains(&SIGINT) {
        let code = i32::from(INTERRUPTED.number());
        signal_hook::flag::register_conditional_shutdown(SIGINT, code, Arc::clone(&is_waiting))
            .map_err(cannot_run)?;
    }
    let mut commands = Commands::new(source);
    let mut first_failure = Exit::Done;
    loop {
        is_waiting.store(true, Ordering::Relaxed);
        let next = commands.next(name)?;
        is_waiting.store(false, Ordering::Relaxed);
        let Some((line, words)) = next.filter(|(_, words)| !is_end(words)) else {
            return Ok(first_failure);
        };
        let exit = shell.run(words);
        // The command may have succeeded before it could be interrupted.
        if shell.interrupted.load(Ordering::Relaxed) {
            let name = name.display();
            output::note(&format!("interrupted in line {line} of {name}; the rest wasn't run"));
            return Ok(INTERRUPTED);
        }
        if exit.number() == Exit::Done.number() {
            continue;
        }
        if first_failure == Exit::Done {
            first_failure = exit;
        }
        let rest = if args.keep_going { "" } else { "; the rest wasn't run" };
        let name = name.display();
        let code = exit.number();
        output::note(&format!("line {line} of {name} ended with exit code {code}{rest}"));
        if !args.keep_going {
            return Ok(first_failure);
        }
    }
}

pub(super) struct Commands<R> {
    source: Text<R>,
    /// How many lines were read.
    lines: u64,
}

impl<R: BufRead> Commands<R> {
    pub(super) fn new(source: R) -> Commands<R> {
        Commands { source: Text::new(source), lines: 0 }
    }

    /// The next command, with the number of its first line, and at least one word. `name` is that of
    /// the text.
    pub(super) fn next(&mut self, name: &Path) -> Result<Option<(u64, Vec<OsString>)>, CliError> {
        loop {
            let first = self.lines + 1;
            let mut words = Words::default();
            let mut left = MAX_COMMAND_BYTES;
            let mut is_end = false;
            while !is_end {
                let mut line = Vec::new();
                let mut source = self.source.by_ref().take(left as u64 + 1);
                let read = source.read_until(b'\n', &mut line);
                read.map_err(|error| CliError::file(name, "read", &error))?;
                left = left.checked_sub(line.len()).ok_or_else(|| {
                    let message = format!("the command in line {first} is too long");
                    CliError::new(Code::TooLarge, message).hint("give a long value as @FILE")
                })?;
                if self.source.is_utf16() && line.contains(&NO_LETTER) {
                    let message = format!("the command in line {first} isn't valid UTF-16");
                    return Err(CliError::usage(message).hint("this command wasn't run"));
                }
                let mark = if self.lines == 0 { BYTE_ORDER_MARK } else { "" };
                let text = line.strip_prefix(mark.as_bytes()).unwrap_or(&line);
                is_end = line.is_empty() || words.add(text);
                self.lines += u64::from(!line.is_empty());
            }
            let words = words.finish().ok_or_else(|| {
                CliError::usage(format!("a quotation mark in line {first} has no end"))
                    .hint("this command wasn't run")
            })?;
            if !words.is_empty() {
                return Ok(Some((first, words)));
            }
            if self.lines < first {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn commands(text: &[u8]) -> Result<Vec<(u64, Vec<OsString>)>, CliError> {
        let mut commands = Commands::new(text);
        std::iter::from_fn(|| commands.next(Path::new("file")).transpose()).collect()
    }

    #[test]
    fn each_command_is_known_by_its_first_line() {
        let text = "get a\n\n # it's a comment\nput a 'c\nd'\nget b";
        let found = commands(text.as_bytes()).unwrap();
        let found: Vec<_> = found.iter().map(|(line, words)| (*line, words.len())).collect();
        assert_eq!(found, [(1, 2), (4, 3), (6, 2)]);
        let error = commands(b"get a\nput 'b\n").unwrap_err();
        assert!(error.message().contains("in line 2 "), "{}", error.message());
    }

    #[test]
    fn a_file_that_windows_saved_has_the_same_commands() {
        let text = "\u{feff}put a \u{20ac}\r\n\r\nget a\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let words = |words: &[&str]| words.iter().map(OsString::from).collect();
        let expected = [(1, words(&["put", "a", "\u{20ac}"])), (3, words(&["get", "a"]))];
        for saved in [text.as_bytes(), &utf16] {
            assert_eq!(commands(saved).unwrap(), expected);
        }
        assert_eq!(commands("\u{feff}".as_bytes()).unwrap(), []);
        let error = commands(b"\xff\xfea\0\n\0\0\xd8").unwrap_err();
        assert!(error.message().contains("line 2 isn't valid UTF-16"), "{}", error.message());
    }

    #[test]
    fn any_bytes_are_commands_or_refused() {
        let mut random = SmallRng::seed_from_u64(3);
        for _ in 0..2000 {
            let length = random.random_range(0..40);
            let letters = b"a '\"\\\n#\xff\0";
            let bytes: Vec<u8> =
                (0..length).map(|_| letters[random.random_range(0..letters.len())]).collect();
            let lines = bytes.split_inclusive(|byte| *byte == b'\n').count() as u64;
            for (line, words) in commands(&bytes).unwrap_or_default() {
                assert!((1..=lines).contains(&line) && !words.is_empty(), "{bytes:?}");
            }
        }
    }
}
