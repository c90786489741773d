//! Writes the content of a snapshot, in chunks of any size. [`Part`] describes the content.

use std::fmt;
use std::sync::Mutex;

use bytes::{Buf, Bytes, BytesMut};
use raft_model::SnapshotSource;

use super::part::{End, Head, Part};
use crate::machine::own::{MachineFailure, put_name};
use crate::machine::sessions::hash;
use crate::machine::state::{Common, Replicated};
use crate::machine::{Chunks, Native, users};

/// The state at one index as bytes, which [`Loader`](crate::kv::Loader) reads: the content of a
/// snapshot.
///
/// Replicas that have the same state after the same entry write the same bytes, whatever commands
/// led to it. An image holds a clone of the state, which costs nothing at first; see
/// [`State`](crate::kv::State).
///
/// ```
/// # mod raft_node { pub use raft_state::kv; }
/// use bytes::BytesMut;
/// use raft_node::kv::{Loader, Machine};
///
/// let mut image = Machine::new().image();
/// let mut loader = Loader::new();
/// let mut chunk = BytesMut::new();
/// let mut has_more = true;
/// while has_more {
///     chunk.clear();
///     has_more = image.next(&mut chunk, 61_440);
///     loader.take(&chunk)?;
/// }
/// assert_eq!(loader.finish()?.state_hash(), Machine::new().state_hash());
/// # Ok::<(), raft_node::kv::LoadError>(())
/// ```
pub struct Image {
    common: Common,
    /// The name of the state machine; `None` for the key-value store.
    name: Option<&'static str>,
    /// The machine's own parts. The mutex is never locked: it only makes an image `Sync`.
    chunks: Mutex<Chunks>,
    /// The bytes of all keys and values; 0 for a program's own machine.
    state_bytes: u64,
    position: Position,
    /// Bytes that are encoded already but didn't fit into the last chunk.
    rest: Bytes,
    /// The last part, with the answers written so far.
    end: End,
    /// The sum of the hashes of the settings, users, sessions and answers written so far. See
    /// [`Image::is_sound`].
    sum: u128,
    /// Whether the machine has found its own part damaged.
    is_damaged: bool,
    /// Why a program's own machine has broken off its chunks.
    #[doc(hidden)]
    pub failure: Option<String>,
}

/// What is written next.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Position {
    Head,
    /// The sessions after this name.
    Sessions(Vec<u8>),
    Machine,
    Finished,
}

impl<M: Native> Replicated<M> {
    /// The content of a snapshot of this state.
    #[must_use]
    pub fn image(&self) -> Image {
        self.image_of(self.state_hash())
    }

    /// Like [`Replicated::image`], for a caller that knows the state hash.
    pub fn image_of(&self, hash: u128) -> Image {
        let keys = self.machine.keys();
        Image {
            common: self.common.clone(),
            name: M::OWN_NAME,
            chunks: Mutex::new(self.machine.snapshot()),
            // A program's own machine reports its memory, which may be more than its snapshot has.
            state_bytes: if M::OWN_NAME.is_none() { self.machine.bytes() } else { 0 },
            position: Position::Head,
            rest: Bytes::new(),
            end: End { sessions: self.sessions(), answers: 0, keys, hash },
            sum: 0,
            is_damaged: false,
            failure: None,
        }
    }
}

impl Common {
    /// Appends the machine's name and the head.
    pub(super) fn put_head(&self, machine: Option<&str>, out: &mut Vec<u8>) {
        put_name(machine, out);
        let Common { feature_level, applied, log_time, .. } = *self;
        let forgotten = self.sessions.forgotten();
        let settings = self.settings.encode();
        let head = Head { feature_level, applied, log_time, forgotten, settings: &settings };
        Part::Head(head).encode(out);
    }

    /// `None` if there are no users and roles.
    pub(super) fn encoded_permissions(&self) -> Option<Vec<u8>> {
        let mut encoded = Vec::new();
        self.permissions.encode(&mut encoded);
        (!self.permissions.is_empty()).then_some(encoded)
    }
}

impl Image {
    /// Appends the next chunk to `out`, and returns whether there are more. The chunk has
    /// `max_bytes` bytes (at least 1), or all that are left. Its size doesn't change the content.
    ///
    /// This takes as long as copying these bytes and finding one key in the state. If a value, or a
    /// session with its answers, is longer than the chunk, it is copied whole: 8 MiB at most.
    pub fn next(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        let chunk_end = out.len() + max_bytes;
        loop {
            let moved = self.rest.len().min(chunk_end - out.len());
            out.extend_from_slice(&self.rest[..moved]);
            self.rest.advance(moved);
            if self.position == Position::Finished {
                return !self.rest.is_empty();
            }
            if out.len() == chunk_end {
                return true;
            }
            self.rest = self.next_parts().into();
        }
    }

    /// The bytes of all keys and values. The content is longer.
    #[must_use]
    pub const fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    /// Whether the content is what the entries have made: the hashes of everything written add up
    /// to the state hash, which was updated with each change. They don't if memory was damaged, and
    /// then the content must not be used. Call this after the last chunk.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        !self.is_damaged && self.failure.is_none() && self.sum == self.common.sum()
    }

    /// Encodes what comes next, and moves the position on.
    fn next_parts(&mut self) -> Vec<u8> {
        let mut parts = Vec::new();
        self.position = match std::mem::replace(&mut self.position, Position::Finished) {
            Position::Head => {
                self.put_head(&mut parts);
                Position::Sessions(Vec::new())
            }
            Position::Sessions(after) => match self.put_session(&after, &mut parts) {
                Some(name) => Position::Sessions(name),
                None => Position::Machine,
            },
            Position::Machine => match self.chunks.get_mut().expect("never locked").next() {
                Some(Ok(chunk)) => {
                    parts = chunk;
                    Position::Machine
                }
                Some(Err(error)) if error.is::<MachineFailure>() => {
                    self.failure = Some(error.to_string());
                    // The iterator may repeat its error for ever.
                    Position::Finished
                }
                Some(Err(_)) => {
                    self.is_damaged = true;
                    Position::Machine
                }
                None => {
                    Part::End(self.end).encode(&mut parts);
                    Position::Finished
                }
            },
            Position::Finished => Position::Finished,
        };
        parts
    }

    /// Appends everything that comes before the sessions.
    fn put_head(&mut self, out: &mut Vec<u8>) {
        self.common.put_head(self.name, out);
        self.sum = self.common.head_sum();
        if let Some(encoded) = self.common.encoded_permissions() {
            self.sum = self.sum.wrapping_add(users::element(&encoded));
            Part::Permissions(&encoded).encode(out);
        }
    }

    /// Appends the first session after this name with its answers, if there is one, and returns its name.
    fn put_session(&mut self, after: &[u8], out: &mut Vec<u8>) -> Option<Vec<u8>> {
        let (session, answers) = self.common.sessions.after(after).next()?;
        self.sum = self.sum.wrapping_add(hash::element(&session));
        Part::Session(session).encode(out);
        for answer in answers {
            self.sum = self.sum.wrapping_add(hash::answer_element(session.name, &answer));
            Part::Answer(answer).encode(out);
            self.end.answers += 1;
        }
        Some(session.name.to_vec())
    }
}

impl fmt::Debug for Image {
    /// Leaves out the state, which may be large.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Image")
            .field("applied", &self.common.applied)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

impl SnapshotSource for Image {
    fn next(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        Image::next(self, out, max_bytes)
    }

    fn least_bytes(&self) -> u64 {
        self.state_bytes()
    }

    fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    fn is_sound(&self) -> bool {
        Image::is_sound(self)
    }
}
