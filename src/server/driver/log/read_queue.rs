//! The queue of log and snapshot reads for the file thread.

use std::collections::VecDeque;

use raft_model::{Index, LogId, Member, SnapshotId};

use crate::driver::consensus::ClientId;

/// A request to read from disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DiskRead {
    pub(crate) requester: ReadRequester,
    pub(crate) source: ReadSource,
    pub(crate) max_bytes: u64,
}

/// The recipient of a read's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadRequester {
    /// This node's state machine, for committed entries.
    StateMachine,
    /// A member, for entries or a snapshot chunk. The Raft core assigned the ticket to identify the
    /// read.
    Peer { peer: Member, ticket: u64 },
    /// A client that is downloading a snapshot.
    Client { client: ClientId, request_id: u64 },
    /// An archiver, or a node that is repairing its log.
    LogFetch(LogFetch),
}

/// A request for log entries from an archiver, or from a node that has lost entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogFetch {
    pub(crate) client: ClientId,
    pub(crate) request_id: u64,
    /// The entry that precedes the requested entries.
    pub(crate) prev: LogId,
    /// If set, entries are returned only if the log contains this entry.
    pub(crate) until: Option<LogId>,
}

/// The data to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadSource {
    /// Log entries.
    Entries { first: Index, last: Index },
    /// A chunk of a snapshot file.
    Snapshot { id: SnapshotId, offset: u64 },
}

impl DiskRead {
    /// The member that this read is for, if any.
    pub(super) const fn peer(&self) -> Option<Member> {
        match self.requester {
            ReadRequester::Peer { peer, .. } => Some(peer),
            _ => None,
        }
    }

    const fn is_snapshot_read(&self) -> bool {
        matches!(self.source, ReadSource::Snapshot { .. })
    }
}

/// The reads that are waiting for the file thread.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    pub(super) for_machine: Option<DiskRead>,
    pub(super) for_peers: VecDeque<DiskRead>,
    pub(super) for_clients: VecDeque<DiskRead>,
}

impl ReadQueue {
    /// Queues a read. Only the latest read is kept for the state machine and for each member.
    pub(super) fn push(&mut self, read: DiskRead) {
        match read.requester {
            ReadRequester::StateMachine => self.for_machine = Some(read),
            ReadRequester::Peer { peer, .. } => {
                // A snapshot read is deferred while the members disagree on the state hash, and the
                // member may need entries instead by the time it is queued. So a snapshot read
                // never replaces a log read.
                let is_replaced =
                    |queued: &DiskRead| !read.is_snapshot_read() || queued.is_snapshot_read();
                self.for_peers.retain(|queued| queued.peer() != Some(peer) || !is_replaced(queued));
                self.for_peers.push_back(read);
            }
            ReadRequester::Client { .. } | ReadRequester::LogFetch(_) => {
                self.for_clients.push_back(read)
            }
        }
    }

    pub(super) fn pop_for_client(&mut self, skips_snapshots: bool) -> Option<DiskRead> {
        let mut reads = self.for_clients.iter();
        let position = reads.position(|read| !(skips_snapshots && read.is_snapshot_read()))?;
        self.for_clients.remove(position)
    }

    pub(super) fn cancel_for_peer(&mut self, peer: Member) {
        self.for_peers.retain(|read| read.peer() != Some(peer));
    }

    /// The number of queued snapshot reads for clients.
    pub(crate) fn client_snapshot_read_count(&self) -> usize {
        self.for_clients.iter().filter(|read| read.is_snapshot_read()).count()
    }

    /// The number of queued snapshot reads for one client.
    pub(crate) fn snapshot_read_count_of(&self, id: ClientId) -> usize {
        let requesters = self.for_clients.iter().map(|read| read.requester);
        requesters
            .filter(|by| matches!(by, ReadRequester::Client { client, .. } if *client == id))
            .count()
    }

    /// The number of queued log reads for clients.
    pub(super) fn client_log_read_count(&self) -> usize {
        self.for_clients.len() - self.client_snapshot_read_count()
    }

    /// Whether the state machine or a member is waiting for a read.
    pub(super) fn is_blocking_cluster(&self) -> bool {
        self.for_machine.is_some() || !self.for_peers.is_empty()
    }
}
