//! `PUBLISH` and `PUBSUB`. Subscribing is the gate's business.

use crate::kv::Right;
use crate::redis::keyspace::Keyspace;
use crate::redis::link::{Topic, TopicKind};
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, NO, ONE, read, write};
use crate::redis::{Counts, Mistake, Reply, Words, quoted};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("publish", 3, NO, |keys, words| publish(keys, words, TopicKind::Channel), ("channel message", "Sends a message to the subscribers of a channel.")),
    write("spublish", 3, ONE, |keys, words| publish(keys, words, TopicKind::Shard), ("shardchannel message", "Sends a message to the subscribers of a shard channel.")),
    read("pubsub", -2, NO, pubsub, ("subcommand [argument ...]", "Shows the channels and subscribers of all gates.")),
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

/// How many clients of all gates subscribe to what. Cloning it takes no time.
#[derive(Clone, Debug, Default)]
pub struct Subscriptions([Counts; TopicKind::ALL.len()]);

impl Subscriptions {
    /// A gate had `before` subscribers of the topic, and has `after` now.
    pub fn change(&mut self, topic: &Topic, before: u32, after: u32) {
        self.0[topic.kind as usize].change(&topic.name, before, after);
    }

    const fn of(&self, kind: TopicKind) -> &Counts {
        &self.0[kind as usize]
    }
}

fn publish(keys: &mut Keyspace<'_>, words: &mut Words<'_>, kind: TopicKind) -> Result {
    let topic = Topic::new(kind, words.next()?).map_err(|it| Stop::Refused(Reply::error(it)))?;
    let subscriptions = &keys.environment.subscriptions;
    let mut receivers = subscriptions.of(kind).get(&topic.name);
    if kind == TopicKind::Channel {
        for (pattern, count) in subscriptions.of(TopicKind::Pattern).iter() {
            receivers += if keys.matches(pattern, &topic.name)? { count } else { 0 };
        }
    }
    keys.publish(&topic, &words.next()?)?;
    Ok(Reply::Integer(receivers.cast_signed()))
}

fn pubsub(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let name = words.next()?;
    let patterns = keys.environment.subscriptions.of(TopicKind::Pattern);
    match (&name.to_ascii_lowercase()[..], words.len()) {
        (b"channels", 0 | 1) => channels(keys, words, TopicKind::Channel),
        (b"shardchannels", 0 | 1) => channels(keys, words, TopicKind::Shard),
        (b"numsub", _) => subscribers(keys, words, TopicKind::Channel),
        (b"shardnumsub", _) => subscribers(keys, words, TopicKind::Shard),
        (b"numpat", 0) => Ok(Reply::count(patterns.names())),
        (b"help", 0) => {
            Ok(Reply::Array(HELP.iter().map(|it| Reply::Status((*it).into())).collect()))
        }
        (b"numpat", _) => Err(Mistake::Count("pubsub|numpat").into()),
        (b"help", _) => Err(Mistake::Count("pubsub|help").into()),
        (b"channels" | b"shardchannels", _) => Err(Stop::error(format_args!(
            "unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
            quoted(&name)
        ))),
        _ => Err(Mistake::Subcommand(quoted(&name), "pubsub").into()),
    }
}

/// Lists only the channels that the user may read.
fn channels(keys: &Keyspace<'_>, words: &Words<'_>, kind: TopicKind) -> Result {
    let (pattern, mut found) = (words.rest().first().map_or(&b"*"[..], |it| it), Vec::new());
    for (name, _) in keys.environment.subscriptions.of(kind).iter() {
        if keys.matches(pattern, name)? && keys.permit(Right::Read, name).is_ok() {
            found.push(keys.bulk(name)?);
        }
    }
    Ok(Reply::Array(found))
}

fn subscribers(keys: &Keyspace<'_>, words: &Words<'_>, kind: TopicKind) -> Result {
    let mut counts = Vec::new();
    for name in words.rest() {
        keys.permit(Right::Read, name)?;
        let count = keys.environment.subscriptions.of(kind).get(name);
        counts.extend([keys.bulk(name)?, Reply::Integer(count.cast_signed())]);
    }
    Ok(Reply::Array(counts))
}
