//! Detects whether standard error is a terminal, and whether it supports color.

use std::env;
use std::io::{IsTerminal, stderr};

/// Whether the log goes to a terminal.
#[must_use]
pub fn stderr_is_terminal() -> bool {
    stderr().is_terminal()
}

/// Whether the log may use color: true on a terminal that supports it, unless `NO_COLOR` is set.
/// `CLICOLOR_FORCE` forces color on.
#[must_use]
pub fn supports_color() -> bool {
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    if is_set("NO_COLOR") {
        return false;
    }
    let is_forced =
        env::var_os("CLICOLOR_FORCE").is_some_and(|value| !value.is_empty() && value != "0");
    is_forced
        || (stderr_is_terminal() && env::var_os("TERM").is_none_or(|terminal| terminal != "dumb"))
}
