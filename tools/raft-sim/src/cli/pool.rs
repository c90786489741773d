//! Runs seeds in worker processes, since a seed may end its process or never finish.

use std::env;
use std::io::{self, BufRead, BufReader};
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use raft_sim::world::Choices;

use super::worker::Told;
use super::{FINDING, as_arguments};

pub(super) struct Plan {
    pub(super) seeds: RangeInclusive<u64>,
    pub(super) jobs: u16,
    pub(super) choices: Choices,
    /// A seed that takes longer counts as one that never finishes.
    pub(super) patience: Duration,
    /// Whether this process handles an interruption from the terminal, so that workers must not get it.
    pub(super) is_detached: bool,
}

pub(super) struct Pool {
    plan: Plan,
    workers: Vec<Option<Worker>>,
    /// The place of a worker and its report. `None` is the end of its output.
    sender: Sender<(usize, Option<Told>)>,
    news: Receiver<(usize, Option<Told>)>,
}

struct Worker {
    child: Child,
    /// The seed that it is simulating, and since when.
    seed: u64,
    since: Instant,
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

    /// The lowest seed that isn't done.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.workers.iter().flatten().map(|worker| worker.seed).min()
    }

    /// The next seed that is done, if there is one within a second.
    pub(super) fn hear(&mut self) -> io::Result<Option<(u64, Told)>> {
        let Plan { patience, jobs, .. } = self.plan;
        let is_overdue = |worker: &Worker| worker.since.elapsed() > patience;
        for worker in self.workers.iter_mut().flatten().filter(|worker| is_overdue(worker)) {
            worker.child.kill()?;
        }
        let Ok((place, told)) = self.news.recv_timeout(Duration::from_secs(1)) else {
            return Ok(None);
        };
        let Some(worker) = &mut self.workers[place] else { return Ok(None) };
        let seed = worker.seed;
        let next = seed.checked_add(jobs.into()).filter(|next| self.plan.seeds.contains(next));
        if let Some(told) = told {
            match next {
                _ if is_overdue(worker) => return Ok(None),
                Some(next) => (worker.seed, worker.since) = (next, Instant::now()),
                None => self.workers[place] = None,
            }
            return Ok(Some((seed, told)));
        }
        let finding = match worker.child.wait()? {
            _ if is_overdue(worker) => format!("the simulation didn't finish within {patience:?}"),
            // It has reported a panic in the seed before.
            status if status.code() == Some(FINDING.into()) => {
                self.workers[place] = Some(self.spawn(place, seed)?);
                return Ok(None);
            }
            status => format!("the process of the simulation ended: {status}"),
        };
        self.workers[place] = next.map(|next| self.spawn(place, next)).transpose()?;
        Ok(Some((seed, Told { finding: Some(finding), ..Told::default() })))
    }

    fn spawn(&self, place: usize, seed: u64) -> io::Result<Worker> {
        let Plan { seeds, jobs, choices, is_detached, .. } = &self.plan;
        let mut command = Command::new(env::current_exe()?);
        command.arg("worker").args([seed, *seeds.end(), u64::from(*jobs)].map(|it| it.to_string()));
        command.args(as_arguments(choices));
        if *is_detached {
            command.process_group(0);
        }
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let output = BufReader::new(child.stdout.take().expect("it is a pipe"));
        let sender = self.sender.clone();
        thread::spawn(move || {
            let lines = output.lines().map_while(Result::ok);
            let told = lines.filter_map(|line| serde_json::from_str(&line).ok());
            // If nobody receives this any more, it doesn't matter.
            let _ =
                told.map(Some).chain([None]).try_for_each(|told| sender.send((place, told)).ok());
        });
        Ok(Worker { child, seed, since: Instant::now() })
    }
}
