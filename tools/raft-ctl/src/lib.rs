//! `raft-ctl`: requests, inspection and benchmark.
//!
//! This library exists so that a fuzz target runs the code of the program. It is no API: any version may
//! change it.
#![doc(hidden)]

mod arguments;
mod commands;
mod escaped;
mod tls;

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use clap::error::ErrorKind;
use raft_ctl_args::Format;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
pub use raft_ctl_core::import::redis::rdb::fuzzing;
use raft_ctl_core::kept::Kept;
use raft_ctl_core::output::Output;
use raft_ctl_core::{notices, output};

/// The values of a variable that clap takes for true.
const TRUE_WORDS: &[&str] = &["1", "y", "yes", "t", "true", "on"];

/// Carries out the command line.
pub fn run() -> ExitCode {
    // The program also starts itself as a helper process, which has no ordinary command line.
    if let Some(exit) = commands::run_as_watchdog() {
        return exit;
    }
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let cli = match arguments::read(arguments.clone()) {
        Ok(cli) => cli,
        Err(error) => return report_unparsed(&error, &arguments).into(),
    };
    let format = cli.global.format();
    notices::show(format);
    let mut out = Output::standard(format);
    let result =
        commands::run(cli, &Kept::default(), &mut out).and_then(|exit| out.flush().map(|()| exit));
    match result {
        Ok(exit) => exit.into(),
        Err(error) => {
            // What was printed before the failure is valid.
            let _ = out.flush();
            error.report(format == Format::Json);
            error.exit().into()
        }
    }
}

/// Prints help, the version, or what is wrong with the command line.
fn report_unparsed(error: &clap::Error, arguments: &[OsString]) -> Exit {
    if error.use_stderr() && arguments.iter().any(|argument| argument == "report") {
        // clap takes a private key for an unknown option, and quotes it.
        let quoting = CliError::command_line(error);
        let redacted = commands::report::redacted_error(quoting.clone());
        if redacted != quoting {
            redacted.report(wants_json(arguments));
            return Exit::Usage;
        }
    }
    // clap quotes arguments and variables as they are, between its own styles. So its styled output
    // is used only if none of them could control the terminal. Otherwise the text is printed with
    // escapes. A failure to print is ignored throughout, since nothing else could be done about it.
    let variables = std::env::vars_os().filter(|(name, _)| name.as_bytes().starts_with(b"RAFT_"));
    let mut given = arguments.iter().cloned().chain(variables.map(|(_, value)| value));
    if given.all(|text| output::is_harmless(text.to_string_lossy().as_bytes())) {
        let _ = error.print();
    } else if error.use_stderr() {
        output::note(error.render().to_string().trim_end());
    } else {
        let _ = write!(io::stdout(), "{}", output::printable(&error.render().to_string()));
    }
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Exit::Done,
        _ => {
            if wants_json(arguments) {
                let _ = writeln!(io::stdout(), "{}", CliError::command_line(error).json());
            }
            Exit::Usage
        }
    }
}

/// Whether the command line asks for JSON, even if it can't be parsed as a whole.
fn wants_json(arguments: &[OsString]) -> bool {
    let arguments: Vec<String> =
        arguments.iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
    if arguments.iter().any(|argument| argument == "--json") {
        return true;
    }
    let is_option = |text: &str| text == "-o" || text == "--output";
    let as_two_words =
        arguments.windows(2).find(|pair| is_option(&pair[0])).map(|pair| pair[1].as_str());
    let as_one_word = || arguments.iter().find_map(|argument| argument.strip_prefix("--output="));
    match as_two_words.or_else(as_one_word) {
        Some(format) => format == "json",
        None => variable_is("RAFT_OUTPUT", &["json"]) || variable_is("RAFT_JSON", TRUE_WORDS),
    }
}

/// Whether a variable of the environment has one of these values, in upper or lower case.
fn variable_is(name: &str, values: &[&str]) -> bool {
    std::env::var(name).is_ok_and(|value| values.contains(&value.to_lowercase().as_str()))
}
