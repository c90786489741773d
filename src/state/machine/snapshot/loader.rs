//! Reads the content of a snapshot, and checks that a real state could have written it. [`Part`]
//! describes the content.
//!
//! The content is a sequence of *parts*, and arrives in *chunks* that may end in the middle of a part.
//! [`Loader::take`] loads each part as soon as it is complete, and keeps the beginning of an incomplete
//! one. The last part has the counts and the state hash, against which the whole result is checked.
//!
//! The functions that load a part return boxed errors, since the machine's own can be of any type.
//! [`Loader::try_part`] sorts them: the part is only incomplete, the content is damaged, or the machine
//! can't read it.

use std::ops::Range;
use std::sync::Arc;

use raft_model::Malformed;

use super::error::{BadPart, LoadError, require};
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

/// Builds a state from the bytes of an [`Image`](super::Image), which may arrive in chunks of any
/// size. An error that is no [`LoadError`] means that the content is intact, but not for this machine.
#[derive(Debug, Default)]
pub struct Loader<M> {
    state: Replicated<M>,
    expected: ExpectedPart,
    /// The beginning of a part whose rest hasn't arrived yet.
    partial: Vec<u8>,
    /// Where `partial` begins in the content.
    offset: u64,
    /// The name of the last session, to which the next answers belong.
    session_name: Vec<u8>,
    /// The numbers that its next answer may have.
    answer_numbers: Range<u64>,
    /// How many sessions and answers were read.
    found: End,
}

/// Which parts may come next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ExpectedPart {
    /// The machine's name. The key-value store has none, and begins with the head.
    #[default]
    Name,
    Head,
    /// The permissions, the sessions with their answers, or any part that follows those.
    Sessions,
    /// Further parts of the machine, or the end.
    Machine,
    /// Nothing may follow.
    Finished,
}

/// The result of an attempt to read one part.
enum Attempt {
    Loaded { length: usize },
    Incomplete { min_length: usize },
}

/// Carries [`Attempt::Incomplete`] through `?`: a part has at least this many bytes, and fewer have
/// arrived.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
struct Incomplete(usize);

/// Bytes that end too early are no damage here, since more may follow.
fn short_as_incomplete(error: Malformed) -> Error {
    match error {
        Malformed::Short { offset, needed, .. } => Incomplete(offset + needed).into(),
        other => other.into(),
    }
}

/// Turns the error about a part into a [`LoadError`] with the part's offset. An error of the
/// machine's own stays.
fn with_offset(error: Error, offset: u64) -> Error {
    match error.downcast_ref() {
        Some(&BadPart::Impossible(field, found)) => {
            LoadError::Impossible { field, found, offset }.into()
        }
        Some(&BadPart::Misplaced(part)) => LoadError::OutOfOrder { part, offset }.into(),
        None => match error.downcast::<Malformed>() {
            Ok(error) => LoadError::Malformed { error: *error, offset }.into(),
            Err(other) => other,
        },
    }
}

impl<M: Native> Loader<M> {
    #[doc(hidden)]
    pub fn new(machine: M) -> Loader<M> {
        Loader {
            state: Replicated::new(machine),
            expected: ExpectedPart::Name,
            partial: Vec::new(),
            offset: 0,
            session_name: Vec::new(),
            answer_numbers: 0..0,
            found: End::default(),
        }
    }

    /// Reads the next bytes. After an error, the loader is of no further use.
    pub fn take(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        // First complete the part that the last chunk has begun. Only the bytes that it needs are
        // copied.
        let mut partial = std::mem::take(&mut self.partial);
        while !partial.is_empty() {
            match self.try_part(&partial)? {
                Attempt::Loaded { .. } => partial.clear(),
                Attempt::Incomplete { .. } if bytes.is_empty() => break,
                Attempt::Incomplete { min_length } => {
                    let missing = min_length - partial.len();
                    let (more, rest) = bytes.split_at(missing.min(bytes.len()));
                    partial.extend_from_slice(more);
                    bytes = rest;
                }
            }
        }
        // Then read whole parts in place, and keep the beginning of the last one.
        while !bytes.is_empty() {
            match self.try_part(bytes)? {
                Attempt::Loaded { length } => bytes = &bytes[length..],
                Attempt::Incomplete { .. } => break,
            }
        }
        partial.extend_from_slice(bytes);
        self.partial = partial;
        Ok(())
    }

    /// The state, once all bytes have been read.
    #[doc(hidden)]
    pub fn finish(self) -> Result<Replicated<M>, LoadError> {
        match self.expected {
            ExpectedPart::Finished => Ok(self.state),
            _ => Err(LoadError::Cut { offset: self.offset + self.partial.len() as u64 }),
        }
    }

    /// Loads the part at the beginning of `bytes`, if it is complete.
    fn try_part(&mut self, bytes: &[u8]) -> Result<Attempt, Error> {
        match self.load_part(bytes) {
            Ok(length) => {
                self.offset += length as u64;
                Ok(Attempt::Loaded { length })
            }
            Err(error) => match error.downcast_ref() {
                Some(&Incomplete(min_length)) => Ok(Attempt::Incomplete { min_length }),
                None => Err(with_offset(error, self.offset)),
            },
        }
    }

    /// Loads the part at the beginning of `bytes`, which aren't empty, and returns its length.
    fn load_part(&mut self, bytes: &[u8]) -> Result<usize, Error> {
        if self.expected == ExpectedPart::Name {
            let name_length = check_machine_name::<M>(bytes)?;
            self.expected = ExpectedPart::Head;
            if let Some(length) = name_length {
                return Ok(length);
            }
        }
        if self.expected == ExpectedPart::Head && bytes[0] != LAYOUT {
            return Err(LoadError::UnknownLayout { layout: bytes[0] }.into());
        }
        if self.expected == ExpectedPart::Finished {
            return Err(BadPart::Misplaced("byte").into());
        }
        let Some((part, length)) = Part::decode(bytes).map_err(short_as_incomplete)? else {
            return self.load_machine_part(bytes);
        };
        match (part, self.expected) {
            (Part::Head(head), ExpectedPart::Head) => self.load_head(&head)?,
            (Part::Permissions(encoded), ExpectedPart::Sessions) => {
                self.load_permissions(encoded)?
            }
            (Part::Session(session), ExpectedPart::Sessions) => self.load_session(&session)?,
            (Part::Answer(answer), ExpectedPart::Sessions) => self.load_answer(&answer)?,
            (Part::End(end), _) => self.load_end(&end)?,
            _ => return Err(BadPart::Misplaced("part").into()),
        }
        Ok(length)
    }

    fn load_machine_part(&mut self, bytes: &[u8]) -> Result<usize, Error> {
        let length = M::part_bytes(bytes).map_err(short_as_incomplete)?;
        self.expected = ExpectedPart::Machine;
        self.state.machine.restore(&Context::new(&self.state.common), &bytes[..length])?;
        Ok(length)
    }

    fn load_head(&mut self, head: &Head<'_>) -> Result<(), Error> {
        if head.feature_level > FEATURE_LEVEL {
            return Err(LoadError::NewerLevel { level: head.feature_level }.into());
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
        self.expected = ExpectedPart::Sessions;
        Ok(())
    }

    /// Loads the users and roles. They come once, and before all sessions.
    fn load_permissions(&mut self, encoded: &[u8]) -> Result<(), Error> {
        if !self.state.permissions.is_empty() || self.found.sessions > 0 {
            return Err(BadPart::Misplaced("part with permissions").into());
        }
        let level = self.state.feature_level;
        require(level >= PERMISSIONS_LEVEL, "feature level", level.into())?;
        let permissions = Permissions::decode(encoded)?;
        require(!permissions.is_empty(), "number of users and roles", 0)?;
        self.state.common.permissions = Arc::new(permissions);
        Ok(())
    }

    fn load_session(&mut self, session: &SessionRecord<'_>) -> Result<(), Error> {
        self.check_session(session)?;
        // Sessions come in the order of their names.
        if session.name <= &self.session_name[..] {
            return Err(BadPart::Misplaced("session").into());
        }
        let is_restored = self.state.common.sessions.restore(session);
        if !is_restored {
            return Err(BadPart::Misplaced("session").into());
        }
        self.session_name.clear();
        self.session_name.extend_from_slice(session.name);
        self.answer_numbers = match session.lowest {
            // A closed session has no answers.
            CLOSED => CLOSED..CLOSED,
            lowest => lowest..lowest.saturating_add(SESSION_WINDOW),
        };
        self.found.sessions += 1;
        Ok(())
    }

    /// Checks a session's fields against each other and against the head.
    fn check_session(&self, session: &SessionRecord<'_>) -> Result<(), BadPart> {
        let SessionRecord { opened_at, active_index, active_at, .. } = *session;
        require(active_at <= self.state.log_time, "time of the last activity", active_at.0)?;
        require(opened_at <= active_at, "opening time", opened_at.0)?;
        require(
            active_index <= self.state.applied.index,
            "index of the last activity",
            active_index.0,
        )?;
        require(session.lowest > 0, "lowest number", session.lowest)?;

        let timeout = session.timeout.unwrap_or_default();
        require(timeout <= max_timeout_of(session.name), "session timeout", timeout.as_secs())?;
        let level = self.state.feature_level;
        require(level >= level_of_timeout(session.timeout), "feature level", level.into())?;
        if session.owner.is_some() {
            require(level >= OWNERS_LEVEL, "feature level", level.into())?;
            require(session.lowest != CLOSED, "lowest number", session.lowest)?;
        }
        Ok(())
    }

    fn load_answer(&mut self, answer: &AnswerRecord<'_>) -> Result<(), Error> {
        if !self.answer_numbers.contains(&answer.number) {
            return Err(BadPart::Misplaced("answer").into());
        }
        let applied = self.state.applied;
        require(answer.id.index <= applied.index, "index", answer.id.index.0)?;
        require(answer.id.term <= applied.term, "term", answer.id.term.0)?;
        // Answers come in the order of their numbers.
        self.answer_numbers.start = answer.number + 1;
        self.state.common.sessions.restore_answer(&self.session_name, answer);
        self.found.answers += 1;
        Ok(())
    }

    /// Completes the state, and compares it with what the last part says about it.
    fn load_end(&mut self, end: &End) -> Result<(), Error> {
        if !self.state.sessions.is_in_order() {
            return Err(BadPart::Misplaced("activity of a session").into());
        }
        self.state.machine.restored();
        self.state.update_session_keys();
        for (parts, told, found) in [
            ("sessions", end.sessions, self.found.sessions),
            ("answers", end.answers, self.found.answers),
            ("keys", end.keys, self.state.machine.keys()),
        ] {
            if told != found {
                return Err(LoadError::WrongCount { parts, told, found }.into());
            }
        }
        self.expected = ExpectedPart::Finished;

        let hash = self.state.try_state_hash()?;
        if hash == end.hash {
            return Ok(());
        }
        if M::OWN_NAME.is_none() {
            return Err(LoadError::WrongHash { told: end.hash, found: hash }.into());
        }
        // The file has passed its checksums, so a program's own machine is the likelier cause.
        let text = format!(
            "{} has another hash after `restore` than it had at the `snapshot`: it restores \
             something else, or this version encodes or hashes the same state differently",
            describe(M::OWN_NAME)
        );
        Err(text.into())
    }
}

/// Checks that the machine `M` has written the content that begins with these bytes. Returns the
/// length of the part with its name; `None` for the key-value store, whose content has no such
/// part.
fn check_machine_name<M: Native>(bytes: &[u8]) -> Result<Option<usize>, Error> {
    let (name, rest) = split_name(bytes).map_err(short_as_incomplete)?;
    // Content that begins with neither a name nor a head isn't the store's. It gets the error about
    // its layout.
    let is_unknown_layout = name.is_none() && bytes[0] != LAYOUT;
    if name != M::OWN_NAME && !is_unknown_layout {
        let writer = describe(name);
        let own = describe(M::OWN_NAME);
        return Err(format!("it was written by {writer}, and this program runs {own}").into());
    }
    Ok(name.map(|_| bytes.len() - rest.len()))
}
