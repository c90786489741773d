//! The bookmark of a machine on disk. This is a stored format.
//!
//! It holds the [parts](Part) of a snapshot that aren't the machine's, each under a key of its own. So a commit
//! writes only what has changed, and the [`Loader`] checks a bookmark as it does a snapshot.
//!
//! ```text
//! key                              value
//! SEAL                             a `Seal`
//! HEAD                             the machine's name, and the head
//! PERMISSIONS                      the users and roles, if there are any
//! SESSION  name  0 (8)             a session
//! SESSION  name  number (8, big-endian)   its answer to that number
//! ```

use std::sync::Arc;

use bytes::BufMut;
use raft_model::{ByteReader, Incarnation, Index, Malformed};

use super::Loader;
use super::part::{End, Part};
use crate::machine::checkpoint::CheckpointReport;
use crate::machine::interface::BookmarkChanges;
use crate::machine::sessions::SessionChange;
use crate::machine::state::{Common, Replicated};
use crate::machine::{Bookmark, Error, Native};

/// The first byte of each key.
const SEAL: u8 = 0;
const HEAD: u8 = 1;
const PERMISSIONS: u8 = 2;
const SESSION: u8 = 3;

/// No answer has this number, so it stands for the session itself.
const NO_NUMBER: u64 = 0;

const FORMAT: u8 = 1;

/// Ties a bookmark to its data directory, and to the machine's state.
#[derive(Clone, Copy, Debug)]
pub struct Seal {
    /// The data directory that the bookmark belongs to.
    pub owner: Incarnation,
    state_hash: u128,
    /// The checksum of the head. The state hash covers neither the last entry nor its time.
    head_crc: u32,
    /// What the node has reported at its last checkpoint.
    pub checkpoint: Option<CheckpointReport>,
}

impl Seal {
    /// Seals the given state.
    pub fn new(
        owner: Incarnation,
        state: &Common,
        state_hash: u128,
        checkpoint: Option<CheckpointReport>,
    ) -> Seal {
        Seal { owner, state_hash, head_crc: head_crc(state), checkpoint }
    }

    /// `None` if the bookmark has no seal that this version can read.
    pub fn of(bookmark: &Bookmark) -> Option<Seal> {
        let (_, value) = bookmark.iter().find(|(key, _)| key == &[SEAL])?;
        Seal::decode(value.strip_prefix(&[FORMAT])?).ok()
    }

    /// The change after which a bookmark can't be used.
    pub fn removal() -> BookmarkChanges {
        vec![(vec![SEAL], None)]
    }

    fn encode(&self) -> Vec<u8> {
        let checkpoint =
            self.checkpoint.unwrap_or(CheckpointReport { index: Index::ZERO, hash: 0 });
        let mut out = vec![FORMAT];
        out.put_u128_le(self.owner.0);
        out.put_u128_le(self.state_hash);
        out.put_u32_le(self.head_crc);
        out.put_u64_le(checkpoint.index.0);
        out.put_u128_le(checkpoint.hash);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Seal, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let owner = Incarnation(reader.u128("incarnation")?);
        let state_hash = reader.u128("state hash")?;
        let head_crc = reader.u32("checksum")?;
        let index = Index(reader.u64("index")?);
        let hash = reader.u128("hash")?;
        reader.finish()?;
        let checkpoint = (index > Index::ZERO).then_some(CheckpointReport { index, hash });
        Ok(Seal { owner, state_hash, head_crc, checkpoint })
    }
}

impl<M: Native> Replicated<M> {
    /// What turns the bookmark of the state `stored` into that of this one.
    pub fn bookmark_changes(&self, stored: &Common, seal: &Seal) -> BookmarkChanges {
        let mut head = Vec::new();
        self.common.put_head(M::OWN_NAME, &mut head);
        let mut changes = vec![(vec![SEAL], Some(seal.encode())), (vec![HEAD], Some(head))];
        if !Arc::ptr_eq(&self.permissions, &stored.permissions) {
            let permissions = self.encoded_permissions();
            let part = permissions.as_deref().map(Part::Permissions);
            changes.push((vec![PERMISSIONS], part.map(encoded)));
        }
        self.sessions.visit_changes(&stored.sessions, |name, change| {
            let (number, part) = match change {
                SessionChange::Session(session) => (NO_NUMBER, session.map(Part::Session)),
                SessionChange::Answer(number, answer) => (number, answer.map(Part::Answer)),
            };
            let key = [&[SESSION], name, &number.to_be_bytes()].concat();
            changes.push((key, part.map(encoded)));
        });
        changes
    }

    /// The state around a machine that has returned this bookmark. Fails unless the two together have the hash
    /// in the seal.
    pub fn from_bookmark(
        machine: M,
        mut bookmark: Bookmark,
        seal: &Seal,
    ) -> Result<Replicated<M>, Error> {
        // This is the order of a snapshot.
        bookmark.sort_by(|(one, _), (other, _)| split_number(one).cmp(&split_number(other)));
        let mut loader = Loader::new(machine);
        let mut end = End { hash: seal.state_hash, ..End::default() };
        for (key, part) in &bookmark {
            match split_number(key) {
                ([SEAL], _) => continue,
                (_, Some(NO_NUMBER)) => end.sessions += 1,
                (_, Some(_)) => end.answers += 1,
                (_, None) => {}
            }
            loader.take(part)?;
        }
        loader.take(&encoded(Part::End(end)))?;
        let state = loader.finish()?;
        if head_crc(&state) != seal.head_crc {
            return Err("the head belongs to another seal".into());
        }
        Ok(state)
    }
}

fn head_crc(state: &Common) -> u32 {
    let mut head = Vec::new();
    state.put_head(None, &mut head);
    crc32fast::hash(&head)
}

/// Splits the number off a key. Only the keys of sessions are long enough for one.
fn split_number(key: &[u8]) -> (&[u8], Option<u64>) {
    match key.split_last_chunk() {
        Some((rest, number)) => (rest, Some(u64::from_be_bytes(*number))),
        None => (key, None),
    }
}

fn encoded(part: Part<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    part.encode(&mut out);
    out
}
