//! What each command takes and does, as `COMMAND DOCS` tells it. redis-cli shows that while a user types.

use super::subcommand::SUBCOMMANDS;
use crate::redis::resp::Reply;

/// Name, arguments and summary of a command.
type Docs = (&'static str, &'static str, &'static str);

/// All commands, in the groups that Redis has for them.
const DOCS: &[(&str, &[Docs])] = &[
    (
        "string",
        &[
            ("append", "key value", "Appends to a value, or sets it if there is none."),
            ("decr", "key", "Subtracts 1 from a number."),
            ("decrby", "key decrement", "Subtracts from a number."),
            ("delex", "key [IFEQ|IFNE value]", "Deletes a key, if it has or hasn't a value."),
            ("get", "key", "Reads a value."),
            ("getdel", "key", "Reads a value and deletes the key."),
            (
                "getex",
                "key [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|PERSIST]",
                "Reads a value and sets how long the key lives.",
            ),
            ("getrange", "key start end", "Reads a part of a value."),
            ("getset", "key value", "Sets a value and answers the old one."),
            ("incr", "key", "Adds 1 to a number."),
            ("incrby", "key increment", "Adds to a number."),
            ("mget", "key [key ...]", "Reads several values."),
            ("mset", "key value [key value ...]", "Sets several values."),
            (
                "msetnx",
                "key value [key value ...]",
                "Sets several values, if none of the keys exists.",
            ),
            ("psetex", "key milliseconds value", "Sets a value that lives for so long."),
            (
                "set",
                "key value [NX|XX|IFEQ value|IFNE value] [GET] \
         [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|KEEPTTL]",
                "Sets a value.",
            ),
            ("setex", "key seconds value", "Sets a value that lives for so long."),
            ("setnx", "key value", "Sets a value, if the key doesn't exist."),
            ("setrange", "key offset value", "Writes over a part of a value."),
            ("strlen", "key", "Tells the length of a value."),
            ("substr", "key start end", "Reads a part of a value."),
        ],
    ),
    (
        "generic",
        &[
            ("del", "key [key ...]", "Deletes keys."),
            ("exists", "key [key ...]", "Counts how many of these keys exist."),
            ("expire", "key seconds [NX|XX|GT|LT]", "Sets how long a key lives."),
            ("expireat", "key unix-time [NX|XX|GT|LT]", "Sets until when a key lives."),
            ("expiretime", "key", "Tells until when a key lives."),
            ("keys", "pattern", "Lists the keys that match a pattern."),
            ("persist", "key", "Lets a key live for ever."),
            ("pexpire", "key milliseconds [NX|XX|GT|LT]", "Sets how long a key lives."),
            (
                "pexpireat",
                "key unix-time-milliseconds [NX|XX|GT|LT]",
                "Sets until when a key lives.",
            ),
            ("pexpiretime", "key", "Tells until when a key lives, in milliseconds."),
            ("pttl", "key", "Tells how many milliseconds a key has left."),
            ("rename", "key newkey", "Gives a key another name."),
            ("renamenx", "key newkey", "Gives a key another name, if no key has that."),
            (
                "scan",
                "cursor [MATCH pattern] [COUNT count] [TYPE type]",
                "Lists the keys page by page.",
            ),
            ("touch", "key [key ...]", "Counts how many of these keys exist."),
            ("ttl", "key", "Tells how many seconds a key has left."),
            ("type", "key", "Tells whether there is a value."),
            ("unlink", "key [key ...]", "Deletes keys."),
        ],
    ),
    (
        "transactions",
        &[
            ("discard", "", "Gives up a transaction."),
            ("exec", "", "Carries out a transaction."),
            ("multi", "", "Begins a transaction."),
            ("unwatch", "", "Stops watching all keys."),
            (
                "watch",
                "key [key ...]",
                "Lets the next transaction fail if one of these keys changes.",
            ),
        ],
    ),
    (
        "scripting",
        &[
            ("eval", "script numkeys [key ...] [arg ...]", "Runs a script."),
            ("evalsha", "sha1 numkeys [key ...] [arg ...]", "Runs a script that was loaded."),
            ("script", "subcommand", "Keeps scripts, and removes them."),
        ],
    ),
    (
        "connection",
        &[
            ("auth", "[username] password", "Logs in."),
            ("client", "subcommand", "Tells and sets what is known of clients."),
            ("echo", "message", "Answers the message."),
            (
                "hello",
                "[protover [AUTH username password] [SETNAME clientname]]",
                "Chooses the version of the protocol.",
            ),
            ("ping", "[message]", "Answers PONG, or the message."),
            ("quit", "", "Closes the connection."),
            ("reset", "", "Resets the connection."),
            ("select", "index", "Chooses a database."),
        ],
    ),
    (
        "server",
        &[
            ("acl", "subcommand", "Tells who the user is."),
            ("command", "[subcommand]", "Tells the commands."),
            ("config", "subcommand", "Tells settings."),
            ("dbsize", "", "Counts the keys."),
            ("flushall", "[ASYNC|SYNC]", "Deletes all keys."),
            ("flushdb", "[ASYNC|SYNC]", "Deletes all keys of the database."),
            ("info", "[section ...]", "Tells about the gate."),
            ("time", "", "Tells the time of the gate."),
        ],
    ),
    (
        "raft",
        &[
            ("raft.metrics", "", "Tells the metrics of the gate, in the format of Prometheus."),
            (
                "raft.once",
                "session number command [arg ...]",
                "Carries out a command once, however often sent.",
            ),
            ("raft.token", "key [value]", "Tells the fencing token of a lock."),
        ],
    ),
];

/// The docs of the commands that `is_wanted` chooses by their names.
pub(crate) fn docs(is_wanted: impl Fn(&str) -> bool) -> Reply {
    let all = DOCS.iter().flat_map(|(group, docs)| docs.iter().map(move |docs| (*group, docs)));
    let wanted = all.filter(|(_, (name, ..))| is_wanted(name));
    Reply::Map(wanted.map(|(group, docs)| about(group, docs)).collect())
}

fn about(group: &'static str, &(name, arguments, summary): &Docs) -> (Reply, Reply) {
    let mut fields = vec![("summary", Reply::bulk(summary)), ("group", Reply::bulk(group))];
    // redis-cli shows the name of an argument as it is, so one can stand for all.
    if !arguments.is_empty() {
        let argument = [("name", Reply::bulk(arguments)), ("type", Reply::bulk("string"))];
        fields.push(("arguments", Reply::Array(vec![map(argument.into())])));
    }
    let prefix = format!("{name}|");
    let own = SUBCOMMANDS.iter().filter(|subcommand| subcommand.name.starts_with(&prefix));
    let own = own.map(|it| about(group, &(it.name, it.help.0.trim_start(), it.help.1)));
    let own: Vec<(Reply, Reply)> = own.collect();
    if !own.is_empty() {
        fields.push(("subcommands", Reply::Map(own)));
    }
    (Reply::bulk(name), map(fields))
}

fn map(fields: Vec<(&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::command::COMMANDS;

    #[test]
    fn every_command_has_its_docs() {
        let docs = DOCS.iter().flat_map(|(_, docs)| docs.iter());
        let mut names: Vec<&str> = docs.map(|(name, ..)| *name).collect();
        names.sort_unstable();
        assert_eq!(names, COMMANDS.iter().map(|entry| entry.name).collect::<Vec<_>>());
    }
}
