//! The gate's own commands, and which of the nodes' commands clients can send.
//!
//! The nodes' table has the commands that they execute. This file adds those that the gate carries out or
//! rewrites itself. An [`Entry`] has a command's name, its arity, where its keys are, its usage and a
//! summary.

use bytes::Bytes;
use raft_commands::redis::table::{self, ALL as ALL_ARE_KEYS, Entry, Keys, Mode, NO as NO_KEYS};

/// Commands of the nodes that only the gate sends.
const INTERNAL: [&str; 6] = [
    "raft.admin",
    "raft.compile",
    "raft.flush",
    "raft.keyspace",
    "raft.notifications",
    "raft.watch",
];

/// A command of the gate that has no keys. As in Redis, `arity` counts the words including the name, and a
/// negative one means "at least this many".
const fn own(name: &'static str, arity: i8, usage: &'static str, summary: &'static str) -> Entry {
    Entry::of_gate(name, arity, NO_KEYS, (usage, summary))
}

/// Marks a command as one that may change keys.
const fn writing(mut entry: Entry) -> Entry {
    entry.mode = Mode::Write;
    entry
}

const EVAL_USAGE: &str = "script numkeys [key ...] [arg ...]";

/// The commands that nodes don't have, with the groups that Redis has for them.
const TABLES: &[(&str, &[Entry])] = &[
    ("transactions", TRANSACTIONS),
    ("scripting", SCRIPTING),
    ("pubsub", PUBSUB),
    ("connection", CONNECTION),
    ("server", SERVER),
    ("generic", DURABILITY),
    ("raft", RAFT),
];

const TRANSACTIONS: &[Entry] = &[
    own("multi", 1, "", "Begins a transaction."),
    own("exec", 1, "", "Carries out a transaction."),
    own("discard", 1, "", "Gives up a transaction."),
    Entry::of_gate(
        "watch",
        -2,
        ALL_ARE_KEYS,
        ("key [key ...]", "Lets the next transaction fail if one of these keys changes."),
    ),
];

/// `Keys::Counted(2)` says that word 2, `numkeys`, counts the keys that follow it.
const SCRIPTING: &[Entry] = &[
    writing(Entry::of_gate("eval", -3, Keys::Counted(2), (EVAL_USAGE, "Runs a script."))),
    Entry::of_gate("eval_ro", -3, Keys::Counted(2), (EVAL_USAGE, "Runs a script that only reads.")),
    own("script", -2, "subcommand", "Keeps scripts, and removes them."),
];

const PUBSUB: &[Entry] = &[
    own("subscribe", -2, "channel [channel ...]", "Listens to channels."),
    own("unsubscribe", -1, "[channel ...]", "Stops listening to channels."),
    own("psubscribe", -2, "pattern [pattern ...]", "Listens to the channels that match patterns."),
    own("punsubscribe", -1, "[pattern ...]", "Stops listening to patterns."),
    Entry::of_gate(
        "ssubscribe",
        -2,
        ALL_ARE_KEYS,
        ("shardchannel [shardchannel ...]", "Listens to shard channels."),
    ),
    Entry::of_gate(
        "sunsubscribe",
        -1,
        ALL_ARE_KEYS,
        ("[shardchannel ...]", "Stops listening to shard channels."),
    ),
];

const CONNECTION: &[Entry] = &[
    own("auth", -2, "[username] password", "Logs in."),
    own("client", -2, "subcommand", "Tells and sets what is known of clients."),
    own(
        "hello",
        -1,
        "[protover [AUTH username password] [SETNAME clientname]]",
        "Chooses the version of the protocol.",
    ),
    own("quit", -1, "", "Closes the connection."),
    own("reset", 1, "", "Resets the connection."),
];

const SERVER: &[Entry] = &[
    own("acl", -2, "subcommand", "Tells who the user is."),
    own("command", -1, "[subcommand]", "Tells the commands."),
    own("config", -2, "subcommand", "Tells and changes settings."),
    own("info", -1, "[section ...]", "Tells about the gate and the keys."),
    own("role", 1, "", "Tells whether clients can write through the gate."),
    own("sentinel", -2, "subcommand", "Names a gate as the master."),
    own("latency", -2, "subcommand", "Answers as if the latency monitor were off."),
    own("slowlog", -2, "subcommand", "Tells the commands that the leader took long to execute."),
];

const DURABILITY: &[Entry] = &[
    own(
        "wait",
        3,
        "numreplicas timeout",
        "Tells how many followers certainly have the earlier writes.",
    ),
    own(
        "waitaof",
        4,
        "numlocal numreplicas timeout",
        "Tells which nodes have certainly synced the earlier writes.",
    ),
];

const RAFT: &[Entry] = &[
    own("raft.metrics", 1, "", "Tells the metrics of the gate, in the format of Prometheus."),
    writing(own(
        "raft.once",
        -4,
        "session number command [arg ...]",
        "Carries out a command once, however often sent.",
    )),
];

/// The gate's own commands, each with its group.
fn of_gate() -> impl Iterator<Item = (&'static str, &'static Entry)> {
    TABLES.iter().flat_map(|(group, entries)| entries.iter().map(|entry| (*group, entry)))
}

/// All commands that clients can send, each with its group.
pub(super) fn all() -> impl Iterator<Item = (&'static str, &'static Entry)> {
    table::all().filter(|(_, entry)| !INTERNAL.contains(&entry.name)).chain(of_gate())
}

/// Finds a command by its name, in upper or lower case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Entry> {
    let is_named = |entry: &&Entry| name.eq_ignore_ascii_case(entry.name.as_bytes());
    let executed = table::find(name).filter(|entry| !INTERNAL.contains(&entry.name));
    executed.or_else(|| of_gate().map(|(_, entry)| entry).find(is_named))
}

/// Whether a command with these words reads, writes or may block. Reading a stream blocks only with `BLOCK`.
pub(crate) fn mode(entry: &Entry, words: &[Bytes]) -> Mode {
    let may_block = || words.iter().any(|word| word.eq_ignore_ascii_case(b"block"));
    match entry.name {
        "xread" if !may_block() => Mode::Read,
        "xreadgroup" if !may_block() => Mode::Write,
        _ => entry.mode,
    }
}
