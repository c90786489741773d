//! Gathers one user's small writes into commit groups. The leader can't do that for a gate's
//! clients, since it sees only their batches.
//!
//! After a response, the next batch would leave with the commands that have lingered, just before
//! the answered clients send their next ones. So it waits for them, as far as the [`Gatherer`] says.

use std::collections::VecDeque;

use raft_model::{Gatherer, Time};

use super::LINGER_TIME;
use crate::redis::gate::types::{Batch, BatchWeight};

#[derive(Debug, Default)]
pub(super) struct CommitGroups {
    gatherer: Gatherer,
    /// The commands of the light batches that have no response yet.
    in_flight: u64,
    answered_at: Time,
}

impl CommitGroups {
    /// Until when the light batches wait for more commands. While others are in flight, they linger
    /// instead.
    pub(super) fn deadline(&self) -> Option<Time> {
        let deadline = self.gatherer.deadline().filter(|_| self.in_flight == 0)?;
        Some(deadline.min(self.answered_at + LINGER_TIME))
    }

    pub(super) fn observe(&mut self, now: Time, writes: &VecDeque<Batch>) {
        let light = writes.iter().filter(|batch| batch.weight() == BatchWeight::Light);
        let waiting: usize = light.map(Batch::command_count).sum();
        self.gatherer.observe(now, self.in_flight, waiting as u64);
    }

    pub(super) fn on_sent(&mut self, now: Time, batch: &mut Batch) {
        if batch.weight() != BatchWeight::Light {
            return;
        }
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.gatherer.start_due_group(now);
        } else {
            self.gatherer.start_group(now);
        }
        let command_count = batch.command_count() as u64;
        self.in_flight += command_count;
        batch.departure = Some((now, command_count));
    }

    pub(super) fn on_response(&mut self, now: Time, batch: &mut Batch) {
        let Some((at, command_count)) = batch.departure.take() else { return };
        (self.in_flight, self.answered_at) = (self.in_flight - command_count, now);
        // Without gathering, a command would linger no longer than this.
        self.gatherer.record_sync(batch.total_bytes() as u64, now.since(at), LINGER_TIME);
    }
}
