//! Checkpoints and the feature level: entries that the leader proposes for the state machine
//! itself, not for a client.

use raft_model::{ByteReader, ClockOffset, DecodeError, Index, PutBytes};

use super::fields::read_bounded_u8;

/// The highest feature level that this version supports. Level 2 added conditions on numbers and
/// the relations "or equal", level 3 the steps of an [`Action`](crate::kv::Action) and the condition on
/// a key's [`State`](crate::kv::Comparand::State), level 4 the users and roles of
/// [`Permissions`](crate::kv::Permissions) and [attempts](crate::kv::Action::Attempt), level 5 conditions on
/// [ranges](crate::kv::Comparand::Range) and [sessions](crate::kv::Comparand::SessionOpened), keys that belong
/// to [any session](crate::kv::Action::PutWithSession), and the creation indexes of keys, level 6
/// sessions that belong to the [user](crate::kv::UserCommand) who has opened them, level 7 values that
/// are maps, and commands that the leader executes, level 8 the changes of etcd's clients, and their long
/// and large leases, level 9 roles that permit monitoring and backups, level 10 restored clusters that
/// continue at a later index than their backup, level 11 the dates of entries. An entry that raises the
/// cluster's level above this stops the node.
pub const FEATURE_LEVEL: u32 = 11;

/// The first version of this program that supports [`FEATURE_LEVEL`]. A node that doesn't support the
/// level names this version when it stops.
pub const FEATURE_LEVEL_SINCE: &str = "0.10.0";

/// The first version that supports this level, which is from 1 to [`FEATURE_LEVEL`].
pub const fn min_version_for_level(level: u32) -> &'static str {
    const VERSIONS: [&str; FEATURE_LEVEL as usize] = [
        "0.1.0",
        "0.2.0",
        "0.3.0",
        "0.3.0",
        "0.4.0",
        "0.5.0",
        "0.6.0",
        "0.7.0",
        "0.8.0",
        "0.9.0",
        FEATURE_LEVEL_SINCE,
    ];
    VERSIONS[level as usize - 1]
}

/// The longest text that names a version, in bytes.
const MAX_VERSION_BYTES: u8 = 32;

const TAKE_SNAPSHOT: u8 = 1;

/// The payload of a checkpoint: an entry at which each replica reports its state hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Checkpoint {
    /// Whether each replica takes a snapshot at exactly this index.
    pub snapshot: bool,
}

impl Checkpoint {
    /// Appends the encoding to `out`: flags (1 byte), of which bit 0 says to take a snapshot.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(if self.snapshot { TAKE_SNAPSHOT } else { 0 });
    }

    /// Reads what [`Checkpoint::encode`] wrote. Only the leader's clock offset may follow it.
    pub fn decode(payload: &[u8]) -> Result<Checkpoint, DecodeError> {
        let mut reader = ByteReader::new(payload);
        let flags = read_bounded_u8(TAKE_SNAPSHOT, "flags", &mut reader)?;
        ClockOffset::from_checkpoint(payload)?;
        Ok(Checkpoint { snapshot: flags == TAKE_SNAPSHOT })
    }
}

/// The payload of an entry that raises the feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeatureLevel<'a> {
    /// The new level. One that isn't above the present level changes nothing.
    pub level: u32,
    /// The lowest version of this program that knows the level, for the message of one that
    /// doesn't.
    pub version: &'a str,
}

impl<'a> FeatureLevel<'a> {
    /// Appends the encoding to `out`: level (4 bytes), version (1 + length).
    ///
    /// # Panics
    ///
    /// If the version has more than 255 bytes: no encoding exists.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u32_le(self.level);
        out.put_short_bytes(self.version.as_bytes());
    }

    /// Reads the level and the version. If this version doesn't support the level, it ignores the
    /// bytes after them, which a newer version may need.
    pub fn decode(payload: &'a [u8]) -> Result<FeatureLevel<'a>, DecodeError> {
        let mut reader = ByteReader::new(payload);
        let level = reader.u32("feature level")?;
        let version = reader.short_text("version", MAX_VERSION_BYTES)?;
        if level <= FEATURE_LEVEL {
            reader.finish()?;
        }
        Ok(FeatureLevel { level, version })
    }
}

/// What a replica reports at a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckpointReport {
    /// The checkpoint's index.
    pub index: Index,
    /// The state hash after the checkpoint.
    pub hash: u128,
}
