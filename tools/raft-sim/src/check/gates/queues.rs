//! Checks one Redis list that the clients of gates use as a queue of *jobs*, which are unique numbers. Each job
//! that was pushed is popped once, or is still there when the world ends.

use std::collections::{BTreeMap, BTreeSet};

use super::WriteStatus;

#[derive(Debug, Default)]
pub(super) struct QueueHistory {
    /// Each job that a client has sent, and what that client knows of the outcome of its push.
    pushes: BTreeMap<u64, WriteStatus>,
    /// The jobs that clients have got.
    popped: BTreeSet<u64>,
    /// How many pops may have taken a job that no client has got.
    pub(super) unknown_pops: usize,
    /// How many `BLPOP`s have no reply yet.
    pub(super) blocked_pops: usize,
}

impl QueueHistory {
    pub(super) fn record_push(&mut self, job: u64, status: WriteStatus) {
        self.pushes.insert(job, status);
    }

    /// Records that a client has got this job. Fails if one has got it before.
    pub(super) fn record_pop(&mut self, job: u64) -> Result<(), String> {
        let is_new = self.popped.insert(job);
        if is_new { Ok(()) } else { Err("that job was popped before".to_owned()) }
    }

    /// Checks that no job was doubled, invented or lost. `remaining` are the jobs that the queue has in the end.
    pub(super) fn check(&self, remaining: &[u64]) -> Result<(), String> {
        // These are the jobs that have certainly been in the queue.
        let mut enqueued = self.popped.clone();
        for job in remaining {
            let is_new = enqueued.insert(*job);
            if !is_new {
                return Err(format!("job {job} was pushed twice"));
            }
        }
        let is_unexpected =
            |job: &&u64| matches!(self.pushes.get(job), None | Some(WriteStatus::Rejected));
        if let Some(job) = enqueued.iter().find(is_unexpected) {
            return Err(format!("job {job} was pushed, although that was refused or never sent"));
        }
        let acknowledged =
            self.pushes.iter().filter(|(_, status)| **status == WriteStatus::Acknowledged);
        let lost: Vec<u64> =
            acknowledged.map(|(job, _)| *job).filter(|job| !enqueued.contains(job)).collect();
        // Each pop of unknown outcome may have taken one job, and so excuses one loss.
        if lost.len() > self.unknown_pops {
            let unknown_pops = self.unknown_pops;
            return Err(format!(
                "the jobs {lost:?} are lost, after {unknown_pops} pops of unknown outcome"
            ));
        }
        Ok(())
    }
}
