//! The commands that the gate knows, as `COMMAND` describes them.

use bytes::Bytes;

use super::words::integer;

/// The version of Redis that clients and scripts are told. Its `SET ... IFEQ` and `DELEX` are here, and
/// clients use them only from this version on.
pub(crate) const VERSION: &str = "8.4.0";

/// The same, with a byte for each part.
pub(crate) const VERSION_NUMBER: u32 = 0x0008_0400;

/// A command that the gate knows.
#[derive(Debug)]
pub(crate) struct Entry {
    /// Its name, in lower case.
    pub(crate) name: &'static str,
    /// How many words a request has, its name included. Negative: at least that many.
    pub(crate) arity: i8,
    /// Whether it changes keys.
    pub(crate) writes: bool,
    /// Which words are keys: the first one, the last one (negative: counted from the end), and the
    /// distance between two. All 0: none.
    pub(crate) keys: (i8, i8, i8),
    /// The group that Redis has for it, what follows its name, and what it does.
    pub(super) docs: (&'static str, &'static str, &'static str),
}

const ONE: (i8, i8, i8) = (1, 1, 1);
const ALL: (i8, i8, i8) = (1, -1, 1);
const PAIRS: (i8, i8, i8) = (1, -1, 2);
const NO: (i8, i8, i8) = (0, 0, 0);

const fn read(name: &'static str, arity: i8, keys: (i8, i8, i8)) -> Entry {
    Entry { name, arity, writes: false, keys, docs: ("", "", "") }
}

const fn write(name: &'static str, arity: i8, keys: (i8, i8, i8)) -> Entry {
    Entry { writes: true, ..read(name, arity, keys) }
}

/// All commands, in the order of their names.
pub(crate) const COMMANDS: &[Entry] = &[
    read("acl", -2, NO).docs("server", "subcommand", "Tells who the user is."),
    write("append", 3, ONE).docs(
        "string",
        "key value",
        "Appends to a value, or sets it if there is none.",
    ),
    read("auth", -2, NO).docs("connection", "[username] password", "Logs in."),
    read("client", -2, NO).docs(
        "connection",
        "subcommand",
        "Tells and sets what is known of clients.",
    ),
    read("command", -1, NO).docs("server", "[subcommand]", "Tells the commands."),
    read("config", -2, NO).docs("server", "subcommand", "Tells settings."),
    read("dbsize", 1, NO).docs("server", "", "Counts the keys."),
    write("decr", 2, ONE).docs("string", "key", "Subtracts 1 from a number."),
    write("decrby", 3, ONE).docs("string", "key decrement", "Subtracts from a number."),
    write("del", -2, ALL).docs("generic", "key [key ...]", "Deletes keys."),
    write("delex", -2, ONE).docs(
        "string",
        "key [IFEQ|IFNE value]",
        "Deletes a key, if it has or hasn't a value.",
    ),
    read("discard", 1, NO).docs("transactions", "", "Gives up a transaction."),
    read("echo", 2, NO).docs("connection", "message", "Answers the message."),
    write("eval", -3, NO).docs("scripting", "script numkeys [key ...] [arg ...]", "Runs a script."),
    write("evalsha", -3, NO).docs(
        "scripting",
        "sha1 numkeys [key ...] [arg ...]",
        "Runs a script that was loaded.",
    ),
    read("exec", 1, NO).docs("transactions", "", "Carries out a transaction."),
    read("exists", -2, ALL).docs(
        "generic",
        "key [key ...]",
        "Counts how many of these keys exist.",
    ),
    write("expire", -3, ONE).docs(
        "generic",
        "key seconds [NX|XX|GT|LT]",
        "Sets how long a key lives.",
    ),
    write("expireat", -3, ONE).docs(
        "generic",
        "key unix-time [NX|XX|GT|LT]",
        "Sets until when a key lives.",
    ),
    read("expiretime", 2, ONE).docs("generic", "key", "Tells until when a key lives."),
    write("flushall", -1, NO).docs("server", "[ASYNC|SYNC]", "Deletes all keys."),
    write("flushdb", -1, NO).docs("server", "[ASYNC|SYNC]", "Deletes all keys of the database."),
    read("get", 2, ONE).docs("string", "key", "Reads a value."),
    write("getdel", 2, ONE).docs("string", "key", "Reads a value and deletes the key."),
    write("getex", -2, ONE).docs(
        "string",
        "key [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|PERSIST]",
        "Reads a value and sets how long the key lives.",
    ),
    read("getrange", 4, ONE).docs("string", "key start end", "Reads a part of a value."),
    write("getset", 3, ONE).docs("string", "key value", "Sets a value and answers the old one."),
    read("hello", -1, NO).docs(
        "connection",
        "[protover [AUTH username password] [SETNAME clientname]]",
        "Chooses the version of the protocol.",
    ),
    write("incr", 2, ONE).docs("string", "key", "Adds 1 to a number."),
    write("incrby", 3, ONE).docs("string", "key increment", "Adds to a number."),
    read("info", -1, NO).docs("server", "[section ...]", "Tells about the gate."),
    read("keys", 2, NO).docs("generic", "pattern", "Lists the keys that match a pattern."),
    read("mget", -2, ALL).docs("string", "key [key ...]", "Reads several values."),
    write("mset", -3, PAIRS).docs("string", "key value [key value ...]", "Sets several values."),
    write("msetnx", -3, PAIRS).docs(
        "string",
        "key value [key value ...]",
        "Sets several values, if none of the keys exists.",
    ),
    read("multi", 1, NO).docs("transactions", "", "Begins a transaction."),
    write("persist", 2, ONE).docs("generic", "key", "Lets a key live for ever."),
    write("pexpire", -3, ONE).docs(
        "generic",
        "key milliseconds [NX|XX|GT|LT]",
        "Sets how long a key lives.",
    ),
    write("pexpireat", -3, ONE).docs(
        "generic",
        "key unix-time-milliseconds [NX|XX|GT|LT]",
        "Sets until when a key lives.",
    ),
    read("pexpiretime", 2, ONE).docs(
        "generic",
        "key",
        "Tells until when a key lives, in milliseconds.",
    ),
    read("ping", -1, NO).docs("connection", "[message]", "Answers PONG, or the message."),
    write("psetex", 4, ONE).docs(
        "string",
        "key milliseconds value",
        "Sets a value that lives for so long.",
    ),
    read("pttl", 2, ONE).docs("generic", "key", "Tells how many milliseconds a key has left."),
    read("quit", -1, NO).docs("connection", "", "Closes the connection."),
    read("raft.metrics", 1, NO).docs(
        "raft",
        "",
        "Tells the metrics of the gate, in the format of Prometheus.",
    ),
    write("raft.once", -4, NO).docs(
        "raft",
        "session number command [arg ...]",
        "Carries out a command once, however often sent.",
    ),
    read("raft.token", -2, ONE).docs("raft", "key [value]", "Tells the fencing token of a lock."),
    write("rename", 3, (1, 2, 1)).docs("generic", "key newkey", "Gives a key another name."),
    write("renamenx", 3, (1, 2, 1)).docs(
        "generic",
        "key newkey",
        "Gives a key another name, if no key has that.",
    ),
    read("reset", 1, NO).docs("connection", "", "Resets the connection."),
    read("scan", -2, NO).docs(
        "generic",
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Lists the keys page by page.",
    ),
    read("script", -2, NO).docs("scripting", "subcommand", "Keeps scripts, and removes them."),
    read("select", 2, NO).docs("connection", "index", "Chooses a database."),
    write("set", -3, ONE).docs(
        "string",
        "key value [NX|XX|IFEQ value|IFNE value] [GET] \
         [EX seconds|PX milliseconds|EXAT unix-time|PXAT unix-time-milliseconds|KEEPTTL]",
        "Sets a value.",
    ),
    write("setex", 4, ONE).docs(
        "string",
        "key seconds value",
        "Sets a value that lives for so long.",
    ),
    write("setnx", 3, ONE).docs("string", "key value", "Sets a value, if the key doesn't exist."),
    write("setrange", 4, ONE).docs("string", "key offset value", "Writes over a part of a value."),
    read("strlen", 2, ONE).docs("string", "key", "Tells the length of a value."),
    read("substr", 4, ONE).docs("string", "key start end", "Reads a part of a value."),
    read("time", 1, NO).docs("server", "", "Tells the time of the gate."),
    read("touch", -2, ALL).docs("generic", "key [key ...]", "Counts how many of these keys exist."),
    read("ttl", 2, ONE).docs("generic", "key", "Tells how many seconds a key has left."),
    read("type", 2, ONE).docs("generic", "key", "Tells whether there is a value."),
    write("unlink", -2, ALL).docs("generic", "key [key ...]", "Deletes keys."),
    read("unwatch", 1, NO).docs("transactions", "", "Stops watching all keys."),
    read("watch", -2, ALL).docs(
        "transactions",
        "key [key ...]",
        "Lets the next transaction fail if one of these keys changes.",
    ),
];

const MAX_NAME_BYTES: usize = 16;

/// Finds a command by its name, in upper or lower case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Entry> {
    let mut lower = [0; MAX_NAME_BYTES];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    let at = COMMANDS.binary_search_by(|entry| entry.name.as_bytes().cmp(lower)).ok()?;
    Some(&COMMANDS[at])
}

impl Entry {
    const fn docs(self, group: &'static str, usage: &'static str, summary: &'static str) -> Entry {
        Entry { docs: (group, usage, summary), ..self }
    }

    /// Whether only the cluster can carry it out.
    pub(crate) fn needs_cluster(&self) -> bool {
        let runs_others = matches!(self.name, "eval" | "evalsha" | "exec" | "raft.once");
        self.keys != NO || runs_others || self.uses_all_keys()
    }

    /// Whether it goes through a whole database.
    pub(crate) fn uses_all_keys(&self) -> bool {
        matches!(self.name, "keys" | "scan" | "dbsize" | "flushdb" | "flushall")
    }

    /// Whether a request of this many words, the name included, can be complete.
    pub(crate) const fn takes(&self, words: usize) -> bool {
        fits(self.arity, words)
    }

    /// The keys among the words of a request, its name included.
    pub(crate) fn keys_of(&self, words: &[Bytes]) -> Vec<Bytes> {
        let (first, last, step) = self.keys;
        let (first, last) = match self.name {
            // The word before the keys says how many they are.
            "eval" | "evalsha" => (3, integer(&words[2]).unwrap_or(0).saturating_add(2)),
            _ if last < 0 => (first.into(), words.len() as i64 + i64::from(last)),
            _ => (first.into(), last.into()),
        };
        let places = (first..=last.min(words.len() as i64)).step_by(step.max(1) as usize);
        places.filter(|_| first > 0).filter_map(|at| words.get(at as usize).cloned()).collect()
    }
}

/// Whether a request of so many words can be complete, given [`Entry::arity`].
pub(super) const fn fits(arity: i8, words: usize) -> bool {
    let needed = arity.unsigned_abs() as usize;
    if arity < 0 { words >= needed } else { words == needed }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_so_that_each_command_is_found() {
        for entry in COMMANDS {
            let upper = entry.name.to_uppercase();
            assert_eq!(find(upper.as_bytes()).unwrap().name, entry.name);
        }
        assert!(find(b"lpush").is_none());
        assert!(find(&[b'a'; 100]).is_none());
        assert!(find(b"").is_none());
    }
}
