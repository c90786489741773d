//! Simulates a node's executor thread, which runs Redis commands and etcd's calls as *jobs*.
//!
//! [`World::give_job`] only keeps the job and draws its duration. The job really runs when that time is over, in
//! [`World::job_done`]. It works on a clone of the state from the time when it began.
//! Some jobs take so long that faults and other entries overlap them. The world then often plans an
//! [`Event::Upset`], a fault that is meant to replace the leader.
//!
//! The jobs of the snapshot thread, which only a program's own machine has, take as long.
//!
//! When a world ends, [`World::check_batches`] checks the replies of all jobs.

use std::time::Duration;

use raft_model::Term;
use raft_server::{Job, Report};
#[cfg(feature = "store")]
use raft_state::kv::State;

#[cfg(feature = "store")]
use super::clients::read_all;
#[cfg(feature = "store")]
use super::disks::has_small_disk;
#[cfg(feature = "store")]
use super::invariants::Broken;
use super::queue::Event;
use super::{Fault, Phase, World, journal};
#[cfg(feature = "store")]
use crate::check::revisions::Revisions;

/// The shortest and the longest duration of a usual job.
const USUAL_NANOS: (u64, u64) = (20_000, 2_000_000);

/// A job sees one call of a program's machine take less than this. Some calls use up its time.
const MAX_CALL_MILLIS: u64 = 25;

/// How many of a thousand jobs take long.
const LONG_PERMILLE: u64 = 30;

/// During how many of a thousand long jobs a fault strikes the leader.
const UPSET_PERMILLE: u64 = 300;

/// Of a thousand jobs that would end on a deposed leader, how many go on instead.
const PROLONG_PERMILLE: u64 = 800;

/// The job that an executor thread is working on.
pub(crate) struct RunningJob {
    job: Job,
    /// The term that the node led when the job began.
    led_term: Option<Term>,
    /// Whether it takes up to several election timeouts.
    pub(super) is_long: bool,
}

impl World {
    /// Draws how long a job takes, and whether that counts as long.
    fn draw_job_nanos(&mut self) -> (u64, bool) {
        let election_timeout = self.faults.election;
        let is_long = self.phase == Phase::Faulty && self.job_times.permille(LONG_PERMILLE);
        let long_nanos = (election_timeout / 8, 4 * election_timeout);
        let (least, most) = if is_long { long_nanos } else { USUAL_NANOS };
        (self.job_times.spread(least, most), is_long)
    }

    pub(super) fn give_snapshot_job(&mut self, machine: usize, job: Job) {
        let (duration, _) = self.draw_job_nanos();
        let host = &mut self.hosts[machine];
        host.process.snapshot_job = Some(job);
        self.queue.push(self.now + duration, Event::SnapshotJobDone { machine, epoch: host.epoch });
    }

    pub(super) fn snapshot_job_done(&mut self, machine: usize, epoch: u64) {
        let host = &mut self.hosts[machine];
        let Some(job) = host.process.snapshot_job.take_if(|_| host.epoch == epoch) else { return };
        host.process.reports.push(Report::SnapshotJob(job.run(&mut || Duration::ZERO)));
        self.maybe_write_back(machine);
        self.plan_turn(machine, self.now);
    }

    /// Hands a job to the executor of a machine, and schedules its end.
    pub(super) fn give_job(&mut self, machine: usize, job: Job) {
        let (duration, is_long) = self.draw_job_nanos();
        let random = &mut self.job_times;
        if is_long && random.permille(UPSET_PERMILLE) {
            self.queue.push(self.now + random.below(duration / 2), Event::Upset);
        }
        let host = &mut self.hosts[machine];
        let led_term = self.seen[machine].leads;
        host.process.job = Some(RunningJob { job, led_term, is_long });
        self.queue.push(self.now + duration, Event::JobDone { machine, epoch: host.epoch });
    }

    /// Runs a job whose time is over, and reports its result to the node. A host's `epoch` counts its
    /// processes, so it identifies the one that began the job.
    pub(super) fn job_done(&mut self, machine: usize, epoch: u64) {
        let has_process_died = self.hosts[machine].epoch != epoch;
        if has_process_died {
            return;
        }
        if self.draw_prolongation(machine) {
            let election_timeout = self.faults.election;
            self.queue.push(self.now + self.job_times.below(election_timeout), Event::Upset);
            self.queue.push(self.now + 2 * election_timeout, Event::JobDone { machine, epoch });
            return;
        }
        let host = &mut self.hosts[machine];
        let Some(RunningJob { job, led_term, .. }) = host.process.job.take() else { return };
        self.steps += 1;
        self.trace.add(self.now);
        journal::mark("world", "a job is done");
        match (led_term, self.seen[machine].leads) {
            (Some(_), None) => journal::mark("world", "a job outlasts its leadership"),
            (Some(then), Some(now)) if then < now => journal::mark("world", "a job spans terms"),
            _ => {}
        }
        // Only a program's own machine reads the stopwatch: after each command or query.
        let mut elapsed = Duration::ZERO;
        let report = job.run(&mut || {
            self.maybe_write_back(machine);
            elapsed += Duration::from_millis(self.job_times.below(MAX_CALL_MILLIS));
            elapsed
        });
        self.maybe_write_back(machine);
        self.hosts[machine].process.reports.push(Report::Executed(report));
        self.plan_turn(machine, self.now);
    }

    /// Draws whether the job of a deposed leader goes on. The caller then strikes the new leader, so that
    /// the old one may win again before its job ends. It must then discard the result of the earlier term.
    fn draw_prolongation(&mut self, machine: usize) -> bool {
        let job = self.hosts[machine].process.job.as_ref();
        let began_as_leader = job.is_some_and(|job| job.led_term.is_some());
        let is_deposed = began_as_leader && self.seen[machine].leads.is_none();
        is_deposed && self.phase == Phase::Faulty && self.job_times.permille(PROLONG_PERMILLE)
    }

    /// Checks the *workers*, the clients whose requests become jobs. Their replies, and the `state` that all
    /// nodes end with, must agree with a replay of the committed log on a model.
    #[cfg(feature = "store")]
    pub(super) fn check_batches(&mut self, state: &State) -> Result<(), Broken> {
        if self.scenario.workers() == 0 {
            return Ok(());
        }
        read_all(state, &mut self.history.batches)?;
        self.history.batches.check(self.committed_entries())?;
        match self.scenario.has(Fault::Etcd) {
            true => self.check_revisions(&self.history.batches.revisions),
            false => Ok(()),
        }
    }

    /// The same for the workers that send etcd's calls. This replay needs the bootstrap entry, too.
    #[cfg(feature = "store")]
    fn check_revisions(&self, revisions: &Revisions) -> Result<(), Broken> {
        let driver = self.leader().and_then(|leader| self.hosts[leader].driver());
        let driver = driver.expect("the cluster has a leader when a world ends");
        let mut machines = 0..self.hosts.len();
        let may_lack_space = machines.any(|machine| has_small_disk(&self.scenario, machine));
        let bootstrap = driver.bootstrap().batch();
        revisions.check(bootstrap.iter().chain(self.committed_entries()), may_lack_space)
    }
}

#[cfg(test)]
mod tests {
    use raft_commands::etcd::Answer;
    use raft_commands::redis::{CallOutcome, Reply};

    use super::*;
    use crate::check::batches::{Batches, RedisObservation};
    use crate::check::revisions;
    use crate::world::{Choices, Scenario};

    #[test]
    fn what_the_log_does_not_explain_is_found() {
        let time = Some(Duration::from_secs(2));
        let faults = Some(vec![Fault::Executions]);
        journal::begin(false);
        let scenario = Scenario::draw(4, &Choices { time, faults, ..Choices::default() });
        let mut world = World::new(&scenario, false);
        world.live();
        assert_eq!(world.finding, None);
        let finding = |change: &dyn Fn(&mut Batches)| {
            let mut batches = world.history.batches.clone();
            change(&mut batches);
            batches.check(world.committed_entries()).unwrap_err()
        };
        let last = world.cluster.committed();
        let early =
            finding(&|batches| batches.record(last.next(), RedisObservation::Incremented(1)));
        assert!(early.contains("isn't committed"), "{early}");
        let refused = finding(&|batches| batches.refused.extend(batches.sent.keys().cloned()));
        assert!(refused.contains("although it was refused"), "{refused}");
        let reordered =
            finding(&|batches| batches.sent.values_mut().for_each(|calls| calls.reverse()));
        assert!(reordered.contains("and the model"), "{reordered}");
        let observation =
            RedisObservation::Executed((b"nobody".into(), 1), vec![CallOutcome::Reply(Reply::OK)]);
        let invented = finding(&|batches| batches.record(last, observation.clone()));
        assert!(invented.contains("and hasn't"), "{invented}");
    }

    #[test]
    fn wrong_revisions_and_missing_changes_are_found() {
        let time = Some(Duration::from_secs(3));
        let faults = Some(vec![Fault::Etcd]);
        journal::begin(false);
        let scenario = Scenario::draw(1, &Choices { time, faults, ..Choices::default() });
        let mut world = World::new(&scenario, false);
        world.live();
        assert_eq!(world.finding, None);
        let finds = |text: &str, change: fn(&mut revisions::EtcdObservation)| {
            let mut revisions = world.history.batches.revisions.clone();
            revisions.observations.values_mut().flatten().for_each(change);
            let finding = world.check_revisions(&revisions).unwrap_err();
            assert!(finding.contains(text), "{finding}");
        };
        finds("the change after the last one", |observation| {
            if let revisions::EtcdObservation::Polled(_, changes) = observation {
                changes.events.clear();
            }
        });
        // Pretends that each read has asked for the present. Then the answers from the past are wrong.
        finds("an answer is Ok", |observation| {
            if let revisions::EtcdObservation::Read(request, Answer { code: 0, .. }) = observation {
                for operation in request.txn.iter_mut().flat_map(|txn| &mut txn.success) {
                    if let Some(range) = &mut operation.request_range {
                        range.revision = 0;
                    }
                }
            }
        });
    }
}
