//! Encodes the requests of each workload, and interprets their replies.

use std::time::Instant;

use raft_client::Channel;
use raft_ctl_args::Workload;
use raft_ctl_core::diagnose;
use raft_model::Index;
use raft_state::kv::{
    self, Action, Command, Comparand, CompareOp, Condition, Query, Response, Scan, SessionHeader,
    TransactionBuilder,
};
use raft_wire::{LeaderHint, RejectionCode, ReplyBody};

use super::ledger::PutRecord;
use super::plan::{BenchPlan, DataGenerator, KEY_PREFIX};
use super::timeline::LatencyKind;
use super::values::ValueTag;

/// The size of the response to a get of one existing key, without the value: tag, count, presence
/// flag, version, modification index and value length. The response for a missing key is shorter.
const GET_OVERHEAD_BYTES: usize = 1 + 4 + 1 + 8 + 8 + 4;

/// The parameters from which a request is encoded, both initially and for retries.
#[derive(Clone, Copy)]
pub(super) struct BenchRequest {
    /// The time from which latency is measured. Retries don't reset it.
    pub(super) started_at: Instant,
    /// The number of the first key.
    pub(super) key_number: u64,
    /// The leading bytes of the value to write, which identify the write. `None` for a read.
    pub(super) value_tag: Option<ValueTag>,
    /// The sequence number in the connection's session.
    pub(super) seq: Option<u64>,
}

/// The result of a successful request.
pub(super) struct Completion {
    /// The log index of a write, or the read index of a read.
    pub(super) index: Index,
    /// The number of keys read or written.
    pub(super) key_count: u64,
    /// The size of the values written or received. `None` for a miss: a read that found no key.
    pub(super) value_bytes: Option<usize>,
}

/// The error of a failed attempt.
pub(super) struct AttemptError {
    pub(super) code: &'static str,
    /// Whether the request may have taken effect.
    pub(super) is_outcome_unknown: bool,
    /// Whether a retry is useless.
    pub(super) is_permanent: bool,
    pub(super) leader_hint: Option<LeaderHint>,
}

impl AttemptError {
    pub(super) fn unknown_outcome(code: &'static str) -> AttemptError {
        AttemptError { code, is_outcome_unknown: true, is_permanent: false, leader_hint: None }
    }

    pub(super) fn permanent(code: &'static str) -> AttemptError {
        AttemptError { is_permanent: true, ..AttemptError::unknown_outcome(code) }
    }
}

impl BenchRequest {
    pub(super) fn kind(&self) -> LatencyKind {
        match self.value_tag {
            Some(_) => LatencyKind::Write,
            None => LatencyKind::Read,
        }
    }

    /// Adds the request to the output of the channel.
    pub(super) fn encode(
        &self,
        id: u64,
        session: Option<SessionHeader<'_>>,
        plan: &BenchPlan,
        generator: &mut DataGenerator,
        channel: &mut Channel,
    ) {
        match (self.value_tag, plan.workload) {
            (None, _) => channel.queue_query(
                id,
                plan.timeout,
                plan.consistency,
                &self.build_query(plan, generator),
            ),
            (Some(_), Workload::Txn) => {
                let builder = self.build_transaction(plan, generator);
                let transaction = builder.transaction().expect("the plan is within the limits");
                channel.queue_command(
                    id,
                    plan.timeout,
                    &Command::Transact { session, transaction },
                );
            }
            (Some(tag), _) => {
                let (key, value) = generator.key_value(self.key_number, tag);
                let operation = kv::Operation::Put { key, value };
                channel.queue_command(id, plan.timeout, &Command::Change { session, operation });
            }
        }
    }

    /// Builds a get or a scan.
    fn build_query<'a>(&self, plan: &BenchPlan, generator: &'a mut DataGenerator) -> Query<'a> {
        if plan.workload != Workload::Scan {
            let key = generator.key(self.key_number);
            return Query::Get { keys: vec![key] };
        }
        let limit = plan.keys_per_request;
        // Limit the start key, so that the scan doesn't run out of keys.
        let start_key_count = plan.key_count - u64::from(limit) + 1;
        let from = generator.key(self.key_number % start_key_count);
        Query::Scan(Scan { prefix: KEY_PREFIX, from, limit, ..Scan::ALL })
    }

    /// Builds a transaction that compares and writes each key. The comparisons always hold, so that
    /// all transactions do the same work.
    fn build_transaction(
        &self,
        plan: &BenchPlan,
        generator: &mut DataGenerator,
    ) -> TransactionBuilder {
        let mut builder = TransactionBuilder::default();
        for put in self.puts(plan) {
            let (key, value) = generator.key_value(put.key, put.tag);
            let operand = Comparand::Version(u64::MAX);
            builder.require(&Condition { key, sign: CompareOp::Less, operand });
            builder.then_do(&Action::Change(kv::Operation::Put { key, value }));
        }
        builder
    }

    /// The puts that the request performs.
    pub(super) fn puts(&self, plan: &BenchPlan) -> impl Iterator<Item = PutRecord> + use<> {
        let tag = self.value_tag;
        plan.written_keys(self.key_number)
            .zip(0..)
            .map_while(move |(key, step)| Some(PutRecord { key, tag: tag?.for_step(step) }))
    }
}

pub(super) fn interpret_reply(
    reply: &ReplyBody,
    plan: &BenchPlan,
) -> Result<Completion, AttemptError> {
    let (index, response) = match reply {
        ReplyBody::Done { at: log_id, answer: response } => (log_id.index, response),
        // Decoding the response to a get would cost an allocation.
        ReplyBody::Answer { read_index, answer: response, .. }
            if plan.workload != Workload::Scan =>
        {
            let value_bytes = response.len().checked_sub(GET_OVERHEAD_BYTES);
            return Ok(Completion { index: *read_index, key_count: 1, value_bytes });
        }
        ReplyBody::Answer { read_index, answer: response, .. } => (*read_index, response),
        ReplyBody::Refused { code, leader, text } => {
            return Err(AttemptError {
                code: diagnose::rejection_code_name(*code, text),
                is_outcome_unknown: false,
                // Retrying writes on a full disk would starve the reads of a mixed workload.
                is_permanent: !code.retry_safe() || *code == RejectionCode::DiskFull,
                leader_hint: leader.clone(),
            });
        }
        _ => return Err(AttemptError::unknown_outcome("unknown")),
    };
    // The state machine never rejects a plain put, so there is no need to decode the response.
    if !plan.uses_sessions && !matches!(plan.workload, Workload::Txn | Workload::Scan) {
        return Ok(Completion { index, key_count: 1, value_bytes: Some(plan.value_bytes) });
    }
    let (key_count, value_bytes) = match Response::decode(response) {
        Ok(Response::Refused(rejection)) => return Err(AttemptError::permanent(rejection.name())),
        Ok(Response::Page { items, .. }) => {
            let sizes = items.iter().map(|item| item.value.map_or(0, <[u8]>::len));
            (items.len(), sizes.reduce(|sum, size| sum + size))
        }
        Ok(Response::Transacted { answers, .. }) => {
            (answers.len(), Some(answers.len() * plan.value_bytes))
        }
        Ok(_) => (1, Some(plan.value_bytes)),
        Err(_) => return Err(AttemptError::permanent("unknown")),
    };
    Ok(Completion { index, key_count: key_count as u64, value_bytes })
}
