//! `COMMAND`: what each command takes and does. redis-cli shows that while a user types.

use bytes::Bytes;
use raft_commands::redis::table::{Entry, Keys};
use raft_commands::redis::{Mistake, Reply, Words};

use super::subcommand::{help, of as subcommands_of, subcommand};
use super::table::{all, find};

/// Answers `COMMAND [subcommand [argument ...]]`. Without a subcommand it means `COMMAND INFO`.
pub(crate) fn about_commands(words: &mut Words<'_>) -> Result<Reply, Mistake> {
    let name = if words.is_empty() { "command|info" } else { subcommand("command", words)? };
    let entries = all().map(|(_group, entry)| entry);
    let wanted = words.rest();
    Ok(match name {
        "command|count" => Reply::count(entries.count()),
        "command|list" => Reply::Array(entries.map(|entry| Reply::bulk(entry.name)).collect()),
        "command|info" if wanted.is_empty() => Reply::Array(entries.map(describe).collect()),
        "command|info" => {
            let found = wanted.iter().map(|name| find(name).map_or(Reply::NullArray, describe));
            Reply::Array(found.collect())
        }
        "command|getkeys" => keys(wanted)?,
        "command|docs" => {
            let named: Vec<_> = wanted.iter().filter_map(|name| Some(find(name)?.name)).collect();
            let found = all().filter(|(_, entry)| wanted.is_empty() || named.contains(&entry.name));
            let found =
                found.map(|(group, entry)| docs(entry.name, group, entry.usage, entry.summary));
            Reply::Map(found.collect())
        }
        // `COMMAND HELP`
        _ => help("command"),
    })
}

/// Answers `COMMAND GETKEYS command [argument ...]`. `words` begins with the name of that command.
fn keys(words: &[Bytes]) -> Result<Reply, Mistake> {
    let entry = find(&words[0]).ok_or(Mistake::Other("Invalid command specified"))?;
    if !entry.takes(words.len()) {
        return Err(Mistake::Other("Invalid number of arguments specified for command"));
    }
    let keys = entry.keys_of(words);
    if keys.is_empty() {
        return Err(Mistake::Other("The command has no key arguments"));
    }
    Ok(Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
}

/// A command, in the form of `COMMAND INFO`.
fn describe(entry: &'static Entry) -> Reply {
    // The positions of the first and the last key among the words, and the distance between keys. As in
    // Redis, keys whose positions depend on other words are left out, and flagged as `movablekeys`.
    let (first, last, step) = match entry.keys {
        Keys::Range(first, last, step) => (first, last, step),
        Keys::DestinationAndCounted => (1, 1, 1),
        Keys::Counted(_) | Keys::Streams(_) => (0, 0, 0),
    };
    let mut flags = vec![Reply::Status(if entry.writes() { "write" } else { "readonly" }.into())];
    if !matches!(entry.keys, Keys::Range(..)) {
        flags.push(Reply::Status("movablekeys".into()));
    }
    Reply::Array(vec![
        Reply::bulk(entry.name),
        Reply::Integer(entry.arity.into()),
        Reply::Set(flags),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
    ])
}

/// A command or a subcommand, in the form of `COMMAND DOCS`: its name, and the map of its fields.
fn docs(
    name: &'static str,
    group: &'static str,
    usage: &'static str,
    summary: &'static str,
) -> (Reply, Reply) {
    let mut fields = vec![("summary", Reply::bulk(summary)), ("group", Reply::bulk(group))];
    // redis-cli shows the name of an argument as it is, so one can stand for all.
    if !usage.is_empty() {
        let argument = [("name", Reply::bulk(usage)), ("type", Reply::bulk("string"))];
        fields.push(("arguments", Reply::Array(vec![Reply::map(argument)])));
    }
    let subcommands = subcommands_of(name)
        .map(|(_, entry)| docs(entry.name, group, entry.usage.trim_start(), entry.summary));
    let subcommands: Vec<(Reply, Reply)> = subcommands.collect();
    if !subcommands.is_empty() {
        fields.push(("subcommands", Reply::Map(subcommands)));
    }
    (Reply::bulk(name), Reply::map(fields))
}
