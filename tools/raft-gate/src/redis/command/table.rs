//! The table of Redis commands that clients can send.
//!
//! The nodes have a table of the commands that they execute. This file adds the commands that the
//! gate handles or rewrites itself. Each [`CommandSpec`] has a command's name, arity, key
//! positions, usage and summary.

use bytes::Bytes;
use raft_commands::redis::table::{self, ALL_KEYS, CommandMode, CommandSpec, KeySpec, NO_KEYS};

/// Node commands that only the gate may send.
const INTERNAL_COMMANDS: [&str; 6] = [
    "raft.admin",
    "raft.compile",
    "raft.flush",
    "raft.keyspace",
    "raft.notifications",
    "raft.watch",
];

/// Describes a gate command without keys. As in Redis, `arity` counts the arguments including the
/// command name, and a negative value means "at least this many".
const fn keyless(
    name: &'static str,
    arity: i8,
    usage: &'static str,
    summary: &'static str,
) -> CommandSpec {
    CommandSpec::gate_command(name, arity, NO_KEYS, (usage, summary))
}

/// Marks a command as one that may change keys.
const fn mark_as_write(mut spec: CommandSpec) -> CommandSpec {
    spec.mode = CommandMode::Write;
    spec
}

const EVAL_USAGE: &str = "script numkeys [key ...] [arg ...]";

/// The commands that only the gate implements, by Redis command group.
const COMMAND_GROUPS: &[(&str, &[CommandSpec])] = &[
    ("transactions", TRANSACTIONS),
    ("scripting", SCRIPTING),
    ("pubsub", PUBSUB),
    ("connection", CONNECTION),
    ("server", SERVER),
    ("generic", DURABILITY),
    ("raft", RAFT),
];

const TRANSACTIONS: &[CommandSpec] = &[
    keyless("multi", 1, "", "Starts a transaction."),
    keyless("exec", 1, "", "Executes a transaction."),
    keyless("discard", 1, "", "Discards a transaction."),
    CommandSpec::gate_command(
        "watch",
        -2,
        ALL_KEYS,
        ("key [key ...]", "Aborts the next transaction if one of these keys changes."),
    ),
];

/// `KeySpec::Counted(2)` means that argument 2, `numkeys`, is the number of keys that follow it.
const SCRIPTING: &[CommandSpec] = &[
    mark_as_write(CommandSpec::gate_command(
        "eval",
        -3,
        KeySpec::Counted(2),
        (EVAL_USAGE, "Runs a script."),
    )),
    CommandSpec::gate_command(
        "eval_ro",
        -3,
        KeySpec::Counted(2),
        (EVAL_USAGE, "Runs a script that only reads."),
    ),
    keyless("script", -2, "subcommand", "Manages the script cache."),
];

const PUBSUB: &[CommandSpec] = &[
    keyless("subscribe", -2, "channel [channel ...]", "Listens to channels."),
    keyless("unsubscribe", -1, "[channel ...]", "Stops listening to channels."),
    keyless(
        "psubscribe",
        -2,
        "pattern [pattern ...]",
        "Listens to the channels that match patterns.",
    ),
    keyless("punsubscribe", -1, "[pattern ...]", "Stops listening to patterns."),
    CommandSpec::gate_command(
        "ssubscribe",
        -2,
        ALL_KEYS,
        ("shardchannel [shardchannel ...]", "Listens to shard channels."),
    ),
    CommandSpec::gate_command(
        "sunsubscribe",
        -1,
        ALL_KEYS,
        ("[shardchannel ...]", "Stops listening to shard channels."),
    ),
];

const CONNECTION: &[CommandSpec] = &[
    keyless("auth", -2, "[username] password", "Logs in."),
    keyless("client", -2, "subcommand", "Inspects and configures client connections."),
    keyless(
        "hello",
        -1,
        "[protover [AUTH username password] [SETNAME clientname]]",
        "Selects the protocol version.",
    ),
    keyless("quit", -1, "", "Closes the connection."),
    keyless("reset", 1, "", "Resets the connection."),
];

const SERVER: &[CommandSpec] = &[
    keyless("acl", -2, "subcommand", "Returns the current user."),
    keyless("command", -1, "[subcommand]", "Describes the commands."),
    keyless("config", -2, "subcommand", "Gets and sets configuration parameters."),
    keyless("info", -1, "[section ...]", "Returns information about the gate and the keys."),
    keyless("role", 1, "", "Reports whether clients can write through the gate."),
    keyless("sentinel", -2, "subcommand", "Reports which gate is the master."),
    keyless("latency", -2, "subcommand", "Replies as if the latency monitor were off."),
    keyless("slowlog", -2, "subcommand", "Lists the commands that were slow on the leader."),
];

const DURABILITY: &[CommandSpec] = &[
    keyless(
        "wait",
        3,
        "numreplicas timeout",
        "Returns how many followers are known to have the earlier writes.",
    ),
    keyless(
        "waitaof",
        4,
        "numlocal numreplicas timeout",
        "Reports which nodes are known to have synced the earlier writes.",
    ),
];

const RAFT: &[CommandSpec] = &[
    keyless("raft.metrics", 1, "", "Returns the gate's metrics in the Prometheus format."),
    mark_as_write(keyless(
        "raft.once",
        -4,
        "session number command [arg ...]",
        "Executes a command once, however often it is sent.",
    )),
];

/// The gate's own commands, each with its group.
fn gate_commands() -> impl Iterator<Item = (&'static str, &'static CommandSpec)> {
    COMMAND_GROUPS.iter().flat_map(|(group, specs)| specs.iter().map(|spec| (*group, spec)))
}

/// All commands that clients can send, each with its group.
pub(super) fn all_commands() -> impl Iterator<Item = (&'static str, &'static CommandSpec)> {
    table::all_commands()
        .filter(|(_, spec)| !INTERNAL_COMMANDS.contains(&spec.name))
        .chain(gate_commands())
}

/// Finds a command by its name, in upper or lower case.
pub(crate) fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    let has_name = |spec: &&CommandSpec| name.eq_ignore_ascii_case(spec.name.as_bytes());
    let node_command =
        table::find_command(name).filter(|spec| !INTERNAL_COMMANDS.contains(&spec.name));
    node_command.or_else(|| gate_commands().map(|(_, spec)| spec).find(has_name))
}

/// Whether a command with these arguments reads, writes or may block. Reading a stream blocks only
/// with `BLOCK`.
pub(crate) fn effective_mode(spec: &CommandSpec, args: &[Bytes]) -> CommandMode {
    let may_block = || args.iter().any(|arg| arg.eq_ignore_ascii_case(b"block"));
    match spec.name {
        "xread" if !may_block() => CommandMode::Read,
        "xreadgroup" if !may_block() => CommandMode::Write,
        _ => spec.mode,
    }
}
