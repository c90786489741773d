//! Decodes a snapshot, and checks that a valid state could have produced it. [`SnapshotPart`]
//! describes the format.
//!
//! A snapshot is a sequence of *parts*, and arrives in *chunks* that may end in the middle of a
//! part. [`ImageLoader::feed`] loads each part as soon as it is complete, and buffers an incomplete
//! one. The trailer holds the counts and the state hash, against which the result is verified.
//!
//! The functions that load a part return boxed errors, since a state machine's errors can have any
//! type. [`ImageLoader::try_load_part`] classifies them: the part is incomplete, the snapshot is
//! corrupt, or the state machine can't read it.

use std::ops::Range;
use std::sync::Arc;

use raft_model::DecodeError;

use super::error::{LoadError, PartError, ensure_field};
use super::part::{ImageHeader, ImageTrailer, LAYOUT, ResponseRecord, SessionRecord, SnapshotPart};
use crate::machine::archiver::{ARCHIVER_FEATURE_LEVEL, ArchiverRecord};
use crate::machine::checkpoint::FEATURE_LEVEL;
use crate::machine::custom::{describe_machine, split_machine_name};
use crate::machine::sessions::{
    CLOSED_SEQ, NONCE_FEATURE_LEVEL, SESSION_WINDOW, SessionTable, feature_level_for_timeout,
    max_session_timeout,
};
use crate::machine::settings::Settings;
use crate::machine::state::{CommonState, ReplicatedState};
use crate::machine::users::{
    PERMISSIONS_LEVEL, Permissions, REVOCATIONS_FEATURE_LEVEL, SESSION_OWNERS_FEATURE_LEVEL,
};
use crate::machine::{Context, Error, RawMachine};

/// Builds a state from the bytes of a [`SnapshotImage`](super::SnapshotImage), which may arrive in
/// chunks of any size. An error other than [`LoadError`] means that the snapshot is intact, but
/// incompatible with this state machine.
#[derive(Debug, Default)]
pub struct ImageLoader<M> {
    state: ReplicatedState<M>,
    expected_part: ExpectedPart,
    /// The buffered start of an incomplete part.
    partial: Vec<u8>,
    /// The offset of `partial` in the snapshot.
    offset: u64,
    /// The name of the last loaded session, to which the following cached responses belong.
    session_name: Vec<u8>,
    /// The valid sequence numbers for that session's next response.
    valid_seqs: Range<u64>,
    /// The numbers of sessions and responses loaded so far.
    counts: ImageTrailer,
}

/// Which parts may come next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ExpectedPart {
    /// The state machine's name. A key-value store snapshot has none, and starts with the header.
    #[default]
    Name,
    Header,
    /// The archiver, the permissions, the sessions with their responses, or any later part.
    Sessions,
    /// More state machine parts, or the trailer.
    Machine,
    /// Nothing may follow.
    Finished,
}

/// The result of an attempt to read one part.
enum PartStatus {
    Loaded { length: usize },
    Incomplete { min_length: usize },
}

/// Carries [`PartStatus::Incomplete`] through `?`: a part has at least this many bytes, and fewer have
/// arrived.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
struct IncompletePartError(usize);

/// Treats truncated input as incomplete rather than corrupt, since more bytes may follow.
fn short_as_incomplete(error: DecodeError) -> Error {
    match error {
        DecodeError::Short { offset, needed, .. } => IncompletePartError(offset + needed).into(),
        other => other.into(),
    }
}

/// Converts a part's error into a [`LoadError`] with the part's offset. State machine errors pass
/// through unchanged.
fn with_offset(error: Error, offset: u64) -> Error {
    match error.downcast_ref() {
        Some(&PartError::InvalidField(field, found)) => {
            LoadError::Impossible { field, found, offset }.into()
        }
        Some(&PartError::OutOfOrder(part)) => LoadError::OutOfOrder { part, offset }.into(),
        None => match error.downcast::<DecodeError>() {
            Ok(error) => LoadError::Malformed { error: *error, offset }.into(),
            Err(other) => other,
        },
    }
}

impl<M: RawMachine> ImageLoader<M> {
    #[doc(hidden)]
    pub fn new(machine: M) -> ImageLoader<M> {
        ImageLoader {
            state: ReplicatedState::new(machine),
            expected_part: ExpectedPart::Name,
            partial: Vec::new(),
            offset: 0,
            session_name: Vec::new(),
            valid_seqs: 0..0,
            counts: ImageTrailer::default(),
        }
    }

    /// Consumes the next chunk. After an error, the loader must not be used again.
    pub fn feed(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        // First complete the part left over from the previous chunk, copying only the bytes that it
        // needs.
        let mut partial = std::mem::take(&mut self.partial);
        while !partial.is_empty() {
            match self.try_load_part(&partial)? {
                PartStatus::Loaded { .. } => partial.clear(),
                PartStatus::Incomplete { .. } if bytes.is_empty() => break,
                PartStatus::Incomplete { min_length } => {
                    let missing_len = min_length - partial.len();
                    let (needed, rest) = bytes.split_at(missing_len.min(bytes.len()));
                    partial.extend_from_slice(needed);
                    bytes = rest;
                }
            }
        }
        // Then load complete parts in place, and buffer any incomplete remainder.
        while !bytes.is_empty() {
            match self.try_load_part(bytes)? {
                PartStatus::Loaded { length } => bytes = &bytes[length..],
                PartStatus::Incomplete { .. } => break,
            }
        }
        partial.extend_from_slice(bytes);
        self.partial = partial;
        Ok(())
    }

    /// Returns the loaded state. Fails if the snapshot is truncated.
    #[doc(hidden)]
    pub fn finish(self) -> Result<ReplicatedState<M>, LoadError> {
        match self.expected_part {
            ExpectedPart::Finished => Ok(self.state),
            _ => Err(LoadError::Cut { offset: self.offset + self.partial.len() as u64 }),
        }
    }

    /// Loads the part at the beginning of `bytes`, if it is complete.
    fn try_load_part(&mut self, bytes: &[u8]) -> Result<PartStatus, Error> {
        match self.load_part(bytes) {
            Ok(length) => {
                self.offset += length as u64;
                Ok(PartStatus::Loaded { length })
            }
            Err(error) => match error.downcast_ref() {
                Some(&IncompletePartError(min_length)) => Ok(PartStatus::Incomplete { min_length }),
                None => Err(with_offset(error, self.offset)),
            },
        }
    }

    /// Loads the part at the beginning of `bytes`, which aren't empty, and returns its length.
    fn load_part(&mut self, bytes: &[u8]) -> Result<usize, Error> {
        if self.expected_part == ExpectedPart::Name {
            let name_length = check_machine_name::<M>(bytes)?;
            self.expected_part = ExpectedPart::Header;
            if let Some(length) = name_length {
                return Ok(length);
            }
        }
        // The header's first byte is the snapshot format version.
        if self.expected_part == ExpectedPart::Header && bytes[0] != LAYOUT {
            return Err(LoadError::UnknownLayout { layout: bytes[0] }.into());
        }
        if self.expected_part == ExpectedPart::Finished {
            return Err(PartError::OutOfOrder("byte").into());
        }
        let Some((part, length)) = SnapshotPart::decode(bytes).map_err(short_as_incomplete)? else {
            return self.load_machine_part(bytes);
        };
        match (part, self.expected_part) {
            (SnapshotPart::Header(header), ExpectedPart::Header) => self.load_header(&header)?,
            (SnapshotPart::Archiver(record), ExpectedPart::Sessions) => {
                self.load_archiver(record)?
            }
            (SnapshotPart::Permissions(encoded), ExpectedPart::Sessions) => {
                self.load_permissions(encoded)?
            }
            (SnapshotPart::Session(session), ExpectedPart::Sessions) => {
                self.load_session(&session)?
            }
            (SnapshotPart::Response(response), ExpectedPart::Sessions) => {
                self.load_response(&response)?
            }
            (SnapshotPart::Trailer(trailer), _) => self.load_trailer(&trailer)?,
            _ => return Err(PartError::OutOfOrder("part").into()),
        }
        Ok(length)
    }

    fn load_machine_part(&mut self, bytes: &[u8]) -> Result<usize, Error> {
        let length = M::part_len(bytes).map_err(short_as_incomplete)?;
        self.expected_part = ExpectedPart::Machine;
        self.state.machine.restore(&Context::new(&self.state.common), &bytes[..length])?;
        Ok(length)
    }

    fn load_header(&mut self, header: &ImageHeader<'_>) -> Result<(), Error> {
        if header.feature_level > FEATURE_LEVEL {
            return Err(LoadError::NewerLevel { level: header.feature_level }.into());
        }
        let settings = Settings::decode(header.settings)?;
        ensure_field(
            header.eviction_watermark <= header.log_time,
            "forgotten",
            header.eviction_watermark.0,
        )?;
        self.state.common = CommonState {
            sessions: SessionTable::with_eviction_watermark(header.eviction_watermark),
            settings,
            feature_level: header.feature_level,
            applied: header.applied,
            log_time: header.log_time,
            ..CommonState::default()
        };
        self.expected_part = ExpectedPart::Sessions;
        Ok(())
    }

    /// Loads the archiver's record. It comes once, and directly after the header.
    fn load_archiver(&mut self, record: ArchiverRecord) -> Result<(), Error> {
        let CommonState { archiver, permissions, feature_level, .. } = &mut self.state.common;
        if archiver.is_some() || !permissions.is_empty() || self.counts.session_count > 0 {
            return Err(PartError::OutOfOrder("part with the archiver").into());
        }
        let level = *feature_level;
        ensure_field(level >= ARCHIVER_FEATURE_LEVEL, "feature level", level.into())?;
        *archiver = Some(record);
        Ok(())
    }

    /// Loads the users and roles. They come once, and before all sessions.
    fn load_permissions(&mut self, encoded: &[u8]) -> Result<(), Error> {
        if !self.state.permissions.is_empty() || self.counts.session_count > 0 {
            return Err(PartError::OutOfOrder("part with permissions").into());
        }
        let level = self.state.feature_level;
        ensure_field(level >= PERMISSIONS_LEVEL, "feature level", level.into())?;
        let permissions = Permissions::decode(encoded)?;
        ensure_field(!permissions.is_empty(), "number of users and roles", 0)?;
        if !permissions.revocations().is_empty() {
            ensure_field(level >= REVOCATIONS_FEATURE_LEVEL, "feature level", level.into())?;
        }
        self.state.common.permissions = Arc::new(permissions);
        Ok(())
    }

    fn load_session(&mut self, session: &SessionRecord<'_>) -> Result<(), Error> {
        self.check_session(session)?;
        // Sessions must be sorted by name.
        if session.name <= &self.session_name[..] {
            return Err(PartError::OutOfOrder("session").into());
        }
        let is_restored = self.state.common.sessions.restore(session);
        if !is_restored {
            return Err(PartError::OutOfOrder("session").into());
        }
        self.session_name.clear();
        self.session_name.extend_from_slice(session.name);
        self.valid_seqs = match session.lowest_seq {
            // A closed session has no cached responses.
            CLOSED_SEQ => CLOSED_SEQ..CLOSED_SEQ,
            lowest_seq => lowest_seq..lowest_seq.saturating_add(SESSION_WINDOW),
        };
        self.counts.session_count += 1;
        Ok(())
    }

    /// Checks a session's fields against each other and against the header.
    fn check_session(&self, session: &SessionRecord<'_>) -> Result<(), PartError> {
        let SessionRecord { opened_at, active_index, active_at, .. } = *session;
        ensure_field(active_at <= self.state.log_time, "time of the last activity", active_at.0)?;
        ensure_field(opened_at <= active_at, "opening time", opened_at.0)?;
        ensure_field(
            active_index <= self.state.applied.index,
            "index of the last activity",
            active_index.0,
        )?;
        ensure_field(session.lowest_seq > 0, "lowest number", session.lowest_seq)?;

        let timeout = session.timeout.unwrap_or_default();
        ensure_field(
            timeout <= max_session_timeout(session.name),
            "session timeout",
            timeout.as_secs(),
        )?;
        let level = self.state.feature_level;
        ensure_field(
            level >= feature_level_for_timeout(session.timeout),
            "feature level",
            level.into(),
        )?;
        if session.nonce.is_some() {
            ensure_field(level >= NONCE_FEATURE_LEVEL, "feature level", level.into())?;
        }
        if session.owner.is_some() {
            ensure_field(level >= SESSION_OWNERS_FEATURE_LEVEL, "feature level", level.into())?;
            ensure_field(session.lowest_seq != CLOSED_SEQ, "lowest number", session.lowest_seq)?;
        }
        Ok(())
    }

    fn load_response(&mut self, response: &ResponseRecord<'_>) -> Result<(), Error> {
        if !self.valid_seqs.contains(&response.seq) {
            return Err(PartError::OutOfOrder("answer").into());
        }
        let applied = self.state.applied;
        ensure_field(response.id.index <= applied.index, "index", response.id.index.0)?;
        ensure_field(response.id.term <= applied.term, "term", response.id.term.0)?;
        // Responses must be sorted by sequence number.
        self.valid_seqs.start = response.seq + 1;
        self.state.common.sessions.insert_response(&self.session_name, response);
        self.counts.response_count += 1;
        Ok(())
    }

    /// Finishes the restore, and verifies the state against the trailer.
    fn load_trailer(&mut self, trailer: &ImageTrailer) -> Result<(), Error> {
        if !self.state.sessions.has_monotonic_times() {
            return Err(PartError::OutOfOrder("activity of a session").into());
        }
        self.state.machine.finish_restore();
        self.state.update_session_keys();
        for (parts, expected, found) in [
            ("sessions", trailer.session_count, self.counts.session_count),
            ("answers", trailer.response_count, self.counts.response_count),
            ("keys", trailer.key_count, self.state.machine.key_count()),
        ] {
            if expected != found {
                return Err(LoadError::WrongCount { parts, told: expected, found }.into());
            }
        }
        self.expected_part = ExpectedPart::Finished;

        let hash = match self.state.machine.verified_hash() {
            Some(hash) => hash.wrapping_add(self.state.common_hash_sum()),
            None => self.state.try_state_hash()?,
        };
        if hash == trailer.state_hash {
            return Ok(());
        }
        if M::CUSTOM_NAME.is_none() {
            return Err(LoadError::WrongHash { told: trailer.state_hash, found: hash }.into());
        }
        // The file passed its checksums, so the custom state machine is the more likely cause.
        let message = format!(
            "{} has a different hash after `restore` than it had at `snapshot`: either it \
             restores a different state, or this version encodes or hashes the same state \
             differently",
            describe_machine(M::CUSTOM_NAME)
        );
        Err(message.into())
    }
}

/// Checks that the snapshot that starts with `bytes` was written by the state machine `M`. Returns
/// the length of the name part, or `None` for the key-value store, whose snapshots have no such
/// part.
fn check_machine_name<M: RawMachine>(bytes: &[u8]) -> Result<Option<usize>, Error> {
    let (name, rest) = split_machine_name(bytes).map_err(short_as_incomplete)?;
    // A snapshot that starts with neither a name nor a header doesn't come from the store. The
    // caller reports it as an unknown format version.
    let is_unknown_layout = name.is_none() && bytes[0] != LAYOUT;
    if name != M::CUSTOM_NAME && !is_unknown_layout {
        let snapshot_machine = describe_machine(name);
        let local_machine = describe_machine(M::CUSTOM_NAME);
        return Err(format!(
            "it was written by {snapshot_machine}, and this program runs {local_machine}"
        )
        .into());
    }
    Ok(name.map(|_| bytes.len() - rest.len()))
}
