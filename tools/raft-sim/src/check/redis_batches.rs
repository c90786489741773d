//! Checks batches of Redis commands. *Workers* are the simulated clients that send them. A batch is a list of
//! `Call`s, each a command or a transaction, and its answer has one `CallOutcome` for each call that was executed.
//!
//! While a world runs, the workers record their requests and answers in [`BatchHistory`]. When it ends,
//! [`BatchHistory::check`] replays the requests of the committed entries on a model, the [`RedisModel`], in the order of
//! the log. Each answer that a worker got must equal the model's at that entry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_commands::redis::{Call, CallOutcome};
use raft_model::{EntryKind, EntryRef, Index, LogTime};
use raft_state::kv::{Command, ExecutedCommand, Operation, UserCommand};

use super::etcd_history::EtcdHistory;
use super::redis_model::RedisModel;

/// The string that workers increment both in batches and by plain writes.
pub(crate) const SHARED_COUNTER_KEY: &str = "ws";

/// What the names of a gate's sessions begin with.
const GATE_SESSION_PREFIX: &[u8] = b"gate-";

/// The most characters of replies that a finding shows.
const MAX_REPLY_CHARS: usize = 300;

/// Identifies a write: the name of its session, and its number in that session.
pub(crate) type RequestId = (Vec<u8>, u64);

/// What a worker was told about an entry, or about the state after it.
#[derive(Clone, Debug)]
pub(crate) enum RedisObservation {
    /// The entry has executed this request.
    Executed(RequestId, Vec<CallOutcome>),
    /// The entry is a plain increment of [`SHARED_COUNTER_KEY`], with this result.
    Incremented(i64),
    /// A read of the state after the entry: its calls, its log time, and its outcomes.
    Read(Vec<Call>, LogTime, Vec<CallOutcome>),
    /// The leader has applied the entry without waking the only client that waits for this list.
    NotWoken(Bytes),
}

/// The requests of the workers, and what they were told.
#[derive(Clone, Debug, Default)]
pub(crate) struct BatchHistory {
    /// The calls of each batch of writes that a worker has sent.
    pub(crate) sent: BTreeMap<RequestId, Vec<Call>>,
    /// The requests that were refused. No entry may execute them.
    pub(crate) rejected: BTreeSet<RequestId>,
    /// The lists for which exactly one worker is waiting. Other workers push to them, to test its wake-up.
    pub(crate) mailboxes: Vec<Bytes>,
    /// The same record for the workers that send etcd's calls.
    pub(crate) etcd: EtcdHistory,
    /// The answers, by the entry that each is about.
    observations: BTreeMap<Index, Vec<RedisObservation>>,
}

/// The state of a replay.
#[derive(Default)]
struct ReplayState {
    model: RedisModel,
    /// The highest number that was executed in each session.
    last_seqs: BTreeMap<Vec<u8>, u64>,
}

impl BatchHistory {
    pub(crate) fn record(&mut self, index: Index, observation: RedisObservation) {
        self.observations.entry(index).or_default().push(observation);
    }

    /// The last entry that a worker was told of.
    pub(crate) fn last_observed_index(&self) -> Index {
        self.observations.keys().next_back().copied().unwrap_or_default()
    }

    /// Replays the committed entries, which are given in order, and describes the first difference.
    pub(crate) fn check<'a>(&self, log: impl Iterator<Item = EntryRef<'a>>) -> Result<(), String> {
        let mut replay = ReplayState::default();
        let mut index = Index::ZERO;
        for entry in log {
            index = entry.id().index;
            self.check_entry(&mut replay, entry)
                .map_err(|error| format!("batches: entry {index}: {error}"))?;
        }
        match self.last_observed_index() {
            last_observed if last_observed <= index => Ok(()),
            last_observed => {
                Err(format!("batches: a reply shows entry {last_observed}, which isn't committed"))
            }
        }
    }

    /// Applies the next entry to the model, and then checks all that workers were told about that entry.
    fn check_entry(&self, replay: &mut ReplayState, entry: EntryRef<'_>) -> Result<(), String> {
        let index = entry.id().index;
        replay.model.advance(index, entry.time());
        // An entry matters to the model in one of two ways: as a plain increment, or as an executed batch.
        let expected_count = is_shared_counter_increment(entry)
            .then(|| replay.model.increment(SHARED_COUNTER_KEY.as_bytes()));
        let executed = match ExecutedCommand::from_entry(entry) {
            // The entry of a request that is repeated, or refused by its session, is empty.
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
                        "it is said to have executed {}, and hasn't",
                        format_request_id(id)
                    )),
                },
                RedisObservation::Incremented(value) if Some(*value) == expected_count => Ok(()),
                RedisObservation::Incremented(value) => {
                    Err(format!("an increment gives {value}, and the model {expected_count:?}"))
                }
                RedisObservation::Read(calls, time, outcomes) => {
                    // A read has a log time of its own, by which more keys may have expired. That must not affect
                    // the replay of later entries, so the read runs on a copy.
                    let mut model = replay.model.clone();
                    model.advance(index, *time);
                    check_outcomes_equal(
                        "a read",
                        outcomes,
                        &execute_first_calls(&mut model, calls, outcomes.len()),
                    )
                }
                RedisObservation::NotWoken(key) if replay.model.contains_key(key) => {
                    Err(format!("{key:?} has a job, and the client that waits for it isn't woken"))
                }
                RedisObservation::NotWoken(_) => Ok(()),
            }
        })
    }

    /// Runs the request of an entry on the model, and returns its id and the model's outcomes. An entry has
    /// effects and replies, but no commands, so these come from what the worker has sent. A node may stop
    /// before the end of a batch, so the model runs only as many calls as the entry has replies.
    ///
    /// Calls of etcd's API and batches of gates have checks of their own. For them, this checks only that
    /// they run once, and returns `None`.
    fn execute(
        &self,
        replay: &mut ReplayState,
        executed: &ExecutedCommand<'_>,
    ) -> Result<Option<(RequestId, Vec<CallOutcome>)>, String> {
        let session = executed.session.ok_or("it has lost its session")?;
        let id = (session.id.name.to_vec(), session.number);
        let previous_seq = replay.last_seqs.insert(session.id.name.to_vec(), session.number);
        if previous_seq.is_some_and(|previous| previous >= session.number) {
            return Err(format!(
                "{} is executed again, or after a later one",
                format_request_id(&id)
            ));
        }
        if self.rejected.contains(&id) {
            return Err(format!("{} is executed, although it was refused", format_request_id(&id)));
        }
        let is_from_gate = session.id.name.starts_with(GATE_SESSION_PREFIX);
        if self.etcd.sent.contains_key(&id) || is_from_gate {
            return Ok(None);
        }
        let calls = self
            .sent
            .get(&id)
            .ok_or_else(|| format!("nobody has sent {}", format_request_id(&id)))?;
        // The entry has the answer, so that the session can remember it for retries.
        let cached = CallOutcome::decode_all(&Bytes::copy_from_slice(executed.response))
            .map_err(|error| format!("its answer can't be read: {error}"))?;
        let expected = execute_first_calls(&mut replay.model, calls, cached.len());
        check_outcomes_equal("the remembered answer", &cached, &expected)?;
        Ok(Some((id, expected)))
    }
}

/// Runs the first `count` calls on the model. It runs at least one, so an answer without outcomes differs.
fn execute_first_calls(model: &mut RedisModel, calls: &[Call], count: usize) -> Vec<CallOutcome> {
    calls.iter().take(count.max(1)).map(|call| model.execute_call(call)).collect()
}

/// Whether an entry is a worker's increment of [`SHARED_COUNTER_KEY`] by a plain command of the store, outside any batch.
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
    format!("number {seq} of \"{}\"", session.escape_ascii())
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
        "{subject} has {actual:.MAX_REPLY_CHARS$} for call {position}, and the model \
         {expected:.MAX_REPLY_CHARS$}"
    ))
}
