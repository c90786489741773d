//! Checks one Redis list that clients of gates use as a queue of *jobs*, which are unique numbers.
//! Each pushed job must be popped exactly once, or still be queued at the end of the simulation.

use std::collections::{BTreeMap, BTreeSet};

use super::WriteStatus;

#[derive(Debug, Default)]
pub(super) struct QueueHistory {
    /// Each job that a client sent, and the outcome of the push as known to that client.
    pushes: BTreeMap<u64, WriteStatus>,
    /// The jobs that clients have received.
    popped_jobs: BTreeSet<u64>,
    /// The number of pops that may have removed a job without any client receiving it.
    pub(super) unknown_pops: usize,
    /// The number of outstanding `BLPOP`s.
    pub(super) blocked_pops: usize,
}

impl QueueHistory {
    pub(super) fn record_push(&mut self, job: u64, status: WriteStatus) {
        self.pushes.insert(job, status);
    }

    /// Records that a client received `job`. Fails if the job was already popped.
    pub(super) fn record_pop(&mut self, job: u64) -> Result<(), String> {
        let is_new = self.popped_jobs.insert(job);
        if is_new { Ok(()) } else { Err("that job was popped before".to_owned()) }
    }

    /// Checks that no job was duplicated, invented or lost. `remaining` holds the final contents of
    /// the queue.
    pub(super) fn check(&self, remaining: &[u64]) -> Result<(), String> {
        // The jobs that are known to have been in the queue.
        let mut enqueued_jobs = self.popped_jobs.clone();
        for job in remaining {
            let is_new = enqueued_jobs.insert(*job);
            if !is_new {
                return Err(format!("job {job} was pushed twice"));
            }
        }
        let is_unexpected =
            |job: &&u64| matches!(self.pushes.get(job), None | Some(WriteStatus::Rejected));
        if let Some(job) = enqueued_jobs.iter().find(is_unexpected) {
            return Err(format!(
                "job {job} was in the queue, although its push was rejected or never sent"
            ));
        }
        let acknowledged =
            self.pushes.iter().filter(|(_, status)| **status == WriteStatus::Acknowledged);
        let lost_jobs: Vec<u64> =
            acknowledged.map(|(job, _)| *job).filter(|job| !enqueued_jobs.contains(job)).collect();
        // Each pop with an unknown outcome may have removed one job, and so accounts for one loss.
        if lost_jobs.len() > self.unknown_pops {
            let unknown_pops = self.unknown_pops;
            return Err(format!(
                "the jobs {lost_jobs:?} are lost, after {unknown_pops} pops of unknown outcome"
            ));
        }
        Ok(())
    }
}
