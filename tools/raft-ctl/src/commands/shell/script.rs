//! Reads shell commands from a file or from standard input, and runs them.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_ctl_args::ShellArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::encoding::{BYTE_ORDER_MARK, INVALID_BYTE, Utf8Reader};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output;
use raft_ctl_core::signals;
use raft_state::kv::MAX_COMMAND_BYTES;
use signal_hook::consts::SIGINT;

use super::splitter::WordSplitter;
use super::{EXIT_INTERRUPTED, Shell, is_exit_command, spawn_error};

/// Runs commands until one fails, or all of them with --keep-going, and returns the exit code of
/// the first failure. Ctrl-C aborts the script.
pub(super) fn run(args: &ShellArgs, shell: &mut Shell) -> Result<Exit, CliError> {
    let (source_name, source): (_, Box<dyn BufRead>) = match &args.file {
        Some(path) => {
            let file = File::open(path).map_err(|error| CliError::file_io(path, "read", &error))?;
            (path.as_path(), Box::new(BufReader::new(file)))
        }
        None => {
            input::reserve_stdin();
            (Path::new("standard input"), Box::new(BufReader::new(io::stdin())))
        }
    };
    // Ctrl-C exits immediately while the shell is waiting for a command.
    let is_waiting = Arc::new(AtomicBool::new(false));
    if !signals::ignored_signals().contains(&SIGINT) {
        let code = i32::from(EXIT_INTERRUPTED.code());
        signal_hook::flag::register_conditional_shutdown(SIGINT, code, Arc::clone(&is_waiting))
            .map_err(spawn_error)?;
    }
    let mut reader = CommandReader::new(source);
    let mut first_failure = Exit::Success;
    loop {
        is_waiting.store(true, Ordering::Relaxed);
        let next = reader.next_command(source_name)?;
        is_waiting.store(false, Ordering::Relaxed);
        let Some((line_number, argv)) = next.filter(|(_, argv)| !is_exit_command(argv)) else {
            return Ok(first_failure);
        };
        let exit = shell.run_command(argv);
        // The command may have succeeded before it could be interrupted.
        if shell.interrupted.load(Ordering::Relaxed) {
            let source_name = source_name.display();
            output::print_note(&format!(
                "interrupted in line {line_number} of {source_name}; the rest wasn't run"
            ));
            return Ok(EXIT_INTERRUPTED);
        }
        if exit.code() == Exit::Success.code() {
            continue;
        }
        if first_failure == Exit::Success {
            first_failure = exit;
        }
        let suffix = if args.keep_going { "" } else { "; the rest wasn't run" };
        let source_name = source_name.display();
        let code = exit.code();
        output::print_note(&format!(
            "line {line_number} of {source_name} ended with exit code {code}{suffix}"
        ));
        if !args.keep_going {
            return Ok(first_failure);
        }
    }
}

/// Splits an input stream into commands, each of which may span several lines.
pub(super) struct CommandReader<R> {
    source: Utf8Reader<R>,
    lines_read: u64,
}

impl<R: BufRead> CommandReader<R> {
    pub(super) fn new(source: R) -> CommandReader<R> {
        CommandReader { source: Utf8Reader::new(source), lines_read: 0 }
    }

    /// Returns the next non-empty command: the number of its first line, and its arguments.
    /// `source_name` identifies the input in error messages.
    pub(super) fn next_command(
        &mut self,
        source_name: &Path,
    ) -> Result<Option<(u64, Vec<OsString>)>, CliError> {
        loop {
            let first_line = self.lines_read + 1;
            let mut splitter = WordSplitter::default();
            let mut remaining_bytes = MAX_COMMAND_BYTES;
            let mut is_complete = false;
            while !is_complete {
                let mut line = Vec::new();
                let mut source = self.source.by_ref().take(remaining_bytes as u64 + 1);
                let result = source.read_until(b'\n', &mut line);
                result.map_err(|error| CliError::file_io(source_name, "read", &error))?;
                remaining_bytes = remaining_bytes.checked_sub(line.len()).ok_or_else(|| {
                    let message = format!("the command in line {first_line} is too long");
                    CliError::new(ErrorCode::TooLarge, message)
                        .hint("give a long value with --file")
                })?;
                if self.source.is_utf16() && line.contains(&INVALID_BYTE) {
                    let message = format!("the command in line {first_line} isn't valid UTF-16");
                    return Err(CliError::usage(message).hint("this command wasn't run"));
                }
                let bom = if self.lines_read == 0 { BYTE_ORDER_MARK } else { "" };
                let text = line.strip_prefix(bom.as_bytes()).unwrap_or(&line);
                is_complete = line.is_empty() || splitter.feed_line(text);
                self.lines_read += u64::from(!line.is_empty());
            }
            let words = splitter.finish().ok_or_else(|| {
                CliError::usage(format!("a quote in line {first_line} isn't closed"))
                    .hint("this command wasn't run")
            })?;
            if !words.is_empty() {
                return Ok(Some((first_line, words)));
            }
            // No line was read, so this is the end of the input.
            if self.lines_read < first_line {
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

    fn parse_commands(text: &[u8]) -> Result<Vec<(u64, Vec<OsString>)>, CliError> {
        let mut reader = CommandReader::new(text);
        std::iter::from_fn(|| reader.next_command(Path::new("file")).transpose()).collect()
    }

    #[test]
    fn commands_report_their_first_line_number() {
        let text = "get a\n\n # it's a comment\nput a 'c\nd'\nget b";
        let commands = parse_commands(text.as_bytes()).unwrap();
        let commands: Vec<_> = commands.iter().map(|(line, args)| (*line, args.len())).collect();
        assert_eq!(commands, [(1, 2), (4, 3), (6, 2)]);
        let error = parse_commands(b"get a\nput 'b\n").unwrap_err();
        assert!(error.message().contains("in line 2 "), "{}", error.message());
    }

    #[test]
    fn windows_encodings_and_line_endings_are_accepted() {
        let text = "\u{feff}put a \u{20ac}\r\n\r\nget a\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let args = |args: &[&str]| args.iter().map(OsString::from).collect();
        let expected = [(1, args(&["put", "a", "\u{20ac}"])), (3, args(&["get", "a"]))];
        for encoded in [text.as_bytes(), &utf16] {
            assert_eq!(parse_commands(encoded).unwrap(), expected);
        }
        assert_eq!(parse_commands("\u{feff}".as_bytes()).unwrap(), []);
        // Line 2 is an unpaired surrogate.
        let error = parse_commands(b"\xff\xfea\0\n\0\0\xd8").unwrap_err();
        assert!(error.message().contains("line 2 isn't valid UTF-16"), "{}", error.message());
    }

    #[test]
    fn random_bytes_are_parsed_or_rejected() {
        let mut rng = SmallRng::seed_from_u64(3);
        for _ in 0..2000 {
            let length = rng.random_range(0..40);
            let alphabet = b"a '\"\\\n#\xff\0";
            let bytes: Vec<u8> =
                (0..length).map(|_| alphabet[rng.random_range(0..alphabet.len())]).collect();
            let line_count = bytes.split_inclusive(|byte| *byte == b'\n').count() as u64;
            for (line, args) in parse_commands(&bytes).unwrap_or_default() {
                assert!((1..=line_count).contains(&line) && !args.is_empty(), "{bytes:?}");
            }
        }
    }
}
