//! `raft-ctl`, the command-line tool for sending requests to a cluster, inspecting it and
//! benchmarking it.
//!
//! This library exists so that a fuzz target can run the program's code. It isn't a stable API, and
//! may change in any version.
#![doc(hidden)]

mod arguments;
mod cluster_selection;
mod commands;
mod ignored_options;
mod key_escapes;
mod misread_options;
mod tips;
mod tls;

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use clap::error::ErrorKind;
use raft_ctl_args::OutputFormat;
use raft_ctl_core::client_cache::ClientCache;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::Output;
use raft_ctl_core::{context, logger, output, signals};
pub use raft_ctl_import::redis::rdb::fuzzing;
use raft_ops::secrets;

/// The environment variable values that clap treats as true.
const TRUTHY_VALUES: &[&str] = &["1", "y", "yes", "t", "true", "on"];

/// Parses the command line and runs the command.
pub fn run() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    if let Err(error) = signals::reset_inherited() {
        error.report(wants_json(&args));
        return error.exit_code().into();
    }
    // `lock` and `elect` start this program again as a helper process, which has no ordinary
    // command line.
    if let Some(exit) = commands::run_as_watchdog().or_else(commands::run_as_lock_cleaner) {
        return exit;
    }
    let cli = match arguments::parse(args.clone()) {
        Ok(parsed) => parsed.print_warnings(),
        Err(error) => return report_parse_error(&error, &args).into(),
    };
    let format = cli.global.format();
    logger::init(format);
    let mut out = Output::stdout(format);
    let result = context::check_environment()
        .and_then(|()| commands::run(cli, &ClientCache::default(), &mut out))
        .and_then(|exit| out.flush().map(|()| exit));
    match result {
        Ok(exit) => exit.into(),
        Err(error) => {
            // The output produced before the failure is still valid.
            let _ = out.flush();
            error.report(format == OutputFormat::Json);
            error.exit_code().into()
        }
    }
}

/// Prints the help, the version, or a usage error.
fn report_parse_error(error: &clap::Error, args: &[OsString]) -> Exit {
    if error.use_stderr() && args.iter().any(|arg| arg.eq_ignore_ascii_case("report")) {
        // `report` must not print secrets, but clap mistakes a PEM private key for an unknown
        // option, and quotes it in the error.
        let unredacted = CliError::from_clap(error);
        let redacted = commands::report::redact_error(unredacted.clone());
        if redacted != unredacted {
            redacted.report(wants_json(args));
            return Exit::Usage;
        }
    }
    // clap embeds arguments and environment variables verbatim in its styled output. So that output
    // is used only if none of them is a secret or could control the terminal. Print errors
    // are ignored throughout, since nothing could be done about them.
    let env_vars = std::env::vars_os().filter(|(name, _)| name.as_bytes().starts_with(b"RAFT_"));
    let mut inputs = args.iter().cloned().chain(env_vars.map(|(_, value)| value));
    let text = error.render().to_string();
    let redacted = secrets::redact(&text);
    if redacted == text
        && inputs.all(|it| output::is_terminal_safe(it.to_string_lossy().as_bytes()))
    {
        let _ = error.print();
    } else if error.use_stderr() {
        output::print_note(redacted.trim_end());
    } else {
        let _ = write!(io::stdout(), "{}", output::sanitize(&redacted));
    }
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Exit::Success,
        _ => {
            if wants_json(args) {
                let _ = writeln!(io::stdout(), "{}", CliError::from_clap(error).to_json());
            }
            Exit::Usage
        }
    }
}

/// Whether the command line requests JSON output, even if it can't be fully parsed.
fn wants_json(args: &[OsString]) -> bool {
    let args: Vec<String> = args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
    if args.iter().any(|arg| arg == "--json") {
        return true;
    }
    let is_output_flag = |text: &str| text == "-o" || text == "--output";
    let separate_value =
        args.windows(2).find(|pair| is_output_flag(&pair[0])).map(|pair| pair[1].as_str());
    let inline_value = || args.iter().find_map(|arg| arg.strip_prefix("--output="));
    match separate_value.or_else(inline_value) {
        Some(format) => format == "json",
        None => {
            env_var_matches("RAFT_OUTPUT", &["json"]) || env_var_matches("RAFT_JSON", TRUTHY_VALUES)
        }
    }
}

/// Whether an environment variable has one of `values`, ignoring case.
fn env_var_matches(name: &str, values: &[&str]) -> bool {
    std::env::var(name).is_ok_and(|value| values.contains(&value.to_lowercase().as_str()))
}
