//! The `COMMAND` command, which describes each command's arguments and purpose. redis-cli displays
//! this as hints while the user types.

use bytes::Bytes;
use raft_commands::redis::table::{CommandSpec, KeySpec};
use raft_commands::redis::{ArgError, Args, Reply, glob};

use super::subcommand::{help_reply, parse_subcommand, subcommands_for};
use super::table::{all_commands, find};

/// Each pattern is matched against all names, on the event loop.
const MAX_PATTERN_BYTES: usize = 256;

/// Handles `COMMAND [subcommand [argument ...]]`. The default subcommand is `INFO`.
pub(crate) fn handle_command_query(args: &mut Args<'_>) -> Result<Reply, ArgError> {
    let name = if args.is_empty() { "command|info" } else { parse_subcommand("command", args)? };
    let specs = all_commands().map(|(_group, spec)| spec);
    let requested = args.remaining();
    Ok(match name {
        "command|count" => Reply::count(specs.count()),
        "command|list" => handle_list(requested)?,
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

/// Handles `COMMAND LIST [FILTERBY filter value]`.
fn handle_list(args: &[Bytes]) -> Result<Reply, ArgError> {
    let pattern = match args {
        [] => b"*".to_vec(),
        [keyword, filter, value] if keyword.eq_ignore_ascii_case(b"filterby") => {
            match &filter.to_ascii_lowercase()[..] {
                b"pattern" if value.len() <= MAX_PATTERN_BYTES => value.to_ascii_lowercase(),
                b"pattern" => return Err(ArgError::Other("the pattern is too long")),
                b"module" => return Ok(Reply::Array(Vec::new())),
                b"aclcat" => return Err(ArgError::Other("this server has no ACL categories")),
                _ => return Err(ArgError::Syntax),
            }
        }
        _ => return Err(ArgError::Syntax),
    };
    let names = all_commands().map(|(_, spec)| spec.name);
    let matches = names.filter(|name| glob::matches(&pattern, name.as_bytes()));
    Ok(Reply::Array(matches.map(Reply::bulk).collect()))
}

/// The key after the last `STORE` among the options of `SORT`.
fn sort_destination(options: &[Bytes]) -> Option<Bytes> {
    let (mut options, mut destination) = (options.iter(), None);
    while let Some(option) = options.next() {
        match &option.to_ascii_lowercase()[..] {
            b"store" => destination = options.next().or(destination),
            // The value of another option may be the word `STORE`.
            b"by" | b"get" => _ = options.next(),
            b"limit" => _ = options.nth(1),
            _ => {}
        }
    }
    destination.cloned()
}

/// Handles `COMMAND GETKEYS command [argument ...]`. `args` starts with the name of that command.
fn handle_getkeys(args: &[Bytes]) -> Result<Reply, ArgError> {
    let spec = find(&args[0]).ok_or(ArgError::Other("Invalid command specified"))?;
    if !spec.accepts_arg_count(args.len()) {
        return Err(ArgError::Other("Invalid number of arguments specified for command"));
    }
    let mut keys = spec.extract_keys(args);
    if spec.name == "sort" {
        keys.extend(sort_destination(&args[2..]));
    }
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
