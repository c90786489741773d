//! Writes a snapshot outside a data directory, all at once.

use std::io::{self, Write};

use super::encoder::{Encoder, SourceState};
use super::{SnapshotHead, SnapshotSource};

/// Writes the bytes that a node would store for this state.
pub fn write_snapshot(
    head: &SnapshotHead,
    source: &mut dyn SnapshotSource,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut block = Vec::new();
    let mut encoder = Encoder::begin(head, &mut block);
    while encoder.put_chunks(source, &mut block) != SourceState::Ended {
        out.write_all(&block)?;
        block.clear();
    }
    if let Some(failure) = source.failure() {
        return Err(io::Error::other(failure));
    }
    if !source.is_sound() {
        return Err(io::Error::other("the state was damaged in memory"));
    }
    encoder.put_foot(&mut block);
    out.write_all(&block)
}
