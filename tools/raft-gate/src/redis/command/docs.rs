//! The `COMMAND` command, which describes each command's arguments and purpose. redis-cli displays
//! this as hints while the user types.

use bytes::Bytes;
use raft_commands::redis::table::{CommandSpec, KeySpec};
use raft_commands::redis::{ArgError, Args, Reply};

use super::subcommand::{help_reply, parse_subcommand, subcommands_for};
use super::table::{all_commands, find};

/// Handles `COMMAND [subcommand [argument ...]]`. The default subcommand is `INFO`.
pub(crate) fn handle_command_query(args: &mut Args<'_>) -> Result<Reply, ArgError> {
    let name = if args.is_empty() { "command|info" } else { parse_subcommand("command", args)? };
    let specs = all_commands().map(|(_group, spec)| spec);
    let requested = args.remaining();
    Ok(match name {
        "command|count" => Reply::count(specs.count()),
        "command|list" => Reply::Array(specs.map(|spec| Reply::bulk(spec.name)).collect()),
        "command|info" if requested.is_empty() => Reply::Array(specs.map(command_info).collect()),
        "command|info" => {
            let matches =
                requested.iter().map(|name| find(name).map_or(Reply::NullArray, command_info));
            Reply::Array(matches.collect())
        }
        "command|getkeys" => handle_getkeys(requested)?,
        "command|docs" => {
            let names: Vec<_> =
                requested.iter().filter_map(|name| Some(find(name)?.name)).collect();
            let matches = all_commands()
                .filter(|(_, spec)| requested.is_empty() || names.contains(&spec.name));
            let matches = matches
                .map(|(group, spec)| command_docs(spec.name, group, spec.usage, spec.summary));
            Reply::Map(matches.collect())
        }
        // `COMMAND HELP`
        _ => help_reply("command"),
    })
}

/// Handles `COMMAND GETKEYS command [argument ...]`. `args` starts with the name of that command.
fn handle_getkeys(args: &[Bytes]) -> Result<Reply, ArgError> {
    let spec = find(&args[0]).ok_or(ArgError::Other("Invalid command specified"))?;
    if !spec.accepts_arg_count(args.len()) {
        return Err(ArgError::Other("Invalid number of arguments specified for command"));
    }
    let keys = spec.extract_keys(args);
    if keys.is_empty() {
        return Err(ArgError::Other("The command has no key arguments"));
    }
    Ok(Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
}

/// Describes a command in the format of `COMMAND INFO`.
fn command_info(spec: &'static CommandSpec) -> Reply {
    // The positions of the first and the last key among the arguments, and the step between keys.
    // As in Redis, keys whose positions depend on other arguments are omitted, and flagged as
    // `movablekeys`.
    let (first_key, last_key, step) = match spec.keys {
        KeySpec::Range(first_key, last_key, step) => (first_key, last_key, step),
        KeySpec::DestinationAndCounted => (1, 1, 1),
        KeySpec::Counted(_) | KeySpec::Streams(_) => (0, 0, 0),
    };
    let mut flags = vec![Reply::Status(if spec.is_write() { "write" } else { "readonly" }.into())];
    if !matches!(spec.keys, KeySpec::Range(..)) {
        flags.push(Reply::Status("movablekeys".into()));
    }
    Reply::Array(vec![
        Reply::bulk(spec.name),
        Reply::Integer(spec.arity.into()),
        Reply::Set(flags),
        Reply::Integer(first_key.into()),
        Reply::Integer(last_key.into()),
        Reply::Integer(step.into()),
    ])
}

/// Describes a command or subcommand in the format of `COMMAND DOCS`: its name and a map of fields.
fn command_docs(
    name: &'static str,
    group: &'static str,
    usage: &'static str,
    summary: &'static str,
) -> (Reply, Reply) {
    let mut fields = vec![("summary", Reply::bulk(summary)), ("group", Reply::bulk(group))];
    // redis-cli displays an argument's name verbatim, so one argument can carry the whole usage
    // string.
    if !usage.is_empty() {
        let argument = [("name", Reply::bulk(usage)), ("type", Reply::bulk("string"))];
        fields.push(("arguments", Reply::Array(vec![Reply::map(argument)])));
    }
    let subcommands = subcommands_for(name)
        .map(|(_, spec)| command_docs(spec.name, group, spec.usage.trim_start(), spec.summary));
    let subcommands: Vec<(Reply, Reply)> = subcommands.collect();
    if !subcommands.is_empty() {
        fields.push(("subcommands", Reply::Map(subcommands)));
    }
    (Reply::bulk(name), Reply::map(fields))
}
