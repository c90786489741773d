//! The *bookmark*: the node's state that a persistent state machine stores with its own data, so
//! that it can resume after a restart. This is an on-disk format.
//!
//! It holds the snapshot [parts](SnapshotPart) that don't belong to the state machine, each under a
//! separate key. A commit therefore writes only what changed, and the [`ImageLoader`] validates a
//! bookmark just like a snapshot.
//!
//! ```text
//! key                                  value
//! MANIFEST                             a `BookmarkManifest`
//! HEADER                               the state machine's name, the header and the archiver
//! PERMISSIONS                          the users and roles, if there are any
//! SESSION  name  0 (8)                 a session
//! SESSION  name  seq (8, big-endian)   its cached response for that seq
//! ```

use std::sync::Arc;

use bytes::BufMut;
use raft_model::{ByteReader, DecodeError, Incarnation, Index};

use super::ImageLoader;
use super::part::{ImageTrailer, SnapshotPart};
use crate::machine::checkpoint::CheckpointReport;
use crate::machine::interface::BookmarkChanges;
use crate::machine::sessions::SessionChange;
use crate::machine::state::{CommonState, ReplicatedState};
use crate::machine::{Bookmark, Error, RawMachine};

/// The first byte of each key.
const MANIFEST: u8 = 0;
const HEADER: u8 = 1;
const PERMISSIONS: u8 = 2;
const SESSION: u8 = 3;

/// No response has this sequence number, so it identifies the session record itself.
const SESSION_RECORD_SEQ: u64 = 0;

const FORMAT_VERSION: u8 = 1;

/// Ties a bookmark to its data directory and to the state machine's state.
#[derive(Clone, Copy, Debug)]
pub struct BookmarkManifest {
    /// The random id of the data directory that the bookmark belongs to.
    pub incarnation: Incarnation,
    state_hash: u128,
    /// The checksum of the header. The state hash covers neither the last applied entry nor its
    /// time.
    header_crc: u32,
    /// The index and state hash that the node reported at its last checkpoint.
    pub checkpoint: Option<CheckpointReport>,
}

impl BookmarkManifest {
    /// Creates the manifest for the given state.
    pub fn new(
        incarnation: Incarnation,
        state: &CommonState,
        state_hash: u128,
        checkpoint: Option<CheckpointReport>,
    ) -> BookmarkManifest {
        BookmarkManifest { incarnation, state_hash, header_crc: header_crc(state), checkpoint }
    }

    /// Returns `None` if the bookmark has no manifest that this version can decode.
    pub fn from_bookmark(bookmark: &Bookmark) -> Option<BookmarkManifest> {
        let (_, value) = bookmark.iter().find(|(key, _)| key == &[MANIFEST])?;
        BookmarkManifest::decode(value.strip_prefix(&[FORMAT_VERSION])?).ok()
    }

    /// Returns the change that invalidates a bookmark by deleting its manifest.
    pub fn invalidation() -> BookmarkChanges {
        vec![(vec![MANIFEST], None)]
    }

    fn encode(&self) -> Vec<u8> {
        // Index 0 means that there is no checkpoint.
        let checkpoint =
            self.checkpoint.unwrap_or(CheckpointReport { index: Index::ZERO, hash: 0 });
        let mut out = vec![FORMAT_VERSION];
        out.put_u128_le(self.incarnation.0);
        out.put_u128_le(self.state_hash);
        out.put_u32_le(self.header_crc);
        out.put_u64_le(checkpoint.index.0);
        out.put_u128_le(checkpoint.hash);
        out
    }

    fn decode(bytes: &[u8]) -> Result<BookmarkManifest, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let incarnation = Incarnation(reader.u128("incarnation")?);
        let state_hash = reader.u128("state hash")?;
        let header_crc = reader.u32("checksum")?;
        let index = Index(reader.u64("index")?);
        let hash = reader.u128("hash")?;
        reader.finish()?;
        let checkpoint = (index > Index::ZERO).then_some(CheckpointReport { index, hash });
        Ok(BookmarkManifest { incarnation, state_hash, header_crc, checkpoint })
    }
}

impl<M: RawMachine> ReplicatedState<M> {
    /// Returns the changes that update the bookmark from the state `stored` to this state.
    pub fn bookmark_changes(
        &self,
        stored: &CommonState,
        manifest: &BookmarkManifest,
    ) -> BookmarkChanges {
        let mut header = Vec::new();
        self.common.put_header(M::CUSTOM_NAME, &mut header);
        let mut changes =
            vec![(vec![MANIFEST], Some(manifest.encode())), (vec![HEADER], Some(header))];
        if !Arc::ptr_eq(&self.permissions, &stored.permissions) {
            let permissions = self.encoded_permissions();
            let part = permissions.as_deref().map(SnapshotPart::Permissions);
            changes.push((vec![PERMISSIONS], part.map(encode_part)));
        }
        self.sessions.visit_changes(&stored.sessions, |name, change| {
            let (seq, part) = match change {
                SessionChange::Session(session) => {
                    (SESSION_RECORD_SEQ, session.map(SnapshotPart::Session))
                }
                SessionChange::Response(seq, response) => {
                    (seq, response.map(SnapshotPart::Response))
                }
            };
            let key = [&[SESSION], name, &seq.to_be_bytes()].concat();
            changes.push((key, part.map(encode_part)));
        });
        changes
    }

    /// Rebuilds the replicated state from a state machine and its bookmark. Fails unless their
    /// combined hash matches the manifest.
    pub fn from_bookmark(
        machine: M,
        mut bookmark: Bookmark,
        manifest: &BookmarkManifest,
    ) -> Result<ReplicatedState<M>, Error> {
        // Sort the parts into snapshot order.
        bookmark.sort_by(|(left, _), (right, _)| split_seq(left).cmp(&split_seq(right)));
        let mut loader = ImageLoader::new(machine);
        // A bookmark has no trailer, so build one for the loader.
        let mut trailer =
            ImageTrailer { state_hash: manifest.state_hash, ..ImageTrailer::default() };
        for (key, part) in &bookmark {
            match split_seq(key) {
                ([MANIFEST], _) => continue,
                (_, Some(SESSION_RECORD_SEQ)) => trailer.session_count += 1,
                (_, Some(_)) => trailer.response_count += 1,
                (_, None) => {}
            }
            loader.feed(part)?;
        }
        loader.feed(&encode_part(SnapshotPart::Trailer(trailer)))?;
        let state = loader.finish()?;
        if header_crc(&state) != manifest.header_crc {
            return Err("the bookmark's header doesn't match its checksum".into());
        }
        Ok(state)
    }
}

fn header_crc(state: &CommonState) -> u32 {
    let mut header = Vec::new();
    state.put_header(None, &mut header);
    crc32fast::hash(&header)
}

/// Splits the sequence number off a key. Only session keys are long enough to have one.
fn split_seq(key: &[u8]) -> (&[u8], Option<u64>) {
    match key.split_last_chunk() {
        Some((rest, seq)) => (rest, Some(u64::from_be_bytes(*seq))),
        None => (key, None),
    }
}

fn encode_part(part: SnapshotPart<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    part.encode(&mut out);
    out
}
