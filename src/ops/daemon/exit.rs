//! The exit codes that all programs share that run until they are told to stop.

use std::fmt::Write;

/// The program has shut down cleanly.
pub const CLEAN: u8 = 0;
/// The command line is wrong.
pub const USAGE: u8 = 2;
/// A resource is in use, or the system refuses it. The cause may be temporary.
pub const UNAVAILABLE: u8 = 75;
/// The configuration is wrong.
pub const CONFIGURATION: u8 = 78;
/// A broken invariant has stopped the program.
pub const BUG: u8 = 134;

/// The code of a program that a signal has stopped at once.
#[must_use]
pub fn from_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// The list of exit codes for `--help`.
#[must_use]
pub fn format_help(descriptions: &[(u8, &str)]) -> String {
    let mut text = "Exit codes:".to_owned();
    for (code, description) in descriptions {
        write!(text, "\n  {code:>3}  {description}").expect("a string takes any text");
    }
    text
}
