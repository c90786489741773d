//! Runs seeds in worker processes, since a seed may end its process or never finish.
//!
//! With `jobs` workers, each simulates every `jobs`-th seed, and prints one line of JSON for each. So the pool
//! knows which seed a worker is at, without sending it anything. A thread for each worker forwards these lines
//! to a channel, which [`WorkerPool::poll_report`] reads. If a worker dies or takes too long, that is the finding of its
//! present seed, and a new worker continues in its *place*, the same position in `WorkerPool::workers`.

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

/// The longest time for which [`WorkerPool::poll_report`] blocks.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// What a pool is to simulate.
pub(super) struct PoolConfig {
    pub(super) seeds: RangeInclusive<u64>,
    /// How many workers run at the same time.
    pub(super) jobs: u16,
    pub(super) overrides: ScenarioOverrides,
    /// A seed that takes longer counts as one that never finishes.
    pub(super) seed_timeout: Duration,
    /// Whether this process handles an interruption from the terminal, so that workers must not get it.
    pub(super) detach_workers: bool,
}

pub(super) struct WorkerPool {
    config: PoolConfig,
    /// The worker in each place. `None` once that place has done all its seeds.
    workers: Vec<Option<Worker>>,
    /// The two ends of the channel. Each item names the place of its worker.
    sender: Sender<(usize, WorkerEvent)>,
    receiver: Receiver<(usize, WorkerEvent)>,
}

/// What was read from a worker's standard output.
enum WorkerEvent {
    /// The worker has finished a seed.
    Report(SeedReport),
    /// The worker's process has ended.
    EndOfOutput,
}

struct Worker {
    child: Child,
    /// The seed that it is simulating, and since when.
    seed: u64,
    seed_started_at: Instant,
}

impl PoolConfig {
    /// The seed that the same worker simulates after this one, if one is left.
    fn seed_after(&self, seed: u64) -> Option<u64> {
        seed.checked_add(self.jobs.into()).filter(|next| self.seeds.contains(next))
    }
}

impl Worker {
    fn has_timed_out(&self, timeout: Duration) -> bool {
        self.seed_started_at.elapsed() > timeout
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The worker may have ended meanwhile.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl WorkerPool {
    pub(super) fn start(config: PoolConfig) -> io::Result<WorkerPool> {
        let (sender, receiver) = channel();
        let mut pool = WorkerPool { config, workers: Vec::new(), sender, receiver };
        for (slot, seed) in pool.config.seeds.clone().take(pool.config.jobs.into()).enumerate() {
            pool.workers.push(Some(pool.spawn_worker(slot, seed)?));
        }
        Ok(pool)
    }

    /// The lowest seed that isn't done. `None` once all are.
    pub(super) fn lowest_pending_seed(&self) -> Option<u64> {
        self.workers.iter().flatten().map(|worker| worker.seed).min()
    }

    /// Waits for news from a worker. If a seed is done, returns it with its result. `None` doesn't mean that all
    /// seeds are done: the caller calls again while [`WorkerPool::lowest_pending_seed`] returns one.
    pub(super) fn poll_report(&mut self) -> io::Result<Option<(u64, SeedReport)>> {
        let timeout = self.config.seed_timeout;
        for worker in self.workers.iter_mut().flatten() {
            if worker.has_timed_out(timeout) {
                // This ends its output, and `replace_ended` then reports the seed.
                worker.child.kill()?;
            }
        }
        match self.receiver.recv_timeout(MAX_WAIT) {
            Ok((slot, WorkerEvent::Report(report))) => Ok(self.handle_report(slot, report)),
            Ok((slot, WorkerEvent::EndOfOutput)) => self.handle_exit(slot),
            Err(_) => Ok(None),
        }
    }

    /// Takes a worker's report on its present seed, and notes that it has gone on to the next one.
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

    /// Handles the end of a worker's process, and starts another one if seeds are left. If the end is the fault
    /// of the worker's present seed, returns that seed with a finding.
    fn handle_exit(&mut self, slot: usize) -> io::Result<Option<(u64, SeedReport)>> {
        let timeout = self.config.seed_timeout;
        // A worker that has reported its last seed was already removed.
        let Some(worker) = &mut self.workers[slot] else { return Ok(None) };
        let seed = worker.seed;
        let status = worker.child.wait()?;
        let finding = if worker.has_timed_out(timeout) {
            format!("the simulation didn't finish within {timeout:?}")
        } else if status.code() == Some(EXIT_VIOLATION.into()) {
            // After a panic, a worker reports the seed and exits. So `seed` is already the next one, which
            // hasn't run yet.
            self.workers[slot] = Some(self.spawn_worker(slot, seed)?);
            return Ok(None);
        } else {
            format!("the process of the simulation ended: {status}")
        };
        let next_seed = self.config.seed_after(seed);
        self.workers[slot] = next_seed.map(|next| self.spawn_worker(slot, next)).transpose()?;
        Ok(Some((
            seed,
            SeedReport { finding: Some(finding), is_unfinished: true, ..SeedReport::default() },
        )))
    }

    /// Starts a worker that begins with this seed.
    fn spawn_worker(&self, slot: usize, seed: u64) -> io::Result<Worker> {
        let PoolConfig { seeds, jobs, overrides, detach_workers, .. } = &self.config;
        let mut command = Command::new(env::current_exe()?);
        let range_args = [seed, *seeds.end(), u64::from(*jobs)];
        command.arg("worker").args(range_args.map(|number| number.to_string()));
        command.args(overrides_to_args(overrides));
        if *detach_workers {
            // The terminal sends Ctrl-C to a whole process group, so the worker gets a group of its own.
            command.process_group(0);
        }
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let stdout = child.stdout.take().expect("it is a pipe");
        let sender = self.sender.clone();
        thread::spawn(move || forward_output(slot, stdout, &sender));
        Ok(Worker { child, seed, seed_started_at: Instant::now() })
    }
}

/// Sends the pool each report of the worker in this place, and then the end of its output.
fn forward_output(slot: usize, stdout: ChildStdout, sender: &Sender<(usize, WorkerEvent)>) {
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        let Ok(report) = serde_json::from_str::<SeedReport>(&line) else { continue };
        let is_pool_dropped = sender.send((slot, WorkerEvent::Report(report))).is_err();
        if is_pool_dropped {
            return;
        }
    }
    // If the pool is gone, nobody needs to know.
    let _ = sender.send((slot, WorkerEvent::EndOfOutput));
}
