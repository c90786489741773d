//! The messages by which the initial members of a cluster pass on its first entry.

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{Batch, BootstrapEntry, ByteReader, ClusterId};

use super::{Frame, FrameBuilder, FrameKind, WireError, fields};

/// The longest bootstrap entry. It has room for 64 members with the longest addresses.
pub(super) const MAX_BOOTSTRAP_BYTES: usize = 32 << 10;

const STORED: u8 = 1;
const PREFERS: u8 = 2;
const REJECTED: u8 = 3;

/// Appends a frame to `out` that offers the first entry of a cluster.
///
/// # Panics
///
/// If the entry is longer than a bootstrap entry can be.
pub fn encode_bootstrap(entry: &BootstrapEntry, out: &mut BytesMut) {
    let frame = FrameBuilder::start(FrameKind::Founding, out);
    out.put_slice(&entry.batch().bytes());
    frame.finish(out);
}

/// Reads the entry that a frame offers.
pub(super) fn decode_bootstrap(frame: &Frame) -> Result<BootstrapEntry, WireError> {
    let mut reader = frame.body_reader();
    read_entry(frame, &mut reader)
}

/// The answer to an offered bootstrap entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapReply {
    /// The sender has stored these exact bytes, durably.
    Stored {
        /// The cluster id in the entry, as a check.
        cluster: ClusterId,
    },
    /// The sender keeps this other bootstrap entry, which takes precedence over the offered one.
    Prefers(BootstrapEntry),
    /// The sender refuses the entry.
    Refused {
        /// The reason, for people.
        text: String,
    },
}

impl BootstrapReply {
    /// Appends the frame of this answer to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        let frame = FrameBuilder::start(FrameKind::FoundingReply, out);
        match self {
            BootstrapReply::Stored { cluster } => {
                out.put_u8(STORED);
                out.put_u128_le(cluster.0);
            }
            BootstrapReply::Prefers(entry) => {
                out.put_u8(PREFERS);
                out.put_slice(&entry.batch().bytes());
            }
            BootstrapReply::Refused { text } => {
                out.put_u8(REJECTED);
                fields::put_text(text, out);
            }
        }
        frame.finish(out);
    }

    pub(super) fn decode(frame: &Frame) -> Result<BootstrapReply, WireError> {
        let mut reader = frame.body_reader();
        let reply = match frame.map_body_error(reader.u8("result"))? {
            STORED => BootstrapReply::Stored {
                cluster: ClusterId(frame.map_body_error(reader.u128("cluster id"))?),
            },
            PREFERS => BootstrapReply::Prefers(read_entry(frame, &mut reader)?),
            REJECTED => BootstrapReply::Refused {
                text: frame.map_body_error(fields::read_text(&mut reader, "text"))?,
            },
            other => {
                return frame.map_body_error(Err(reader.invalid("result", 1, u64::from(other))));
            }
        };
        frame.map_body_error(reader.finish())?;
        Ok(reply)
    }
}

/// Reads the bootstrap entry that fills the rest of a frame.
fn read_entry(frame: &Frame, reader: &mut ByteReader<'_>) -> Result<BootstrapEntry, WireError> {
    let start = reader.offset();
    // The entry is copied. A node may keep it for long, and it would otherwise keep a whole receive
    // buffer in memory.
    let bytes = Bytes::copy_from_slice(&frame.take_remaining(reader));
    frame.map_entries_error(start, Batch::parse(bytes).and_then(BootstrapEntry::new))
}
