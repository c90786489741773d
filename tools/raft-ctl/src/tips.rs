//! Tips for commands and options that users know from etcdctl, redis-cli and their benchmarks.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use raft_ctl_args::{Cli, Command};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;

/// The options with which other programs name a server.
const ADDRESS_OPTIONS: &str = "-p --port --host --hostname --endpoint --server --url -u";
const ADDRESS_TIP: &str = "name a node with --endpoints HOST:PORT, as in -e 10.0.0.1:3111";

/// Each row has a command, the words that it doesn't know, and the tip for them.
const TIPS: &[(&str, &str, &str)] = &[
    ("", "endpoint alarm info", "use `raft-ctl status` or `raft-ctl health`"),
    ("", ADDRESS_OPTIONS, ADDRESS_TIP),
    ("status", ADDRESS_OPTIONS, ADDRESS_TIP),
    ("health", ADDRESS_OPTIONS, ADDRESS_TIP),
    ("ping", ADDRESS_OPTIONS, ADDRESS_TIP),
    ("bench", "--port --host --hostname --endpoint --server --url", ADDRESS_TIP),
    ("bench", "--duration --time --test-time", "use --seconds, as in --seconds 30s"),
    ("ui", "-p --port --host", "use --listen, as in --listen 8080"),
    ("", "move-leader", "use `raft-ctl transfer-leader NODE`"),
    ("", "lease setex", "use `raft-ctl put KEY VALUE --ttl 30s`"),
    ("", "keys", "use `raft-ctl scan PREFIX --keys-only`"),
    ("", "mget exists", "use `raft-ctl get KEY...`"),
    ("", "expire persist", "use `raft-ctl ttl KEY 30s`, or `raft-ctl ttl KEY ever`"),
    ("", "incrby decr decrby", "use `raft-ctl incr KEY BY`; BY may be negative"),
    ("", "dbsize", "use `raft-ctl du`"),
    ("", "hset hget hgetall lpush rpush lrange sadd zadd", "connect redis-cli to raft-gate"),
    ("get", "--keys-only --limit", "`raft-ctl scan PREFIX` has this option"),
    ("get", "--from-key", "use `raft-ctl scan --from KEY`"),
    ("get", "--rev", "use --at INDEX"),
    ("get", "--print-value-only", "use --raw"),
    ("put", "ex px --lease", "use --ttl, as in --ttl 30s"),
    ("put", "nx", "use `raft-ctl cas KEY VALUE --absent`"),
    ("scan", "--prefix match", "use `raft-ctl scan PREFIX`"),
    ("watch", "--prefix", "use `raft-ctl watch PREFIX`; --key watches a single key"),
    ("check", "perf", "use `raft-ctl bench put`"),
    ("snapshot", "status", "use `raft-ctl snapshot show FILE`"),
    (
        "snapshot",
        "restore",
        "stop the old cluster, then start every node with a new data directory and \
         `raft -n N --restore FILE`",
    ),
];

/// Replaces clap's suggestions, which go by spelling, if there is a tip for the unknown word.
pub(super) fn add_tip(mut error: clap::Error, command_name: &str) -> clap::Error {
    let context = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(ContextValue::String(unknown)) = context else { return error };
    let row = TIPS.iter().find(|(command, words, _)| {
        *command == command_name && words.split(' ').any(|word| word.eq_ignore_ascii_case(unknown))
    });
    if let Some(&(_, _, tip)) = row {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Adds a tip to an error in `--node` or `--config`, if the value suits another option.
pub(super) fn add_value_tip(error: CliError, cli: &Cli) -> CliError {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let node = cli.global.node.as_deref().filter(|_| error.code() == ErrorCode::Usage);
    let config = cli.global.config.as_deref().filter(|path| !path.exists());
    let tip = match (&cli.command, node, config.and_then(|path| path.to_str())) {
        (Command::Bench(_), _, Some(file)) if is_number(file) => {
            "-c names the configuration file; for the number of connections, use --clients"
        }
        (_, _, Some("-")) => "to read the configuration from a pipe, use -c /dev/stdin",
        (_, _, Some(file)) if file.contains(':') => {
            "-c names the configuration file; for an address, use --endpoints"
        }
        (_, Some(node), _) if node.contains(':') => {
            "-n takes a node's number or label; for an address, use --endpoints"
        }
        (Command::Bench(_), Some(node), _) if is_number(node) => {
            "-n selects a node; for the number of requests, use --requests"
        }
        (Command::Scan(_), Some(node), _) if is_number(node) => {
            "-n selects a node; for the number of keys, use --limit"
        }
        _ => return error,
    };
    error.detail(tip)
}
