//! Reads from disk: what is to be read, who waits for it, and the queue for the file thread.

use std::collections::VecDeque;

use raft_model::{Index, LogId, Member, SnapshotId};

use crate::driver::consensus::ClientId;

/// A read from disk, and who waits for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DiskRead {
    pub(crate) requester: ReadRequester,
    pub(crate) source: ReadSource,
    pub(crate) max_bytes: u64,
}

/// Who waits for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadRequester {
    /// This node's state machine, for committed entries.
    StateMachine,
    /// A member, for entries or a chunk of a snapshot. The core gave the ticket.
    Peer { peer: Member, ticket: u64 },
    /// A client that downloads a snapshot.
    Client { client: ClientId, request_id: u64 },
    /// A damaged node that repairs its log.
    LogFetch(LogFetch),
}

/// The request of an archiver, or of a node that has lost entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogFetch {
    pub(crate) client: ClientId,
    pub(crate) request_id: u64,
    /// The entry before the wanted ones.
    pub(crate) prev: LogId,
    /// The node wants entries only from a log that holds this one.
    pub(crate) until: Option<LogId>,
}

/// What to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadSource {
    /// Entries of the log.
    Entries { first: Index, last: Index },
    /// A chunk of a snapshot's file.
    Snapshot { id: SnapshotId, offset: u64 },
}

impl DiskRead {
    /// The member that waits for this read.
    const fn peer(&self) -> Option<Member> {
        match self.requester {
            ReadRequester::Peer { peer, .. } => Some(peer),
            _ => None,
        }
    }

    const fn is_snapshot_read(&self) -> bool {
        matches!(self.source, ReadSource::Snapshot { .. })
    }
}

/// The reads that wait for the file thread.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    pub(super) for_machine: Option<DiskRead>,
    pub(super) for_peers: VecDeque<DiskRead>,
    pub(super) for_clients: VecDeque<DiskRead>,
}

impl ReadQueue {
    /// Adds a read. The state machine and each member wait only for their latest one.
    pub(super) fn push(&mut self, read: DiskRead) {
        match read.requester {
            ReadRequester::StateMachine => self.for_machine = Some(read),
            ReadRequester::Peer { peer, .. } => {
                // A disputed snapshot is read late, when the member may already need entries
                // instead. So a read of a snapshot replaces no read of entries.
                let replaces =
                    |queued: &DiskRead| !read.is_snapshot_read() || queued.is_snapshot_read();
                self.for_peers.retain(|queued| queued.peer() != Some(peer) || !replaces(queued));
                self.for_peers.push_back(read);
            }
            ReadRequester::Client { .. } | ReadRequester::LogFetch(_) => {
                self.for_clients.push_back(read)
            }
        }
    }

    pub(super) fn cancel_for_peer(&mut self, peer: Member) {
        self.for_peers.retain(|read| read.peer() != Some(peer));
    }

    /// How many reads of snapshots wait for clients.
    pub(crate) fn client_snapshot_reads(&self) -> usize {
        self.for_clients.iter().filter(|read| read.is_snapshot_read()).count()
    }

    /// How many reads of the log wait for clients.
    pub(super) fn client_log_reads(&self) -> usize {
        self.for_clients.len() - self.client_snapshot_reads()
    }

    /// Whether the state machine or a member waits.
    pub(super) fn is_blocking_cluster(&self) -> bool {
        self.for_machine.is_some() || !self.for_peers.is_empty()
    }
}
