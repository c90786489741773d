//! The exit codes that `raft` and `raft-gate` share.

use std::fmt::Write;

/// The program has shut down cleanly.
pub const CLEAN: u8 = 0;
/// The command line is invalid.
pub const USAGE: u8 = 2;
/// A resource is in use, or the OS denied it. The cause may be temporary.
pub const UNAVAILABLE: u8 = 75;
/// The configuration is invalid.
pub const CONFIGURATION: u8 = 78;
/// The program aborted because an invariant was violated.
pub const BUG: u8 = 134;

/// Returns the exit code of a program that `signal` terminated immediately: 128 + `signal`, as in a
/// shell.
#[must_use]
pub fn from_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// Formats the list of exit codes for `--help`.
#[must_use]
pub fn format_help(descriptions: &[(u8, &str)]) -> String {
    let mut text = "Exit codes:".to_owned();
    for (code, description) in descriptions {
        write!(text, "\n  {code:>3}  {description}").expect("writing to a String can't fail");
    }
    text
}
