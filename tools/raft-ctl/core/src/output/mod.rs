//! Prints command output as human-readable text or as JSON.
//!
//! Standard output carries only the command's result; errors, warnings and progress go to standard
//! error. Colours are used only on a terminal.

mod blob;
mod closed_pipe;
mod escape;
mod human;
mod json;
mod private_file;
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
pub use closed_pipe::OnClosedPipe;
pub use escape::{is_terminal_safe, sanitize, sanitize_json, styled};
pub use human::{
    display_width, escape_bytes, format_ago, format_bytes, format_count, format_duration,
    format_elapsed, format_exact_duration, format_wall_time, pluralize, quote, quote_short,
    quote_truncated, wrap_parts, wrap_text,
};
pub use json::{JSON_VERSION, Seconds};
pub use private_file::make_stdout_private;
use raft_ctl_args::OutputFormat;
pub use raft_model::quoting::{shell_quote, shell_quote_path};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::Serialize;
pub use svg::Svg;
pub use table::{Table, node_cell, or_dash};
pub use unescape::{ESCAPES_HINT, unescape_bytes, unquote};

use crate::error::CliError;

pub const ERROR_STYLE: Style = AnsiColor::Red.on_default().bold();
pub const SUCCESS_STYLE: Style = AnsiColor::Green.on_default();
pub const WARNING_STYLE: Style = AnsiColor::Yellow.on_default();
/// The style of headings and important numbers.
pub const BOLD: Style = Style::new().bold();
/// The style of secondary details.
pub const DIM: Style = Style::new().dimmed();

/// The line width when the output isn't a terminal.
const DEFAULT_WIDTH: usize = 80;

/// A buffered writer that prints a command's result to standard output.
pub struct Output {
    format: OutputFormat,
    is_terminal: bool,
    width: usize,
    writer: BufWriter<Box<dyn Write + Send + Sync>>,
}

impl Output {
    pub fn stdout(format: OutputFormat) -> Output {
        let is_terminal = io::stdout().is_terminal();
        let width = if is_terminal { terminal_width(io::stdout()) } else { DEFAULT_WIDTH };
        // Values must pass through byte for byte, so styles are stripped per line of text, not by
        // the writer.
        Output { format, is_terminal, width, writer: BufWriter::new(Box::new(io::stdout())) }
    }

    /// Chooses what happens if the reader closes the pipe. Call this before printing anything.
    pub fn on_closed_pipe(&mut self, reaction: OnClosedPipe) {
        self.redirect(closed_pipe::Stdout(reaction));
    }

    /// Sends all further output to `writer`, which passes it on to standard output.
    pub(crate) fn redirect(&mut self, writer: impl Write + Send + Sync + 'static) {
        self.writer = BufWriter::new(Box::new(writer));
    }

    pub fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }

    pub fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    pub fn width(&self) -> usize {
        self.width
    }

    /// Updates the cached terminal width, and returns the number of usable rows. Returns
    /// `usize::MAX` if the output isn't a terminal.
    pub fn refresh_size(&mut self) -> usize {
        if !self.is_terminal {
            return usize::MAX;
        }
        self.width = terminal_width(io::stdout());
        match rustix::termios::tcgetwinsize(io::stdout()) {
            // A line break after the last row would scroll the first row off the screen.
            Ok(size) if size.ws_row > 1 => usize::from(size.ws_row) - 1,
            _ => usize::MAX,
        }
    }

    /// Prints one JSON object on a line of its own.
    pub fn print_json(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        self.print_json_str(
            &serde_json::to_string(value).map_err(|error| CliError::stdout_io(error.into()))?,
        )
    }

    /// Prints an already serialized JSON object on a line of its own.
    pub fn print_json_str(&mut self, json: &str) -> Result<(), CliError> {
        writeln!(self.writer, "{}", sanitize_json(json)).map_err(CliError::stdout_io)
    }

    /// Prints a line of text, which may contain styles.
    pub fn print_line(&mut self, text: impl fmt::Display) -> Result<(), CliError> {
        let mut text = sanitize(&text.to_string());
        let has_styles = text.contains('\x1b');
        if has_styles && !self.styles_enabled() {
            text = anstream::adapter::strip_str(&text).to_string();
        }
        writeln!(self.writer, "{text}").map_err(CliError::stdout_io)
    }

    /// Prints a line of prose. On a terminal it is word-wrapped, and continuation lines are
    /// indented by `indent`.
    pub fn print_wrapped(&mut self, text: &str, indent: usize) -> Result<(), CliError> {
        if self.is_terminal {
            self.print_line(wrap_text(text, indent, self.width))
        } else {
            self.print_line(text)
        }
    }

    pub fn print_table(&mut self, table: &Table) -> Result<(), CliError> {
        table.lines().into_iter().try_for_each(|line| self.print_line(line))
    }

    /// Prints bytes unchanged.
    pub fn write_raw(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.writer.write_all(bytes).map_err(CliError::stdout_io)
    }

    /// Clears the screen, and moves the cursor to its upper left corner. If the terminal can't do
    /// that, an empty line separates what follows.
    pub fn clear_screen(&mut self) -> Result<(), CliError> {
        self.write_raw(if supports_cursor_movement() { b"\x1b[H\x1b[2J" } else { b"\n" })
    }

    /// Writes out everything that is buffered.
    pub fn flush(&mut self) -> Result<(), CliError> {
        self.writer.flush().map_err(CliError::stdout_io)
    }

    /// Sleeps for `duration`, but fails as soon as the reader of standard output closes it.
    /// Otherwise a command that runs until it is interrupted would notice the broken pipe only when
    /// it prints its next line.
    pub fn sleep(&mut self, duration: Duration) -> Result<(), CliError> {
        self.flush()?;
        let deadline = Instant::now() + duration;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(());
            }
            let stdout = io::stdout();
            // No events are requested, since poll(2) always reports errors.
            let mut poll_fds = [PollFd::new(&stdout, PollFlags::empty())];
            let timeout = Timespec::try_from(remaining).ok();
            match poll(&mut poll_fds, timeout.as_ref()) {
                Ok(0) | Err(Errno::INTR) => {}
                Ok(_) => return Err(CliError::stdout_io(io::ErrorKind::BrokenPipe.into())),
                Err(error) => return Err(CliError::stdout_io(error.into())),
            }
        }
    }

    fn styles_enabled(&self) -> bool {
        let choice = anstream::AutoStream::choice(&io::stdout());
        self.is_terminal && choice != anstream::ColorChoice::Never
    }
}

/// Whether the terminal supports cursor movement. A terminal embedded in an editor may not.
pub fn supports_cursor_movement() -> bool {
    env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// The width of standard error in columns, if it is a terminal.
pub(crate) fn stderr_width() -> Option<usize> {
    io::stderr().is_terminal().then(|| terminal_width(io::stderr()))
}

fn terminal_width(terminal: impl AsFd) -> usize {
    match rustix::termios::tcgetwinsize(terminal) {
        Ok(size) if size.ws_col > 0 => usize::from(size.ws_col),
        _ => DEFAULT_WIDTH,
    }
}

/// Prints a note to standard error.
pub fn print_note(text: &str) {
    // If this can't be printed, the exit code still shows the outcome.
    let _ = writeln!(anstream::stderr(), "{}", sanitize(text));
}
