//! Reports mistakes in a daemon's command line and environment.

use std::env;
use std::io::{self, Write};
use std::process;

use log::Level;

use super::{LineQueue, exit};
use crate::{config, secrets};

/// Like [`clap::Error::exit`], but doesn't print a secret that was passed by mistake.
pub fn exit_with_usage_error(error: &clap::Error) -> ! {
    let text = error.render().to_string();
    let redacted = secrets::redact(&text);
    if redacted == text {
        error.exit();
    }
    // If this can't be printed, the exit code still shows the outcome.
    let _ = if error.use_stderr() {
        io::stderr().write_all(redacted.as_bytes())
    } else {
        io::stdout().write_all(redacted.as_bytes())
    };
    process::exit(error.exit_code())
}

/// Prints an error for each misspelled variable.
///
/// # Errors
///
/// Returns the exit code if there is any.
pub fn check_environment(output: &LineQueue) -> Result<(), u8> {
    config::check_variables(env::vars_os()).map_err(|errors| {
        output.print_with_level(Level::Error, &format!("{errors}\n"));
        exit::CONFIGURATION
    })
}
