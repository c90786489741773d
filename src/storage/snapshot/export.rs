//! Exports a snapshot to an arbitrary writer, outside any data directory.

use std::io::{self, Write};

use super::encoder::{SnapshotEncoder, SourceState};
use super::{SnapshotHeader, SnapshotSource};

/// Writes the bytes that a node would store for this state.
pub fn write_snapshot(
    header: &SnapshotHeader,
    source: &mut dyn SnapshotSource,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    let mut encoder = SnapshotEncoder::start(header, &mut buffer);
    while encoder.encode_chunks(source, &mut buffer) != SourceState::Finished {
        out.write_all(&buffer)?;
        buffer.clear();
    }
    if let Some(failure) = source.failure() {
        return Err(io::Error::other(failure));
    }
    if !source.is_intact() {
        return Err(io::Error::other("the state was damaged in memory"));
    }
    encoder.encode_footer(&mut buffer);
    out.write_all(&buffer)
}
