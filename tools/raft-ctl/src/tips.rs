//! Tips for commands and options that users know from etcdctl and redis-cli.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Each row has a command, the words that it doesn't know, and the tip for them.
const TIPS: &[(&str, &str, &str)] = &[
    ("", "endpoint alarm info", "use `raft-ctl status` or `raft-ctl health`"),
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
