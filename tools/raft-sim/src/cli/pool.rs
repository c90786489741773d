//! Runs seeds in worker processes, since a simulation may abort its process or never finish.
//!
//! With N workers, each worker simulates every N-th seed and prints one line of JSON per seed. So
//! the pool knows each worker's current seed without sending it anything. One thread per worker
//! forwards these lines to a channel, which [`WorkerPool::poll_report`] reads. If a worker dies or
//! times out, that is reported as a failure of its current seed, and a new worker takes over its
//! *slot* (its index in `WorkerPool::workers`).

use std::env;
use std::io::{self, BufRead, BufReader};
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use raft_sim::simulation::ScenarioOverrides;

use super::worker::SeedReport;
use super::{EXIT_VIOLATION, overrides_to_args};

/// The maximum time for which [`WorkerPool::poll_report`] blocks.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The seeds that a pool simulates, and how it runs them.
pub(super) struct PoolConfig {
    pub(super) seeds: RangeInclusive<u64>,
    /// The number of workers that run concurrently.
    pub(super) worker_count: u16,
    pub(super) overrides: ScenarioOverrides,
    /// A seed that takes longer than this is considered hung.
    pub(super) seed_timeout: Duration,
    /// Whether to shield the workers from Ctrl-C, because this process handles it.
    pub(super) detach_workers: bool,
}

pub(super) struct WorkerPool {
    config: PoolConfig,
    /// The worker in each slot, or `None` once the slot has finished all its seeds.
    workers: Vec<Option<Worker>>,
    /// The channel of worker events. Each event is tagged with its worker's slot.
    sender: Sender<(usize, WorkerEvent)>,
    receiver: Receiver<(usize, WorkerEvent)>,
}

/// An event read from a worker's standard output.
enum WorkerEvent {
    /// The worker has finished a seed.
    Report(SeedReport),
    /// The worker's process has exited.
    EndOfOutput,
}

struct Worker {
    child: Child,
    /// The seed that the worker is simulating.
    seed: u64,
    seed_started_at: Instant,
}

impl PoolConfig {
    /// Returns the seed that the same worker simulates after `seed`, if any.
    fn seed_after(&self, seed: u64) -> Option<u64> {
        seed.checked_add(self.worker_count.into()).filter(|next| self.seeds.contains(next))
    }
}

impl Worker {
    fn has_timed_out(&self, timeout: Duration) -> bool {
        self.seed_started_at.elapsed() > timeout
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The worker may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl WorkerPool {
    pub(super) fn start(config: PoolConfig) -> io::Result<WorkerPool> {
        let (sender, receiver) = channel();
        let mut pool = WorkerPool { config, workers: Vec::new(), sender, receiver };
        for (slot, seed) in
            pool.config.seeds.clone().take(pool.config.worker_count.into()).enumerate()
        {
            pool.workers.push(Some(pool.spawn_worker(slot, seed)?));
        }
        Ok(pool)
    }

    /// Returns the lowest unfinished seed, or `None` once all seeds are finished.
    pub(super) fn lowest_pending_seed(&self) -> Option<u64> {
        self.workers.iter().flatten().map(|worker| worker.seed).min()
    }

    /// Waits for a worker event. If a seed has finished, returns it with its report. `None` doesn't
    /// mean that all seeds are finished: keep polling while [`WorkerPool::lowest_pending_seed`]
    /// returns a seed.
    pub(super) fn poll_report(&mut self) -> io::Result<Option<(u64, SeedReport)>> {
        let timeout = self.config.seed_timeout;
        for worker in self.workers.iter_mut().flatten() {
            if worker.has_timed_out(timeout) {
                // This closes the worker's output, and `handle_exit` then reports the seed.
                worker.child.kill()?;
            }
        }
        match self.receiver.recv_timeout(POLL_TIMEOUT) {
            Ok((slot, WorkerEvent::Report(report))) => Ok(self.handle_report(slot, report)),
            Ok((slot, WorkerEvent::EndOfOutput)) => self.handle_exit(slot),
            Err(_) => Ok(None),
        }
    }

    /// Accepts a worker's report for its current seed, and advances the worker to its next seed.
    fn handle_report(&mut self, slot: usize, report: SeedReport) -> Option<(u64, SeedReport)> {
        let worker = self.workers[slot].as_mut()?;
        if worker.has_timed_out(self.config.seed_timeout) {
            // The worker may have been killed already, so it stays at this seed, which counts as unfinished.
            return None;
        }
        let seed = worker.seed;
        match self.config.seed_after(seed) {
            Some(next) => {
                worker.seed = next;
                worker.seed_started_at = Instant::now();
            }
            None => self.workers[slot] = None,
        }
        Some((seed, report))
    }

    /// Handles the exit of a worker, and starts a replacement if seeds remain. If the worker's
    /// current seed caused the exit, returns that seed with a failure report.
    fn handle_exit(&mut self, slot: usize) -> io::Result<Option<(u64, SeedReport)>> {
        let timeout = self.config.seed_timeout;
        // A worker that has reported its last seed was already removed.
        let Some(worker) = &mut self.workers[slot] else { return Ok(None) };
        let seed = worker.seed;
        let status = worker.child.wait()?;
        let violation = if worker.has_timed_out(timeout) {
            format!("the simulation didn't finish within {timeout:?}")
        } else if status.code() == Some(EXIT_VIOLATION.into()) {
            // After a panic, a worker reports the seed and exits. So `seed` is already the next one, which
            // hasn't run yet.
            self.workers[slot] = Some(self.spawn_worker(slot, seed)?);
            return Ok(None);
        } else {
            format!("the simulation process exited: {status}")
        };
        let next_seed = self.config.seed_after(seed);
        self.workers[slot] = next_seed.map(|next| self.spawn_worker(slot, next)).transpose()?;
        Ok(Some((
            seed,
            SeedReport { violation: Some(violation), is_unfinished: true, ..SeedReport::default() },
        )))
    }

    /// Spawns a worker that starts at `seed`.
    fn spawn_worker(&self, slot: usize, seed: u64) -> io::Result<Worker> {
        let PoolConfig { seeds, worker_count, overrides, detach_workers, .. } = &self.config;
        let mut command = Command::new(env::current_exe()?);
        let range_args = [seed, *seeds.end(), u64::from(*worker_count)];
        command.arg("worker").args(range_args.map(|number| number.to_string()));
        command.args(overrides_to_args(overrides));
        if *detach_workers {
            // The terminal sends Ctrl-C to a whole process group, so the worker gets a group of its own.
            command.process_group(0);
        }
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let sender = self.sender.clone();
        thread::spawn(move || forward_output(slot, stdout, &sender));
        Ok(Worker { child, seed, seed_started_at: Instant::now() })
    }
}

/// Forwards each report of the worker in `slot` to the pool, followed by the end of its output.
fn forward_output(slot: usize, stdout: ChildStdout, sender: &Sender<(usize, WorkerEvent)>) {
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        let Ok(report) = serde_json::from_str::<SeedReport>(&line) else { continue };
        let is_pool_dropped = sender.send((slot, WorkerEvent::Report(report))).is_err();
        if is_pool_dropped {
            return;
        }
    }
    // Sending fails only if the pool was dropped.
    let _ = sender.send((slot, WorkerEvent::EndOfOutput));
}
