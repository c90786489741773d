//! The interface between the driver and a state machine that *executes* requests on another thread,
//! such as the commands of Redis. The part `execution` says when the driver uses it.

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
/// effects become an entry.
pub trait Executor {
    /// Whether a command or query is one that it executes.
    fn needs_execution(&self, request: &[u8]) -> bool;

    /// Whether a query of another kind is too much work for the event loop at present.
    fn is_slow(&self, query: &[u8]) -> bool;

    /// Answers a read on the event loop, if that is little work.
    fn try_read(&self, read: &ExecutorRead) -> Result<ReadOutput, TryReadError>;

    /// The job that answers a long read from the present state, in which no key has expired.
    fn read_job(&self, read: ExecutorRead) -> Job;

    /// The job that executes these writes, on the present state with the uncommitted entries on top.
    fn write_job(&self, writes: ExecutorWrites) -> Job;

    /// Whether the next entry has at least so many effects, and a job could spare the event loop that work.
    fn is_heavy(&self, entry: EntryRef<'_>, min_effects: usize) -> bool;

    /// The job that applies the next entry to a clone of the state. The batch has only that entry.
    fn heavy_entry_job(&self, entry: Batch) -> Job;

    /// The digest of the script with the longest run since the last call, and the time of that run.
    /// It is called only while no job is running.
    fn take_slowest_script(&self) -> Option<(String, Duration)> {
        None
    }

    /// The memory of the process for scripts. This, too, is called only while no job is running.
    fn interpreter_bytes(&self) -> u64;
}

/// A read that may be answered from the present state.
pub struct ExecutorRead {
    pub request: ExecutorRequest,
    /// The time by which keys count as expired.
    pub log_time: LogTime,
    /// How long ago this node heard a leader. The reply tells that.
    pub staleness: Option<Duration>,
    pub max_script_time: Duration,
    pub memory_budget: MemoryBudget,
    /// The used and the available bytes of memory, as monitors are told them.
    pub memory_gauge: (u64, Option<u64>),
}

/// The reply to a read.
#[derive(Debug)]
pub struct ReadOutput {
    pub reply: ReadReply,
    /// Why the read or a part of it was denied, if it was.
    pub denial: Option<Denial>,
}

#[derive(Debug)]
pub enum ReadReply {
    Frames(BytesMut),
    /// An answer that is encoded while its client reads it.
    Streaming(StreamingResponse),
}

/// An answer, with what each of its frames tells of the read.
#[derive(Debug)]
pub struct StreamingResponse {
    pub read_index: Index,
    pub log_time: LogTime,
    pub staleness: Option<Duration>,
    pub parts: Box<dyn ResponseParts>,
}

/// What is left of an answer.
pub trait ResponseParts: Debug + Send {
    /// Appends the next part. It fits into a frame. Returns how many elements it had to find in the store.
    fn encode_next(&mut self, out: &mut BytesMut) -> usize;

    /// The length of the parts that are still to come.
    fn remaining_bytes(&self) -> usize;

    /// The memory that it takes beside the values that it shares with the store. It stays the same to the end.
    fn owned_bytes(&self) -> usize;

    /// How much of the store it keeps alive, even if the store replaces or deletes that.
    fn shared_bytes(&self) -> usize {
        self.remaining_bytes()
    }
}

/// Why a read has no answer yet.
pub enum TryReadError {
    /// It has met an expired key, and must wait for the entry that deletes it.
    ExpiredKey,
    /// It is too much work for the event loop, and needs a job.
    TooSlow,
}

/// A client's request.
pub struct ExecutorRequest {
    /// The client's number for it.
    pub id: u64,
    pub bytes: Bytes,
    /// `None` if the node ignores permissions.
    pub identity: Option<ClientIdentity>,
}

/// Requests that are to become the entries from `first` on.
pub struct ExecutorWrites {
    /// The entries between the present state and `first`.
    pub uncommitted: Vec<Batch>,
    pub first_entry: LogId,
    /// The log time that the new entries get.
    pub log_time: LogTime,
    pub requests: Vec<ExecutorRequest>,
    pub max_value_bytes: u64,
    pub max_script_time: Duration,
    /// How much more memory the data may take.
    pub headroom: WriteHeadroom,
    /// How much memory the job may take, for all requests together.
    pub memory_budget: MemoryBudget,
    /// The job keeps here which of the requests it is executing.
    pub position: Arc<AtomicUsize>,
}

/// The result of one request.
#[derive(Debug)]
pub enum ExecutionResult {
    /// The next entry. Once it is applied, the client gets `reply`, or else the state machine's answer.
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
    /// The state after a heavy entry.
    Prepared(Box<dyn Any + Send>),
    /// A write that gets no entry.
    Rejected(RequestError),
}

/// A job with the results of its first requests. It may leave the others to the next job.
pub fn executor_job(
    work: impl FnOnce(Stopwatch<'_>) -> Vec<ExecutionResult> + Send + 'static,
) -> Job {
    Job::new(work)
}
