//! Rejects arguments with a hyphen that the user may have meant in another way. The command would
//! otherwise exit with 0 after printing its help, or after storing the wrong value.

use std::ffi::OsString;

use clap::error::ErrorKind;
use raft_ctl_args::command;

const HELP_FLAGS: [&str; 3] = ["-h", "--help", "-help"];

const VALUE_TIP: &str = "write -- before an argument that starts with a hyphen, as in \
                         `raft-ctl put -- KEY -VALUE`; `raft-ctl help COMMAND` shows the help";

const HOST_TIP: &str = "-h shows the help; name a node with --endpoints HOST:PORT";

/// Checks the arguments, the first of which is the program's name. `error` is what clap has found
/// in them.
pub(crate) fn check(args: &[OsString], error: Option<ErrorKind>) -> Result<(), clap::Error> {
    let word = |index: usize| args.get(index).map(|arg| arg.to_string_lossy()).unwrap_or_default();
    let misread = |index, tip| {
        let message = format!(
            "{:?} would be read as an option; nothing was done\n\n  tip: {tip}",
            word(index)
        );
        Err(command().error(ErrorKind::UnknownArgument, message))
    };
    let mut indexes = (1..args.len()).take_while(|index| args[*index] != "--");
    if let Some(index) = indexes.find(|index| is_option_with_space(&word(*index)))
        && expects_value(&args[..index])
        && (error.is_some() || expects_value(args))
    {
        return misread(index, VALUE_TIP);
    }
    if error.is_none() && has_ambiguous_hyphen(args) {
        let message = "after --, the value - could be standard input or the text itself; nothing \
                       was done\n\n  tip: before --, write `--file -` for standard input \
                       (`--old-file -` for OLD), or --literal for the text";
        return Err(command().error(ErrorKind::InvalidValue, message));
    }
    if error != Some(ErrorKind::DisplayHelp) {
        return Ok(());
    }
    let indexes: Vec<usize> = (0..args.len()).collect();
    let index = indexes.partition_point(|index| !requests_help(&args[..=*index]));
    if !HELP_FLAGS.contains(&&*word(index)) || expects_value(&args[..index]) {
        return misread(index, VALUE_TIP);
    }
    // redis-cli takes the host after -h.
    let next = word(index + 1);
    let is_host =
        !next.is_empty() && !next.starts_with('-') && command().find_subcommand(&*next).is_none();
    if word(index) == "-h" && is_host { misread(index, HOST_TIP) } else { Ok(()) }
}

/// Whether `-` is a value of `put` or `cas` after `--`, without `--literal`.
fn has_ambiguous_hyphen(args: &[OsString]) -> bool {
    let Some(end) = args.iter().position(|arg| arg == "--") else { return false };
    !args[..end].iter().any(|arg| arg == "--literal")
        && (end..args.len()).any(|index| args[index] == "-" && expects_value(&args[..index]))
}

/// Whether a single argument looks like `-n 5`, which only quoting produces.
fn is_option_with_space(arg: &str) -> bool {
    let Some((name, _)) = arg.split_once(char::is_whitespace) else { return false };
    name.starts_with('-') && name.ends_with(char::is_alphabetic) && !name.contains('=')
}

fn requests_help(args: &[OsString]) -> bool {
    let result = command().mut_args(crate::arguments::without_env).try_get_matches_from(args);
    result.is_err_and(|error| error.kind() == ErrorKind::DisplayHelp)
}

/// Whether `args` are a `put` or a `cas` that has its key, but not yet all of its values.
fn expects_value(args: &[OsString]) -> bool {
    let parser = command().mut_args(crate::arguments::without_env).ignore_errors(true);
    let matches = parser.try_get_matches_from(args).unwrap_or_default();
    match matches.subcommand() {
        Some(("put", given)) => given.contains_id("key") && !given.contains_id("value"),
        Some(("cas", given)) => given.contains_id("key") && !given.contains_id("new"),
        _ => false,
    }
}
