//! What the driver asks of the shell.

use std::time::Duration;

use bytes::Bytes;
use raft_model::{Index, Member, PeerMatch, Term};
use raft_storage::{FileWork, LogWork};
use raft_wire::NodeQuestion;

use super::job::Job;
use super::notice::Notice;

/// The number of a client's connection. Numbers are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u64);

/// Something that the caller must do.
#[derive(Debug)]
pub enum DriverOutput {
    /// Send complete frames to a member. They go before all entries.
    ToPeer { peer: Member, frames: Bytes },
    /// Send one frame with entries to a member. All receivers share the bytes of the entries.
    EntriesToPeer { peer: Member, head: Bytes, entries: Bytes },
    /// Send complete frames with replies to a client.
    ToClient { client: ClientId, replies: Bytes },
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
    Matches { term: Term, commit: Index, matches: Vec<PeerMatch> },
    /// Write the frames for other members now. What follows may take a while.
    SendToPeers,
    /// Answer a client's question about this node, with `DriverInput::Answer`.
    Question { client: ClientId, request: u64, question: NodeQuestion },
    /// Log this for the operator.
    Notice(Notice),
    /// The node has shut down in good order.
    Stopped,
    /// End the process, because the node can't go on.
    Halt(Halt),
}

/// Why a node can't go on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Halt {
    /// An entry needs a newer version of this program.
    Newer(String),
    /// The state machine has panicked, or can't encode its state.
    Panic(String),
    /// Data on the disk is damaged, or the log lacks a committed entry.
    Corrupt(String),
    /// The disk can't be read.
    Disk(String),
    /// A majority of the members has another state.
    Differs(String),
    /// The disk has been busy with one operation for too long.
    DiskStill(Duration),
}
