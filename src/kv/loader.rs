//! Reading the content of a snapshot.

use std::ops::Range;
use std::sync::Arc;

use super::SESSION_WINDOW;
use super::checkpoint::FEATURE_LEVEL;
use super::fields::MAX_STEPS;
use super::item::{CREATION_LEVEL, Stored};
use super::lifetime::{KeyEnd, MAX_SESSION_KEYS};
use super::machine::Machine;
use super::part::{AnswerRecord, End, Head, LAYOUT, Part, SessionRecord};
use super::permission_change::PERMISSIONS_LEVEL;
use super::permissions::Permissions;
use super::session::{CLOSED, Sessions};
use super::settings::Settings;
use super::state::State;
use super::store;
use super::user_command::OWNERS_LEVEL;
use crate::model::{LogId, Malformed};

/// Builds a machine from the bytes of an [`Image`](super::Image), which may arrive in chunks of any
/// size. In addition to the state, the loader holds at most one part of the content: 8 MiB.
///
/// The machine equals the one that the image was taken of, in every respect. Bytes that no image
/// can contain are refused; see [`LoadError`].
#[derive(Debug, Default)]
pub struct Loader {
    state: State,
    stage: Stage,
    /// The beginning of a part whose rest hasn't arrived yet.
    partial: Vec<u8>,
    /// Where `partial` begins in the content.
    offset: u64,
    /// The session that the next answers belong to.
    session: Vec<u8>,
    /// The numbers that its next answer may have.
    numbers: Range<u64>,
    /// The keys so far.
    keys: store::Builder,
    /// The last key, empty once its expiration has been read. At most one can follow a key.
    key: Vec<u8>,
    found: End,
    failed: Option<LoadError>,
}

/// Which parts may come next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Stage {
    #[default]
    Head,
    Sessions,
    Keys,
    Nothing,
}

/// Whether the bytes were enough to read a part.
enum PartRead {
    /// The part was complete and had this length.
    Complete { length: usize },
    /// The part is incomplete; it has at least this many bytes.
    Incomplete { needed: usize },
}

/// Why bytes aren't the content of a snapshot. Offsets count from the first byte of the content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoadError {
    /// This version doesn't know the layout of the content.
    #[error(
        "the snapshot's content has layout {layout}, which version {} can't read; nothing is \
         lost: start a newer version of raft on this directory",
        env!("CARGO_PKG_VERSION")
    )]
    UnknownLayout {
        /// The layout.
        layout: u8,
    },
    /// The feature level is above that of this version.
    #[error(
        "the snapshot's state has feature level {level}, which version {} doesn't support; nothing \
         is lost: start a newer version of raft on this directory",
        env!("CARGO_PKG_VERSION")
    )]
    NewerLevel {
        /// The feature level.
        level: u32,
    },
    /// A part can't be read.
    #[error(
        "the snapshot's content is damaged: in the part at offset {offset}, {error}; nothing of it \
         is used"
    )]
    Malformed {
        /// What is wrong with it. The offset in it counts from the beginning of the part, or of
        /// the settings.
        error: Malformed,
        /// Where the part begins.
        offset: u64,
    },
    /// A field has a value that contradicts what came before it.
    #[error(
        "the snapshot's content is damaged: in the part at offset {offset}, {field} can't be \
         {found}; nothing of it is used"
    )]
    Impossible {
        /// The field.
        field: &'static str,
        /// Its value.
        found: u64,
        /// Where the part begins.
        offset: u64,
    },
    /// A part is out of place: the keys, the names of sessions or the numbers of a session's
    /// answers aren't in ascending order, or this kind of part can't follow the one before.
    #[error(
        "the snapshot's content is damaged: the {part} at offset {offset} can't follow what \
         comes before it; nothing of it is used"
    )]
    OutOfOrder {
        /// What it is.
        part: &'static str,
        /// Where it begins.
        offset: u64,
    },
    /// The content has more or fewer sessions, answers or keys than it says at its end.
    #[error(
        "the snapshot's content is damaged: it should have {told} {parts} and has {found}; \
         nothing of it is used"
    )]
    WrongCount {
        /// What was counted.
        parts: &'static str,
        /// How many there should be.
        told: u64,
        /// How many there are.
        found: u64,
    },
    /// The state doesn't have the hash that the content records.
    #[error(
        "the snapshot's content is damaged: its state hash should be {told:032x} and is \
         {found:032x}; nothing of it is used"
    )]
    WrongHash {
        /// The hash that the content records.
        told: u128,
        /// The hash of the state that was read.
        found: u128,
    },
    /// The content ends before its last part.
    #[error("the snapshot's content ends too early, at offset {offset}; nothing of it is used")]
    Cut {
        /// How many bytes there are.
        offset: u64,
    },
}

impl Loader {
    /// A loader that has read nothing.
    #[must_use]
    pub fn new() -> Loader {
        Loader::default()
    }

    /// Reads the next bytes.
    ///
    /// # Errors
    ///
    /// The bytes so far can't be the content of a snapshot. Every later call returns the same
    /// error.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), LoadError> {
        let taken = match self.failed {
            Some(error) => Err(error),
            None => self.take_parts(bytes),
        };
        self.failed = taken.err();
        taken
    }

    /// The machine, once all bytes have been read.
    ///
    /// # Errors
    ///
    /// The content isn't complete, or an earlier call has returned an error.
    pub fn finish(self) -> Result<Machine, LoadError> {
        match self.failed {
            Some(error) => Err(error),
            None if self.stage == Stage::Nothing => Ok(Machine::of(self.state)),
            None => Err(LoadError::Cut { offset: self.offset + self.partial.len() as u64 }),
        }
    }

    fn take_parts(&mut self, mut bytes: &[u8]) -> Result<(), LoadError> {
        let mut partial = std::mem::take(&mut self.partial);
        while !partial.is_empty() {
            match self.take_part(&partial)? {
                PartRead::Complete { .. } => partial.clear(),
                PartRead::Incomplete { needed } => {
                    let (more, rest) = bytes.split_at(bytes.len().min(needed - partial.len()));
                    if more.is_empty() {
                        break;
                    }
                    partial.extend_from_slice(more);
                    bytes = rest;
                }
            }
        }
        while !bytes.is_empty() {
            match self.take_part(bytes)? {
                PartRead::Complete { length } => bytes = &bytes[length..],
                PartRead::Incomplete { .. } => {
                    partial.extend_from_slice(bytes);
                    break;
                }
            }
        }
        self.partial = partial;
        Ok(())
    }

    /// Reads the part at the beginning of `bytes`, which aren't empty.
    fn take_part(&mut self, bytes: &[u8]) -> Result<PartRead, LoadError> {
        match self.stage {
            Stage::Head if bytes[0] != LAYOUT => {
                return Err(LoadError::UnknownLayout { layout: bytes[0] });
            }
            Stage::Nothing => {
                return Err(self.misplaced("byte"));
            }
            _ => {}
        }
        let (part, length) = match Part::decode(bytes) {
            Ok(decoded) => decoded,
            Err(Malformed::Short { offset, needed, .. }) => {
                return Ok(PartRead::Incomplete { needed: offset + needed });
            }
            Err(error) => return Err(LoadError::Malformed { error, offset: self.offset }),
        };
        match part {
            Part::Head(head) if self.stage == Stage::Head => self.take_head(&head)?,
            Part::Permissions(encoded) if self.stage == Stage::Sessions => {
                self.take_permissions(encoded)?;
            }
            Part::Session(session) if self.stage == Stage::Sessions => {
                self.take_session(&session)?
            }
            Part::Answer(answer) if self.stage == Stage::Sessions => self.take_answer(&answer)?,
            Part::Key(key, stored) if self.stage != Stage::Head => self.take_key(key, stored)?,
            Part::KeyEnd(end) if !self.key.is_empty() => self.take_key_end(end)?,
            Part::End(end) if self.stage != Stage::Head => self.take_end(&end)?,
            _ => return Err(self.misplaced("part")),
        }
        self.offset += length as u64;
        Ok(PartRead::Complete { length })
    }

    fn take_head(&mut self, head: &Head<'_>) -> Result<(), LoadError> {
        if head.feature_level > FEATURE_LEVEL {
            return Err(LoadError::NewerLevel { level: head.feature_level });
        }
        let settings = Settings::decode(head.settings)
            .map_err(|error| LoadError::Malformed { error, offset: self.offset })?;
        self.require(head.forgotten <= head.log_time, "forgotten", head.forgotten.0)?;
        self.state = State {
            sessions: Sessions::with_forgotten(head.forgotten),
            settings,
            feature_level: head.feature_level,
            applied: head.applied,
            log_time: head.log_time,
            ..State::default()
        };
        self.stage = Stage::Sessions;
        Ok(())
    }

    /// Takes the users and roles, which come before all sessions.
    fn take_permissions(&mut self, encoded: &[u8]) -> Result<(), LoadError> {
        if !self.state.permissions.is_empty() || self.found.sessions > 0 {
            return Err(self.misplaced("part with permissions"));
        }
        let level = self.state.feature_level;
        self.require(level >= PERMISSIONS_LEVEL, "feature level", level.into())?;
        let permissions = Permissions::decode(encoded)
            .map_err(|error| LoadError::Malformed { error, offset: self.offset })?;
        self.require(!permissions.is_empty(), "number of users and roles", 0)?;
        self.state.permissions = Arc::new(permissions);
        Ok(())
    }

    fn take_session(&mut self, session: &SessionRecord<'_>) -> Result<(), LoadError> {
        let applied = self.state.applied.index;
        let SessionRecord { opened_at, active_index, active_at, .. } = *session;
        self.require(active_at <= self.state.log_time, "time of the last activity", active_at.0)?;
        self.require(opened_at <= active_at, "opening time", opened_at.0)?;
        self.require(active_index <= applied, "index of the last activity", active_index.0)?;
        self.require(session.lowest > 0, "lowest number", session.lowest)?;
        if session.owner.is_some() {
            let level = self.state.feature_level;
            self.require(level >= OWNERS_LEVEL, "feature level", level.into())?;
            self.require(session.lowest != CLOSED, "lowest number", session.lowest)?;
        }
        if session.name <= &self.session[..] || !self.state.sessions.restore(session) {
            return Err(self.misplaced("session"));
        }
        self.session.clear();
        self.session.extend_from_slice(session.name);
        self.numbers = match session.lowest {
            CLOSED => CLOSED..CLOSED,
            lowest => lowest..lowest.saturating_add(SESSION_WINDOW),
        };
        self.found.sessions += 1;
        Ok(())
    }

    fn take_answer(&mut self, answer: &AnswerRecord<'_>) -> Result<(), LoadError> {
        if !self.numbers.contains(&answer.number) {
            return Err(self.misplaced("answer"));
        }
        let (LogId { index, term }, applied) = (answer.id, self.state.applied);
        self.require(index <= applied.index, "index", index.0)?;
        self.require(term <= applied.term, "term", term.0)?;
        self.numbers.start = answer.number + 1;
        self.state.sessions.restore_answer(&self.session, answer);
        self.found.answers += 1;
        Ok(())
    }

    fn take_key(&mut self, key: &[u8], stored: Stored<'_>) -> Result<(), LoadError> {
        let (version, mod_index) = (stored.item.version, stored.item.mod_index);
        let (created, level) = (stored.created, self.state.feature_level);
        self.stage = Stage::Keys;
        self.require(mod_index <= self.state.applied.index, "modification index", mod_index.0)?;
        let is_told = stored.told_creation().is_some();
        self.require(!is_told || level >= CREATION_LEVEL, "feature level", level.into())?;
        self.require(!is_told || created <= mod_index, "creation index", created.0)?;
        // An entry can write a key once in each step of a transaction.
        let entries = mod_index.0.saturating_add(1).saturating_sub(created.0.max(1));
        let most = entries.saturating_mul(MAX_STEPS as u64);
        self.require((1..=most).contains(&version), "version", version)?;
        if !self.keys.push(key, stored) {
            return Err(self.misplaced("key"));
        }
        self.found.keys += 1;
        self.key.clear();
        self.key.extend_from_slice(key);
        Ok(())
    }

    fn take_key_end(&mut self, end: KeyEnd<'_>) -> Result<(), LoadError> {
        if let KeyEnd::WithSession(name) = end {
            let session = self.state.session(name);
            let is_open = session.is_some_and(|session| session.lowest != CLOSED);
            let count = self.keys.count_of(name);
            self.require(is_open && count < MAX_SESSION_KEYS, "session of a key", count.into())?;
        }
        self.require(end != KeyEnd::Never, "end of the key", 0)?;
        self.keys.set_expiration(&self.key, end);
        self.key.clear();
        Ok(())
    }

    fn take_end(&mut self, told: &End) -> Result<(), LoadError> {
        if !self.state.sessions.is_in_order() {
            return Err(self.misplaced("activity of a session"));
        }
        let keeps_creation = self.state.feature_level >= CREATION_LEVEL;
        self.state.store = std::mem::take(&mut self.keys).finish(keeps_creation);
        self.state.update_session_keys();
        self.found.hash = self.state.state_hash();
        let End { sessions, answers, keys, hash } = self.found;
        for (parts, told, found) in [
            ("sessions", told.sessions, sessions),
            ("answers", told.answers, answers),
            ("keys", told.keys, keys),
        ] {
            if told != found {
                return Err(LoadError::WrongCount { parts, told, found });
            }
        }
        if told.hash != hash {
            return Err(LoadError::WrongHash { told: told.hash, found: hash });
        }
        self.stage = Stage::Nothing;
        Ok(())
    }

    fn require(&self, holds: bool, field: &'static str, found: u64) -> Result<(), LoadError> {
        if holds {
            return Ok(());
        }
        Err(LoadError::Impossible { field, found, offset: self.offset })
    }

    fn misplaced(&self, part: &'static str) -> LoadError {
        LoadError::OutOfOrder { part, offset: self.offset }
    }
}
