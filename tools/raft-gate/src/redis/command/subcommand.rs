//! The table of Redis subcommands, such as `CLIENT ID`, and the `HELP` replies that list them.

use raft_commands::redis::table::matches_arity;
use raft_commands::redis::{ArgError, Args, Reply, truncate_for_error};

pub(super) struct Subcommand {
    /// The full name, such as `client|id`.
    pub(super) name: &'static str,
    /// The number of arguments, including the command name. A negative value means "at least this
    /// many".
    arity: i8,
    /// The usage text that follows the name.
    pub(super) usage: &'static str,
    pub(super) summary: &'static str,
}

const fn spec(
    name: &'static str,
    arity: i8,
    usage: &'static str,
    summary: &'static str,
) -> Subcommand {
    Subcommand { name, arity, usage, summary }
}

const HELP_SUMMARY: &str = "Print this help.";

const SUBCOMMANDS: &[Subcommand] = &[
    spec("acl|whoami", 2, "", "Return the user of the current connection."),
    spec("acl|help", 2, "", HELP_SUMMARY),
    spec("client|caching", 3, " (YES|NO)", "Track the keys of the next command, or don't."),
    spec("client|getname", 2, "", "Return the name of the current connection."),
    spec("client|getredir", 2, "", "Return the ID of the connection that gets the invalidations."),
    spec("client|id", 2, "", "Return the ID of the current connection."),
    spec("client|info", 2, "", "Return information about the current connection."),
    spec("client|kill", -3, " <ip:port> | <filter> <value> ...", "Close connections of this user."),
    spec(
        "client|list",
        -2,
        " [TYPE <type> | ID <id> ...]",
        "Return information about connections.",
    ),
    spec("client|no-evict", 3, " (ON|OFF)", "Accepted, and has no effect."),
    spec("client|no-touch", 3, " (ON|OFF)", "Accepted, and has no effect."),
    spec("client|reply", 3, " (ON|OFF|SKIP)", "Turn the replies on or off."),
    spec("client|setinfo", 4, " (LIB-NAME|LIB-VER) <value>", "Name the client's library."),
    spec("client|setname", 3, " <name>", "Name the current connection."),
    spec(
        "client|tracking",
        -3,
        " (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix>] ... [OPTIN] [OPTOUT] [NOLOOP]",
        "Get invalidations for a cache.",
    ),
    spec("client|trackinginfo", 2, "", "Return the options of the tracking."),
    spec("client|unblock", -3, " <id> [TIMEOUT|ERROR]", "Unblock a connection of this user."),
    spec("client|help", 2, "", HELP_SUMMARY),
    spec("command|count", 2, "", "Return the number of commands."),
    spec("command|docs", -2, " [<command> ...]", "Return the documentation of commands."),
    spec("command|getkeys", -3, " <full-command>", "Return the keys of a command."),
    spec("command|info", -2, " [<command> ...]", "Return details about commands."),
    spec(
        "command|list",
        -2,
        " [FILTERBY (MODULE <name>|PATTERN <pattern>)]",
        "Return the names of commands.",
    ),
    spec("command|help", 2, "", HELP_SUMMARY),
    spec("config|get", -3, " <pattern> [<pattern> ...]", "Return settings that clients look for."),
    spec("config|resetstat", 2, "", "Reset the statistics of this gate."),
    spec("config|set", -4, " <name> <value> [<name> <value> ...]", "Change settings."),
    spec("config|help", 2, "", HELP_SUMMARY),
    spec("latency|histogram", -2, " [<command> ...]", "Return no histograms."),
    spec("latency|history", 3, " <event>", "Return no samples."),
    spec("latency|latest", 2, "", "Return no events."),
    spec("latency|reset", -2, " [<event> ...]", "Accepted, and has no effect."),
    spec("latency|help", 2, "", HELP_SUMMARY),
    spec("script|exists", -3, " <sha1> [<sha1> ...]", "Return which scripts are cached."),
    spec("script|flush", -2, " [ASYNC|SYNC]", "Remove all scripts."),
    spec("script|load", 3, " <script>", "Cache a script without running it."),
    spec("script|help", 2, "", HELP_SUMMARY),
    spec("sentinel|ckquorum", 3, " <name>", "Check that the gate reaches a leader."),
    spec(
        "sentinel|get-master-addr-by-name",
        3,
        " <name>",
        "Return the address of the gate to use.",
    ),
    spec("sentinel|master", 3, " <name>", "Describe that gate as a master."),
    spec("sentinel|masters", 2, "", "Do the same for each name in SentinelNames."),
    spec("sentinel|replicas", 3, " <name>", "Return no replicas."),
    spec("sentinel|sentinels", 3, " <name>", "List the other gates, on the Sentinel port."),
    spec("sentinel|slaves", 3, " <name>", "Return no replicas."),
    spec("sentinel|help", 2, "", HELP_SUMMARY),
    spec("slowlog|get", -2, " [<count>]", "Return the latest slow commands: 10, or all for -1."),
    spec("slowlog|len", 2, "", "Return the number of slow commands."),
    spec("slowlog|reset", 2, "", "Empty the slow log."),
    spec("slowlog|help", 2, "", HELP_SUMMARY),
];

/// The subcommands that the nodes execute. The gate only needs their names for its statistics.
const NODE_SUBCOMMANDS: &str = "memory|usage pubsub|channels pubsub|numpat pubsub|numsub \
                                pubsub|shardchannels pubsub|shardnumsub xgroup|create \
                                xgroup|createconsumer xgroup|delconsumer xgroup|destroy \
                                xgroup|setid xinfo|consumers xinfo|groups xinfo|stream";

/// The short name and the full name of each subcommand of `command`, whether the gate or a node
/// executes it.
fn subcommand_names(command: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let full_names =
        SUBCOMMANDS.iter().map(|subcommand| subcommand.name).chain(NODE_SUBCOMMANDS.split(' '));
    full_names
        .filter_map(move |full_name| Some((strip_command_prefix(full_name, command)?, full_name)))
}

/// The second part of a name such as `client|id`, if `command` is the first.
fn strip_command_prefix(full_name: &'static str, command: &str) -> Option<&'static str> {
    full_name.strip_prefix(command)?.strip_prefix('|')
}

pub(crate) fn has_subcommands(command: &str) -> bool {
    subcommand_names(command).next().is_some()
}

/// Returns the full name, such as `client|id`, if `arg` is a subcommand of `command`.
pub(crate) fn qualified_name(command: &str, arg: &[u8]) -> Option<&'static str> {
    subcommand_names(command)
        .find(|(short_name, _)| arg.eq_ignore_ascii_case(short_name.as_bytes()))
        .map(|(_, full_name)| full_name)
}

/// The gate's subcommands of `command`, with their short names.
pub(super) fn subcommands_for(
    command: &str,
) -> impl Iterator<Item = (&'static str, &'static Subcommand)> {
    SUBCOMMANDS.iter().filter_map(move |subcommand| {
        let short_name = strip_command_prefix(subcommand.name, command)?;
        Some((short_name, subcommand))
    })
}

/// Parses the subcommand of a request, and checks its arity. Returns the full name, such as
/// `client|id`.
pub(crate) fn parse_subcommand(
    command: &'static str,
    args: &mut Args<'_>,
) -> Result<&'static str, ArgError> {
    let arg_count = args.len() + 1;
    let arg = args.next()?;
    let found = subcommands_for(command)
        .find(|(short_name, _)| arg.eq_ignore_ascii_case(short_name.as_bytes()));
    let Some((_, Subcommand { name, arity, .. })) = found else {
        return Err(ArgError::UnknownSubcommand(truncate_for_error(&arg), command));
    };
    if matches_arity(*arity, arg_count) { Ok(name) } else { Err(ArgError::WrongArity(name)) }
}

/// The reply to a command's `HELP` subcommand, formatted as in Redis.
pub(crate) fn help_reply(command: &str) -> Reply {
    let title = command.to_uppercase();
    let title = format!("{title} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let lines =
        subcommands_for(command).flat_map(|(short_name, Subcommand { usage, summary, .. })| {
            [format!("{}{usage}", short_name.to_uppercase()), format!("    {summary}")]
        });
    let lines = [title].into_iter().chain(lines);
    Reply::Array(lines.map(|line| Reply::Status(line.into())).collect())
}
