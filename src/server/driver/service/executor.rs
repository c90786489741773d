//! The interface between the driver and a state machine that *executes* requests, such as Redis
//! commands, in jobs on another thread. The `execution` module describes when the driver uses it.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::{Batch, EntryKind, EntryRef, Index, LogId, LogTime};

use super::budget::{MemoryBudget, WriteHeadroom};
use crate::driver::clients::{ClientIdentity, Denial, RequestError};
use crate::driver::consensus::{Job, Stopwatch};

/// A state machine that executes some requests. The leader runs such a write once, and only its
/// effects become a log entry.
pub trait Executor {
    /// Whether this command or query must be executed.
    fn needs_execution(&self, request: &[u8]) -> bool;

    /// Whether a query that needs no execution is currently too expensive for the event loop.
    fn is_slow_query(&self, query: &[u8]) -> bool;

    /// Serves a read on the event loop if it is cheap.
    fn try_read(&self, read: &ExecutorRead) -> Result<ReadOutput, TryReadError>;

    /// Creates a job that serves a slow read from the current state, in which no key has expired.
    fn read_job(&self, read: ExecutorRead) -> Job;

    /// Creates a job that executes writes on the current state with the uncommitted entries applied
    /// on top.
    fn write_job(&self, writes: ExecutorWrites) -> Job;

    /// Whether the next entry has at least `min_effects` effects, and a job could take that work
    /// off the event loop.
    fn is_heavy_entry(&self, entry: EntryRef<'_>, min_effects: usize) -> bool;

    /// Creates a job that applies the next entry to a clone of the state. The batch contains only
    /// that entry.
    fn heavy_entry_job(&self, entry: Batch) -> Job;

    /// Returns the digest and run time of the slowest script since the last call. Called only while
    /// no job is running.
    fn take_slowest_script(&self) -> Option<(String, Duration)> {
        None
    }

    /// The memory used by the script interpreter process. Called only while no job is running.
    fn interpreter_bytes(&self) -> u64;
}

/// A read that may be served from the current state.
pub struct ExecutorRead {
    pub request: ExecutorRequest,
    /// The log time against which key expiry is evaluated.
    pub log_time: LogTime,
    /// The time since this node's last contact with a leader, which the reply includes.
    pub staleness: Option<Duration>,
    pub max_script_time: Duration,
    pub memory_budget: MemoryBudget,
    /// The estimated memory usage and its limit in bytes, as reported to monitoring.
    pub memory_gauge: (u64, Option<u64>),
}

/// The result of an executed read.
#[derive(Debug)]
pub struct ReadOutput {
    pub reply: ReadReply,
    /// Why the read or a part of it was denied, if it was.
    pub denial: Option<Denial>,
    /// Whether the reply is a rejection that a larger memory budget might have avoided.
    pub lacked_memory: bool,
    /// How long other reads have waited behind large replies, if the sender has said so.
    pub queue_delay: Option<Duration>,
}

#[derive(Debug)]
pub enum ReadReply {
    Frames(BytesMut),
    /// A response that is encoded incrementally as the client reads it.
    Streaming(StreamingResponse),
}

/// A large response, with the read metadata that each of its frames carries.
#[derive(Debug)]
pub struct StreamingResponse {
    pub read_index: Index,
    pub log_time: LogTime,
    pub staleness: Option<Duration>,
    pub parts: Box<dyn ResponseParts>,
}

/// The parts of a response that haven't been encoded yet.
pub trait ResponseParts: Debug + Send {
    /// Appends the next part, which fits into one frame. Returns the number of elements looked up
    /// in the store.
    fn encode_next(&mut self, out: &mut BytesMut) -> usize;

    /// The total size of the remaining parts.
    fn remaining_bytes(&self) -> usize;

    /// The memory used, excluding values shared with the store. It is constant for the lifetime of
    /// the response.
    fn owned_bytes(&self) -> usize;

    /// How much store data the response keeps alive, even if the store replaces or deletes that
    /// data.
    fn shared_bytes(&self) -> usize {
        self.remaining_bytes()
    }
}

/// Why a read couldn't be served immediately.
pub enum TryReadError {
    /// The read encountered an expired key, and must wait for the entry that deletes it.
    ExpiredKey,
    /// The read is too expensive for the event loop, and needs a job.
    TooSlow,
}

/// A client request as it is passed to the executor.
pub struct ExecutorRequest {
    /// The id that the client assigned to the request.
    pub id: u64,
    pub bytes: Bytes,
    /// `None` if the node ignores permissions.
    pub identity: Option<ClientIdentity>,
}

/// The input of a write job: requests that will become the entries starting at `first_entry`.
pub struct ExecutorWrites {
    /// The entries between the applied state and `first_entry`.
    pub uncommitted: Vec<Batch>,
    pub first_entry: LogId,
    /// The log time of the new entries.
    pub log_time: LogTime,
    pub requests: Vec<ExecutorRequest>,
    pub max_value_bytes: u64,
    pub max_script_time: Duration,
    /// How much the data may still grow.
    pub headroom: WriteHeadroom,
    /// The memory that the job may use for all requests together.
    pub memory_budget: MemoryBudget,
    /// The position in `requests` of the request that is being executed. The job updates it.
    pub position: Arc<AtomicUsize>,
}

/// The result of one request.
#[derive(Debug)]
pub enum ExecutionResult {
    /// The next entry. Once it is applied, the client receives `reply`, or the state machine's
    /// response if that is `None`.
    Entry {
        kind: EntryKind,
        payload: Bytes,
        reply: Option<BytesMut>,
        /// Why a part of the request was denied, if one was.
        denial: Option<Denial>,
        /// The state after the entry, which spares the leader the work of applying it.
        prepared: Option<Box<dyn Any + Send>>,
        /// The memory that this state doesn't share with the one before it.
        copied_bytes: usize,
    },
    /// The reply to a read.
    Read(ReadOutput),
    /// The state after a heavy entry; see `Executor::heavy_entry_job`.
    Prepared(Box<dyn Any + Send>),
    /// A write that was rejected without producing an entry.
    Rejected(RequestError),
}

/// Creates a job that returns results for a prefix of its requests. It may leave the rest to the
/// next job.
pub fn executor_job(
    work: impl FnOnce(Stopwatch<'_>) -> Vec<ExecutionResult> + Send + 'static,
) -> Job {
    Job::new(work)
}
