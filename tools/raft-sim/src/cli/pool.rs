//! Runs seeds in worker processes, since a seed may end its process or never finish.
//!
//! With `jobs` workers, each simulates every `jobs`-th seed, and prints one line of JSON for each. So the pool
//! knows which seed a worker is at, without sending it anything. A thread for each worker forwards these lines
//! to a channel, which [`Pool::hear`] reads. If a worker dies or takes too long, that is the finding of its
//! present seed, and a new worker continues in its *place*, the same position in `Pool::workers`.

use std::env;
use std::io::{self, BufRead, BufReader};
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use raft_sim::world::Choices;

use super::worker::SeedReport;
use super::{FINDING, as_arguments};

/// The longest time for which [`Pool::hear`] blocks.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// What a pool is to simulate.
pub(super) struct Plan {
    pub(super) seeds: RangeInclusive<u64>,
    /// How many workers run at the same time.
    pub(super) jobs: u16,
    pub(super) choices: Choices,
    /// A seed that takes longer counts as one that never finishes.
    pub(super) patience: Duration,
    /// Whether this process handles an interruption from the terminal, so that workers must not get it.
    pub(super) is_detached: bool,
}

pub(super) struct Pool {
    plan: Plan,
    /// The worker in each place. `None` once that place has done all its seeds.
    workers: Vec<Option<Worker>>,
    /// The two ends of the channel. Each item names the place of its worker.
    sender: Sender<(usize, News)>,
    news: Receiver<(usize, News)>,
}

/// What was read from a worker's standard output.
enum News {
    /// The worker has finished a seed.
    Report(SeedReport),
    /// The worker's process has ended.
    EndOfOutput,
}

struct Worker {
    child: Child,
    /// The seed that it is simulating, and since when.
    seed: u64,
    since: Instant,
}

impl Plan {
    /// The seed that the same worker simulates after this one, if one is left.
    fn seed_after(&self, seed: u64) -> Option<u64> {
        seed.checked_add(self.jobs.into()).filter(|next| self.seeds.contains(next))
    }
}

impl Worker {
    fn is_overdue(&self, patience: Duration) -> bool {
        self.since.elapsed() > patience
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The worker may have ended meanwhile.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Pool {
    pub(super) fn start(plan: Plan) -> io::Result<Pool> {
        let (sender, news) = channel();
        let mut pool = Pool { plan, workers: Vec::new(), sender, news };
        for (place, seed) in pool.plan.seeds.clone().take(pool.plan.jobs.into()).enumerate() {
            pool.workers.push(Some(pool.spawn(place, seed)?));
        }
        Ok(pool)
    }

    /// The lowest seed that isn't done. `None` once all are.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.workers.iter().flatten().map(|worker| worker.seed).min()
    }

    /// Waits for news from a worker. If a seed is done, returns it with its result. `None` doesn't mean that all
    /// seeds are done: the caller calls again while [`Pool::lowest`] returns one.
    pub(super) fn hear(&mut self) -> io::Result<Option<(u64, SeedReport)>> {
        let patience = self.plan.patience;
        for worker in self.workers.iter_mut().flatten() {
            if worker.is_overdue(patience) {
                // This ends its output, and `replace_ended` then reports the seed.
                worker.child.kill()?;
            }
        }
        match self.news.recv_timeout(MAX_WAIT) {
            Ok((place, News::Report(report))) => Ok(self.take_report(place, report)),
            Ok((place, News::EndOfOutput)) => self.replace_ended(place),
            Err(_) => Ok(None),
        }
    }

    /// Takes a worker's report on its present seed, and notes that it has gone on to the next one.
    fn take_report(&mut self, place: usize, report: SeedReport) -> Option<(u64, SeedReport)> {
        let worker = self.workers[place].as_mut()?;
        if worker.is_overdue(self.plan.patience) {
            // The worker may have been killed already, so it stays at this seed, which counts as unfinished.
            return None;
        }
        let seed = worker.seed;
        match self.plan.seed_after(seed) {
            Some(next) => {
                worker.seed = next;
                worker.since = Instant::now();
            }
            None => self.workers[place] = None,
        }
        Some((seed, report))
    }

    /// Handles the end of a worker's process, and starts another one if seeds are left. If the end is the fault
    /// of the worker's present seed, returns that seed with a finding.
    fn replace_ended(&mut self, place: usize) -> io::Result<Option<(u64, SeedReport)>> {
        let patience = self.plan.patience;
        // A worker that has reported its last seed was already removed.
        let Some(worker) = &mut self.workers[place] else { return Ok(None) };
        let seed = worker.seed;
        let status = worker.child.wait()?;
        let finding = if worker.is_overdue(patience) {
            format!("the simulation didn't finish within {patience:?}")
        } else if status.code() == Some(FINDING.into()) {
            // After a panic, a worker reports the seed and exits. So `seed` is already the next one, which
            // hasn't run yet.
            self.workers[place] = Some(self.spawn(place, seed)?);
            return Ok(None);
        } else {
            format!("the process of the simulation ended: {status}")
        };
        let next_seed = self.plan.seed_after(seed);
        self.workers[place] = next_seed.map(|next| self.spawn(place, next)).transpose()?;
        Ok(Some((
            seed,
            SeedReport { finding: Some(finding), is_unfinished: true, ..SeedReport::default() },
        )))
    }

    /// Starts a worker that begins with this seed.
    fn spawn(&self, place: usize, seed: u64) -> io::Result<Worker> {
        let Plan { seeds, jobs, choices, is_detached, .. } = &self.plan;
        let mut command = Command::new(env::current_exe()?);
        let first_last_step = [seed, *seeds.end(), u64::from(*jobs)];
        command.arg("worker").args(first_last_step.map(|number| number.to_string()));
        command.args(as_arguments(choices));
        if *is_detached {
            // The terminal sends Ctrl-C to a whole process group, so the worker gets a group of its own.
            command.process_group(0);
        }
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let output = child.stdout.take().expect("it is a pipe");
        let sender = self.sender.clone();
        thread::spawn(move || forward_output(place, output, &sender));
        Ok(Worker { child, seed, since: Instant::now() })
    }
}

/// Sends the pool each report of the worker in this place, and then the end of its output.
fn forward_output(place: usize, output: ChildStdout, sender: &Sender<(usize, News)>) {
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        let Ok(report) = serde_json::from_str::<SeedReport>(&line) else { continue };
        let is_pool_gone = sender.send((place, News::Report(report))).is_err();
        if is_pool_gone {
            return;
        }
    }
    // If the pool is gone, nobody needs to know.
    let _ = sender.send((place, News::EndOfOutput));
}
