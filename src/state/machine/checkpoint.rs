//! Checkpoints and the feature level: entries that the leader proposes for the state machine
//! itself, not for a client. At a *checkpoint*, the replicas compare their state hashes. The
//! *feature level* determines which commands the cluster's log may contain.

use raft_model::feature_level::MIN_FEATURE_LEVEL;
use raft_model::{ByteReader, ClockOffset, DecodeError, Index, PutBytes};

use super::fields::read_bounded_u8;

/// The highest feature level that this version supports. An entry that raises the cluster's level
/// above this stops the node.
///
/// - Level 2 adds numeric conditions, and the operators `<=` and `>=`.
/// - Level 3 adds transaction [`Action`](crate::kv::Action)s, and the condition on a key's
///   [`State`](crate::kv::Comparand::State).
/// - Level 4 adds users and roles ([`Permissions`](crate::kv::Permissions)), and
///   [attempts](crate::kv::Action::Attempt).
/// - Level 5 adds conditions on [ranges](crate::kv::Comparand::Range) and
///   [sessions](crate::kv::Comparand::SessionOpened), attaching keys to [any
///   session](crate::kv::Action::PutWithSession), and creation indexes.
/// - Level 6 adds sessions owned by the [user](crate::kv::UserCommand) who opened them.
/// - Level 7 adds map values, and leader-executed commands.
/// - Level 8 adds etcd writes, and leases with long TTLs and many keys.
/// - Level 9 adds roles that permit monitoring and backups.
/// - Level 10 adds restored clusters that continue at a later index than their backup.
/// - Level 11 adds the dates of entries.
/// - Level 12 adds the nonce with which a client opens a session for itself alone.
/// - Level 13 adds separate limits for sessions with keys, other open sessions, and closed ones.
///   It also lets nodes reuse their log segments, and names the admin who changed users or roles,
///   or closed a session.
/// - Level 14 adds revoked certificates, and the record of the cluster's archiver.
pub const FEATURE_LEVEL: u32 = 14;

/// The first version of this program that supports [`FEATURE_LEVEL`]. A node that doesn't support the
/// level names this version when it stops.
pub const FEATURE_LEVEL_SINCE: &str = "0.14.0";

/// Returns the first version that runs a cluster at `level`, which is at most [`FEATURE_LEVEL`].
pub const fn min_version_for_level(level: u32) -> &'static str {
    const VERSION_BY_LEVEL: [&str; (FEATURE_LEVEL - MIN_FEATURE_LEVEL + 1) as usize] =
        ["0.13.0", FEATURE_LEVEL_SINCE];
    VERSION_BY_LEVEL[level.saturating_sub(MIN_FEATURE_LEVEL) as usize]
}

/// The maximum length of a version string, in bytes.
const MAX_VERSION_BYTES: u8 = 32;

const TAKE_SNAPSHOT_FLAG: u8 = 1;

/// The payload of a checkpoint: an entry at which each replica reports its state hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Checkpoint {
    /// Whether each replica takes a snapshot at exactly this index.
    pub snapshot: bool,
}

impl Checkpoint {
    /// Appends the encoding to `out`: one flags byte, in which bit 0 requests a snapshot.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(if self.snapshot { TAKE_SNAPSHOT_FLAG } else { 0 });
    }

    /// Decodes the output of [`Checkpoint::encode`]. Only the leader's clock offset may follow it;
    /// the offset is validated, but not returned.
    pub fn decode(payload: &[u8]) -> Result<Checkpoint, DecodeError> {
        let mut reader = ByteReader::new(payload);
        let flags = read_bounded_u8(TAKE_SNAPSHOT_FLAG, "flags", &mut reader)?;
        ClockOffset::from_checkpoint(payload)?;
        Ok(Checkpoint { snapshot: flags == TAKE_SNAPSHOT_FLAG })
    }
}

/// The payload of an entry that raises the feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeatureLevel<'a> {
    /// The new level. It is ignored unless it is above the current level.
    pub level: u32,
    /// The oldest version of this program that supports the level. Older versions name it in their
    /// error message.
    pub version: &'a str,
}

impl<'a> FeatureLevel<'a> {
    /// Appends the encoding to `out`: level (4 bytes), version (1 + length).
    ///
    /// # Panics
    ///
    /// Panics if the version is longer than 255 bytes.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_u32_le(self.level);
        out.put_short_bytes(self.version.as_bytes());
    }

    /// Decodes the level and the version. If the level is unsupported, trailing bytes are ignored,
    /// since a newer version may have added fields.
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

/// The state hash that a replica reports at a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckpointReport {
    /// The checkpoint's index.
    pub index: Index,
    /// The state hash after the checkpoint.
    pub hash: u128,
}
