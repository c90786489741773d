//! Printing.

use std::fmt::Display;
use std::io::{self, BufWriter, ErrorKind, Write as _};

use indicatif::{ProgressBar, ProgressStyle};

use super::USAGE;

pub(super) fn say<T: Display>(lines: impl IntoIterator<Item = T>) -> io::Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    for line in lines {
        writeln!(out, "{line}")?;
    }
    out.flush()
}

/// The exit code of a command after its answer was printed. A reader that has closed the pipe, like
/// `head`, is no failure.
pub(super) fn written(printed: io::Result<()>, code: u8) -> u8 {
    match printed {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            complain(&format!("standard output can't be written: {error}"));
            USAGE
        }
        _ => code,
    }
}

pub(super) fn complain(text: &str) {
    // If this can't be written either, the exit code still tells.
    let _ = writeln!(io::stderr(), "raft-sim: {text}");
}

/// A progress bar, which only a terminal shows.
pub(super) fn progress(count: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is right");
    ProgressBar::new(count).with_style(style)
}

/// Quotes a text for JSON.
pub(super) fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Makes a JSON list of texts.
pub(super) fn quote_all(texts: &[String]) -> String {
    serde_json::Value::from(texts).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::FINDING;

    #[test]
    fn a_reader_that_has_gone_is_no_failure() {
        assert_eq!(written(Err(ErrorKind::BrokenPipe.into()), FINDING), FINDING);
        assert_eq!(written(Err(ErrorKind::StorageFull.into()), FINDING), USAGE);
        assert_eq!(written(Ok(()), FINDING), FINDING);
    }

    #[test]
    fn texts_are_quoted_as_json_has_them() {
        let texts = ["a \"b\"\n".to_owned(), "c\\d".to_owned()];
        let read: Vec<String> = serde_json::from_str(&quote_all(&texts)).unwrap();
        assert_eq!(read, texts);
    }
}
