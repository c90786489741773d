//! Writing the content of a snapshot.

use std::fmt;
use std::ops::Bound;

use bytes::{Buf, BytesMut};

use super::lifetime::KeyEnd;
use super::part::{End, Head, Part};
use super::state::State;
use super::{expirations, permissions, session_hash, store};

/// The state at one index as bytes, which [`Loader`](super::Loader) reads: the content of a
/// snapshot.
///
/// Replicas that have the same state after the same entry write the same bytes, whatever commands
/// led to it. An image holds a clone of the state, which costs nothing at first; see [`State`].
///
/// ```
/// use bytes::BytesMut;
/// use raft_node::kv::{Loader, Machine};
///
/// let mut image = Machine::new().image();
/// let mut loader = Loader::new();
/// let mut chunk = BytesMut::new();
/// while {
///     chunk.clear();
///     let more = image.next(&mut chunk, 61_440);
///     loader.take(&chunk)?;
///     more
/// } {}
/// assert_eq!(loader.finish()?.state_hash(), Machine::new().state_hash());
/// # Ok::<(), raft_node::kv::LoadError>(())
/// ```
pub struct Image {
    state: State,
    position: Position,
    /// Bytes that are encoded already but didn't fit into the last chunk.
    rest: BytesMut,
    /// The answers written so far.
    answers: u64,
    /// The sum of the hashes of all elements written so far.
    sum: u128,
}

/// What is written next.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Position {
    Head,
    /// The sessions after this name.
    Sessions(Vec<u8>),
    /// The keys after this one.
    Keys(Vec<u8>),
    End,
    Nothing,
}

/// Writes parts into one chunk.
struct ChunkWriter<'a> {
    out: &'a mut BytesMut,
    /// How long `out` may become.
    end: usize,
    /// The bytes that don't fit into `out`.
    rest: &'a mut BytesMut,
    /// The sum of the hashes, as in [`Image`].
    sum: &'a mut u128,
}

impl State {
    /// The content of a snapshot of this state.
    #[must_use]
    pub fn image(&self) -> Image {
        let (state, rest) = (self.clone(), BytesMut::new());
        Image { state, position: Position::Head, rest, answers: 0, sum: 0 }
    }
}

impl Image {
    /// Appends the next chunk to `out`, and returns whether there are more. The chunk has
    /// `max_bytes` bytes (at least 1), or all that are left. Its size doesn't change the content.
    ///
    /// This takes as long as copying these bytes and finding one key in the state. If a value, or a
    /// session with its answers, is longer than the chunk, it is copied whole: 8 MiB at most.
    pub fn next(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        let (rest, sum) = (&mut self.rest, &mut self.sum);
        let mut chunk = ChunkWriter { end: out.len() + max_bytes, out, rest, sum };
        chunk.move_rest();
        while self.position != Position::Nothing && chunk.has_room() {
            self.position = match &self.position {
                Position::Head => {
                    chunk.put_head(&self.state);
                    Position::Sessions(Vec::new())
                }
                Position::Sessions(name) => match chunk.put_next_session(name, &self.state) {
                    Some((name, answers)) => {
                        self.answers += answers;
                        Position::Sessions(name)
                    }
                    None => Position::Keys(Vec::new()),
                },
                Position::Keys(key) => match chunk.put_next_keys(key, &self.state) {
                    Some(key) => Position::Keys(key),
                    None => Position::End,
                },
                Position::End => {
                    chunk.put(&Part::End(End {
                        sessions: self.state.sessions(),
                        answers: self.answers,
                        keys: self.state.keys(),
                        hash: self.state.state_hash(),
                    }));
                    Position::Nothing
                }
                Position::Nothing => Position::Nothing,
            };
        }
        self.position != Position::Nothing || !self.rest.is_empty()
    }

    /// The bytes of all keys and values. The content is longer.
    #[must_use]
    pub const fn state_bytes(&self) -> u64 {
        self.state.bytes()
    }

    /// Whether the content is what the entries have made: the hashes of everything written add up
    /// to the state hash, which was updated with each change. They don't if memory was damaged, and
    /// then the content must not be used. Call this after the last chunk.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.sum == self.state.state_hash()
    }
}

impl ChunkWriter<'_> {
    fn has_room(&self) -> bool {
        self.rest.is_empty() && self.out.len() < self.end
    }

    fn move_rest(&mut self) {
        let moved = self.rest.len().min(self.end - self.out.len());
        self.out.extend_from_slice(&self.rest[..moved]);
        self.rest.advance(moved);
    }

    /// Appends a part, or as much of it as fits.
    fn put(&mut self, part: &Part<'_>) {
        if self.rest.is_empty() && part.encoded_bytes() <= self.end - self.out.len() {
            part.encode(self.out);
        } else {
            part.encode(self.rest);
            self.move_rest();
        }
    }

    fn add(&mut self, element: u128) {
        *self.sum = self.sum.wrapping_add(element);
    }

    fn put_head(&mut self, state: &State) {
        self.add(state.head_sum());
        self.put(&Part::Head(Head {
            feature_level: state.feature_level,
            applied: state.applied,
            log_time: state.log_time,
            forgotten: state.sessions.forgotten(),
            settings: &state.settings.encode(),
        }));
        if !state.permissions.is_empty() {
            let mut encoded = Vec::new();
            state.permissions.encode(&mut encoded);
            self.add(permissions::element(&encoded));
            self.put(&Part::Permissions(&encoded));
        }
    }

    /// Appends the first session after `name`, if there is one, and returns its name and how many
    /// answers it has.
    fn put_next_session(&mut self, name: &[u8], state: &State) -> Option<(Vec<u8>, u64)> {
        let (session, answers) = state.sessions.after(name).next()?;
        self.add(session_hash::element(&session));
        self.put(&Part::Session(session));
        let mut count = 0;
        for answer in answers {
            self.add(session_hash::answer_element(session.name, &answer));
            self.put(&Part::Answer(answer));
            count += 1;
        }
        Some((session.name.to_vec(), count))
    }

    /// Appends the keys after `key` while there is room, and returns the last one, if there was
    /// any.
    fn put_next_keys(&mut self, key: &[u8], state: &State) -> Option<Vec<u8>> {
        let (mut last, mut count) = (None, 0);
        for (key, stored) in state.store.stored(Bound::Excluded(key)) {
            self.put(&Part::Key(key, stored));
            let end = state.store.expirations.get(key);
            if end != KeyEnd::Never {
                self.add(expirations::element(key, end));
                self.put(&Part::KeyEnd(end));
            }
            (last, count) = (Some(key), count + 1);
            if !self.has_room() {
                break;
            }
        }
        // The values are in the processor's cache by now, so hashing them takes half the time.
        for (key, stored) in state.store.stored(Bound::Excluded(key)).take(count) {
            self.add(store::element(key, stored.item));
            self.add(store::creation_element(key, stored));
        }
        last.map(<[u8]>::to_vec)
    }
}

impl fmt::Debug for Image {
    /// Leaves out the state, which may be large.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Image")
            .field("applied", &self.state.applied)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}
