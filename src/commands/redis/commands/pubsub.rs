//! `PUBLISH` and `PUBSUB`. The gates handle the commands that subscribe, and report their
//! subscribers to the leader.

use raft_state::kv::Right;

use crate::redis::keyspace::Keyspace;
use crate::redis::link::{Topic, TopicKind};
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, NO, ONE, read, write};
use crate::redis::{Counts, Mistake, Reply, Words, quoted};

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("publish", 3, NO, publish,
        ("channel message", "Sends a message to the subscribers of a channel.")),
    write("spublish", 3, ONE, spublish,
        ("shardchannel message", "Sends a message to the subscribers of a shard channel.")),
    read("pubsub", -2, NO, pubsub,
        ("subcommand [argument ...]", "Shows the channels and subscribers of all gates.")),
];

const HELP: &[&str] = &[
    "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers.",
    "NUMPAT",
    "    Count the patterns that have subscribers.",
    "NUMSUB [<channel> ...]",
    "    Count the subscribers of channels, without those of patterns.",
    "SHARDCHANNELS [<pattern>]",
    "    List the shard channels that have subscribers.",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Count the subscribers of shard channels.",
    "HELP",
    "    Print this help.",
];

/// How many clients of all gates subscribe to each channel, shard channel and pattern. Cloning it
/// takes no time.
#[derive(Clone, Debug, Default)]
pub struct Subscriptions([Counts; TopicKind::ALL.len()]);

impl Subscriptions {
    /// Records that a gate had `before` subscribers of the topic, and has `after` now.
    pub fn change(&mut self, topic: &Topic, before: u32, after: u32) {
        self.0[topic.kind as usize].change(&topic.name, before, after);
    }

    const fn counts(&self, kind: TopicKind) -> &Counts {
        &self.0[kind as usize]
    }
}

/// `PUBLISH channel message`
fn publish(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    publish_to(keyspace, words, TopicKind::Channel)
}

/// `SPUBLISH shardchannel message`
fn spublish(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    publish_to(keyspace, words, TopicKind::Shard)
}

/// Publishes a message, and replies with the number of its receivers.
fn publish_to(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>, kind: TopicKind) -> Result {
    let channel = words.next()?;
    let topic = Topic::new(kind, channel).map_err(|error| Stop::Refused(Reply::error(error)))?;
    let subscriptions = &keyspace.environment.subscriptions;
    let mut receivers = subscriptions.counts(kind).get(&topic.name);
    // Patterns don't apply to shard channels.
    if kind == TopicKind::Channel {
        for (pattern, subscribers) in subscriptions.counts(TopicKind::Pattern).iter() {
            if keyspace.matches(pattern, &topic.name)? {
                receivers += subscribers;
            }
        }
    }
    let message = words.next()?;
    keyspace.publish(&topic, &message)?;
    Ok(Reply::Integer(receivers.cast_signed()))
}

/// `PUBSUB subcommand [argument ...]`
fn pubsub(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let subcommand = words.next()?;
    let argument_count = words.len();
    match (&subcommand.to_ascii_lowercase()[..], argument_count) {
        (b"channels", 0 | 1) => list_channels(keyspace, words, TopicKind::Channel),
        (b"shardchannels", 0 | 1) => list_channels(keyspace, words, TopicKind::Shard),
        (b"numsub", _) => count_subscribers(keyspace, words, TopicKind::Channel),
        (b"shardnumsub", _) => count_subscribers(keyspace, words, TopicKind::Shard),
        (b"numpat", 0) => {
            let patterns = keyspace.environment.subscriptions.counts(TopicKind::Pattern);
            Ok(Reply::count(patterns.names()))
        }
        (b"help", 0) => {
            let lines = HELP.iter().map(|&line| Reply::Status(line.into()));
            Ok(Reply::Array(lines.collect()))
        }
        (b"numpat", _) => Err(Mistake::Count("pubsub|numpat").into()),
        (b"help", _) => Err(Mistake::Count("pubsub|help").into()),
        (b"channels" | b"shardchannels", _) => Err(Stop::error(format_args!(
            "unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
            quoted(&subcommand)
        ))),
        _ => Err(Mistake::Subcommand(quoted(&subcommand), "pubsub").into()),
    }
}

/// `PUBSUB CHANNELS [pattern]`. It lists only the channels that the user may read.
fn list_channels(keyspace: &Keyspace<'_>, words: &Words<'_>, kind: TopicKind) -> Result {
    let pattern: &[u8] = match words.rest().first() {
        Some(pattern) => pattern,
        None => b"*",
    };
    let mut channels = Vec::new();
    for (channel, _) in keyspace.environment.subscriptions.counts(kind).iter() {
        if keyspace.matches(pattern, channel)? && keyspace.permit(Right::Read, channel).is_ok() {
            channels.push(keyspace.bulk(channel)?);
        }
    }
    Ok(Reply::Array(channels))
}

/// `PUBSUB NUMSUB [channel ...]`. The reply has each channel followed by its count.
fn count_subscribers(keyspace: &Keyspace<'_>, words: &Words<'_>, kind: TopicKind) -> Result {
    let mut items = Vec::new();
    for channel in words.rest() {
        keyspace.permit(Right::Read, channel)?;
        let subscribers = keyspace.environment.subscriptions.counts(kind).get(channel);
        items.push(keyspace.bulk(channel)?);
        items.push(Reply::Integer(subscribers.cast_signed()));
    }
    Ok(Reply::Array(items))
}
