//! What the executor thread does with a program's own machine. Each job gets a [handle](OwnMachine::handle), and
//! ends after a [`TIME_SLICE`], so that commands and queries take turns and replies don't wait long.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::Batch;
use raft_state::machine::Error;
use raft_state::machine::apply::Applied;
use raft_state::machine::snapshot::Image;

use super::slow_jobs::LONG_JOB;
use crate::driver::core::{Halt, Job, Stopwatch};
use crate::driver::service::{MachineState, OwnMachine};

/// A job that uses up its time counts as long.
const TIME_SLICE: Duration = LONG_JOB;

/// A job also ends when its answers have this many bytes.
const MAX_ANSWER_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(crate) enum MachineReport {
    /// The first entries of the job are applied and committed, which has led to this state.
    Applied {
        state: MachineState,
        entries: Vec<AppliedEntry>,
    },
    /// The answers to the first queries of the job.
    Answered(Vec<Result<BytesMut, Error>>),
    Image(Box<Image>),
}

#[derive(Debug)]
pub(crate) struct AppliedEntry {
    pub(crate) applied: Applied,
    pub(crate) steps: usize,
    pub(crate) answer: Vec<u8>,
}

pub(super) struct Query {
    pub(super) user: Option<String>,
    pub(super) bytes: Bytes,
}

/// Applies entries as one batch.
pub(super) fn apply(mut machine: Box<dyn OwnMachine>, batches: Vec<Batch>) -> Job {
    job(move |elapsed| {
        // A restore is a batch of its own.
        machine.commit()?;
        let mut entries = Vec::new();
        let mut answer_bytes = 0;
        for entry in batches.iter().flat_map(Batch::iter) {
            let (applied, steps) = machine.apply(entry)?;
            let answer = machine.answer().to_vec();
            answer_bytes += answer.len();
            entries.push(AppliedEntry { applied, steps, answer });
            // The driver may want a snapshot of the state at a checkpoint.
            let is_checkpoint = matches!(applied, Applied::Point { .. });
            if is_checkpoint || is_used_up(elapsed(), answer_bytes) {
                break;
            }
        }
        machine.commit()?;
        Ok(MachineReport::Applied { state: MachineState(machine), entries })
    })
}

pub(super) fn answer(machine: Box<dyn OwnMachine>, queries: Vec<Query>) -> Job {
    job(move |elapsed| {
        let mut answers = Vec::new();
        let mut answer_bytes = 0;
        for Query { user, bytes } in queries {
            let mut answer = BytesMut::new();
            let answered = machine.query(user.as_deref(), &bytes, &mut answer);
            machine.check_failure()?;
            answer_bytes += answer.len();
            answers.push(answered.map(|()| answer));
            if is_used_up(elapsed(), answer_bytes) {
                break;
            }
        }
        Ok(MachineReport::Answered(answers))
    })
}

/// Begins a snapshot at the checkpoint that was applied last.
pub(super) fn take_image(machine: Box<dyn OwnMachine>) -> Job {
    job(move |_| {
        let image = machine.image(machine.state_hash());
        machine.check_failure()?;
        Ok(MachineReport::Image(Box::new(image)))
    })
}

fn job(work: impl FnOnce(Stopwatch<'_>) -> Result<MachineReport, Halt> + Send + 'static) -> Job {
    Job::new(work)
}

fn is_used_up(elapsed: Duration, answer_bytes: usize) -> bool {
    elapsed >= TIME_SLICE || answer_bytes >= MAX_ANSWER_BYTES
}
