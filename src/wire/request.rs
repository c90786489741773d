//! The requests that clients send to nodes, and their encoding.

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{ByteReader, Configuration, DecodeError, Index, NodeId, SnapshotId};

use super::log_page::{self, LogRequest};
use super::{Frame, FrameBuilder, FrameKind, fields, snapshot};

// Wire tags of the `RequestBody` variants.
pub(super) const TAG_WRITE: u8 = 1;
const TAG_READ: u8 = 2;
const TAG_STATUS: u8 = 3;
const TAG_TRANSFER: u8 = 4;
const TAG_PING: u8 = 5;
const TAG_TAKE_SNAPSHOT: u8 = 6;
const TAG_SNAPSHOTS: u8 = 7;
const TAG_SNAPSHOT_CHUNK: u8 = 8;
const TAG_CHANGE_MEMBERS: u8 = 9;
const TAG_LOG: u8 = 10;
const TAG_SCAN: u8 = 11;
const TAG_WATCH: u8 = 12;

/// A client request. A connection can have many pending requests, and each reply is sent as soon as
/// it is ready.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// An id that the client chooses, and that the reply echoes.
    pub id: u64,
    /// How long the client waits, in milliseconds. 0 means the node's default.
    pub timeout_ms: u32,
    /// The requested operation.
    pub body: RequestBody,
}

/// The content of a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestBody {
    /// Apply a command, given in the state machine's encoding.
    Write(Bytes),
    /// Read the state.
    Read {
        /// The consistency level of the read.
        consistency: Consistency,
        /// A query in the state machine's encoding.
        query: Bytes,
    },
    /// Return this node's status.
    Status,
    /// Transfer leadership to the given node, or to any node if `None`.
    Transfer(Option<NodeId>),
    /// Check whether the node responds.
    Ping,
    /// Take a snapshot on every node, after the same entry.
    TakeSnapshot,
    /// List the snapshots that this node retains.
    Snapshots,
    /// Read a chunk of a snapshot file, of at most
    /// [`MAX_CHUNK_BYTES`](raft_model::MAX_CHUNK_BYTES).
    #[doc(alias = "SnapshotChunk")]
    SnapshotPiece {
        /// The snapshot to read.
        snapshot: SnapshotId,
        /// The offset of the chunk, which must be less than the file length.
        offset: u64,
    },
    /// Start a membership change, which the cluster then completes automatically.
    ChangeMembers {
        /// The log index of the configuration that the client last saw. If a different
        /// configuration is active, the node rejects the request, unless the membership already
        /// equals `members` or is changing to it.
        expected: Index,
        /// The target membership. Each member is a voter or a learner.
        members: Configuration,
    },
    /// Read entries of this node's log, for a node that has lost them.
    Log(LogRequest),
    /// Read keys in order, page by page, all at the same index. Each page is a reply.
    Scan {
        /// The consistency level of the scan.
        consistency: Consistency,
        /// A scan or an inspection, as a query in the state machine's encoding.
        query: Bytes,
    },
    /// Stream every change to the given keys as it happens. There is no final reply.
    Watch {
        /// The first entry whose changes to report. `None` starts at the next entry that this node
        /// applies.
        from: Option<Index>,
        /// The keys to watch and the event format, in the state machine's encoding.
        keys: Bytes,
    },
}

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Consistency {
    /// The response reflects every write that was acknowledged before the read started. The leader
    /// confirms this with a quorum.
    Linearizable = 0,
    /// Linearizable, provided that all clocks run at nearly the same rate: the leader may rely on
    /// its lease. Only the leader serves such reads.
    Lease = 1,
    /// Reads the node's local state, which may be out of date.
    Stale = 2,
}

impl Consistency {
    /// The name in flags and documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Consistency::Linearizable => "linearizable",
            Consistency::Lease => "lease",
            Consistency::Stale => "stale",
        }
    }
}

impl Request {
    /// Appends this request to `out` as a frame.
    ///
    /// # Panics
    ///
    /// If the command or query is too long for a frame.
    pub fn encode(&self, out: &mut BytesMut) {
        let (id, timeout_ms) = (self.id, self.timeout_ms);
        match &self.body {
            RequestBody::Write(command) => encode_write(id, timeout_ms, command, out),
            RequestBody::Read { consistency, query } => {
                encode_read(id, timeout_ms, *consistency, query, out);
            }
            RequestBody::Status => start_request(id, timeout_ms, TAG_STATUS, out).finish(out),
            RequestBody::Transfer(target) => {
                let frame = start_request(id, timeout_ms, TAG_TRANSFER, out);
                fields::put_optional_node_id(*target, out);
                frame.finish(out);
            }
            RequestBody::Ping => start_request(id, timeout_ms, TAG_PING, out).finish(out),
            RequestBody::TakeSnapshot => {
                start_request(id, timeout_ms, TAG_TAKE_SNAPSHOT, out).finish(out)
            }
            RequestBody::Snapshots => start_request(id, timeout_ms, TAG_SNAPSHOTS, out).finish(out),
            RequestBody::SnapshotPiece { snapshot, offset } => {
                let frame = start_request(id, timeout_ms, TAG_SNAPSHOT_CHUNK, out);
                snapshot.encode(out);
                out.put_u64_le(*offset);
                frame.finish(out);
            }
            RequestBody::ChangeMembers { expected, members } => {
                let frame = start_request(id, timeout_ms, TAG_CHANGE_MEMBERS, out);
                out.put_u64_le(expected.0);
                members.encode(out);
                frame.finish(out);
            }
            RequestBody::Log(request) => {
                let frame = start_request(id, timeout_ms, TAG_LOG, out);
                log_page::put_request(request, out);
                frame.finish(out);
            }
            RequestBody::Scan { consistency, query } => {
                let frame = start_request(id, timeout_ms, TAG_SCAN, out);
                out.put_u8(*consistency as u8);
                out.put_slice(query);
                frame.finish(out);
            }
            RequestBody::Watch { from, keys } => {
                let frame = start_request(id, timeout_ms, TAG_WATCH, out);
                out.put_u64_le(from.map_or(0, |from| from.0));
                out.put_slice(keys);
                frame.finish(out);
            }
        }
    }
}

/// Appends a write request frame to `out`, from a borrowed command.
///
/// # Panics
///
/// If the command is too long for a frame.
pub fn encode_write(id: u64, timeout_ms: u32, command: &[u8], out: &mut BytesMut) {
    let frame = start_request(id, timeout_ms, TAG_WRITE, out);
    out.put_slice(command);
    frame.finish(out);
}

/// Appends a read request frame to `out`, from a borrowed query.
///
/// # Panics
///
/// If the query is too long for a frame.
pub fn encode_read(
    id: u64,
    timeout_ms: u32,
    consistency: Consistency,
    query: &[u8],
    out: &mut BytesMut,
) {
    let frame = start_request(id, timeout_ms, TAG_READ, out);
    out.put_u8(consistency as u8);
    out.put_slice(query);
    frame.finish(out);
}

fn start_request(id: u64, timeout_ms: u32, tag: u8, out: &mut BytesMut) -> FrameBuilder {
    let frame = FrameBuilder::start(FrameKind::Request, out);
    out.put_u64_le(id);
    out.put_u32_le(timeout_ms);
    out.put_u8(tag);
    frame
}

/// Decodes the body of a request frame.
#[inline(always)]
pub(super) fn decode(frame: &Frame) -> Result<Request, DecodeError> {
    let mut reader = frame.body_reader();
    let id = reader.u64("request id")?;
    let timeout_ms = reader.u32("timeout")?;
    let body = match reader.u8("operation")? {
        TAG_WRITE => RequestBody::Write(frame.take_remaining(&mut reader)),
        TAG_READ => RequestBody::Read {
            consistency: read_consistency(&mut reader)?,
            query: frame.take_remaining(&mut reader),
        },
        TAG_STATUS => RequestBody::Status,
        TAG_TRANSFER => {
            RequestBody::Transfer(fields::read_optional_node_id(&mut reader, "target")?)
        }
        TAG_PING => RequestBody::Ping,
        TAG_TAKE_SNAPSHOT => RequestBody::TakeSnapshot,
        TAG_SNAPSHOTS => RequestBody::Snapshots,
        TAG_SNAPSHOT_CHUNK => {
            let snapshot = SnapshotId::decode(&mut reader)?;
            // At least one byte of the file must follow the offset.
            let offset = snapshot::read_offset(snapshot.bytes, 1, &mut reader)?;
            RequestBody::SnapshotPiece { snapshot, offset }
        }
        TAG_CHANGE_MEMBERS => RequestBody::ChangeMembers {
            expected: fields::read_index(&mut reader, "expected index")?,
            members: Configuration::decode(&mut reader)?,
        },
        TAG_LOG => RequestBody::Log(log_page::read_request(&mut reader)?),
        TAG_SCAN => RequestBody::Scan {
            consistency: read_consistency(&mut reader)?,
            query: frame.take_remaining(&mut reader),
        },
        TAG_WATCH => {
            let from = fields::read_index(&mut reader, "first index")?;
            let from = (from > Index::ZERO).then_some(from);
            RequestBody::Watch { from, keys: frame.take_remaining(&mut reader) }
        }
        other => return Err(reader.invalid("operation", 1, u64::from(other))),
    };
    reader.finish()?;
    Ok(Request { id, timeout_ms, body })
}

fn read_consistency(reader: &mut ByteReader<'_>) -> Result<Consistency, DecodeError> {
    match reader.u8("consistency")? {
        0 => Ok(Consistency::Linearizable),
        1 => Ok(Consistency::Lease),
        2 => Ok(Consistency::Stale),
        other => Err(reader.invalid("consistency", 1, u64::from(other))),
    }
}
