//! The protocol between a gate and the leader for blocked clients, pub/sub and client-side caching.
//! See docs/specs/wire-protocol.md for the encodings.
//!
//! A *link* is a gate's connection for this purpose. The gate sends a [`LinkUpdate`] when its
//! clients subscribe or block. The leader sends a [`LinkNotification`] to deliver a published
//! message or to wake a blocked client.
//!
//! The gate opens a link with [`LinkUpdate::Open`], replays what the previous leader knew with
//! [`LinkUpdate::Restore`], and from then on sends [`LinkUpdate::Change`]. A client that blocks in
//! `BLPOP` goes through these steps:
//!
//! 1. The first *attempt* to run the command finds no element. The gate sends
//!    [`InterestChange::Wait`] with a [`WaitTicket`].
//! 2. When a key gets an element, the leader sends [`LinkNotification::Wake`] for the oldest ticket
//!    that waits for the key.
//! 3. The gate makes another attempt. Then it sends [`InterestChange::CancelWait`], or
//!    [`InterestChange::Wait`] with the same ticket if the client must keep waiting.

use bytes::{BufMut, Bytes};
use raft_model::{ByteReader, DecodeError, Index, PutBytes};
use raft_state::kv::{MAX_KEY_BYTES, MapKind};
use raft_state::machine::fields::reader_after_tag;

use super::glob;
use super::reply_codec::read_bytes;

/// The first byte of a [`LinkUpdate`]. An update is sent as a scan query, and this byte
/// distinguishes it from a real scan.
const LINK_UPDATE_TAG: u8 = 13;

/// The maximum total [weight](InterestChange::weight) of the changes in one update.
pub const MAX_UPDATE_WEIGHT: usize = 512 << 10;

/// The leader's memory overhead per channel, pattern or key. The *weight* of such a name is its
/// length plus this overhead.
const NAME_OVERHEAD_BYTES: usize = 192;

/// The maximum length of a pattern after its first star.
const MAX_PATTERN_TAIL_BYTES: usize = 256;

/// The prefix that distinguishes a shard channel (`SPUBLISH`) from an ordinary one in a log entry.
const SHARD_PREFIX: &[u8] = b"\xffshard/";

/// A message on this channel marks an entry that flushed a database. It is a shard channel, so no
/// pattern matches it.
pub const FLUSH_CHANNEL: &[u8] = b"\xffshard/\xffflush";

/// The first byte of each kind of [`InterestChange`].
const SUBSCRIBERS: u8 = 1;
const WAIT: u8 = 2;
const CANCEL_WAIT: u8 = 3;

/// The byte after [`LINK_UPDATE_TAG`] for each kind of [`LinkUpdate`].
const OPEN: u8 = 1;
const RESTORE: u8 = 2;
const CHANGE: u8 = 3;

/// The first byte of each kind of [`LinkNotification`].
const MESSAGE: u8 = 1;
const WAKE: u8 = 2;
const GAP: u8 = 3;
const TOPIC_REJECTED: u8 = 4;
const WAIT_REJECTED: u8 = 5;
const KEY_CHANGED: u8 = 6;
const FLUSHED: u8 = 7;

/// The namespaces of subscriptions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TopicKind {
    Channel,
    Pattern,
    Shard,
    /// Changes to keys that start with the topic's name, for `CLIENT TRACKING ... BCAST`.
    KeyPrefix,
    /// Changes to all keys. The gate forwards only the keys that its clients have read. The name is
    /// empty.
    ReadKeys,
}

/// What a client subscribes to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Topic {
    pub kind: TopicKind,
    pub name: Bytes,
}

/// A blocked client's position in the queue: the log index of its first attempt, and its command's
/// position in the batch that produced that entry. For an attempt that was only a read, the gate
/// chooses a position after all commands of the entry at the read index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct WaitTicket(pub Index, pub u32);

/// When a waiting client should try again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum WakeCondition {
    /// A list has an element that nobody else was woken for.
    List,
    /// A sorted set has an element that nobody else was woken for.
    SortedSet,
    /// A stream has changed.
    Stream,
    /// A stream has changed, or was deleted along with its consumer groups.
    Group,
}

/// A client that is blocked in a command such as `BLPOP`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waiter {
    pub ticket: WaitTicket,
    pub condition: WakeCondition,
    /// The index of the entry in which the client's command last ran and found nothing. If it ran
    /// as a read, the index after the read index. Zero if the gate has lost its link since.
    pub attempt_index: Index,
    /// The keys, including their database prefix.
    pub keys: Vec<Bytes>,
}

/// A change to a gate's subscriptions or blocked clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum InterestChange {
    /// The link's current number of subscribers to the topic.
    Subscribers(Topic, u32),
    /// A client blocks, or blocks again after being woken.
    Wait(Waiter),
    /// The client with this ticket no longer waits.
    CancelWait(WaitTicket),
}

/// A gate's request on a link. The gate sends the next update only after the response to this one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkUpdate {
    /// Makes the connection a link. The gate has received all messages up to this entry, and wants the later
    /// ones. With an index beyond the log, it gets only the messages from now on.
    Open(Index),
    /// Repeats the subscriptions and waiters that the gate had at the previous leader. The new leader holds
    /// back messages until the first [`LinkUpdate::Change`], since more subscriptions may follow.
    Restore(Vec<InterestChange>),
    /// Reports new changes. The response to the first such update, and to any update that changes
    /// subscribers, is a barrier: messages published before the update arrive before the response,
    /// and later ones after it.
    Change(Vec<InterestChange>),
}

/// A message that the leader pushes on a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkNotification {
    /// A channel, in the form that [`Topic::parse_logged_channel`] reads, and a message that was published to it.
    Message(Bytes, Bytes),
    /// This client should try again. The leader has removed it from the waiters.
    Wake(WaitTicket),
    /// The leader no longer has some messages that the link may have missed.
    Gap,
    TopicRejected(Topic, LinkRejection),
    WaitRejected(WaitTicket, LinkRejection),
    /// A tracked key has changed.
    KeyChanged(ChangedKey),
    /// Any key may have changed.
    Flushed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedKey {
    /// The index of the entry that changed the key.
    pub index: Index,
    /// The key, without its database prefix.
    pub name: Bytes,
    pub cause: ChangeCause,
}

/// Why an entry has changed a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeCause {
    Command,
    Expiry,
}

/// Why the leader rejected a subscription or a blocked client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkRejection {
    /// The user may not read the channel or key.
    PermissionDenied,
    /// The leader has no capacity left.
    Full,
}

impl TopicKind {
    pub const ALL: [TopicKind; 5] = [
        TopicKind::Channel,
        TopicKind::Pattern,
        TopicKind::Shard,
        TopicKind::KeyPrefix,
        TopicKind::ReadKeys,
    ];

    /// The kinds used by pub/sub.
    pub const PUBSUB: [TopicKind; 3] = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard];
    /// The kinds used by `CLIENT TRACKING`.
    pub const TRACKING: [TopicKind; 2] = [TopicKind::KeyPrefix, TopicKind::ReadKeys];

    pub fn is_tracking(self) -> bool {
        TopicKind::TRACKING.contains(&self)
    }
}

impl Topic {
    /// Creates a topic, validating the name that a client has sent.
    pub fn new(kind: TopicKind, name: Bytes) -> Result<Topic, &'static str> {
        let topic = Topic { kind, name };
        match kind {
            _ if topic.name.len() > MAX_KEY_BYTES as usize => {
                Err("a channel or pattern has at most 4096 bytes")
            }
            _ if topic.tail_bytes() > MAX_PATTERN_TAIL_BYTES => {
                Err("a pattern has at most 256 bytes after its first *")
            }
            TopicKind::Channel if topic.name.starts_with(SHARD_PREFIX) => {
                Err("a channel can't begin with \\xffshard/: that marks shard channels")
            }
            _ => Ok(topic),
        }
    }

    /// Returns the channel name as it is stored in a log entry.
    pub(super) fn to_logged_channel(&self) -> Vec<u8> {
        let prefix: &[u8] = if self.kind == TopicKind::Shard { SHARD_PREFIX } else { b"" };
        [prefix, &self.name[..]].concat()
    }

    /// Splits a channel name from a log entry into its kind and name.
    pub fn parse_logged_channel(channel: &[u8]) -> (TopicKind, &[u8]) {
        let shard_name = channel.strip_prefix(SHARD_PREFIX);
        shard_name.map_or((TopicKind::Channel, channel), |name| (TopicKind::Shard, name))
    }

    /// Returns the literal prefix of a pattern, or `None` if this topic is not a pattern.
    pub fn pattern_prefix(&self) -> Option<&[u8]> {
        (self.kind == TopicKind::Pattern).then(|| glob::literal_prefix(&self.name))
    }

    /// The length of a pattern after its first star, which bounds the cost of a match; 0 for a channel.
    pub fn tail_bytes(&self) -> usize {
        glob::after_first_star(&self.name)
            .filter(|_| self.kind == TopicKind::Pattern)
            .map_or(0, <[u8]>::len)
    }

    /// Returns the topic's approximate size in the leader's memory.
    pub fn weight(&self) -> usize {
        name_weight(&self.name)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.kind as u8);
        out.put_long_bytes(&self.name);
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<Topic, DecodeError> {
        Ok(Topic {
            kind: read_variant(reader, "topic", &TopicKind::ALL)?,
            name: read_name(reader)?,
        })
    }
}

impl WaitTicket {
    fn encode(self, out: &mut Vec<u8>) {
        let WaitTicket(first_attempt, position) = self;
        out.put_u64_le(first_attempt.0);
        out.put_u32_le(position);
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<WaitTicket, DecodeError> {
        Ok(WaitTicket(Index(reader.u64("ticket")?), reader.u32("position")?))
    }
}

impl WakeCondition {
    const ALL: [WakeCondition; 4] = [
        WakeCondition::List,
        WakeCondition::SortedSet,
        WakeCondition::Stream,
        WakeCondition::Group,
    ];

    /// Returns the wake condition of a command that blocks on a key of the given kind.
    pub const fn for_command(kind: MapKind, has_consumer_group: bool) -> WakeCondition {
        match kind {
            MapKind::List => WakeCondition::List,
            MapKind::SortedSet => WakeCondition::SortedSet,
            _ if has_consumer_group => WakeCondition::Group,
            _ => WakeCondition::Stream,
        }
    }
}

impl Waiter {
    /// Returns the waiter's approximate size in the leader's memory.
    pub fn weight(&self) -> usize {
        NAME_OVERHEAD_BYTES + self.keys.iter().map(|key| name_weight(key)).sum::<usize>()
    }
}

impl InterestChange {
    /// Returns a measure of the memory and work that this change costs the leader.
    pub fn weight(&self) -> usize {
        match self {
            InterestChange::Subscribers(topic, _) => topic.weight(),
            InterestChange::Wait(waiter) => waiter.weight(),
            InterestChange::CancelWait(_) => NAME_OVERHEAD_BYTES,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            InterestChange::Subscribers(topic, count) => {
                out.put_u8(SUBSCRIBERS);
                topic.encode(out);
                out.put_u32_le(*count);
            }
            InterestChange::Wait(Waiter { ticket, condition, attempt_index, keys }) => {
                out.put_u8(WAIT);
                ticket.encode(out);
                out.put_u8(*condition as u8);
                out.put_u64_le(attempt_index.0);
                out.put_u32_le(keys.len() as u32);
                keys.iter().for_each(|key| out.put_long_bytes(key));
            }
            InterestChange::CancelWait(ticket) => {
                out.put_u8(CANCEL_WAIT);
                ticket.encode(out);
            }
        }
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<InterestChange, DecodeError> {
        Ok(match reader.u8("change")? {
            SUBSCRIBERS => {
                InterestChange::Subscribers(Topic::decode(reader)?, reader.u32("subscribers")?)
            }
            WAIT => {
                let ticket = WaitTicket::decode(reader)?;
                let condition = read_variant(reader, "awaited", &WakeCondition::ALL)?;
                let attempt_index = Index(reader.u64("attempt")?);
                // More keys would exceed the weight of an update even if all were empty.
                let max_keys = (MAX_UPDATE_WEIGHT / NAME_OVERHEAD_BYTES) as u32;
                let count = reader.count("keys", max_keys, size_of::<u32>())?;
                let keys = (0..count).map(|_| read_name(reader)).collect::<Result<_, _>>()?;
                InterestChange::Wait(Waiter { ticket, condition, attempt_index, keys })
            }
            CANCEL_WAIT => InterestChange::CancelWait(WaitTicket::decode(reader)?),
            other => return Err(reader.invalid("change", 1, other.into())),
        })
    }
}

impl LinkUpdate {
    /// Whether a scan query is a link update.
    pub fn matches_tag(query: &[u8]) -> bool {
        query.first() == Some(&LINK_UPDATE_TAG)
    }

    pub fn encode(&self) -> Vec<u8> {
        let (tag, changes) = match self {
            LinkUpdate::Open(last_index) => {
                return [&[LINK_UPDATE_TAG, OPEN][..], &last_index.0.to_le_bytes()].concat();
            }
            LinkUpdate::Restore(changes) => (RESTORE, changes),
            LinkUpdate::Change(changes) => (CHANGE, changes),
        };
        let mut out = vec![LINK_UPDATE_TAG, tag];
        changes.iter().for_each(|change| change.encode(&mut out));
        out
    }

    pub fn decode(query: &[u8]) -> Result<LinkUpdate, DecodeError> {
        let mut reader = reader_after_tag(LINK_UPDATE_TAG, "query", query)?;
        let update = match reader.u8("update")? {
            OPEN => LinkUpdate::Open(Index(reader.u64("last entry")?)),
            RESTORE => LinkUpdate::Restore(read_changes(&mut reader)?),
            CHANGE => LinkUpdate::Change(read_changes(&mut reader)?),
            other => return Err(reader.invalid("update", 1, other.into())),
        };
        reader.finish().map(|()| update)
    }
}

impl LinkNotification {
    /// Appends a [`LinkNotification::Message`].
    pub fn put_message(channel: &[u8], message: &[u8], out: &mut Vec<u8>) {
        out.put_u8(MESSAGE);
        out.put_long_bytes(channel);
        out.put_long_bytes(message);
    }

    /// Appends a [`LinkNotification::KeyChanged`].
    pub fn put_key_changed(index: Index, name: &[u8], cause: ChangeCause, out: &mut Vec<u8>) {
        out.put_u8(KEY_CHANGED);
        out.put_u64_le(index.0);
        out.put_long_bytes(name);
        out.put_u8(cause as u8);
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            LinkNotification::KeyChanged(key) => {
                LinkNotification::put_key_changed(key.index, &key.name, key.cause, out)
            }
            LinkNotification::Flushed => out.put_u8(FLUSHED),
            LinkNotification::Message(channel, message) => {
                LinkNotification::put_message(channel, message, out)
            }
            LinkNotification::Wake(ticket) => {
                out.put_u8(WAKE);
                ticket.encode(out);
            }
            LinkNotification::Gap => out.put_u8(GAP),
            LinkNotification::TopicRejected(topic, rejection) => {
                out.put_u8(TOPIC_REJECTED);
                topic.encode(out);
                out.put_u8(*rejection as u8);
            }
            LinkNotification::WaitRejected(ticket, rejection) => {
                out.put_u8(WAIT_REJECTED);
                ticket.encode(out);
                out.put_u8(*rejection as u8);
            }
        }
    }

    /// Decodes the notifications in one reply.
    pub fn decode_all(source: &Bytes) -> Result<Vec<LinkNotification>, DecodeError> {
        let reader = &mut ByteReader::new(source);
        let mut notifications = Vec::new();
        let read_rejection = |reader: &mut ByteReader<'_>| {
            read_variant(reader, "refusal", &[LinkRejection::PermissionDenied, LinkRejection::Full])
        };
        while reader.remaining() > 0 {
            notifications.push(match reader.u8("notice")? {
                MESSAGE => LinkNotification::Message(
                    read_bytes(reader, source)?,
                    read_bytes(reader, source)?,
                ),
                WAKE => LinkNotification::Wake(WaitTicket::decode(reader)?),
                GAP => LinkNotification::Gap,
                KEY_CHANGED => LinkNotification::KeyChanged(ChangedKey {
                    index: Index(reader.u64("entry")?),
                    name: read_name(reader)?,
                    cause: read_variant(
                        reader,
                        "cause",
                        &[ChangeCause::Command, ChangeCause::Expiry],
                    )?,
                }),
                FLUSHED => LinkNotification::Flushed,
                TOPIC_REJECTED => {
                    LinkNotification::TopicRejected(Topic::decode(reader)?, read_rejection(reader)?)
                }
                WAIT_REJECTED => LinkNotification::WaitRejected(
                    WaitTicket::decode(reader)?,
                    read_rejection(reader)?,
                ),
                other => return Err(reader.invalid("notice", 1, other.into())),
            });
        }
        Ok(notifications)
    }
}

const fn name_weight(name: &[u8]) -> usize {
    name.len() + NAME_OVERHEAD_BYTES
}

fn read_changes(reader: &mut ByteReader<'_>) -> Result<Vec<InterestChange>, DecodeError> {
    let mut changes = Vec::new();
    let mut weight = 0;
    while reader.remaining() > 0 {
        let change = InterestChange::decode(reader)?;
        weight += change.weight();
        if weight > MAX_UPDATE_WEIGHT {
            return Err(reader.invalid("weight of the changes", 0, weight as u64));
        }
        changes.push(change);
    }
    Ok(changes)
}

/// Reads a channel, pattern or key. It is copied, since it is kept for longer than the buffer that it came in.
fn read_name(reader: &mut ByteReader<'_>) -> Result<Bytes, DecodeError> {
    reader.long_bytes("name", MAX_KEY_BYTES).map(Bytes::copy_from_slice)
}

/// Reads a byte as an index into `variants`.
fn read_variant<T: Copy>(
    reader: &mut ByteReader<'_>,
    field: &'static str,
    variants: &[T],
) -> Result<T, DecodeError> {
    let index = reader.u8(field)?;
    variants.get(usize::from(index)).copied().ok_or_else(|| reader.invalid(field, 1, index.into()))
}
