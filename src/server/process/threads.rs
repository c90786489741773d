//! The threads beside the event loop: the log thread, the file thread for long work on the disk,
//! the executor thread, the snapshot thread for a program's own machine, and one thread for each DNS
//! lookup, since a lookup may block for long.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::process;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use mio::Waker;
use raft_ops::config::Address;
use raft_storage::{FileWork, LogWork};

use crate::connections::connection::Callee;
use crate::driver::{Job, JobReport};
use crate::outside::{Report, Workers};

/// Sends reports to the event loop and wakes it up.
#[derive(Clone)]
pub(crate) struct Mailbox {
    pub(crate) reports: Sender<Report>,
    pub(crate) waker: Arc<Waker>,
}

impl Mailbox {
    /// Returns whether the event loop still runs.
    fn send(&self, report: Report) -> bool {
        // The waker fails only if the event loop has ended.
        self.reports.send(report).is_ok() && self.waker.wake().is_ok()
    }
}

/// The log, file, executor and snapshot threads. Each gets one piece of work at a time. Sending fails only if
/// the event loop no longer reads the thread's reports.
pub(crate) struct Threads {
    pub(super) log: Sender<LogWork>,
    pub(super) files: Sender<FileWork>,
    pub(super) jobs: Sender<Job>,
    pub(super) snapshot_jobs: Sender<Job>,
    threads: [JoinHandle<()>; 4],
}

impl Threads {
    /// Starts the threads. They end when this value is dropped and their work is finished.
    pub(crate) fn start(workers: Workers, mailbox: Mailbox) -> io::Result<Threads> {
        let Workers { log: mut log_worker, files: mut file_worker } = workers;
        let (log, log_works) = channel::<LogWork>();
        let (files, file_works) = channel::<FileWork>();
        let (jobs, executor) = start_for_jobs("raft-executor", Report::Executed, mailbox.clone())?;
        let (snapshot_jobs, snapshot_thread) =
            start_for_jobs("raft-snapshot", Report::SnapshotJob, mailbox.clone())?;
        let file_mailbox = mailbox.clone();
        let log_thread = start_thread("raft-log", move || {
            for work in log_works {
                let begun = Instant::now();
                let result = log_worker(work);
                if !mailbox.send(Report::Log(result, begun.elapsed())) {
                    return;
                }
            }
        })?;
        let file_thread = start_thread("raft-files", move || {
            for work in file_works {
                let result = file_worker(work);
                if !file_mailbox.send(Report::File(result)) {
                    return;
                }
            }
        })?;
        let threads = [log_thread, file_thread, executor, snapshot_thread];
        Ok(Threads { log, files, jobs, snapshot_jobs, threads })
    }

    /// Waits until the threads have finished their work and closed their files.
    pub(crate) fn join(self) {
        // Each thread exits when its channel is closed.
        drop((self.log, self.files, self.jobs, self.snapshot_jobs));
        for thread in self.threads {
            // A panic on one of them has ended the process, so there is no error to handle.
            let _ = thread.join();
        }
    }
}

/// Starts a thread that runs the jobs that are sent to it.
fn start_for_jobs(
    name: &str,
    to_report: fn(JobReport) -> Report,
    mailbox: Mailbox,
) -> io::Result<(Sender<Job>, JoinHandle<()>)> {
    let (jobs, next_jobs) = channel::<Job>();
    let thread = start_thread(name, move || {
        for job in next_jobs {
            let begun = Instant::now();
            let result = job.run(&mut || begun.elapsed());
            if !mailbox.send(to_report(result)) {
                return;
            }
        }
    })?;
    Ok((jobs, thread))
}

/// Starts a thread that the node can't do without. A panic on it ends the process, even in builds
/// where panics unwind. Otherwise the other threads would wait for it forever.
fn start_thread(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    struct EndsProcess;
    impl Drop for EndsProcess {
        fn drop(&mut self) {
            if thread::panicking() {
                process::abort();
            }
        }
    }
    let guarded = move || {
        let _guard = EndsProcess;
        body();
    };
    thread::Builder::new().name(name.to_owned()).spawn(guarded)
}

/// Resolves the address of a node to connect to. Returns an IP address at once. A host name is
/// looked up on a thread, and the answer arrives as a [`Report::Addresses`].
pub(crate) fn look_up(callee: Callee, address: &Address, mailbox: &Mailbox) -> Option<SocketAddr> {
    if let Ok(host) = address.host.parse() {
        return Some(SocketAddr::new(host, address.port));
    }
    let (host, port) = (address.host.clone(), address.port);
    let own = mailbox.clone();
    let spawned = thread::Builder::new().name("raft-names".to_owned()).spawn(move || {
        let found = (host.as_str(), port).to_socket_addrs().map(Iterator::collect);
        own.send(Report::Addresses(callee, found));
    });
    if let Err(error) = spawned {
        mailbox.send(Report::Addresses(callee, Err(error)));
    }
    None
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;
    use std::time::Duration;

    use super::*;

    /// Set in the process that panics.
    const CHILD: &str = "RAFT_TEST_PANICS";

    #[test]
    fn a_panic_on_a_disk_thread_ends_the_process() {
        raft_test_support::deadline::start();
        if env::var_os(CHILD).is_some() {
            start_thread("raft-log", || panic!("a broken rule")).unwrap();
            thread::sleep(Duration::from_secs(60));
            return;
        }
        let name = "process::threads::tests::a_panic_on_a_disk_thread_ends_the_process";
        let mut child = Command::new(env::current_exe().unwrap());
        let output = child.args(["--exact", name]).env(CHILD, "1").output().unwrap();
        assert_eq!(output.status.signal(), Some(6), "{:?}", output.status);
    }
}
