//! What the driver asks of the shell.

use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, Member, PeerMatch, Term};
use raft_storage::{FileWork, LogWork};
use raft_wire::AdminRequest;

use super::event::NodeEvent;
use super::job::Job;

/// The number of a client's connection. Numbers are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u64);

/// Something that the caller must do.
#[derive(Debug)]
pub enum DriverOutput {
    /// Send complete frames to a member. They go before all entries.
    SendToPeer { peer: Member, frames: Bytes },
    /// Send one frame with entries to a member. All receivers share the bytes of the entries.
    SendEntries { peer: Member, header: Bytes, entries: Bytes },
    /// Send complete frames with replies to a client.
    SendToClient { client: ClientId, replies: Bytes },
    /// Give this work to the log thread, which is idle.
    Log(LogWork),
    /// Give this work to the file thread, which is idle.
    File(FileWork),
    /// Give this job to the executor thread, which is idle.
    Execute(Job),
    /// Give this job to the snapshot thread, which is idle.
    SnapshotJob(Job),
    /// What this leader tells all members about each other, with its term and commit index. The module
    /// that checks peers needs it too.
    MatchIndexes { term: Term, commit: Index, matches: Vec<PeerMatch> },
    /// Write the frames for other members now. What follows may take a while.
    FlushPeers,
    /// Answer a client's question about this node, with `DriverInput::AdminResponse`.
    AdminRequest { client: ClientId, request_id: u64, request: AdminRequest },
    /// Log this for the operator.
    Event(NodeEvent),
    /// The node has shut down in good order.
    Stopped,
    /// End the process, because the node can't go on.
    Halt(FatalError),
}

/// Why a node can't go on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FatalError {
    /// An entry needs a newer version of this program.
    UpgradeRequired(String),
    /// The state machine has panicked, or can't encode its state.
    Panic(String),
    /// Data on the disk is damaged, or the log lacks a committed entry.
    Corrupt(String),
    /// The disk can't be read.
    Disk(String),
    /// A majority of the members has another state.
    StateDiverged(String),
    /// The disk has been busy with one operation for too long.
    DiskStalled(Duration),
}
