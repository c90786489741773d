//! Parses the command line. The environment supplies options that the command line leaves open.

use std::collections::BTreeSet;
use std::env;
use std::ffi::{OsStr, OsString};

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, FromArgMatches};
use raft_ctl_args::{Cli, command};

use crate::escaped;

/// Two options that are valid only together.
const PAIR: [&str; 2] = ["client_id", "seq"];

/// Parses the arguments, the first of which is the program's name.
pub(crate) fn read(mut arguments: Vec<OsString>) -> Result<Cli, clap::Error> {
    match read_as_given(&arguments) {
        // `help` in place of a command means `--help` there.
        Err(error) if is_help(&error) => {
            if let Some(place) = arguments.iter().position(|argument| argument == "help") {
                arguments.remove(place);
                arguments.push("--help".into());
            }
            read_as_given(&arguments)
        }
        read => read,
    }
}

/// The options that hold for all commands as variables of the environment. Those that the command
/// line excludes have no value.
pub(crate) fn as_variables(arguments: &[OsString]) -> Vec<(OsString, Option<OsString>)> {
    let mut alone = command().mut_args(without_variable);
    let given = alone.try_get_matches_from_mut(arguments).expect("the program was started so");
    let decided = decided(&alone, &given);
    let all = command();
    let global = all.get_arguments().filter(|option| decided.contains(option.get_id().as_str()));
    let variables = global.filter_map(|option| {
        let is_given =
            given.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine);
        let values = given.get_raw(option.get_id().as_str()).filter(|_| is_given);
        let values = values.map(|values| values.collect::<Vec<_>>().join(OsStr::new(",")));
        Some((option.get_env()?.to_owned(), values))
    });
    variables.collect()
}

fn is_help(error: &clap::Error) -> bool {
    error.kind() == ErrorKind::InvalidSubcommand
        && matches!(error.get(ContextKind::InvalidSubcommand),
            Some(ContextValue::String(name)) if name == "help")
}

/// clap treats an environment variable like an option that was given, so it would refuse one that
/// excludes an option of the command line. Therefore the command line is parsed alone first, and
/// then again with those variables that don't conflict with it.
fn read_as_given(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let mut alone = command().mut_args(without_variable);
    let given = alone.try_get_matches_from_mut(arguments)?;
    let decided = decided(&alone, &given);
    let mut both = command();
    let open = both.get_arguments().filter(|option| {
        let variable = option.get_env().and_then(env::var_os);
        variable.is_some_and(|value| !value.is_empty())
            && !decided.contains(option.get_id().as_str())
    });
    let mut taken: BTreeSet<String> = open.map(|option| option.get_id().to_string()).collect();
    if !PAIR.iter().all(|id| taken.contains(*id) || decided.contains(*id)) {
        if PAIR.iter().any(|id| decided.contains(*id)) {
            let message = "--client-id and --seq must be given together";
            return Err(both.error(ErrorKind::MissingRequiredArgument, message));
        }
        let is_empty = |option: &Arg| {
            PAIR.contains(&option.get_id().as_str())
                && option.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty())
        };
        if PAIR.iter().any(|id| taken.contains(*id)) && both.get_arguments().any(is_empty) {
            // A script has lost its number: without it a repeated change would take effect twice.
            let message = "of RAFT_CLIENT_ID and RAFT_SEQ, one is empty: set both, or unset it";
            return Err(both.error(ErrorKind::MissingRequiredArgument, message));
        }
        // The environment sets only one of the two, which is meant for other commands.
        taken.retain(|id| !PAIR.contains(&id.as_str()));
    }
    both = both.mut_args(|option| match taken.contains(option.get_id().as_str()) {
        true => option,
        false => without_variable(option),
    });
    let mut matches = both.try_get_matches_from_mut(arguments).map_err(from_environment)?;
    let mut cli =
        Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut both))?;
    escaped::read_keys(&mut cli).map_err(|message| both.error(ErrorKind::InvalidValue, message))?;
    Ok(cli)
}

/// The command line alone is valid, so a variable must be wrong. Adds its name to the error.
fn from_environment(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(option)) = error.get(ContextKind::InvalidArg)
        && let Some(name) = option.split(' ').next()
    {
        let variable = name.trim_start_matches('-').to_uppercase().replace('-', "_");
        let tip = format!("this comes from the environment: see RAFT_{variable}");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn without_variable(option: Arg) -> Arg {
    option.env(Resettable::<clap::builder::OsStr>::Reset)
}

/// The options that the command line settles: those that it gives, those that these exclude, and so
/// on. For example, --raw excludes --json, and --json excludes --output.
fn decided(mut command: &Command, mut given: &ArgMatches) -> BTreeSet<String> {
    while let Some((name, below)) = given.subcommand() {
        command = command.find_subcommand(name).expect("clap has matched it");
        given = below;
    }
    let is_given = |option: &&Arg| {
        given.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    let mut decided: Vec<&Arg> = command.get_arguments().filter(is_given).collect();
    let excludes = |one: &Arg, other: &Arg| {
        command
            .get_arg_conflicts_with(one)
            .iter()
            .any(|conflict| conflict.get_id() == other.get_id())
    };
    let mut next = 0;
    while let Some(one) = decided.get(next).copied() {
        let excluded = command.get_arguments().filter(|other| {
            (excludes(one, other) || excludes(other, one)) && !decided.contains(other)
        });
        let excluded: Vec<&Arg> = excluded.collect();
        decided.extend(excluded);
        next += 1;
    }
    decided.into_iter().map(|option| option.get_id().to_string()).collect()
}
