//! The replicated settings. They influence the results of commands, so they must be the same on
//! every replica.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::BufMut;
use raft_model::DecodeError;

use super::command::InvalidCommandError;
use super::custom::split_machine_name;
use super::fields::reader_after_tag;

/// The version of the settings encoding.
const FORMAT_VERSION: u8 = 1;

const ENCODED_LEN: usize = 21;

pub(crate) const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(366 * 24 * 3600);
const MAX_SESSIONS: u32 = 1 << 20;
/// The lowest allowed response cache limit. A single session's cached responses never exceed it:
/// see the assertion in `sessions/table.rs`.
pub(crate) const MIN_RESPONSE_CACHE_BYTES: u64 = 8 << 20;
const MAX_RESPONSE_CACHE_BYTES: u64 = 16 << 30;

/// Limits and timeouts that are part of the replicated state. The bootstrap entry sets them, and
/// only a later entry changes them.
///
/// ```
/// # mod raft_node { pub use raft_state::kv; }
/// use raft_node::kv::Settings;
/// let bytes = Settings::default().encode();
/// assert_eq!(Settings::decode(&bytes).unwrap(), Settings::default());
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// A session expires when this much log time has passed since its last command.
    pub session_timeout: Duration,
    /// The maximum number of sessions. Above it, the least recently active session is evicted;
    /// sessions with keys are evicted last.
    pub max_sessions: u32,
    /// The response cache limit in bytes, across all sessions. Each response counts as its length
    /// plus [`CACHED_RESPONSE_OVERHEAD`](crate::kv::CACHED_RESPONSE_OVERHEAD). Above the limit, a
    /// session that caches a new response drops its older ones.
    #[doc(alias = "max_response_cache_bytes")]
    pub max_answer_bytes: u64,
}

impl Default for Settings {
    /// An hour, 16,384 sessions, 64 MiB.
    fn default() -> Settings {
        Settings {
            session_timeout: Duration::from_secs(3600),
            max_sessions: 16_384,
            max_answer_bytes: 64 << 20,
        }
    }
}

impl Settings {
    /// The valid timeouts of a session.
    #[doc(hidden)]
    pub const SESSION_TIMEOUTS: RangeInclusive<Duration> =
        MIN_SESSION_TIMEOUT..=MAX_SESSION_TIMEOUT;

    /// Encodes the settings for a settings entry or the bootstrap entry: format version (1 byte,
    /// always 1), session timeout in nanoseconds (8), session limit (4), response cache limit (8).
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(ENCODED_LEN);
        let nanoseconds = u64::try_from(self.session_timeout.as_nanos()).unwrap_or(u64::MAX);
        out.put_u8(FORMAT_VERSION);
        out.put_u64_le(nanoseconds);
        out.put_u32_le(self.max_sessions);
        out.put_u64_le(self.max_answer_bytes);
        out
    }

    /// Decodes the output of [`Settings::encode`]. Rejects trailing bytes and out-of-range values.
    pub fn decode(bytes: &[u8]) -> Result<Settings, DecodeError> {
        let mut reader = reader_after_tag(FORMAT_VERSION, "layout", bytes)?;
        let nanoseconds = reader.u64("session timeout")?;
        let session_timeout = Duration::from_nanos(nanoseconds);
        if !Settings::SESSION_TIMEOUTS.contains(&session_timeout) {
            return Err(reader.invalid("session timeout", 8, nanoseconds));
        }
        let max_sessions = reader.u32("sessions")?;
        if !(1..=MAX_SESSIONS).contains(&max_sessions) {
            return Err(reader.invalid("sessions", 4, u64::from(max_sessions)));
        }
        let max_cache_bytes = reader.u64("answer bytes")?;
        if !(MIN_RESPONSE_CACHE_BYTES..=MAX_RESPONSE_CACHE_BYTES).contains(&max_cache_bytes) {
            return Err(reader.invalid("answer bytes", 8, max_cache_bytes));
        }
        reader.finish()?;
        Ok(Settings { session_timeout, max_sessions, max_answer_bytes: max_cache_bytes })
    }

    /// Appends the feature level that all initial members support to the encoded settings of a
    /// bootstrap entry.
    #[doc(hidden)]
    pub fn append_feature_level(encoded: &mut Vec<u8>, level: u32) {
        encoded.put_u32_le(level);
    }

    /// Decodes the settings of a bootstrap entry and, if recorded, the feature level that all
    /// initial members support. Skips a leading custom state machine name.
    pub fn decode_bootstrap(bytes: &[u8]) -> Result<(Settings, Option<u32>), DecodeError> {
        let (_, bytes) = split_machine_name(bytes)?;
        match bytes.split_last_chunk().filter(|(settings, _)| settings.len() == ENCODED_LEN) {
            Some((settings, level)) => {
                Ok((Settings::decode(settings)?, Some(u32::from_le_bytes(*level))))
            }
            None => Ok((Settings::decode(bytes)?, None)),
        }
    }
}

/// Checks whether `bytes` may be proposed as settings.
pub fn check_settings(bytes: &[u8]) -> Result<(), InvalidCommandError> {
    Settings::decode(bytes)?;
    Ok(())
}
