//! Runs the work of a simulated process's log, file and lineage threads.
//!
//! Disk work runs as soon as it is submitted, but its result is reported only at the simulated time
//! of its completion.

use std::time::Duration;

use raft_server::WorkerReport;
use raft_storage::{
    ErrorClass, FileReport, FileWork, LineageWork, LogOutcome, LogWork, SegmentRotation,
};

use crate::simulation::event_queue::SimEvent;
use crate::simulation::invariants::durability_ledger::LogWorkOutcome;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation};

impl Simulation {
    /// Starts the work that the process submitted to its background threads, and schedules the
    /// completions.
    pub(super) fn start_background_work(&mut self, host_id: usize) {
        let Some(server) = self.hosts[host_id].server.as_mut() else { return };
        let io = server.io();
        if io.workers.is_none() {
            return;
        }
        let (log_work, file_work) = (io.log_work.take(), io.file_work.take());
        let (lineage_work, snapshot_job) = (io.lineage_work.take(), io.snapshot_job.take());
        if let Some(job) = io.executor_job.take() {
            self.start_job(host_id, job);
        }
        if let Some(job) = snapshot_job {
            self.start_snapshot_job(host_id, job);
        }
        if let Some(work) = log_work {
            self.start_log_work(host_id, work);
        }
        if let Some(work) = file_work {
            self.start_file_work(host_id, work);
        }
        if let Some(work) = lineage_work {
            self.start_lineage_work(host_id, &work);
        }
    }

    fn start_log_work(&mut self, host_id: usize, work: LogWork) {
        self.report_if_failed(host_id, self.check_feature_levels(host_id, &work));
        if let LogWork::Write { batches, .. } = &work {
            let result = self.hosts[host_id].process.retries.check_written(batches);
            self.report_if_failed(host_id, result);
        }
        self.maybe_stall_idle_follower(host_id, &work);
        let is_reset = matches!(work, LogWork::Reset { .. });
        let is_overwrite = self.overwrites_entries(host_id, &work);
        let (started_at, host) = (self.now, &mut self.hosts[host_id]);
        let workers = host.server.as_mut().and_then(|server| server.io().workers.as_mut());
        let Some(workers) = workers else { return };
        self.ledgers[host_id].start_work(&work);
        let mut bytes = 0;
        if let LogWork::Write { batches, .. } = &work {
            bytes = batches.iter().map(|batch| batch.bytes_len()).sum();
            self.auth_history.record_batches(batches);
            batches.iter().for_each(|batch| self.history.expiry.record_write(batch, started_at));
            let will_replay_log = self.custom_machine.is_some()
                || self.scenario.worker_count() > 0
                || self.scenario.has_gates()
                || self.scenario.has_fault(Fault::Guards)
                || self.scenario.overload.is_some();
            self.written_batches.extend(batches.iter().filter(|_| will_replay_log).cloned());
        }
        host.disk.start_work(started_at);
        host.disk.wait_until(host.process.hard_state_locked_until);
        let result = (workers.log)(work);
        let finished_at = host.disk.completion_time().max(started_at);
        let elapsed = Duration::from_nanos(finished_at - started_at);
        host.process.log_report = Some(WorkerReport::Log(result, elapsed));
        host.process.log_busy_since.get_or_insert(started_at);
        host.disk_busy_until = host.disk_busy_until.max(finished_at);
        self.queue
            .push(finished_at, SimEvent::LogWorkDone { host_id, generation: host.generation });
        self.maybe_tear_write(host_id, bytes, finished_at);
        if is_reset {
            self.on_log_reset(host_id);
        } else if is_overwrite {
            self.on_entries_overwritten(host_id, finished_at);
        }
    }

    fn start_file_work(&mut self, host_id: usize, work: FileWork) {
        let delay =
            self.choose_file_delay(host_id, &work) + self.choose_replay_delay(host_id, &work);
        self.mark_large_chunk(&work);
        if matches!(work, FileWork::Compact { .. }) {
            self.record_log_size(host_id);
        }
        let host = &mut self.hosts[host_id];
        let workers = host.server.as_mut().and_then(|server| server.io().workers.as_mut());
        let Some(workers) = workers else { return };
        host.disk.start_work(self.now);
        let result = (workers.files)(work);
        let finished_at = host.disk.completion_time().max(self.now);
        let reported_at = finished_at + delay;
        if matches!(&result, Ok(FileReport::Checked(check)) if check.rewritten.contains(&"hardstate"))
        {
            host.process.hard_state_locked_until = finished_at;
        }
        if matches!(result, Ok(FileReport::Compacted { segments: 1.., .. }))
            && let Some(path) = host.disk.find_removed_segment_on_device(finished_at)
        {
            let problem = format!("durability: a power loss could bring back {}", path.display());
            self.report_if_failed(host_id, Err(problem));
        }
        self.maybe_persist_machine_files(host_id);
        self.maybe_interrupt_log_reset(host_id, &result, (finished_at, reported_at));
        let host = &mut self.hosts[host_id];
        host.process.file_report = Some(WorkerReport::File(result));
        host.disk_busy_until = host.disk_busy_until.max(reported_at);
        self.queue
            .push(reported_at, SimEvent::FileWorkDone { host_id, generation: host.generation });
    }

    fn start_lineage_work(&mut self, host_id: usize, work: &LineageWork) {
        let host = &mut self.hosts[host_id];
        let workers = host.server.as_mut().and_then(|server| server.io().workers.as_mut());
        let Some(workers) = workers else { return };
        host.disk.start_work(self.now);
        host.process.lineage_report = Some(WorkerReport::Lineage((workers.lineage)(work)));
        let finished_at = host.disk.completion_time().max(self.now);
        host.disk_busy_until = host.disk_busy_until.max(finished_at);
        self.queue
            .push(finished_at, SimEvent::LineageWorkDone { host_id, generation: host.generation });
    }

    pub(crate) fn on_lineage_work_done(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        if host.generation != generation {
            return;
        }
        self.steps += 1;
        self.trace.mix(self.now);
        host.process.reports.extend(host.process.lineage_report.take());
        self.schedule_iteration(host_id, self.now);
    }

    pub(crate) fn on_log_work_done(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        if host.generation != generation {
            return;
        }
        self.steps += 1;
        self.trace.mix(self.now);
        let Some(report) = host.process.log_report.take() else { return };
        let outcome = match &report {
            WorkerReport::Log(Ok(_), _) => LogWorkOutcome::Durable,
            WorkerReport::Log(Err(error), _) if error.class() == ErrorClass::NoSpace => {
                LogWorkOutcome::NoSpace
            }
            _ => LogWorkOutcome::Unknown,
        };
        if !matches!(outcome, LogWorkOutcome::NoSpace) {
            host.process.log_busy_since = None;
        }
        self.ledgers[host_id].finish_work(outcome);
        self.record_misdirected_writes(host_id);
        if let WorkerReport::Log(Ok(report), _) = &report
            && let LogOutcome::Written { rotation, .. } = report.outcome
        {
            let must_be_synced = |name: &str| name.ends_with(".seg") || name == "hardstate";
            let unsynced = self.hosts[host_id].disk.find_unsynced_file(must_be_synced);
            if let Some(path) = unsynced {
                let path = path.display();
                self.report_violation_even_if_forked(format!(
                    "node {}: durability: the write is reported as complete, but {path} isn't \
                     synced",
                    host_id + 1
                ));
            }
            match rotation {
                SegmentRotation::None => {}
                SegmentRotation::WithSpare => recorder::mark("world", "segment begun"),
                SegmentRotation::WithoutSpare => {
                    recorder::mark("world", "segment begun without a spare")
                }
            }
            if rotation != SegmentRotation::None {
                self.record_segment_reuse(host_id);
            }
        }
        self.hosts[host_id].process.reports.push(report);
        self.schedule_iteration(host_id, self.now);
    }

    fn record_segment_reuse(&mut self, host_id: usize) {
        let host = &mut self.hosts[host_id];
        host.process.has_reused_segment = host.disk.read_reused_segment(self.now).is_some();
        if host.process.has_reused_segment {
            recorder::mark("world", "segment reused");
        }
    }

    pub(crate) fn on_file_work_done(&mut self, host_id: usize, generation: u64) {
        let host = &mut self.hosts[host_id];
        if host.generation != generation {
            return;
        }
        self.steps += 1;
        self.trace.mix(self.now);
        let Some(report) = host.process.file_report.take() else { return };
        match &report {
            WorkerReport::File(Ok(FileReport::Entries { .. })) => {
                recorder::mark("world", "a follower is sent entries from disk");
            }
            WorkerReport::File(Ok(FileReport::ReceivedLoaded { snapshot, .. }))
                if snapshot.last.index <= self.observed[host_id].applied.index =>
            {
                recorder::mark("world", "a snapshot was overtaken");
            }
            _ => {}
        }
        host.process.reports.push(report);
        self.schedule_iteration(host_id, self.now);
    }
}
