//! Encodes a snapshot in chunks of any size. [`SnapshotPart`] describes the format.

use std::fmt;
use std::sync::Mutex;

use bytes::{Buf, Bytes, BytesMut};
use raft_model::SnapshotSource;

use super::part::{ImageHeader, ImageTrailer, SnapshotPart};
use crate::machine::custom::{MachineError, UnrestorableError, put_machine_name};
use crate::machine::sessions::hash;
use crate::machine::state::{CommonState, ReplicatedState};
use crate::machine::{RawMachine, SnapshotChunks, users};

/// A streaming encoder for a snapshot of the state at one log index. [`Loader`](crate::kv::Loader)
/// reads its output.
///
/// Replicas with the same state after the same entry produce the same bytes, whichever commands led
/// to it. An image holds a copy-on-write clone of the state, which is initially free; see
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
///     has_more = image.next_chunk(&mut chunk, 61_440);
///     loader.feed(&chunk)?;
/// }
/// assert_eq!(loader.finish()?.state_hash(), Machine::new().state_hash());
/// # Ok::<(), raft_node::kv::LoadError>(())
/// ```
pub struct SnapshotImage {
    /// The state that every state machine has: settings, users, sessions and the applied index.
    common: CommonState,
    /// The name of the state machine; `None` for the key-value store.
    machine_name: Option<&'static str>,
    /// The state machine's parts. The mutex is never locked: it only makes an image `Sync`.
    chunks: Mutex<SnapshotChunks>,
    /// The total size of all keys and values; 0 for a custom state machine.
    state_bytes: u64,
    stage: EncodeStage,
    /// Bytes that are encoded already but didn't fit into the last chunk.
    pending: Bytes,
    /// The last part. Its response count grows as responses are written.
    trailer: ImageTrailer,
    /// The sum of the hashes of the settings, users, sessions and responses written so far. See
    /// [`SnapshotImage::is_intact`].
    hash_sum: u128,
    /// Whether the state machine detected corruption in its own data.
    is_corrupt: bool,
    /// The error with which a custom state machine aborted its snapshot.
    #[doc(hidden)]
    pub failure: Option<String>,
}

/// The section of the snapshot to encode next.
#[derive(Clone, PartialEq, Eq, Debug)]
enum EncodeStage {
    Header,
    /// The sessions after this name.
    Sessions(Vec<u8>),
    Machine,
    Finished,
}

impl<M: RawMachine> ReplicatedState<M> {
    /// Starts a snapshot of this state.
    #[must_use]
    pub fn image(&self) -> SnapshotImage {
        self.image_with_hash(self.state_hash())
    }

    /// Like [`ReplicatedState::image`], for a caller that knows the state hash.
    pub fn image_with_hash(&self, state_hash: u128) -> SnapshotImage {
        let key_count = self.machine.key_count();
        SnapshotImage {
            common: self.common.clone(),
            machine_name: M::CUSTOM_NAME,
            chunks: Mutex::new(self.machine.snapshot()),
            // A custom state machine reports its memory usage, which may exceed its snapshot size.
            state_bytes: if M::CUSTOM_NAME.is_none() { self.machine.bytes() } else { 0 },
            stage: EncodeStage::Header,
            pending: Bytes::new(),
            trailer: ImageTrailer {
                session_count: self.session_count(),
                response_count: 0,
                key_count,
                state_hash,
            },
            hash_sum: 0,
            is_corrupt: false,
            failure: None,
        }
    }
}

impl CommonState {
    /// Appends the state machine's name, the header and the archiver's record.
    pub(super) fn put_header(&self, machine_name: Option<&str>, out: &mut Vec<u8>) {
        put_machine_name(machine_name, out);
        let CommonState { feature_level, applied, log_time, .. } = *self;
        let eviction_watermark = self.sessions.eviction_watermark();
        let settings = self.settings.encode();
        let header = ImageHeader {
            feature_level,
            applied,
            log_time,
            eviction_watermark,
            settings: &settings,
        };
        SnapshotPart::Header(header).encode(out);
        if let Some(record) = self.archiver {
            SnapshotPart::Archiver(record).encode(out);
        }
    }

    /// `None` if there are no users and roles.
    pub(super) fn encoded_permissions(&self) -> Option<Vec<u8>> {
        let mut encoded = Vec::new();
        self.permissions.encode(&mut encoded);
        (!self.permissions.is_empty()).then_some(encoded)
    }
}

impl SnapshotImage {
    /// Appends the next chunk to `out`, and returns whether there are more. The chunk has
    /// `max_bytes` bytes (at least 1), or all remaining bytes. The chunk size doesn't affect the
    /// content.
    ///
    /// The cost is that of copying these bytes, plus one key lookup. A value, or a session with its
    /// cached responses, that is longer than the chunk is copied in full: 8 MiB at most.
    pub fn next_chunk(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        let chunk_end = out.len() + max_bytes;
        loop {
            let len = self.pending.len().min(chunk_end - out.len());
            out.extend_from_slice(&self.pending[..len]);
            self.pending.advance(len);
            if self.stage == EncodeStage::Finished {
                return !self.pending.is_empty();
            }
            if out.len() == chunk_end {
                return true;
            }
            self.pending = self.encode_next_parts().into();
        }
    }

    /// For a state machine that verifies its snapshots, encodes and verifies the state now. Otherwise
    /// an unrestorable state is a `failure` in the middle of the content.
    #[doc(hidden)]
    pub fn verify(self) -> Result<SnapshotImage, UnrestorableError> {
        let mut chunks = self.chunks.into_inner().expect("never locked");
        let first = match chunks.next() {
            Some(Err(error)) => match error.downcast::<UnrestorableError>() {
                Ok(unrestorable) => return Err(*unrestorable),
                Err(other) => Some(Err(other)),
            },
            first => first,
        };
        Ok(SnapshotImage { chunks: Mutex::new(Box::new(first.into_iter().chain(chunks))), ..self })
    }

    /// The total size of all keys and values. The encoded snapshot is larger.
    #[must_use]
    pub const fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    /// Whether the hashes of everything written add up to the incrementally maintained state hash.
    /// A mismatch indicates memory corruption, and the snapshot must not be used. Call this after
    /// the last chunk.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        !self.is_corrupt && self.failure.is_none() && self.hash_sum == self.common.common_hash_sum()
    }

    /// Encodes the next parts, and advances the stage.
    fn encode_next_parts(&mut self) -> Vec<u8> {
        let mut parts = Vec::new();
        self.stage = match std::mem::replace(&mut self.stage, EncodeStage::Finished) {
            EncodeStage::Header => {
                self.put_header(&mut parts);
                EncodeStage::Sessions(Vec::new())
            }
            EncodeStage::Sessions(after) => match self.put_next_session(&after, &mut parts) {
                Some(name) => EncodeStage::Sessions(name),
                None => EncodeStage::Machine,
            },
            EncodeStage::Machine => match self.chunks.get_mut().expect("never locked").next() {
                Some(Ok(chunk)) => {
                    parts = chunk;
                    EncodeStage::Machine
                }
                Some(Err(error))
                    if error.is::<MachineError>() || error.is::<UnrestorableError>() =>
                {
                    self.failure = Some(error.to_string());
                    // The iterator may repeat its error for ever.
                    EncodeStage::Finished
                }
                Some(Err(_)) => {
                    self.is_corrupt = true;
                    EncodeStage::Machine
                }
                None => {
                    SnapshotPart::Trailer(self.trailer).encode(&mut parts);
                    EncodeStage::Finished
                }
            },
            EncodeStage::Finished => EncodeStage::Finished,
        };
        parts
    }

    /// Appends everything that comes before the sessions.
    fn put_header(&mut self, out: &mut Vec<u8>) {
        self.common.put_header(self.machine_name, out);
        self.hash_sum = self.common.header_hash_sum();
        if let Some(encoded) = self.common.encoded_permissions() {
            self.hash_sum = self.hash_sum.wrapping_add(users::permissions_hash(&encoded));
            SnapshotPart::Permissions(&encoded).encode(out);
        }
    }

    /// Appends the first session that sorts after `after`, with its cached responses. Returns its
    /// name, or `None` if there is none.
    fn put_next_session(&mut self, after: &[u8], out: &mut Vec<u8>) -> Option<Vec<u8>> {
        let (session, responses) = self.common.sessions.records_after(after).next()?;
        self.hash_sum = self.hash_sum.wrapping_add(hash::session_hash(&session));
        SnapshotPart::Session(session).encode(out);
        for response in responses {
            self.hash_sum =
                self.hash_sum.wrapping_add(hash::response_hash(session.name, &response));
            SnapshotPart::Response(response).encode(out);
            self.trailer.response_count += 1;
        }
        Some(session.name.to_vec())
    }
}

impl fmt::Debug for SnapshotImage {
    /// Leaves out the state, which may be large.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotImage")
            .field("applied", &self.common.applied)
            .field("stage", &self.stage)
            .finish_non_exhaustive()
    }
}

impl SnapshotSource for SnapshotImage {
    fn next_chunk(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        SnapshotImage::next_chunk(self, out, max_bytes)
    }

    fn min_bytes(&self) -> u64 {
        self.state_bytes()
    }

    fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    fn is_intact(&self) -> bool {
        SnapshotImage::is_intact(self)
    }
}
