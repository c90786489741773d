//! The subcommands, such as `CLIENT ID`, and the help that lists them.

use raft_commands::redis::table::fits;
use raft_commands::redis::{Mistake, Reply, Words, quoted};

pub(super) struct Subcommand {
    /// The name of the command and its own, as in `client|id`.
    pub(super) name: &'static str,
    /// How many words a request has, as in `Entry::arity`.
    arity: i8,
    /// What follows its name.
    pub(super) usage: &'static str,
    pub(super) summary: &'static str,
}

const fn new(
    name: &'static str,
    arity: i8,
    usage: &'static str,
    summary: &'static str,
) -> Subcommand {
    Subcommand { name, arity, usage, summary }
}

const PRINT_HELP: &str = "Print this help.";

const SUBCOMMANDS: &[Subcommand] = &[
    new("acl|whoami", 2, "", "Return the user of the current connection."),
    new("acl|help", 2, "", PRINT_HELP),
    new("client|caching", 3, " (YES|NO)", "Track the keys of the next command, or don't."),
    new("client|getname", 2, "", "Return the name of the current connection."),
    new("client|getredir", 2, "", "Return the ID of the connection that gets the invalidations."),
    new("client|id", 2, "", "Return the ID of the current connection."),
    new("client|info", 2, "", "Return information about the current connection."),
    new("client|kill", -3, " <ip:port> | <filter> <value> ...", "End connections of this user."),
    new("client|list", -2, " [TYPE <type> | ID <id> ...]", "Return information about connections."),
    new("client|no-evict", 3, " (ON|OFF)", "Accepted, and has no effect."),
    new("client|no-touch", 3, " (ON|OFF)", "Accepted, and has no effect."),
    new("client|reply", 3, " (ON|OFF|SKIP)", "Turn the replies on or off."),
    new("client|setinfo", 4, " (LIB-NAME|LIB-VER) <value>", "Name the client's library."),
    new("client|setname", 3, " <name>", "Name the current connection."),
    new(
        "client|tracking",
        -3,
        " (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix>] ... [OPTIN] [OPTOUT] [NOLOOP]",
        "Get invalidations for a cache.",
    ),
    new("client|trackinginfo", 2, "", "Return the options of the tracking."),
    new(
        "client|unblock",
        -3,
        " <id> [TIMEOUT|ERROR]",
        "End the wait of a connection of this user.",
    ),
    new("client|help", 2, "", PRINT_HELP),
    new("command|count", 2, "", "Return the number of commands."),
    new("command|docs", -2, " [<command> ...]", "Return what commands take and do."),
    new("command|getkeys", -3, " <full-command>", "Return the keys of a command."),
    new("command|info", -2, " [<command> ...]", "Return details about commands."),
    new("command|list", 2, "", "Return the names of all commands."),
    new("command|help", 2, "", PRINT_HELP),
    new("config|get", -3, " <pattern> [<pattern> ...]", "Return settings that clients look for."),
    new("config|resetstat", 2, "", "Reset the statistics of this gate."),
    new("config|set", -4, " <name> <value> [<name> <value> ...]", "Change settings."),
    new("config|help", 2, "", PRINT_HELP),
    new("latency|histogram", -2, " [<command> ...]", "Return no histograms."),
    new("latency|latest", 2, "", "Return no events."),
    new("latency|help", 2, "", PRINT_HELP),
    new("script|exists", -3, " <sha1> [<sha1> ...]", "Return which scripts are kept."),
    new("script|flush", -2, " [ASYNC|SYNC]", "Remove all scripts."),
    new("script|load", 3, " <script>", "Keep a script without running it."),
    new("script|help", 2, "", PRINT_HELP),
    new("sentinel|ckquorum", 3, " <name>", "Check that the gate reaches a leader."),
    new("sentinel|get-master-addr-by-name", 3, " <name>", "Return the address of the gate to use."),
    new("sentinel|master", 3, " <name>", "Describe that gate as a master."),
    new("sentinel|masters", 2, "", "Do the same for each name in SentinelNames."),
    new("sentinel|replicas", 3, " <name>", "Return no replicas."),
    new("sentinel|sentinels", 3, " <name>", "List the other gates, on the Sentinel port."),
    new("sentinel|slaves", 3, " <name>", "Return no replicas."),
    new("sentinel|help", 2, "", PRINT_HELP),
    new("slowlog|get", -2, " [<count>]", "Return the latest slow commands: 10, or all for -1."),
    new("slowlog|len", 2, "", "Return the number of slow commands."),
    new("slowlog|reset", 2, "", "Empty the slow log."),
    new("slowlog|help", 2, "", PRINT_HELP),
];

/// The subcommands that nodes execute. The gate only counts them.
const OF_NODES: &str = "memory|usage pubsub|channels pubsub|numpat pubsub|numsub pubsub|shardchannels \
    pubsub|shardnumsub xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid \
    xinfo|consumers xinfo|groups xinfo|stream";

/// The own name and the full name of each subcommand of a command, whoever carries it out.
fn names(command: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = SUBCOMMANDS.iter().map(|subcommand| subcommand.name).chain(OF_NODES.split(' '));
    all.filter_map(move |full| Some((own_name(full, command)?, full)))
}

/// The second part of a name such as `client|id`, if `command` is the first.
fn own_name(full: &'static str, command: &str) -> Option<&'static str> {
    full.strip_prefix(command)?.strip_prefix('|')
}

pub(crate) fn has_subcommands(command: &str) -> bool {
    names(command).next().is_some()
}

/// A name such as `client|id`, if this word is a subcommand.
pub(crate) fn name_with_subcommand(command: &str, word: &[u8]) -> Option<&'static str> {
    names(command).find(|(own, _)| word.eq_ignore_ascii_case(own.as_bytes())).map(|(_, full)| full)
}

/// The subcommands of a command, with their own names.
pub(super) fn of(command: &str) -> impl Iterator<Item = (&'static str, &'static Subcommand)> {
    SUBCOMMANDS.iter().filter_map(move |subcommand| {
        let own = own_name(subcommand.name, command)?;
        Some((own, subcommand))
    })
}

/// Finds the subcommand that a request names, and checks how many words it has. Its name includes that
/// of the command, as in `client|id`.
pub(crate) fn subcommand(
    command: &'static str,
    words: &mut Words<'_>,
) -> Result<&'static str, Mistake> {
    let count = words.len() + 1;
    let word = words.next()?;
    let found = of(command).find(|(own, _)| word.eq_ignore_ascii_case(own.as_bytes()));
    let Some((_, Subcommand { name, arity, .. })) = found else {
        return Err(Mistake::Subcommand(quoted(&word), command));
    };
    if fits(*arity, count) { Ok(name) } else { Err(Mistake::Count(name)) }
}

/// The reply to `HELP` after a command: lines in the form of Redis.
pub(crate) fn help(command: &str) -> Reply {
    let title = command.to_uppercase();
    let title = format!("{title} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let lines = of(command).flat_map(|(own, Subcommand { usage, summary, .. })| {
        [format!("{}{usage}", own.to_uppercase()), format!("    {summary}")]
    });
    let lines = [title].into_iter().chain(lines);
    Reply::Array(lines.map(|line| Reply::Status(line.into())).collect())
}
