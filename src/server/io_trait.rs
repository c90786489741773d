//! What the server needs from the operating system: sockets, clocks, random numbers and the disk
//! threads.
//!
//! The server reaches them only through the trait [`Io`]. The event loop implements it with
//! the operating system, the simulator with a simulated one.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use raft_model::{LogTime, Time};
use raft_ops::config::Address;
use raft_state::machine::checkpoint::FEATURE_LEVEL;
use raft_storage::{FileReport, FileWork, LogReport, LogWork, StorageError};
use raft_wire::AdminRequest;

use super::connections::connection::{ConnectionId, DialTarget};
use super::driver::{Job, JobReport};

/// The operating system as the server uses it. No method blocks.
pub trait Io {
    /// A connection in both directions. Reads and writes return `WouldBlock` instead of waiting. A
    /// read that doesn't fill the buffer has taken all available data; later data is reported as
    /// [`Readiness`].
    type Stream: Read + Write;

    /// The time since some moment before the start, by a clock that never goes back.
    fn now(&self) -> Time;

    /// The wall time, from which log time is derived.
    fn wall_time(&self) -> LogTime;

    /// What the calling thread has done since its start, if the system says so.
    fn thread_time(&mut self) -> Option<ThreadTime> {
        None
    }

    fn random(&mut self) -> u128;

    /// The highest feature level that the node supports. The simulator also runs nodes of earlier
    /// versions, which support less.
    fn feature_level(&self) -> u32 {
        FEATURE_LEVEL
    }

    /// Whether the node handles small snapshots and entries as it does large ones. Otherwise the
    /// simulator, whose data is small, would never run that code.
    fn treats_data_as_large(&self) -> bool {
        false
    }

    /// Answers a question about the process, or says why it can't.
    fn handle_admin_request(&mut self, request: &AdminRequest) -> Result<Vec<u8>, String> {
        Err(format!("this node can't answer {request:?}"))
    }

    /// Looks up an address. Returns `None` if that takes time; then a [`WorkerReport::Resolved`]
    /// follows.
    fn resolve(&mut self, target: DialTarget, address: &Address) -> Option<SocketAddr>;

    /// Starts to connect. The connection ends if sent data stays unacknowledged for `ack_timeout`.
    fn connect(&mut self, address: SocketAddr, ack_timeout: Duration) -> io::Result<Self::Stream>;

    /// Whether a started connection is established.
    fn is_connected(&mut self, stream: &Self::Stream) -> io::Result<bool>;

    /// Accepts the next incoming connection.
    fn accept(&mut self) -> io::Result<(Self::Stream, SocketAddr)>;

    /// Sets how long sent data may stay unacknowledged on an accepted connection.
    fn set_ack_timeout(&mut self, stream: &Self::Stream, ack_timeout: Duration) -> io::Result<()>;

    /// Reports events of the stream under this id from now on.
    fn register(&mut self, stream: &mut Self::Stream, id: ConnectionId) -> io::Result<()>;

    /// Closes the sending direction. The other side may still send.
    fn shutdown_write(&mut self, stream: &mut Self::Stream) -> io::Result<()>;

    /// Stops reporting events of the stream, which is about to be closed.
    fn deregister(&mut self, stream: &mut Self::Stream);

    /// Starts the disk threads. Called once, when the node has a log.
    fn start_disk_threads(&mut self, workers: DiskWorkers) -> io::Result<()>;

    /// Gives work to the idle log thread. A [`WorkerReport::Log`] follows.
    fn submit_log_work(&mut self, work: LogWork);

    /// Gives work to the idle file thread. A [`WorkerReport::File`] follows.
    fn submit_file_work(&mut self, work: FileWork);

    /// Gives a job to the idle executor thread. A [`WorkerReport::Executed`] follows.
    fn submit_executor_job(&mut self, job: Job);

    /// Gives a job to the idle snapshot thread. A [`WorkerReport::SnapshotJob`] follows.
    fn submit_snapshot_job(&mut self, job: Job);
}

/// How a thread has spent its time. The rest of the time it slept, or it was stopped.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ThreadTime {
    /// How long it has run.
    pub cpu_time: Duration,
    /// How long it was ready to run, while other threads had the processors.
    pub run_queue_time: Duration,
}

/// What threads report to the server.
#[derive(Debug)]
pub enum WorkerReport {
    /// The result of the log thread's work, and how long it took.
    Log(Result<LogReport, StorageError>, Duration),
    /// The result of the file thread's work.
    File(Result<FileReport, StorageError>),
    /// The result of the executor thread's job.
    Executed(JobReport),
    /// The result of the snapshot thread's job.
    SnapshotJob(JobReport),
    /// The IP addresses of a host name that was looked up.
    Resolved(DialTarget, io::Result<Vec<SocketAddr>>),
}

/// Carries out the log thread's work.
pub type LogWorkerFn = dyn FnMut(LogWork) -> Result<LogReport, StorageError> + Send;

/// Carries out the file thread's work.
pub type FileWorkerFn = dyn FnMut(FileWork) -> Result<FileReport, StorageError> + Send;

/// The functions that work on an open data directory. Each is called by one thread only.
pub struct DiskWorkers {
    /// Writes and syncs the log.
    pub log: Box<LogWorkerFn>,
    /// Does everything slow: preallocation, reads of old entries, snapshots.
    pub files: Box<FileWorkerFn>,
}

impl fmt::Debug for DiskWorkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Workers").finish_non_exhaustive()
    }
}

/// What has happened to a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Readiness {
    /// There may be data to read, the end of the stream, or an error.
    pub readable: bool,
    /// The other side has closed the connection, or it is broken. Earlier data can still be read.
    pub closed: bool,
    /// The stream may accept data. For a started connection: it is established or has failed.
    pub writable: bool,
}
