//! Output helpers for the commands: printing, progress bars and JSON quoting.

use std::fmt::Display;
use std::io::{self, BufWriter, ErrorKind, Write as _};

use indicatif::{ProgressBar, ProgressStyle};

use super::EXIT_USAGE;

pub(super) fn print_lines<T: Display>(lines: impl IntoIterator<Item = T>) -> io::Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    for line in lines {
        writeln!(out, "{line}")?;
    }
    out.flush()
}

/// Returns `code`, or the usage exit code if printing the command's output failed. A reader that
/// closes the pipe, like `head`, doesn't count as a failure.
pub(super) fn exit_code_after_print(print_result: io::Result<()>, code: u8) -> u8 {
    match print_result {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            print_error(&format!("failed to write to standard output: {error}"));
            EXIT_USAGE
        }
        _ => code,
    }
}

pub(super) fn print_error(message: &str) {
    // If this write fails too, the exit code still reports the error.
    let _ = writeln!(io::stderr(), "raft-sim: {message}");
}

/// Creates a progress bar, which is drawn only on a terminal.
pub(super) fn new_progress_bar(count: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::new(count).with_style(style)
}

/// Encodes `text` as a JSON string.
pub(super) fn json_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Encodes `strings` as a JSON array.
pub(super) fn json_string_array(strings: &[String]) -> String {
    serde_json::Value::from(strings).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::EXIT_VIOLATION;

    #[test]
    fn broken_pipe_does_not_change_exit_code() {
        assert_eq!(
            exit_code_after_print(Err(ErrorKind::BrokenPipe.into()), EXIT_VIOLATION),
            EXIT_VIOLATION
        );
        assert_eq!(
            exit_code_after_print(Err(ErrorKind::StorageFull.into()), EXIT_VIOLATION),
            EXIT_USAGE
        );
        assert_eq!(exit_code_after_print(Ok(()), EXIT_VIOLATION), EXIT_VIOLATION);
    }

    #[test]
    fn json_string_array_round_trips() {
        let strings = ["a \"b\"\n".to_owned(), "c\\d".to_owned()];
        let parsed: Vec<String> = serde_json::from_str(&json_string_array(&strings)).unwrap();
        assert_eq!(parsed, strings);
    }
}
