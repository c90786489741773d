//! The jobs that run a custom state machine on the executor thread. Each job receives a
//! [handle](CustomMachineService::clone_handle) and stops after one [`TIME_SLICE`], so that
//! commands and queries alternate and replies aren't delayed for long.
//!
//! Here, to *commit* means to end the state machine's open batch of changes; Raft has already
//! committed the entries.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::Batch;
use raft_state::machine::Error;
use raft_state::machine::snapshot::SnapshotImage;

use super::slow_jobs::LONG_JOB_THRESHOLD;
use crate::driver::consensus::{FatalError, Job, Stopwatch};
use crate::driver::service::{
    AppliedRun, CustomMachineService, LocalReads, MAX_RESPONSE_BYTES, MachineState,
};

/// Equal to the threshold of `slow_jobs`, so a job that uses its full time slice counts as long.
const TIME_SLICE: Duration = LONG_JOB_THRESHOLD;

#[derive(Debug)]
pub(crate) enum MachineReport {
    /// A prefix of the job's entries was applied and committed, resulting in `state`.
    Applied { state: MachineState, run: AppliedRun },
    /// The responses to a prefix of the job's queries.
    Queried(Vec<Result<BytesMut, Error>>),
    /// The point-in-time view of the state from which a snapshot is written.
    Image(Box<SnapshotImage>),
}

pub(super) struct MachineQuery {
    pub(super) user: Option<String>,
    pub(super) bytes: Bytes,
}

/// Creates a job that applies entries as one batch.
pub(super) fn apply_job(mut machine: Box<dyn CustomMachineService>, batches: Vec<Batch>) -> Job {
    new_job(move |elapsed| {
        // A preceding restore is committed as a separate batch.
        machine.commit()?;
        let mut run = AppliedRun::default();
        for batch in &batches {
            if !machine.apply(batch, &mut run, &mut |_| elapsed() < TIME_SLICE)? {
                break;
            }
        }
        machine.commit()?;
        Ok(MachineReport::Applied { state: MachineState(machine), run })
    })
}

/// Creates a job that serves at least one local read and one query, so that neither kind starves.
pub(super) fn query_job(
    machine: Box<dyn CustomMachineService>,
    local_reads: Option<Arc<dyn LocalReads>>,
    queries: Vec<MachineQuery>,
) -> Job {
    new_job(move |elapsed| {
        if let Some(local_reads) = local_reads {
            // The end of this job wakes the event loop, which schedules the remaining reads.
            local_reads.serve_queued(&machine.machine_type(), &mut || elapsed() < TIME_SLICE);
        }
        let mut responses = Vec::new();
        let mut response_bytes = 0;
        for MachineQuery { user, bytes } in queries {
            let mut response = BytesMut::new();
            let result = machine.query(user.as_deref(), &bytes, &mut response);
            machine.check_failure()?;
            response_bytes += response.len();
            responses.push(result.map(|()| response));
            if is_budget_exhausted(elapsed(), response_bytes) {
                break;
            }
        }
        Ok(MachineReport::Queried(responses))
    })
}

/// Creates a job that starts a snapshot after the last applied entry.
pub(super) fn snapshot_job(mut machine: Box<dyn CustomMachineService>) -> Job {
    new_job(move |_| {
        let hash = machine.try_state_hash();
        machine.check_failure()?;
        let hash = hash.map_err(|error| FatalError::Panic(error.to_string()))?;
        let image = machine.snapshot_image(hash);
        machine.check_failure()?;
        Ok(MachineReport::Image(Box::new(image)))
    })
}

/// Fixes the result type, to which the job's report is later downcast.
fn new_job(
    work: impl FnOnce(Stopwatch<'_>) -> Result<MachineReport, FatalError> + Send + 'static,
) -> Job {
    Job::new(work)
}

fn is_budget_exhausted(elapsed: Duration, response_bytes: usize) -> bool {
    elapsed >= TIME_SLICE || response_bytes >= MAX_RESPONSE_BYTES
}
