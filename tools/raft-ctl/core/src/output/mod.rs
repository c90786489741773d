//! Prints text for people, and JSON for programs.
//!
//! Standard output carries the answer and nothing else; errors, warnings and progress go to
//! standard error. Colours appear on a terminal only.

mod blob;
mod escape;
mod human;
mod json;
mod svg;
mod table;
mod unescape;

use std::env;
use std::fmt;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anstyle::{AnsiColor, Style};
pub use blob::{Blob, OwnedBlob};
pub use escape::{is_harmless, printable, printable_json, styled};
pub use human::{
    ago, bytes, columns, count, counted, duration, escaped, flowed, quoted, quoted_briefly,
    quoted_within, seconds, shell_quoted, since, wall_time, wrapped,
};
pub use json::{Seconds, VERSION};
use raft_ctl_args::Format;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::Serialize;
pub use svg::Svg;
pub use table::{Table, node_cell, or_dash};
pub use unescape::{ESCAPES_HINT, unescaped, unquoted};

use crate::error::CliError;

pub const BAD: Style = AnsiColor::Red.on_default().bold();
pub const GOOD: Style = AnsiColor::Green.on_default();
pub const WARN: Style = AnsiColor::Yellow.on_default();
/// The style of headings and main figures.
pub const BOLD: Style = Style::new().bold();
/// The style of secondary details.
pub const DIM: Style = Style::new().dimmed();

/// The width of text without a terminal.
const USUAL_WIDTH: usize = 80;

/// Prints the answer.
pub struct Output {
    format: Format,
    terminal: bool,
    width: usize,
    out: BufWriter<io::Stdout>,
}

impl Output {
    pub fn standard(format: Format) -> Output {
        let terminal = io::stdout().is_terminal();
        let width = if terminal { width_of(io::stdout()) } else { USUAL_WIDTH };
        // Values must pass byte for byte, so styles are removed when a text is made, not here.
        Output { format, terminal, width, out: BufWriter::new(io::stdout()) }
    }

    pub fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    pub fn is_terminal(&self) -> bool {
        self.terminal
    }

    pub fn width(&self) -> usize {
        self.width
    }

    /// Takes in the present size of the terminal, and returns how many rows it has. Other outputs
    /// have no end.
    pub fn measure(&mut self) -> usize {
        if !self.terminal {
            return usize::MAX;
        }
        self.width = width_of(io::stdout());
        match rustix::termios::tcgetwinsize(io::stdout()) {
            // A line break after the last row would move the first one away.
            Ok(size) if size.ws_row > 1 => usize::from(size.ws_row) - 1,
            _ => usize::MAX,
        }
    }

    /// Prints one JSON object on a line of its own.
    pub fn json(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        self.json_text(
            &serde_json::to_string(value).map_err(|error| CliError::output(error.into()))?,
        )
    }

    /// The same for an object that is text already.
    pub fn json_text(&mut self, json: &str) -> Result<(), CliError> {
        writeln!(self.out, "{}", printable_json(json)).map_err(CliError::output)
    }

    /// Prints a line of text, which may contain styles.
    pub fn line(&mut self, text: impl fmt::Display) -> Result<(), CliError> {
        let mut text = printable(&text.to_string());
        let has_styles = text.contains('\x1b');
        if has_styles && !self.styled() {
            text = anstream::adapter::strip_str(&text).to_string();
        }
        writeln!(self.out, "{text}").map_err(CliError::output)
    }

    /// Prints a line of words. On a terminal it is wrapped, and all lines but the first are
    /// indented by `indent`.
    pub fn words(&mut self, text: &str, indent: usize) -> Result<(), CliError> {
        match self.terminal {
            true => self.line(wrapped(text, indent, self.width)),
            false => self.line(text),
        }
    }

    pub fn table(&mut self, table: &Table) -> Result<(), CliError> {
        table.lines().into_iter().try_for_each(|line| self.line(line))
    }

    /// Prints bytes unchanged.
    pub fn raw(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.out.write_all(bytes).map_err(CliError::output)
    }

    /// Clears the screen, and moves the cursor to its upper left corner. If the terminal can't do
    /// that, an empty line separates what follows.
    pub fn clear_screen(&mut self) -> Result<(), CliError> {
        self.raw(if has_cursor() { b"\x1b[H\x1b[2J" } else { b"\n" })
    }

    /// Writes out everything that is buffered.
    pub fn flush(&mut self) -> Result<(), CliError> {
        self.out.flush().map_err(CliError::output)
    }

    /// Waits, or fails as soon as nobody reads standard output any more. Otherwise a command that
    /// runs until it is interrupted would notice that only when it prints its next line.
    pub fn pause(&mut self, time: Duration) -> Result<(), CliError> {
        self.flush()?;
        let deadline = Instant::now() + time;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            let out = io::stdout();
            // No events are requested, since poll(2) always reports errors.
            let mut asked = [PollFd::new(&out, PollFlags::empty())];
            let timeout = Timespec::try_from(left).ok();
            match poll(&mut asked, timeout.as_ref()) {
                Ok(0) | Err(Errno::INTR) => {}
                Ok(_) => return Err(CliError::output(io::ErrorKind::BrokenPipe.into())),
                Err(error) => return Err(CliError::output(error.into())),
            }
        }
    }

    fn styled(&self) -> bool {
        let choice = anstream::AutoStream::choice(&io::stdout());
        self.terminal && choice != anstream::ColorChoice::Never
    }
}

/// Whether the terminal can move its cursor. The one of an editor may not.
pub fn has_cursor() -> bool {
    env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// The width of standard error in columns, if it is a terminal.
pub(crate) fn error_width() -> Option<usize> {
    io::stderr().is_terminal().then(|| width_of(io::stderr()))
}

fn width_of(terminal: impl AsFd) -> usize {
    match rustix::termios::tcgetwinsize(terminal) {
        Ok(size) if size.ws_col > 0 => usize::from(size.ws_col),
        _ => USUAL_WIDTH,
    }
}

/// Prints a note beside the answer, on standard error.
pub fn note(text: &str) {
    // If this can't be printed, the exit code still shows the outcome.
    let _ = writeln!(anstream::stderr(), "{}", printable(text));
}
