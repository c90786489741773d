//! What each command takes and does, as `COMMAND DOCS` tells it. redis-cli shows that while a user types.

use super::COMMANDS;
use super::subcommand::of;
use crate::redis::resp::Reply;

/// The groups of commands, in the order of the reply.
const GROUPS: [&str; 7] =
    ["string", "generic", "transactions", "scripting", "connection", "server", "raft"];

/// The docs of the commands that `is_wanted` chooses by their names.
pub(crate) fn docs(is_wanted: impl Fn(&str) -> bool) -> Reply {
    let all = GROUPS.iter().flat_map(|group| COMMANDS.iter().filter(|it| it.docs.0 == *group));
    let wanted = all.filter(|entry| is_wanted(entry.name));
    Reply::Map(wanted.map(|entry| about(entry.name, entry.docs)).collect())
}

fn about(name: &'static str, docs: (&'static str, &'static str, &'static str)) -> (Reply, Reply) {
    let (group, usage, summary) = docs;
    let mut fields = vec![("summary", Reply::bulk(summary)), ("group", Reply::bulk(group))];
    // redis-cli shows the name of an argument as it is, so one can stand for all.
    if !usage.is_empty() {
        let argument = [("name", Reply::bulk(usage)), ("type", Reply::bulk("string"))];
        fields.push(("arguments", Reply::Array(vec![Reply::map(argument)])));
    }
    let own = of(name).map(|(_, it)| about(it.name, (group, it.usage.trim_start(), it.summary)));
    let own: Vec<(Reply, Reply)> = own.collect();
    if !own.is_empty() {
        fields.push(("subcommands", Reply::Map(own)));
    }
    (Reply::bulk(name), Reply::map(fields))
}
