//! The event loop's worker threads: the log thread, the file thread for slow disk work, the
//! lineage thread for the commit index, the executor thread, the snapshot thread for a custom state
//! machine, and one thread per DNS lookup, since a lookup may block for a long time.

use std::io;
use std::net::SocketAddr;
use std::process;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use mio::Waker;
use raft_ops::config::Address;
use raft_storage::{FileWork, LineageWork, LogWork};
use rustix::time::{ClockId, clock_gettime};

use crate::connections::connection::DialTarget;
use crate::driver::{Job, JobReport};
use crate::io_trait::{DiskWorkers, WorkerReport};

/// How long a dial waits for the first answer about a host name. A later answer serves the next dial.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a stopping node checks whether a thread has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Sends reports to the event loop and wakes it up.
#[derive(Clone)]
pub(crate) struct ReportSender {
    pub(crate) report_tx: Sender<WorkerReport>,
    pub(crate) waker: Arc<Waker>,
}

impl ReportSender {
    /// Sends a report. Returns whether the event loop is still running.
    fn send(&self, report: WorkerReport) -> bool {
        // The waker fails only if the event loop has exited.
        self.report_tx.send(report).is_ok() && self.waker.wake().is_ok()
    }
}

/// The log, file, lineage, executor and snapshot threads. Each gets one work item at a time.
/// Sending fails only if the event loop no longer reads the thread's reports.
pub(crate) struct WorkerThreads {
    pub(super) log_tx: Sender<LogWork>,
    pub(super) file_tx: Sender<FileWork>,
    pub(super) lineage_tx: Sender<LineageWork>,
    pub(super) executor_tx: Sender<Job>,
    pub(super) snapshot_tx: Sender<Job>,
    handles: ThreadHandles,
}

/// The worker threads, for waiting until they have finished their work and closed their files.
pub(super) struct ThreadHandles {
    log: JoinHandle<()>,
    files: JoinHandle<()>,
    lineage: JoinHandle<()>,
    executor: JoinHandle<()>,
    snapshot: JoinHandle<()>,
}

impl ThreadHandles {
    /// Waits for the thread that stores the commit index. Returns whether it has exited in time.
    pub(super) fn wait_for_lineage(&self, timeout: Duration) -> bool {
        wait_for_exit(&[&self.lineage], timeout)
    }

    /// Waits for all threads, unless one that uses the disk outlasts `disk_timeout`. Returns whether
    /// they have exited.
    pub(super) fn join(self, disk_timeout: Duration) -> bool {
        if !wait_for_exit(&[&self.log, &self.files, &self.lineage], disk_timeout) {
            return false;
        }
        for thread in [self.log, self.files, self.lineage, self.executor, self.snapshot] {
            // A panic on a worker thread aborts the process, so there is no error to handle.
            let _ = thread.join();
        }
        true
    }
}

/// Returns whether the threads have exited within `timeout`.
fn wait_for_exit(threads: &[&JoinHandle<()>], timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while !threads.iter().all(|thread| thread.is_finished()) {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(EXIT_POLL_INTERVAL);
    }
    true
}

impl WorkerThreads {
    /// Spawns the threads. They exit once this value is dropped and their work is finished.
    pub(crate) fn start(
        workers: DiskWorkers,
        report_sender: &ReportSender,
    ) -> io::Result<WorkerThreads> {
        let DiskWorkers { mut log, mut files, mut lineage } = workers;
        let (log_tx, log_thread) = spawn_worker("raft-log", report_sender, move |work| {
            let started_at = Instant::now();
            let result = log(work);
            WorkerReport::Log(result, started_at.elapsed())
        })?;
        let (file_tx, file_thread) =
            spawn_worker("raft-files", report_sender, move |work| WorkerReport::File(files(work)))?;
        let (lineage_tx, lineage_thread) =
            spawn_worker("raft-lineage", report_sender, move |work| {
                WorkerReport::Lineage(lineage(&work))
            })?;
        let (executor_tx, executor_thread) = spawn_worker("raft-executor", report_sender, |job| {
            WorkerReport::Executed(run_job(job))
        })?;
        let (snapshot_tx, snapshot_thread) = spawn_worker("raft-snapshot", report_sender, |job| {
            WorkerReport::SnapshotJob(run_job(job))
        })?;
        let handles = ThreadHandles {
            log: log_thread,
            files: file_thread,
            lineage: lineage_thread,
            executor: executor_thread,
            snapshot: snapshot_thread,
        };
        Ok(WorkerThreads { log_tx, file_tx, lineage_tx, executor_tx, snapshot_tx, handles })
    }

    /// Closes the channels, so that each thread exits after its current work.
    pub(super) fn stop(self) -> ThreadHandles {
        self.handles
    }
}

/// Spawns a thread that performs the work sent to it, and reports each result.
fn spawn_worker<W: Send + 'static>(
    name: &str,
    report_sender: &ReportSender,
    mut perform: impl FnMut(W) -> WorkerReport + Send + 'static,
) -> io::Result<(Sender<W>, JoinHandle<()>)> {
    let (work_tx, work_rx) = channel();
    let report_sender = report_sender.clone();
    let thread = spawn_critical_thread(name, move || {
        for work in work_rx {
            if !report_sender.send(perform(work)) {
                return;
            }
        }
    })?;
    Ok((work_tx, thread))
}

fn run_job(job: Job) -> JobReport {
    job.run(&mut start_stopwatch())
}

/// Returns a function that reports the time since this call, at most one kernel tick (1 to 10 ms)
/// too short.
///
/// A job checks the time after each entry. The precise clock would wait for that entry's cache
/// misses, so it is read only when the coarse clock has advanced.
fn start_stopwatch() -> impl FnMut() -> Duration {
    let mut last_tick = clock_gettime(ClockId::MonotonicCoarse);
    let started_at = Instant::now();
    let mut elapsed = Duration::ZERO;
    move || {
        let tick = clock_gettime(ClockId::MonotonicCoarse);
        if tick != last_tick {
            last_tick = tick;
            elapsed = started_at.elapsed();
        }
        elapsed
    }
}

/// Spawns a thread that the node can't run without. A panic on it aborts the process, even in
/// builds where panics unwind. Otherwise the other threads would wait for it forever.
fn spawn_critical_thread(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    struct AbortOnPanic;
    impl Drop for AbortOnPanic {
        fn drop(&mut self) {
            if thread::panicking() {
                process::abort();
            }
        }
    }
    let guarded = move || {
        let _guard = AbortOnPanic;
        body();
    };
    thread::Builder::new().name(name.to_owned()).spawn(guarded)
}

/// Resolves the address of a dial target. An IP address is returned immediately. A host name is
/// resolved on a separate thread, and the result arrives as a [`WorkerReport::Resolved`].
pub(crate) fn resolve_address(
    target: DialTarget,
    address: &Address,
    report_sender: &ReportSender,
) -> Option<SocketAddr> {
    if let Ok(host) = address.host.parse() {
        return Some(SocketAddr::new(host, address.port));
    }
    spawn_lookup(address.clone(), report_sender, move |ips| WorkerReport::Resolved(target, ips));
    None
}

/// Looks up a host name. The result arrives as a [`WorkerReport::HostResolved`].
pub(crate) fn look_up_host(name: &str, report_sender: &ReportSender) {
    let (address, name) = (Address { host: name.to_owned(), port: 0 }, name.to_owned());
    spawn_lookup(address, report_sender, move |ips| WorkerReport::HostResolved(name, ips));
}

fn spawn_lookup(
    address: Address,
    report_sender: &ReportSender,
    to_report: impl FnOnce(io::Result<Vec<SocketAddr>>) -> WorkerReport + Clone + Send + 'static,
) {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let (thread_sender, thread_report) = (report_sender.clone(), to_report.clone());
    let spawned = thread::Builder::new().name("raft-names".to_owned()).spawn(move || {
        thread_sender.send(thread_report(raft_net::resolve(&address, deadline)));
    });
    if let Err(error) = spawned {
        report_sender.send(to_report(Err(error)));
    }
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;
    use std::time::Duration;

    use super::*;

    /// Set in the child process, which panics.
    const CHILD_ENV_VAR: &str = "RAFT_TEST_PANICS";

    #[test]
    fn panic_on_disk_thread_aborts_process() {
        raft_test_support::deadline::start();
        if env::var_os(CHILD_ENV_VAR).is_some() {
            spawn_critical_thread("raft-log", || panic!("invariant violated")).unwrap();
            thread::sleep(Duration::from_secs(60));
            return;
        }
        let name = "process::threads::tests::panic_on_disk_thread_aborts_process";
        let mut child = Command::new(env::current_exe().unwrap());
        let output = child.args(["--exact", name]).env(CHILD_ENV_VAR, "1").output().unwrap();
        // Signal 6 is SIGABRT.
        assert_eq!(output.status.signal(), Some(6), "{:?}", output.status);
    }
}
