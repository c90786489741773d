//! The executor thread. Some of its jobs take so long that faults and other entries fall into them.

use raft_node::kv::State;
use raft_node::node::{Job, Report};

use super::clients::read_all;
use super::invariants::Broken;
use super::queue::Event;
use super::{Phase, World, journal};

/// The shortest and the longest duration of a usual job, in nanoseconds.
const USUAL: (u64, u64) = (20_000, 2_000_000);

/// How many of a thousand jobs take long.
const LONG_PERMILLE: u64 = 30;

impl World {
    /// Plans the end of a job.
    pub(super) fn give_job(&mut self, machine: usize, job: Job) {
        let (random, election) = (&mut self.job_times, self.faults.election);
        let is_long = self.phase == Phase::Faulty && random.permille(LONG_PERMILLE);
        let (least, most) = if is_long { (election / 8, 4 * election) } else { USUAL };
        let takes = random.spread(least, most);
        if is_long && random.permille(300) {
            self.queue.push(self.now + random.below(takes / 2), Event::Upset);
        }
        let (host, seen) = (&mut self.hosts[machine], &self.seen[machine]);
        host.process.job = Some((job, seen.leads));
        self.queue.push(self.now + takes, Event::JobDone { machine, epoch: host.epoch });
    }

    pub(super) fn job_done(&mut self, machine: usize, epoch: u64) {
        let host = &mut self.hosts[machine];
        let Some((job, led)) = host.process.job.take_if(|_| host.epoch == epoch) else { return };
        self.steps += 1;
        self.trace.add(self.now);
        journal::mark("world", "a job is done");
        if led.is_some() && led != self.seen[machine].leads {
            journal::mark("world", "a job outlasts its leadership");
        }
        host.process.reports.push(Report::Executed(job.run()));
        self.plan_turn(machine, self.now);
    }

    /// Holds what the workers were told, and the state that all nodes end with, against the model.
    pub(super) fn check_batches(&mut self, state: &State) -> Result<(), Broken> {
        if self.scenario.workers() == 0 {
            return Ok(());
        }
        read_all(state, &mut self.history.batches)?;
        self.history.batches.check(self.committed_entries())
    }
}
