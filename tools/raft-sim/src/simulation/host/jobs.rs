//! Simulates a node's executor thread, which runs Redis commands and etcd calls as jobs.
//!
//! [`Simulation::start_job`] only stores the job and chooses its duration. The job actually runs
//! when that time has passed, in [`Simulation::on_job_done`], on a clone of the state from when it
//! started. Some jobs take so long that they overlap with faults and other entries. The simulation
//! then often schedules a [`SimEvent::DisruptLeader`], a fault that is meant to replace the leader.
//!
//! Jobs of the snapshot thread, which exists only for custom state machines, have the same
//! durations.
//!
//! At the end of a simulation, [`Simulation::check_workers`] checks the replies of all jobs.

use std::time::Duration;

use raft_model::Term;
use raft_server::{Job, WorkerReport};
#[cfg(feature = "store")]
use raft_state::kv::State;

#[cfg(feature = "store")]
use super::disks::has_small_disk;
#[cfg(feature = "store")]
use crate::check::etcd_history::EtcdHistory;
#[cfg(feature = "store")]
use crate::simulation::clients::record_final_state;
use crate::simulation::event_queue::SimEvent;
#[cfg(feature = "store")]
use crate::simulation::invariants::CheckError;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation, SimulationPhase};

/// The minimum and maximum duration of a typical job.
const TYPICAL_JOB_NANOS: (u64, u64) = (20_000, 2_000_000);

/// The upper bound on the time that a job measures for one call into a custom state machine. Some
/// calls exhaust the job's time budget.
const MAX_CALL_MILLIS: u64 = 25;

/// The share of jobs that are long, in permille.
const LONG_JOB_PERMILLE: u64 = 30;

/// The probability, in permille, that a fault hits the leader during a long job.
const LEADER_FAULT_PERMILLE: u64 = 300;

/// The probability, in permille, that a job is extended instead of finishing on a deposed leader.
const EXTEND_JOB_PERMILLE: u64 = 800;

/// The job that an executor thread is working on.
pub(crate) struct RunningJob {
    job: Job,
    /// The term in which the node was leader when the job started.
    leader_term: Option<Term>,
    /// Whether the job takes up to several election timeouts.
    pub(crate) is_long: bool,
}

impl Simulation {
    /// Returns a random job duration in nanoseconds, and whether it counts as long.
    fn choose_job_duration(&mut self) -> (u64, bool) {
        let election_timeout = self.faults.election_timeout;
        let is_long = self.phase == SimulationPhase::Faulty
            && !self.scenario.measures_throughput()
            && self.job_rng.permille(LONG_JOB_PERMILLE);
        let long_nanos = (election_timeout / 8, 4 * election_timeout);
        let (min, max) = if is_long { long_nanos } else { TYPICAL_JOB_NANOS };
        (self.job_rng.log_uniform(min, max), is_long)
    }

    pub(super) fn start_snapshot_job(&mut self, host_id: usize, job: Job) {
        let (duration, _) = self.choose_job_duration();
        let host = &mut self.hosts[host_id];
        host.process.snapshot_job = Some(job);
        self.queue.push(
            self.now + duration,
            SimEvent::SnapshotJobDone { host_id, generation: host.generation },
        );
    }

    pub(crate) fn on_snapshot_job_done(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        let Some(job) = host.process.snapshot_job.take_if(|_| host.generation == generation) else {
            return;
        };
        host.process.reports.push(WorkerReport::SnapshotJob(job.run(&mut || Duration::ZERO)));
        self.maybe_persist_machine_files(host_id);
        self.schedule_iteration(host_id, self.now);
    }

    /// Hands a job to a host's executor, and schedules its completion.
    pub(super) fn start_job(&mut self, host_id: usize, job: Job) {
        let (duration, is_long) = self.choose_job_duration();
        let rng = &mut self.job_rng;
        if is_long && rng.permille(LEADER_FAULT_PERMILLE) {
            self.queue.push(self.now + rng.below(duration / 2), SimEvent::DisruptLeader);
        }
        let host = &mut self.hosts[host_id];
        let leader_term = self.observed[host_id].leader_term;
        host.process.job = Some(RunningJob { job, leader_term, is_long });
        self.queue
            .push(self.now + duration, SimEvent::JobDone { host_id, generation: host.generation });
    }

    /// Runs a job whose duration has passed, and reports the result to the node. `generation`
    /// identifies the process that started the job.
    pub(crate) fn on_job_done(&mut self, host_id: usize, generation: u64) {
        let has_process_died = self.hosts[host_id].generation != generation;
        if has_process_died {
            return;
        }
        if self.should_extend_job(host_id) {
            let election_timeout = self.faults.election_timeout;
            self.queue
                .push(self.now + self.job_rng.below(election_timeout), SimEvent::DisruptLeader);
            self.queue
                .push(self.now + 2 * election_timeout, SimEvent::JobDone { host_id, generation });
            return;
        }
        let host = &mut self.hosts[host_id];
        let Some(RunningJob { job, leader_term, .. }) = host.process.job.take() else { return };
        self.steps += 1;
        self.trace.mix(self.now);
        recorder::mark("world", "a job is done");
        match (leader_term, self.observed[host_id].leader_term) {
            (Some(_), None) => recorder::mark("world", "a job outlasts its leadership"),
            (Some(start_term), Some(current_term)) if start_term < current_term => {
                recorder::mark("world", "a job spans terms")
            }
            _ => {}
        }
        // Only jobs of a custom state machine read the elapsed time, after each command or query.
        let mut elapsed = Duration::ZERO;
        let slow_entry_time = self.scenario.slow_entry_time();
        let report = job.run(&mut || {
            self.maybe_persist_machine_files(host_id);
            elapsed += slow_entry_time
                .unwrap_or_else(|| Duration::from_millis(self.job_rng.below(MAX_CALL_MILLIS)));
            elapsed
        });
        self.maybe_persist_machine_files(host_id);
        let (process, report) = (&mut self.hosts[host_id].process, WorkerReport::Executed(report));
        if slow_entry_time.is_some() {
            process.slow_job_report = Some(report);
            let at = self.now + elapsed.as_nanos() as u64;
            return self.queue.push(at, SimEvent::SlowJobDone { host_id, generation });
        }
        process.reports.push(report);
        self.schedule_iteration(host_id, self.now);
    }

    /// Reports the result of a job, once the time that it has measured has really passed.
    pub(crate) fn on_slow_job_done(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        if host.generation == generation {
            host.process.reports.extend(host.process.slow_job_report.take());
            self.schedule_iteration(host_id, self.now);
        }
    }

    /// Randomly decides whether to extend the job of a deposed leader. The caller then disrupts the
    /// new leader, so that the old one may be re-elected before its job finishes. It must then
    /// discard the result from the earlier term.
    fn should_extend_job(&mut self, host_id: usize) -> bool {
        let job = self.hosts[host_id].process.job.as_ref();
        let started_as_leader = job.is_some_and(|job| job.leader_term.is_some());
        let is_deposed = started_as_leader && self.observed[host_id].leader_term.is_none();
        is_deposed
            && self.phase == SimulationPhase::Faulty
            && self.job_rng.permille(EXTEND_JOB_PERMILLE)
    }

    /// Checks the *workers*, the clients whose requests become jobs. Their replies and the final
    /// `state` must match a replay of the committed log on a reference model.
    #[cfg(feature = "store")]
    pub(crate) fn check_workers(&mut self, state: &State) -> Result<(), CheckError> {
        if self.scenario.worker_count() == 0 {
            return Ok(());
        }
        record_final_state(state, &mut self.history.redis_batches)?;
        self.history.redis_batches.check(self.committed_entries(), self.may_lack_space())?;
        if self.scenario.has_fault(Fault::Etcd) {
            self.check_etcd_history(&self.history.redis_batches.etcd)
        } else {
            Ok(())
        }
    }

    /// Checks the etcd workers against a replay of the log, which must include the bootstrap entry.
    #[cfg(feature = "store")]
    fn check_etcd_history(&self, history: &EtcdHistory) -> Result<(), CheckError> {
        let driver = self.leader_host().and_then(|leader| self.hosts[leader].driver());
        let driver = driver.expect("the cluster has a leader at the end of a simulation");
        let bootstrap = driver.bootstrap_entry().batch();
        history.check(bootstrap.iter().chain(self.committed_entries()), self.may_lack_space())
    }

    /// Whether a leader's volume may have been too small for more data.
    #[cfg(feature = "store")]
    fn may_lack_space(&self) -> bool {
        (0..self.hosts.len()).any(|host_id| has_small_disk(&self.scenario, host_id))
    }
}

#[cfg(test)]
mod tests {
    use raft_commands::etcd::EtcdResponse;
    use raft_commands::redis::{CallOutcome, Reply};

    use super::*;
    use crate::check::etcd_history;
    use crate::check::redis_batches::{RedisBatchHistory, RedisObservation};
    use crate::simulation::{Scenario, ScenarioOverrides};

    #[test]
    fn replies_inconsistent_with_log_are_detected() {
        let duration = Some(Duration::from_secs(2));
        let faults = Some(vec![Fault::Executions]);
        recorder::start(false);
        let scenario = Scenario::generate(
            4,
            &ScenarioOverrides { duration, faults, ..ScenarioOverrides::default() },
        );
        let mut sim = Simulation::new(&scenario, false);
        sim.run_to_completion();
        assert_eq!(sim.violation, None);
        let violation_after = |mutate: &dyn Fn(&mut RedisBatchHistory)| {
            let mut batches = sim.history.redis_batches.clone();
            mutate(&mut batches);
            batches.check(sim.committed_entries(), false).unwrap_err()
        };
        let commit_index = sim.checker.commit_index();
        let uncommitted = violation_after(&|batches| {
            batches.record(commit_index.next(), RedisObservation::Incremented(1))
        });
        assert!(uncommitted.contains("isn't committed"), "{uncommitted}");
        let rejected = violation_after(&|batches| {
            batches.rejected_requests.extend(batches.sent_batches.keys().cloned())
        });
        assert!(rejected.contains("although it was rejected"), "{rejected}");
        let reordered = violation_after(&|batches| {
            batches.sent_batches.values_mut().for_each(|calls| calls.reverse())
        });
        assert!(reordered.contains("but the model"), "{reordered}");
        let observation =
            RedisObservation::Executed((b"nobody".into(), 1), vec![CallOutcome::Reply(Reply::OK)]);
        let invented =
            violation_after(&|batches| batches.record(commit_index, observation.clone()));
        assert!(invented.contains("but it did not"), "{invented}");
    }

    #[test]
    fn wrong_revisions_and_missing_changes_are_detected() {
        let duration = Some(Duration::from_secs(3));
        let faults = Some(vec![Fault::Etcd]);
        recorder::start(false);
        let scenario = Scenario::generate(
            1,
            &ScenarioOverrides { duration, faults, ..ScenarioOverrides::default() },
        );
        let mut sim = Simulation::new(&scenario, false);
        sim.run_to_completion();
        assert_eq!(sim.violation, None);
        let assert_detects = |expected: &str, mutate: fn(&mut etcd_history::EtcdObservation)| {
            let mut history = sim.history.redis_batches.etcd.clone();
            history.observations.values_mut().flatten().for_each(mutate);
            let violation = sim.check_etcd_history(&history).unwrap_err();
            assert!(violation.contains(expected), "{violation}");
        };
        assert_detects("the change after the last one", |observation| {
            if let etcd_history::EtcdObservation::Polled(_, changes) = observation {
                changes.events.clear();
            }
        });
        // Pretend that each read requested the latest revision, which makes the historical
        // responses wrong.
        assert_detects("a response is Ok", |observation| {
            if let etcd_history::EtcdObservation::Read(request, EtcdResponse { code: 0, .. }) =
                observation
            {
                for operation in request.txn.iter_mut().flat_map(|txn| &mut txn.success) {
                    if let Some(range) = &mut operation.request_range {
                        range.revision = 0;
                    }
                }
            }
        });
    }
}
