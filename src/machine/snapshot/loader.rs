//! Reading the content of a snapshot.

use std::ops::Range;
use std::sync::Arc;

use super::part::{AnswerRecord, End, Head, LAYOUT, Part, SessionRecord};
use crate::machine::checkpoint::FEATURE_LEVEL;
use crate::machine::own::{describe, split_name};
use crate::machine::sessions::{
    CLOSED, SESSION_WINDOW, Sessions, level_of_timeout, max_timeout_of,
};
use crate::machine::settings::Settings;
use crate::machine::state::{Common, Replicated};
use crate::machine::users::{OWNERS_LEVEL, PERMISSIONS_LEVEL, Permissions};
use crate::machine::{Context, Error, Native};
use crate::model::{LogId, Malformed};

/// Builds a state from the bytes of an [`Image`](super::Image), which may arrive in chunks of any
/// size. An error that is no [`LoadError`] means that the content is intact, but not for this machine.
#[derive(Debug, Default)]
pub(crate) struct Loader<M> {
    state: Replicated<M>,
    stage: Stage,
    /// The beginning of a part whose rest hasn't arrived yet.
    partial: Vec<u8>,
    /// Where `partial` begins in the content.
    offset: u64,
    /// The session that the next answers belong to.
    session: Vec<u8>,
    /// The numbers that its next answer may have.
    numbers: Range<u64>,
    found: End,
}

/// Which parts may come next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Stage {
    #[default]
    Name,
    Head,
    Sessions,
    Machine,
    Nothing,
}

/// Why a part can't be in a snapshot. The loader adds where it is.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{self:?}")]
pub(crate) enum BadPart {
    /// This field can't have this value.
    Impossible(&'static str, u64),
    /// This can't follow what comes before it.
    Misplaced(&'static str),
}

pub(crate) const fn require(holds: bool, field: &'static str, found: u64) -> Result<(), BadPart> {
    if holds { Ok(()) } else { Err(BadPart::Impossible(field, found)) }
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

impl<M: Native> Loader<M> {
    /// Reads the next bytes. After an error, the loader is of no further use.
    pub(crate) fn take(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        let mut partial = std::mem::take(&mut self.partial);
        while !partial.is_empty() {
            match self.read_part(&partial)? {
                Ok(_) => partial.clear(),
                Err(_) if bytes.is_empty() => break,
                Err(needed) => {
                    let (more, rest) = bytes.split_at(bytes.len().min(needed - partial.len()));
                    partial.extend_from_slice(more);
                    bytes = rest;
                }
            }
        }
        while !bytes.is_empty()
            && let Ok(length) = self.read_part(bytes)?
        {
            bytes = &bytes[length..];
        }
        partial.extend_from_slice(bytes);
        self.partial = partial;
        Ok(())
    }

    /// The state, once all bytes have been read.
    pub(crate) fn finish(self) -> Result<Replicated<M>, LoadError> {
        match self.stage {
            Stage::Nothing => Ok(self.state),
            _ => Err(LoadError::Cut { offset: self.offset + self.partial.len() as u64 }),
        }
    }

    /// Takes the part at the beginning of `bytes`, and returns its length; or, if it is incomplete, how
    /// many bytes it has at least.
    fn read_part(&mut self, bytes: &[u8]) -> Result<Result<usize, usize>, Error> {
        let (error, offset) = match self.take_part(bytes) {
            Ok(length) => {
                self.offset += length as u64;
                return Ok(Ok(length));
            }
            Err(error) => (error, self.offset),
        };
        Err(match (error.downcast_ref(), error.downcast_ref()) {
            (Some(&Incomplete(needed)), _) => return Ok(Err(needed)),
            (_, Some(&BadPart::Impossible(field, found))) => {
                LoadError::Impossible { field, found, offset }.into()
            }
            (_, Some(&BadPart::Misplaced(part))) => LoadError::OutOfOrder { part, offset }.into(),
            _ => match error.downcast::<Malformed>() {
                Ok(error) => LoadError::Malformed { error: *error, offset }.into(),
                Err(other) => other,
            },
        })
    }

    fn take_part(&mut self, bytes: &[u8]) -> Result<usize, Error> {
        if self.stage == Stage::Name {
            let (found, rest) = split_name(bytes).map_err(incomplete)?;
            if found != M::OWN_NAME && (found.is_some() || bytes[0] == LAYOUT) {
                let (found, own) = (describe(found), describe(M::OWN_NAME));
                Err(format!("it was written by {found}, and this program runs {own}"))?;
            }
            self.stage = Stage::Head;
            if found.is_some() {
                return Ok(bytes.len() - rest.len());
            }
        }
        match self.stage {
            Stage::Head if bytes[0] != LAYOUT => {
                Err(LoadError::UnknownLayout { layout: bytes[0] })?
            }
            Stage::Nothing => Err(BadPart::Misplaced("byte"))?,
            _ => {}
        }
        let Some((part, length)) = Part::decode(bytes).map_err(incomplete)? else {
            let length = M::part_bytes(bytes).map_err(incomplete)?;
            self.stage = Stage::Machine;
            self.state.machine.restore(&Context::new(&self.state.common), &bytes[..length])?;
            return Ok(length);
        };
        match (part, self.stage) {
            (Part::Head(head), Stage::Head) => self.take_head(&head)?,
            (Part::Permissions(encoded), Stage::Sessions) => self.take_permissions(encoded)?,
            (Part::Session(session), Stage::Sessions) => self.take_session(&session)?,
            (Part::Answer(answer), Stage::Sessions) => self.take_answer(&answer)?,
            (Part::End(end), _) => self.take_end(&end)?,
            _ => Err(BadPart::Misplaced("part"))?,
        }
        Ok(length)
    }

    fn take_head(&mut self, head: &Head<'_>) -> Result<(), Error> {
        if head.feature_level > FEATURE_LEVEL {
            Err(LoadError::NewerLevel { level: head.feature_level })?;
        }
        let settings = Settings::decode(head.settings)?;
        require(head.forgotten <= head.log_time, "forgotten", head.forgotten.0)?;
        self.state.common = Common {
            sessions: Sessions::with_forgotten(head.forgotten),
            settings,
            feature_level: head.feature_level,
            applied: head.applied,
            log_time: head.log_time,
            ..Common::default()
        };
        self.stage = Stage::Sessions;
        Ok(())
    }

    /// Takes the users and roles, which come before all sessions.
    fn take_permissions(&mut self, encoded: &[u8]) -> Result<(), Error> {
        if !self.state.permissions.is_empty() || self.found.sessions > 0 {
            Err(BadPart::Misplaced("part with permissions"))?;
        }
        let level = self.state.feature_level;
        require(level >= PERMISSIONS_LEVEL, "feature level", level.into())?;
        let permissions = Permissions::decode(encoded)?;
        require(!permissions.is_empty(), "number of users and roles", 0)?;
        self.state.common.permissions = Arc::new(permissions);
        Ok(())
    }

    fn take_session(&mut self, session: &SessionRecord<'_>) -> Result<(), Error> {
        let applied = self.state.applied.index;
        let SessionRecord { opened_at, active_index, active_at, .. } = *session;
        require(active_at <= self.state.log_time, "time of the last activity", active_at.0)?;
        require(opened_at <= active_at, "opening time", opened_at.0)?;
        require(active_index <= applied, "index of the last activity", active_index.0)?;
        require(session.lowest > 0, "lowest number", session.lowest)?;
        let (level, timeout) = (self.state.feature_level, session.timeout.unwrap_or_default());
        require(timeout <= max_timeout_of(session.name), "session timeout", timeout.as_secs())?;
        require(level >= level_of_timeout(session.timeout), "feature level", level.into())?;
        if session.owner.is_some() {
            require(level >= OWNERS_LEVEL, "feature level", level.into())?;
            require(session.lowest != CLOSED, "lowest number", session.lowest)?;
        }
        if session.name <= &self.session[..] || !self.state.common.sessions.restore(session) {
            Err(BadPart::Misplaced("session"))?;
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

    fn take_answer(&mut self, answer: &AnswerRecord<'_>) -> Result<(), Error> {
        if !self.numbers.contains(&answer.number) {
            Err(BadPart::Misplaced("answer"))?;
        }
        let (LogId { index, term }, applied) = (answer.id, self.state.applied);
        require(index <= applied.index, "index", index.0)?;
        require(term <= applied.term, "term", term.0)?;
        self.numbers.start = answer.number + 1;
        self.state.common.sessions.restore_answer(&self.session, answer);
        self.found.answers += 1;
        Ok(())
    }

    fn take_end(&mut self, told: &End) -> Result<(), Error> {
        if !self.state.sessions.is_in_order() {
            Err(BadPart::Misplaced("activity of a session"))?;
        }
        self.state.machine.restored();
        self.state.update_session_keys();
        for (parts, told, found) in [
            ("sessions", told.sessions, self.found.sessions),
            ("answers", told.answers, self.found.answers),
            ("keys", told.keys, self.state.machine.keys()),
        ] {
            if told != found {
                Err(LoadError::WrongCount { parts, told, found })?;
            }
        }
        self.stage = Stage::Nothing;
        match self.state.state_hash() {
            found if found == told.hash => Ok(()),
            found if M::OWN_NAME.is_none() => Err(LoadError::WrongHash { told: told.hash, found })?,
            // The file has passed its checksums, so the machine is the likelier cause.
            _ => Err(format!(
                "{} has another hash after `restore` than it had at the `snapshot`: it restores \
                 something else, or this version encodes or hashes the same state differently",
                describe(M::OWN_NAME)
            ))?,
        }
    }
}

/// A part has at least this many bytes, and fewer have arrived.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
struct Incomplete(usize);

fn incomplete(error: Malformed) -> Error {
    match error {
        Malformed::Short { offset, needed, .. } => Incomplete(offset + needed).into(),
        other => other.into(),
    }
}
