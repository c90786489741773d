//! What the server needs from the operating system: sockets, clocks, random numbers and the disk
//! threads.
//!
//! The server accesses them only through the [`Io`] trait. The event loop implements it on top of
//! the operating system, and the simulator provides a simulated implementation.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use raft_model::feature_level::MIN_FEATURE_LEVEL;
use raft_model::{LogTime, Time};
use raft_ops::config::Address;
use raft_state::machine::checkpoint::FEATURE_LEVEL;
use raft_storage::{
    FileReport, FileWork, LineageReport, LineageWork, LogReport, LogWork, StorageError,
};
use raft_wire::{AdminRequest, SourceAddresses, VersionRange};

use super::connections::connection::{ConnectionId, DialTarget};
use super::driver::{Job, JobReport};

/// The server's interface to the operating system. No method blocks.
pub trait Io {
    /// A bidirectional, non-blocking connection: reads and writes return `WouldBlock` instead of
    /// waiting. A read that doesn't fill the buffer has drained all available data; later data is
    /// signalled by [`Readiness`].
    type Stream: Read + Write;

    /// The monotonic time, measured from an arbitrary instant before startup.
    fn now(&self) -> Time;

    /// The wall-clock time, from which log time is derived.
    fn wall_time(&self) -> LogTime;

    /// The calling thread's cumulative scheduler statistics, if the system provides them.
    fn thread_time(&mut self) -> Option<ThreadTime> {
        None
    }

    /// How long the event loop has waited with nothing to do. A pause of the process doesn't count.
    fn idle_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns 128 random bits.
    fn random(&mut self) -> u128;

    /// The feature levels at which the node can run a cluster. The simulator overrides them to model
    /// an upgrade.
    fn feature_levels(&self) -> VersionRange {
        VersionRange { lowest: MIN_FEATURE_LEVEL, highest: FEATURE_LEVEL }
    }

    /// Whether small snapshots and entries take the code paths for large ones. Without this, the
    /// simulator's small data would never exercise those paths.
    fn treats_data_as_large(&self) -> bool {
        false
    }

    /// A write window of this many bytes and entries. The simulator compares the adaptive window
    /// with fixed ones.
    fn fixed_write_window(&self) -> Option<(u64, u64)> {
        None
    }

    /// Whether a leader gathers commit groups. The simulator compares both ways.
    fn gathers_writes(&self) -> bool {
        true
    }

    /// Responds to an admin request about the process, or returns the reason why it can't.
    fn handle_admin_request(&mut self, request: &AdminRequest) -> Result<Vec<u8>, String> {
        Err(format!("this node can't answer {request:?}"))
    }

    /// Resolves an address. Returns `None` if that would block; the result then arrives as a
    /// [`WorkerReport::Resolved`].
    fn resolve(&mut self, target: DialTarget, address: &Address) -> Option<SocketAddr>;

    /// Starts looking up a host name. A [`WorkerReport::HostResolved`] follows.
    fn look_up_host(&mut self, _name: &str) {}

    /// Whether `ip` belongs to this host.
    fn is_this_host(&self, ip: IpAddr) -> bool;

    /// The addresses from which this host reaches the other end of `stream`, if that is another host.
    fn source_addresses(&self, _stream: &Self::Stream) -> Option<SourceAddresses> {
        None
    }

    /// The address of this node from which it can dial `remote`, if the kernel would choose another
    /// source. `advertised` is the node's `Host` and `Port`.
    fn own_source_ip(&mut self, _advertised: &Address, _remote: SocketAddr) -> Option<IpAddr> {
        None
    }

    /// Starts connecting, from `source` if given. The connection is dropped if sent data stays
    /// unacknowledged for `ack_timeout`.
    fn connect(
        &mut self,
        address: SocketAddr,
        source: Option<IpAddr>,
        ack_timeout: Duration,
    ) -> io::Result<Self::Stream>;

    /// Whether a pending outbound connection has been established.
    fn is_connected(&mut self, stream: &Self::Stream) -> io::Result<bool>;

    /// Accepts the next incoming connection.
    fn accept(&mut self) -> io::Result<(Self::Stream, SocketAddr)>;

    /// Sets how long sent data may stay unacknowledged on an accepted connection.
    fn set_ack_timeout(&mut self, stream: &Self::Stream, ack_timeout: Duration) -> io::Result<()>;

    /// Registers the stream for readiness events, which will carry `id`.
    fn register(&mut self, stream: &mut Self::Stream, id: ConnectionId) -> io::Result<()>;

    /// Shuts down the write half of the stream. The remote side may still send.
    fn shutdown_write(&mut self, stream: &mut Self::Stream) -> io::Result<()>;

    /// Stops readiness events for a stream that is about to be closed.
    fn deregister(&mut self, stream: &mut Self::Stream);

    /// Starts the disk threads. Called once, when the node has a log.
    fn start_disk_threads(&mut self, workers: DiskWorkers) -> io::Result<()>;

    /// Submits work to the log thread, which must be idle. A [`WorkerReport::Log`] follows.
    fn submit_log_work(&mut self, work: LogWork);

    /// Submits work to the file thread, which must be idle. A [`WorkerReport::File`] follows.
    fn submit_file_work(&mut self, work: FileWork);

    /// Submits work to the lineage thread, which must be idle. A [`WorkerReport::Lineage`] follows.
    fn submit_lineage_work(&mut self, work: LineageWork);

    /// Submits a job to the executor thread, which runs commands outside the event loop and must be
    /// idle. A [`WorkerReport::Executed`] follows.
    fn submit_executor_job(&mut self, job: Job);

    /// Submits a job to the snapshot thread, which must be idle. A [`WorkerReport::SnapshotJob`]
    /// follows.
    fn submit_snapshot_job(&mut self, job: Job);
}

/// A thread's scheduler statistics. For the remaining time, the thread was sleeping or stopped.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ThreadTime {
    /// The time spent running on a CPU.
    pub cpu_time: Duration,
    /// The time spent runnable, but waiting for a CPU.
    pub run_queue_time: Duration,
}

/// A result that a worker thread sends to the server.
#[derive(Debug)]
pub enum WorkerReport {
    /// The result of the log thread's work, and how long it took.
    Log(Result<LogReport, StorageError>, Duration),
    /// The result of the file thread's work.
    File(Result<FileReport, StorageError>),
    /// The result of the lineage thread's work.
    Lineage(Result<LineageReport, StorageError>),
    /// The result of the executor thread's job.
    Executed(JobReport),
    /// The result of the snapshot thread's job.
    SnapshotJob(JobReport),
    /// The IP addresses to which a host name resolved.
    Resolved(DialTarget, io::Result<Vec<SocketAddr>>),
    /// The result of [`Io::look_up_host`] for this name.
    HostResolved(String, io::Result<Vec<SocketAddr>>),
}

/// Executes the log thread's work.
pub type LogWorkerFn = dyn FnMut(LogWork) -> Result<LogReport, StorageError> + Send;

/// Executes the file thread's work.
pub type FileWorkerFn = dyn FnMut(FileWork) -> Result<FileReport, StorageError> + Send;

/// Executes the lineage thread's work.
pub type LineageWorkerFn = dyn FnMut(&LineageWork) -> Result<LineageReport, StorageError> + Send;

/// The functions that perform I/O on an open data directory. Each is called by one thread only.
pub struct DiskWorkers {
    /// Writes and syncs the log.
    pub log: Box<LogWorkerFn>,
    /// Does everything slow: preallocation, reads of old entries, snapshots.
    pub files: Box<FileWorkerFn>,
    /// Writes and syncs the commit index.
    pub lineage: Box<LineageWorkerFn>,
}

impl fmt::Debug for DiskWorkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskWorkers").finish_non_exhaustive()
    }
}

/// A readiness event for a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Readiness {
    /// A read may return data, EOF or an error.
    pub readable: bool,
    /// The connection was closed by the remote side, or is broken. Buffered data can still be read.
    pub closed: bool,
    /// The stream may accept data. For a pending connection, the attempt has succeeded or failed.
    pub writable: bool,
}
