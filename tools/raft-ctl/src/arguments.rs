//! Parses the command line. Environment variables supply the options that the command line doesn't
//! determine.

use std::collections::BTreeSet;
use std::env;
use std::ffi::{OsStr, OsString};

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, FromArgMatches};
use raft_ctl_args::{Cli, command, help_command};
use raft_ctl_core::output::{self, WARNING_STYLE, styled};

use crate::{ignored_options, key_escapes, misread_options, tips};

/// Two options that are valid only together.
const PAIRED_OPTIONS: [&str; 2] = ["client_id", "seq"];

/// A valid command line.
pub(crate) struct ParsedArgs {
    pub(crate) cli: Cli,
    /// A warning for each option that the command ignores.
    pub(crate) warnings: Vec<String>,
}

impl ParsedArgs {
    /// Prints the warnings, and returns the command to run.
    pub(crate) fn print_warnings(self) -> Cli {
        for warning in &self.warnings {
            output::print_note(&format!("{} {warning}", styled(WARNING_STYLE, "warning:")));
        }
        self.cli
    }
}

/// Enough for `HELP MEMBER LIST`.
const MAX_REWRITES: usize = 3;

/// Parses the arguments, the first of which is the program's name.
pub(crate) fn parse(args: Vec<OsString>) -> Result<ParsedArgs, clap::Error> {
    let (args, result) = normalize(args);
    misread_options::check(&args, result.as_ref().err().map(clap::Error::kind))?;
    result.map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let result = help_command().try_get_matches_from(&args);
            result.err().filter(|help| help.kind() == error.kind()).unwrap_or(error)
        }
        _ => {
            let partial =
                command().mut_args(without_env).ignore_errors(true).try_get_matches_from(&args);
            tips::add_tip(error, &selected_command(&partial.unwrap_or_default()).0)
        }
    })
}

/// Rewrites unknown commands where possible. Returns the new arguments, and the result of parsing
/// them.
fn normalize(mut args: Vec<OsString>) -> (Vec<OsString>, Result<ParsedArgs, clap::Error>) {
    let mut result = parse_with_env(&args);
    for _ in 0..MAX_REWRITES {
        let Err(error) = &result else { break };
        let Some(rewritten) = rewrite_unknown_command(&args, error) else { break };
        args = rewritten;
        result = parse_with_env(&args);
    }
    (args, result)
}

/// Accepts command names in upper case, and `help` and `version` for the options of those names.
fn rewrite_unknown_command(args: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    // The same word may also be the value of an earlier option.
    let candidates: Vec<usize> = (1..args.len()).filter(|index| args[*index] == **name).collect();
    let is_value = |index: &usize| {
        !parse_with_env(&args[..=*index])
            .is_err_and(|error| error.kind() == ErrorKind::InvalidSubcommand)
    };
    let index = *candidates.get(candidates.partition_point(is_value))?;
    let mut args = args.to_vec();
    match name.to_ascii_lowercase().as_str() {
        "help" => {
            args.remove(index);
            args.push("--help".into());
        }
        "version" if is_top_level(&args[..index]) => args[index] = "--version".into(),
        lower_case if lower_case != name => args[index] = lower_case.into(),
        _ => return None,
    }
    Some(args)
}

/// Whether `args` select no command yet. Only the program itself has `--version`.
fn is_top_level(args: &[OsString]) -> bool {
    parse_with_env(&[args, &["--version".into()]].concat())
        .is_err_and(|error| error.kind() == ErrorKind::DisplayVersion)
}

/// Returns the full name of the selected command, such as `log tail`, and its matches.
fn selected_command(mut matches: &ArgMatches) -> (String, &ArgMatches) {
    let mut names = Vec::new();
    while let Some((name, sub_matches)) = matches.subcommand() {
        names.push(name);
        matches = sub_matches;
    }
    (names.join(" "), matches)
}

/// Converts the global options on the command line into environment variables. An option that
/// conflicts with the command line has the value `None`.
pub(crate) fn to_env_vars(args: &[OsString]) -> Vec<(OsString, Option<OsString>)> {
    let args = &normalize(args.to_vec()).0;
    let mut cli_only = command().mut_args(without_env);
    let cli_matches = cli_only
        .try_get_matches_from_mut(args)
        .expect("the arguments were already parsed at startup");
    let overridden = overridden_options(&cli_only, &cli_matches);
    let with_env = command();
    let global_options =
        with_env.get_arguments().filter(|option| overridden.contains(option.get_id().as_str()));
    let env_vars = global_options.filter_map(|option| {
        let is_on_command_line =
            cli_matches.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine);
        let values = cli_matches.get_raw(option.get_id().as_str()).filter(|_| is_on_command_line);
        let values = values.map(|values| values.collect::<Vec<_>>().join(OsStr::new(",")));
        Some((option.get_env()?.to_owned(), values))
    });
    env_vars.collect()
}

/// clap treats an environment variable like an explicit option, so it would reject a variable that
/// conflicts with the command line. Therefore the command line is first parsed on its own, and then
/// again with only the non-conflicting variables.
fn parse_with_env(args: &[OsString]) -> Result<ParsedArgs, clap::Error> {
    let mut cli_only = command().mut_args(without_env);
    let cli_matches = cli_only.try_get_matches_from_mut(args)?;
    let overridden = overridden_options(&cli_only, &cli_matches);
    let mut with_env = command();
    let env_options = with_env.get_arguments().filter(|option| {
        let env_var = option.get_env().and_then(env::var_os);
        env_var.is_some_and(|value| !value.is_empty())
            && !overridden.contains(option.get_id().as_str())
    });
    let mut env_option_ids: BTreeSet<String> =
        env_options.map(|option| option.get_id().to_string()).collect();
    // Handle the case that at least one of the paired options is missing.
    if !PAIRED_OPTIONS.iter().all(|id| env_option_ids.contains(*id) || overridden.contains(*id)) {
        if PAIRED_OPTIONS.iter().any(|id| overridden.contains(*id)) {
            let message = "--client-id and --seq must be given together";
            return Err(with_env.error(ErrorKind::MissingRequiredArgument, message));
        }
        let is_empty_paired_var = |option: &Arg| {
            PAIRED_OPTIONS.contains(&option.get_id().as_str())
                && option.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty())
        };
        if PAIRED_OPTIONS.iter().any(|id| env_option_ids.contains(*id))
            && with_env.get_arguments().any(is_empty_paired_var)
        {
            // A script has lost its client id or sequence number. Without it, a retried write would
            // take effect twice.
            let message = "one of RAFT_CLIENT_ID and RAFT_SEQ is empty: set both, or unset it";
            return Err(with_env.error(ErrorKind::MissingRequiredArgument, message));
        }
        // The environment sets only one of the two, which is meant for other commands.
        env_option_ids.retain(|id| !PAIRED_OPTIONS.contains(&id.as_str()));
    }
    with_env = with_env.mut_args(|option| {
        if env_option_ids.contains(option.get_id().as_str()) { option } else { without_env(option) }
    });
    let mut matches = with_env.try_get_matches_from_mut(args).map_err(add_env_var_hint)?;
    let mut cli =
        Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut with_env))?;
    key_escapes::unescape_keys(&mut cli)
        .map_err(|message| with_env.error(ErrorKind::InvalidValue, message))?;
    let (name, given) = selected_command(&cli_matches);
    if let Some(message) = empty_selection_error(&name, given) {
        return Err(with_env.error(ErrorKind::InvalidValue, message));
    }
    let is_given = |id: &str| given.value_source(id) == Some(ValueSource::CommandLine);
    crate::cluster_selection::check(&cli, is_given)
        .map_err(|message| with_env.error(ErrorKind::ArgumentConflict, message))?;
    crate::cluster_selection::keep_default_file(&mut cli.global, is_given("endpoints"));
    let warnings = ignored_options::warnings(&mut cli, &name, is_given);
    Ok(ParsedArgs { cli, warnings })
}

/// Objects to an empty prefix or end key on the command line. It would select all keys, but more
/// likely comes from an unset variable.
fn empty_selection_error(command_name: &str, given: &ArgMatches) -> Option<String> {
    let is_empty = |id: &str| {
        let values = given.try_get_many::<OsString>(id).ok().flatten();
        values.is_some_and(|mut values| values.any(|value| value.is_empty()))
            && given.value_source(id) == Some(ValueSource::CommandLine)
    };
    let (argument, effect) = if is_empty("prefix") || is_empty("prefixes") {
        ("prefix", "select all keys")
    } else if is_empty("to") {
        ("--to", "select all later keys")
    } else {
        return None;
    };
    // `import` has its own rules for its range.
    (command_name != "import").then(|| {
        format!(
            "an empty {argument} would {effect}; nothing was done\n\n  tip: is a variable unset? To \
             {effect}, leave it out"
        )
    })
}

/// Adds the name of the offending environment variable to `error`. The command line is valid on its
/// own, so a variable must be the cause.
fn add_env_var_hint(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(option)) = error.get(ContextKind::InvalidArg)
        && let Some(name) = option.split(' ').next()
    {
        let env_var = name.trim_start_matches('-').to_uppercase().replace('-', "_");
        let tip = format!("this comes from the environment: see RAFT_{env_var}");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

pub(crate) fn without_env(option: Arg) -> Arg {
    option.env(Resettable::<clap::builder::OsStr>::Reset)
}

/// Returns the options whose environment variables the command line overrides: the options that it
/// sets and, transitively, all options that conflict with them. For example, --raw conflicts with
/// --json, and --json with --output.
fn overridden_options(mut command: &Command, mut cli_matches: &ArgMatches) -> BTreeSet<String> {
    while let Some((name, sub_matches)) = cli_matches.subcommand() {
        command = command.find_subcommand(name).expect("clap has matched it");
        cli_matches = sub_matches;
    }
    let is_on_command_line = |option: &&Arg| {
        cli_matches.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    let mut overridden: Vec<&Arg> = command.get_arguments().filter(is_on_command_line).collect();
    let conflicts_with = |current: &Arg, other: &Arg| {
        command
            .get_arg_conflicts_with(current)
            .iter()
            .any(|conflict| conflict.get_id() == other.get_id())
    };
    let mut index = 0;
    while let Some(current) = overridden.get(index).copied() {
        let conflicting = command.get_arguments().filter(|other| {
            (conflicts_with(current, other) || conflicts_with(other, current))
                && !overridden.contains(other)
        });
        let conflicting: Vec<&Arg> = conflicting.collect();
        overridden.extend(conflicting);
        index += 1;
    }
    overridden.into_iter().map(|option| option.get_id().to_string()).collect()
}
