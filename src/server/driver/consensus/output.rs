//! The driver's outputs: actions for the shell.

use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, Member, PeerMatch, Term};
use raft_storage::{FileWork, LineageWork, LogWork};
use raft_wire::AdminRequest;

use super::event::NodeEvent;
use super::job::Job;

/// The id of a client connection. Ids are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u64);

/// An action that the shell must perform.
#[derive(Debug)]
pub enum DriverOutput {
    /// Send complete frames to a member, ahead of any queued entries.
    SendToPeer { peer: Member, frames: Bytes },
    /// Send one frame of entries to a member. The `entries` buffer is shared by all recipients.
    SendEntries { peer: Member, header: Bytes, entries: Bytes },
    /// Send complete reply frames to a client.
    SendToClient { client: ClientId, replies: Bytes },
    /// Submit this work to the log thread, which is idle.
    Log(LogWork),
    /// Submit this work to the file thread, which is idle.
    File(FileWork),
    /// Submit this work to the lineage thread, which is idle.
    Lineage(LineageWork),
    /// Submit this job to the executor thread, which is idle.
    Execute(Job),
    /// Submit this job to the snapshot thread, which is idle.
    SnapshotJob(Job),
    /// Record the match indexes that this leader broadcasts to all members, with its term and
    /// commit index. The handshake uses them to detect peers that have lost state.
    MatchIndexes { term: Term, commit: Index, matches: Vec<PeerMatch> },
    /// Flush the frames for peers now, because the work that follows may take a while.
    FlushPeers,
    /// Respond to a client's request about this node with `DriverInput::AdminResponse`.
    AdminRequest { client: ClientId, request_id: u64, request: AdminRequest },
    /// Write this event to the event log.
    Event(NodeEvent),
    /// The node has shut down gracefully.
    Stopped,
    /// Exit the process because of a fatal error.
    Halt(FatalError),
}

/// An error that forces the node to exit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FatalError {
    /// An entry needs a newer version of this program.
    UpgradeRequired(String),
    /// The state machine has panicked, or can't encode its state.
    Panic(String),
    /// Data on disk is corrupt, or a committed entry is missing from the log.
    Corrupt(String),
    /// The disk can't be read.
    Disk(String),
    /// This node's state differs from that of a majority of the members.
    StateDiverged(String),
    /// The disk has been busy with one operation for too long.
    DiskStalled(Duration),
}
