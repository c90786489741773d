//! The messages by which the initial members of a cluster distribute the bootstrap entry.

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{Batch, BootstrapEntry, ByteReader, ClusterId};

use super::{Frame, FrameBuilder, FrameKind, WireError, fields};

/// The maximum size of a bootstrap entry. It fits 64 members with addresses of maximum length.
pub(super) const MAX_BOOTSTRAP_BYTES: usize = 32 << 10;

// Wire tags of the `BootstrapReply` variants.
const TAG_STORED: u8 = 1;
const TAG_PREFERS: u8 = 2;
const TAG_REJECTED: u8 = 3;

/// Appends a frame to `out` that offers a bootstrap entry to a peer.
///
/// # Panics
///
/// If the entry exceeds the maximum size of a bootstrap entry.
pub fn encode_bootstrap(entry: &BootstrapEntry, out: &mut BytesMut) {
    let frame = FrameBuilder::start(FrameKind::Founding, out);
    out.put_slice(&entry.batch().bytes());
    frame.finish(out);
}

/// Decodes the bootstrap entry that a frame offers.
pub(super) fn decode_bootstrap(frame: &Frame) -> Result<BootstrapEntry, WireError> {
    let mut reader = frame.body_reader();
    read_entry(frame, &mut reader)
}

/// The response to an offered bootstrap entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapReply {
    /// The sender has durably stored exactly the offered entry.
    Stored {
        /// The cluster id in the entry, as a check.
        cluster: ClusterId,
    },
    /// The sender keeps this other bootstrap entry, which takes precedence over the offered one.
    Prefers(BootstrapEntry),
    /// The sender rejects the entry.
    #[doc(alias = "Rejected")]
    Refused {
        /// A human-readable reason.
        text: String,
    },
}

impl BootstrapReply {
    /// Appends this reply to `out` as a frame.
    pub fn encode(&self, out: &mut BytesMut) {
        let frame = FrameBuilder::start(FrameKind::FoundingReply, out);
        match self {
            BootstrapReply::Stored { cluster } => {
                out.put_u8(TAG_STORED);
                out.put_u128_le(cluster.0);
            }
            BootstrapReply::Prefers(entry) => {
                out.put_u8(TAG_PREFERS);
                out.put_slice(&entry.batch().bytes());
            }
            BootstrapReply::Refused { text } => {
                out.put_u8(TAG_REJECTED);
                fields::put_text(text, out);
            }
        }
        frame.finish(out);
    }

    pub(super) fn decode(frame: &Frame) -> Result<BootstrapReply, WireError> {
        let mut reader = frame.body_reader();
        let reply = match frame.map_body_error(reader.u8("result"))? {
            TAG_STORED => BootstrapReply::Stored {
                cluster: ClusterId(frame.map_body_error(reader.u128("cluster id"))?),
            },
            TAG_PREFERS => BootstrapReply::Prefers(read_entry(frame, &mut reader)?),
            TAG_REJECTED => BootstrapReply::Refused {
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
    // Copy the entry. A node may hold it for a long time, and a slice would pin the whole receive
    // buffer.
    let bytes = Bytes::copy_from_slice(&frame.take_remaining(reader));
    frame.map_entries_error(start, Batch::parse(bytes).and_then(BootstrapEntry::new))
}
