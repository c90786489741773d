//! `PUBLISH` and `PUBSUB`. The gates handle the subscribe commands themselves, and report their
//! subscriber counts to the leader.

use raft_state::kv::AccessRight;

use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::link::{Topic, TopicKind};
use crate::redis::table::{CommandSpec, NO_KEYS, ONE_KEY, read, write};
use crate::redis::{ArgError, Args, ClientCounts, Reply, truncate_for_error};

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("publish", 3, NO_KEYS, publish,
        ("channel message", "Sends a message to the subscribers of a channel.")),
    write("spublish", 3, ONE_KEY, spublish,
        ("shardchannel message", "Sends a message to the subscribers of a shard channel.")),
    read("pubsub", -2, NO_KEYS, pubsub,
        ("subcommand [argument ...]", "Shows the channels and subscribers of all gates.")),
];

const HELP_LINES: &[&str] = &[
    "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers.",
    "NUMPAT",
    "    Count the patterns that have subscribers.",
    "NUMSUB [<channel> ...]",
    "    Count the subscribers of channels, excluding pattern subscribers.",
    "SHARDCHANNELS [<pattern>]",
    "    List the shard channels that have subscribers.",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Count the subscribers of shard channels.",
    "HELP",
    "    Print this help.",
];

/// The number of subscribers to each channel, shard channel and pattern, summed over all gates.
/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Subscriptions([ClientCounts; TopicKind::ALL.len()]);

impl Subscriptions {
    /// Records that one gate's subscriber count for `topic` changed from `old_count` to
    /// `new_count`.
    pub fn update(&mut self, topic: &Topic, old_count: u32, new_count: u32) {
        self.0[topic.kind as usize].update(&topic.name, old_count, new_count);
    }

    const fn counts(&self, kind: TopicKind) -> &ClientCounts {
        &self.0[kind as usize]
    }
}

/// `PUBLISH channel message`
fn publish(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    publish_to(keyspace, args, TopicKind::Channel)
}

/// `SPUBLISH shardchannel message`
fn spublish(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    publish_to(keyspace, args, TopicKind::Shard)
}

/// Publishes a message, and replies with the number of receivers.
fn publish_to(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>, kind: TopicKind) -> Result {
    let channel = args.next()?;
    let topic = Topic::new(kind, channel)
        .map_err(|error| CommandError::Unsupported(Reply::error(error)))?;
    let subscriptions = &keyspace.env.subscriptions;
    let mut receiver_count = subscriptions.counts(kind).get(&topic.name);
    // Patterns don't apply to shard channels.
    if kind == TopicKind::Channel {
        for (pattern, subscriber_count) in subscriptions.counts(TopicKind::Pattern).iter() {
            if keyspace.matches_glob(pattern, &topic.name)? {
                receiver_count += subscriber_count;
            }
        }
    }
    let message = args.next()?;
    keyspace.publish(&topic, &message)?;
    Ok(Reply::Integer(receiver_count.cast_signed()))
}

/// `PUBSUB subcommand [argument ...]`
fn pubsub(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let subcommand = args.next()?;
    let arg_count = args.len();
    match (&subcommand.to_ascii_lowercase()[..], arg_count) {
        (b"channels", 0 | 1) => list_channels(keyspace, args, TopicKind::Channel),
        (b"shardchannels", 0 | 1) => list_channels(keyspace, args, TopicKind::Shard),
        (b"numsub", _) => count_subscribers(keyspace, args, TopicKind::Channel),
        (b"shardnumsub", _) => count_subscribers(keyspace, args, TopicKind::Shard),
        (b"numpat", 0) => {
            let patterns = keyspace.env.subscriptions.counts(TopicKind::Pattern);
            Ok(Reply::count(patterns.name_count()))
        }
        (b"help", 0) => {
            let lines = HELP_LINES.iter().map(|&line| Reply::Status(line.into()));
            Ok(Reply::Array(lines.collect()))
        }
        (b"numpat", _) => Err(ArgError::WrongArity("pubsub|numpat").into()),
        (b"help", _) => Err(ArgError::WrongArity("pubsub|help").into()),
        (b"channels" | b"shardchannels", _) => Err(CommandError::generic(format_args!(
            "unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
            truncate_for_error(&subcommand)
        ))),
        _ => Err(ArgError::UnknownSubcommand(truncate_for_error(&subcommand), "pubsub").into()),
    }
}

/// `PUBSUB CHANNELS [pattern]`. Lists only the channels that the user is allowed to read.
fn list_channels(keyspace: &Keyspace<'_>, args: &Args<'_>, kind: TopicKind) -> Result {
    let pattern: &[u8] = match args.remaining().first() {
        Some(pattern) => pattern,
        None => b"*",
    };
    let mut channels = Vec::new();
    for (channel, _) in keyspace.env.subscriptions.counts(kind).iter() {
        if keyspace.matches_glob(pattern, channel)?
            && keyspace.check_permission(AccessRight::Read, channel).is_ok()
        {
            channels.push(keyspace.bulk_reply(channel)?);
        }
    }
    Ok(Reply::Array(channels))
}

/// `PUBSUB NUMSUB [channel ...]`. Replies with each channel followed by its subscriber count.
fn count_subscribers(keyspace: &Keyspace<'_>, args: &Args<'_>, kind: TopicKind) -> Result {
    let mut items = Vec::new();
    for channel in args.remaining() {
        keyspace.check_permission(AccessRight::Read, channel)?;
        let subscriber_count = keyspace.env.subscriptions.counts(kind).get(channel);
        items.push(keyspace.bulk_reply(channel)?);
        items.push(Reply::Integer(subscriber_count.cast_signed()));
    }
    Ok(Reply::Array(items))
}
