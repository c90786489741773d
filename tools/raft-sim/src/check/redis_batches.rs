//! Checks batches of Redis commands. *Workers* are the simulated clients that send them. A batch is
//! a list of `Call`s, each a command or a transaction, and its response has one `CallOutcome` per
//! executed call.
//!
//! During a simulation, the workers record their requests and responses in a [`RedisBatchHistory`]. At
//! the end, [`RedisBatchHistory::check`] replays the requests of the committed entries in log order on
//! the [`RedisModel`]. Each response that a worker received must equal the model's response at that
//! entry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_commands::redis::{Call, CallOutcome, Reply, VOLUME_FULL};
use raft_model::{EntryKind, EntryRef, Index, LogTime};
use raft_state::kv::{Command, ExecutedCommand, Operation, UserCommand};

use super::etcd_history::EtcdHistory;
use super::redis_model::RedisModel;

/// The string key that workers increment both in batches and with plain writes.
pub(crate) const SHARED_COUNTER_KEY: &str = "ws";

/// The name prefix of the sessions that gates open.
const GATE_SESSION_PREFIX: &[u8] = b"gate-";

/// The maximum number of characters of a reply to include in a violation message.
const MAX_REPLY_CHARS: usize = 300;

/// Identifies a write by its session name and sequence number.
pub(crate) type RequestId = (Vec<u8>, u64);

/// What a worker observed about a log entry, or about the state after that entry.
#[derive(Clone, Debug)]
pub(crate) enum RedisObservation {
    /// The entry executed this request, with these outcomes.
    Executed(RequestId, Vec<CallOutcome>),
    /// The entry is a plain increment of [`SHARED_COUNTER_KEY`], with this result.
    Incremented(i64),
    /// A read of the state after the entry: its calls, its log time, and its outcomes.
    Read(Vec<Call>, LogTime, Vec<CallOutcome>),
    /// The leader applied the entry without waking the only client that is blocked on this list.
    NotWoken(Bytes),
}

/// The requests that the workers sent and the responses that they received.
#[derive(Clone, Debug, Default)]
pub(crate) struct RedisBatchHistory {
    /// The calls of each write batch that a worker sent.
    pub(crate) sent_batches: BTreeMap<RequestId, Vec<Call>>,
    /// The requests that were rejected. No entry may execute them.
    pub(crate) rejected_requests: BTreeSet<RequestId>,
    /// The lists on which exactly one worker is blocked. Other workers push to them to test that it
    /// is woken.
    pub(crate) mailboxes: Vec<Bytes>,
    /// The history of the workers that send etcd requests.
    pub(crate) etcd: EtcdHistory,
    /// The observations, keyed by the index of the entry that they refer to.
    observations: BTreeMap<Index, Vec<RedisObservation>>,
}

#[derive(Default)]
struct ReplayState {
    model: RedisModel,
    /// The highest executed sequence number of each session.
    last_seqs: BTreeMap<Vec<u8>, u64>,
    may_lack_space: bool,
}

impl RedisBatchHistory {
    pub(crate) fn record(&mut self, index: Index, observation: RedisObservation) {
        self.observations.entry(index).or_default().push(observation);
    }

    /// Returns the index of the last entry that a worker observed.
    pub(crate) fn last_observed_index(&self) -> Index {
        self.observations.keys().next_back().copied().unwrap_or_default()
    }

    /// Replays the committed entries, which must be in log order. With `may_lack_space`, writes may
    /// be rejected for a full volume. The error describes the first mismatch.
    pub(crate) fn check<'a>(
        &self,
        log: impl Iterator<Item = EntryRef<'a>>,
        may_lack_space: bool,
    ) -> Result<(), String> {
        let mut replay = ReplayState { may_lack_space, ..ReplayState::default() };
        let mut index = Index::ZERO;
        for entry in log {
            index = entry.id().index;
            self.check_entry(&mut replay, entry)
                .map_err(|error| format!("batches: entry {index}: {error}"))?;
        }
        match self.last_observed_index() {
            last_observed if last_observed <= index => Ok(()),
            last_observed => Err(format!(
                "batches: a reply refers to entry {last_observed}, which isn't committed"
            )),
        }
    }

    /// Applies the next entry to the model, then checks every observation of that entry.
    fn check_entry(&self, replay: &mut ReplayState, entry: EntryRef<'_>) -> Result<(), String> {
        let index = entry.id().index;
        replay.model.advance(index, entry.time());
        // An entry affects the model either as a plain increment or as an executed batch.
        let expected_counter_value = is_shared_counter_increment(entry)
            .then(|| replay.model.increment(SHARED_COUNTER_KEY.as_bytes()));
        let executed = match ExecutedCommand::from_entry(entry) {
            // The entry is empty if the request is a duplicate or was rejected by its session.
            Some(batch) if batch.response.is_empty() && batch.effect_count() == 0 => None,
            Some(batch) => self.execute(replay, &batch)?,
            None => None,
        };
        self.observations.get(&index).into_iter().flatten().try_for_each(|observation| {
            match observation {
                RedisObservation::Executed(id, outcomes) => match &executed {
                    Some((executed_id, expected)) if executed_id == id => {
                        check_outcomes_equal("the reply", outcomes, expected)
                    }
                    _ => Err(format!(
                        "a reply claims that the entry executed {}, but it did not",
                        format_request_id(id)
                    )),
                },
                RedisObservation::Incremented(value) if Some(*value) == expected_counter_value => {
                    Ok(())
                }
                RedisObservation::Incremented(value) => Err(format!(
                    "an increment returned {value}, but the model returned \
                     {expected_counter_value:?}"
                )),
                RedisObservation::Read(calls, time, outcomes) => {
                    // A read has its own log time, by which more keys may have expired. That must
                    // not affect the replay of later entries, so the read runs on a copy of the
                    // model.
                    let mut model = replay.model.clone();
                    model.advance(index, *time);
                    check_outcomes_equal(
                        "a read",
                        outcomes,
                        &execute_calls(&mut model, calls, outcomes, |_| false),
                    )
                }
                RedisObservation::NotWoken(key) if replay.model.contains_key(key) => Err(format!(
                    "{key:?} has a job, but the client that is blocked on it wasn't woken"
                )),
                RedisObservation::NotWoken(_) => Ok(()),
            }
        })
    }

    /// Runs an entry's request on the model, and returns the request id and the model's outcomes.
    /// An entry contains effects and replies but no commands, so the commands are taken from the
    /// worker's recorded request. A node may stop before the end of a batch, so the model runs only
    /// as many calls as the entry has replies.
    ///
    /// etcd requests and batches from gates are checked elsewhere. For these, this method only
    /// checks that they run once, and returns `None`.
    fn execute(
        &self,
        replay: &mut ReplayState,
        executed: &ExecutedCommand<'_>,
    ) -> Result<Option<(RequestId, Vec<CallOutcome>)>, String> {
        let session = executed.session.ok_or("the entry has no session")?;
        let id = (session.id.name.to_vec(), session.number);
        let previous_seq = replay.last_seqs.insert(session.id.name.to_vec(), session.number);
        if previous_seq.is_some_and(|previous| previous >= session.number) {
            return Err(format!(
                "{} was executed twice, or after a later request",
                format_request_id(&id)
            ));
        }
        if self.rejected_requests.contains(&id) {
            return Err(format!(
                "{} was executed although it was rejected",
                format_request_id(&id)
            ));
        }
        let is_from_gate = session.id.name.starts_with(GATE_SESSION_PREFIX);
        if self.etcd.sent_writes.contains_key(&id) || is_from_gate {
            return Ok(None);
        }
        let calls = self
            .sent_batches
            .get(&id)
            .ok_or_else(|| format!("no worker sent {}", format_request_id(&id)))?;
        // The entry contains the response so that the session can cache it for retries.
        let cached = CallOutcome::decode_all(&Bytes::copy_from_slice(executed.response))
            .map_err(|error| format!("failed to decode the entry's response: {error}"))?;
        let is_rejected = |outcome: &CallOutcome| replay.may_lack_space && is_volume_full(outcome);
        let expected = execute_calls(&mut replay.model, calls, &cached, is_rejected);
        check_outcomes_equal("the cached response", &cached, &expected)?;
        Ok(Some((id, expected)))
    }
}

fn is_volume_full(outcome: &CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Reply(Reply::Error(text)) if text == VOLUME_FULL)
}

/// Runs as many calls on the model as have outcomes, but at least one, so that a response without
/// outcomes is a mismatch. A rejected call must have no effect, and keeps its outcome.
fn execute_calls(
    model: &mut RedisModel,
    calls: &[Call],
    outcomes: &[CallOutcome],
    is_rejected: impl Fn(&CallOutcome) -> bool,
) -> Vec<CallOutcome> {
    let calls = calls.iter().take(outcomes.len().max(1)).enumerate();
    Vec::from_iter(calls.map(|(position, call)| match outcomes.get(position) {
        Some(outcome) if is_rejected(outcome) => outcome.clone(),
        _ => model.execute_call(call),
    }))
}

/// Whether an entry increments [`SHARED_COUNTER_KEY`] with a plain store command, outside any
/// batch.
fn is_shared_counter_increment(entry: EntryRef<'_>) -> bool {
    let command = match entry.kind() {
        EntryKind::COMMAND => Command::decode(entry.payload()),
        EntryKind::USER_COMMAND => UserCommand::decode(entry.payload())
            .and_then(|user_command| Command::decode(user_command.command)),
        _ => return false,
    };
    let operation = Operation::Increment { key: SHARED_COUNTER_KEY.as_bytes(), by: 1 };
    command == Ok(Command::Change { session: None, operation })
}

fn format_request_id((session, seq): &RequestId) -> String {
    format!("request {seq} of session \"{}\"", session.escape_ascii())
}

/// Fails with a description of the first outcome that differs.
fn check_outcomes_equal(
    subject: &str,
    actual: &[CallOutcome],
    expected: &[CallOutcome],
) -> Result<(), String> {
    if actual == expected {
        return Ok(());
    }
    let position = actual.iter().zip(expected).take_while(|(left, right)| left == right).count();
    let [actual, expected] =
        [actual, expected].map(|outcomes| format!("{:?}", outcomes.get(position)));
    Err(format!(
        "{subject} has {actual:.MAX_REPLY_CHARS$} for call {position}, but the model has \
         {expected:.MAX_REPLY_CHARS$}"
    ))
}
