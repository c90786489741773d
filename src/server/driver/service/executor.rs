//! The interface between the driver and a state machine that *executes* requests on another thread,
//! such as the commands of Redis. The part `execution` says when the driver uses it.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::{Batch, EntryKind, EntryRef, Index, LogId, LogTime};

use super::allowance::{Allowance, SpareBytes};
use crate::driver::clients::{Denial, Identity, RequestRefusal};
use crate::driver::core::{Job, Stopwatch};

/// A state machine that executes some requests. The leader runs such a write once, and only its
/// effects become an entry.
pub trait Executor {
    /// Whether a command or query is one that it executes.
    fn executes(&self, request: &[u8]) -> bool;

    /// Whether a query of another kind is too much work for the event loop at present.
    fn is_slow(&self, query: &[u8]) -> bool;

    /// Answers a read on the event loop, if that is little work.
    fn read(&self, read: &Read) -> Result<Answered, Unread>;

    /// The job that answers a long read from the present state, in which no key has expired.
    fn read_job(&self, read: Read) -> Job;

    /// The job that executes these writes, on the present state with the uncommitted entries on top.
    fn write_job(&self, writes: Writes) -> Job;

    /// Whether the next entry has at least so many effects, and a job could spare the event loop that work.
    fn is_heavy(&self, entry: EntryRef<'_>, effects: usize) -> bool;

    /// The job that applies the next entry to a clone of the state. The batch has only that entry.
    fn entry_job(&self, entry: Batch) -> Job;

    /// The digest of the script with the longest run since the last call, and the time of that run.
    /// It is called only while no job is running.
    fn take_slowest_script(&self) -> Option<(String, Duration)> {
        None
    }

    /// The memory of the process for scripts. This, too, is called only while no job is running.
    fn interpreter_bytes(&self) -> u64;
}

/// A read that may be answered from the present state.
pub struct Read {
    pub request: Submitted,
    /// The time by which keys count as expired.
    pub log_time: LogTime,
    /// How long ago this node heard a leader. The reply tells that.
    pub heard_ago: Option<Duration>,
    pub max_script_time: Duration,
    pub allowance: Allowance,
    /// The used and the available bytes of memory, as monitors are told them.
    pub memory_gauge: (u64, Option<u64>),
}

/// The reply to a read.
#[derive(Debug)]
pub struct Answered {
    pub reply: ReadReply,
    /// Why the read or a part of it was denied, if it was.
    pub denial: Option<Denial>,
}

#[derive(Debug)]
pub enum ReadReply {
    Frames(BytesMut),
    /// An answer that is encoded while its client reads it.
    InParts(LongAnswer),
}

/// An answer, with what each of its frames tells of the read.
#[derive(Debug)]
pub struct LongAnswer {
    pub read_index: Index,
    pub log_time: LogTime,
    pub heard_ago: Option<Duration>,
    pub parts: Box<dyn AnswerParts>,
}

/// What is left of an answer.
pub trait AnswerParts: Debug + Send {
    /// Appends the next part. It fits into a frame. Returns how many elements it had to find in the store.
    fn put_next(&mut self, out: &mut BytesMut) -> usize;

    /// The length of the parts that are still to come.
    fn left_bytes(&self) -> usize;

    /// The memory that it takes beside the values that it shares with the store. It stays the same to the end.
    fn own_bytes(&self) -> usize;

    /// How much of the store it keeps alive, even if the store replaces or deletes that.
    fn shared_bytes(&self) -> usize {
        self.left_bytes()
    }
}

/// Why a read has no answer yet.
pub enum Unread {
    /// It has met an expired key, and must wait for the entry that deletes it.
    Expired,
    /// It is too much work for the event loop, and needs a job.
    Slow,
}

/// A client's request.
pub struct Submitted {
    /// The client's number for it.
    pub id: u64,
    pub bytes: Bytes,
    /// `None` if the node ignores permissions.
    pub identity: Option<Identity>,
}

/// Requests that are to become the entries from `first` on.
pub struct Writes {
    /// The entries between the present state and `first`.
    pub uncommitted: Vec<Batch>,
    pub first: LogId,
    /// The log time that the new entries get.
    pub time: LogTime,
    pub requests: Vec<Submitted>,
    pub max_value_bytes: u64,
    pub max_script_time: Duration,
    /// How much more memory the data may take.
    pub spare_bytes: SpareBytes,
    /// How much memory the job may take, for all requests together.
    pub allowance: Allowance,
    /// The job keeps here which of the requests it is executing.
    pub position: Arc<AtomicUsize>,
}

/// The result of one request.
#[derive(Debug)]
pub enum Executed {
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
    Answered(Answered),
    /// The state after a heavy entry.
    Prepared(Box<dyn Any + Send>),
    /// A write that gets no entry.
    Refused(RequestRefusal),
}

/// A job with the results of its first requests. It may leave the others to the next job.
pub fn executor_job(work: impl FnOnce(Stopwatch<'_>) -> Vec<Executed> + Send + 'static) -> Job {
    Job::new(work)
}
