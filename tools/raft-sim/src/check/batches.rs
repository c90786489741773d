//! Checks batches of Redis commands. *Workers* are the simulated clients that send them. A batch is a list of
//! `Call`s, each a command or a transaction, and its answer has one `CallOutcome` for each call that was executed.
//!
//! While a world runs, the workers record their requests and answers in [`Batches`]. When it ends,
//! [`Batches::check`] replays the requests of the committed entries on a model, the [`Keyspace`], in the order of
//! the log. Each answer that a worker got must equal the model's at that entry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_commands::redis::{Call, CallOutcome};
use raft_model::{EntryKind, EntryRef, Index, LogTime};
use raft_state::kv::{Command, Executed, Operation, UserCommand};

use super::keyspace::Keyspace;
use super::revisions::Revisions;

/// The string that workers increment both in batches and by plain writes.
pub(crate) const SHARED: &str = "ws";

/// What the names of a gate's sessions begin with.
const GATE_SESSION_PREFIX: &[u8] = b"gate-";

/// The most characters of replies that a finding shows.
const SHOWN_CHARACTERS: usize = 300;

/// Identifies a write: the name of its session, and its number in that session.
pub(crate) type RequestId = (Vec<u8>, u64);

/// What a worker was told about an entry, or about the state after it.
#[derive(Clone, Debug)]
pub(crate) enum RedisObservation {
    /// The entry has executed this request.
    Executed(RequestId, Vec<CallOutcome>),
    /// The entry is a plain increment of [`SHARED`], with this result.
    Incremented(i64),
    /// A read of the state after the entry: its calls, its log time, and its outcomes.
    Read(Vec<Call>, LogTime, Vec<CallOutcome>),
    /// The leader has applied the entry without waking the only client that waits for this list.
    NotWoken(Bytes),
}

/// The requests of the workers, and what they were told.
#[derive(Clone, Debug, Default)]
pub(crate) struct Batches {
    /// The calls of each batch of writes that a worker has sent.
    pub(crate) sent: BTreeMap<RequestId, Vec<Call>>,
    /// The requests that were refused. No entry may execute them.
    pub(crate) refused: BTreeSet<RequestId>,
    /// The lists for which exactly one worker is waiting. Other workers push to them, to test its wake-up.
    pub(crate) mailboxes: Vec<Bytes>,
    /// The same record for the workers that send etcd's calls.
    pub(crate) revisions: Revisions,
    /// The answers, by the entry that each is about.
    observations: BTreeMap<Index, Vec<RedisObservation>>,
}

/// The state of a replay.
#[derive(Default)]
struct Replay {
    keys: Keyspace,
    /// The highest number that was executed in each session.
    numbers: BTreeMap<Vec<u8>, u64>,
}

impl Batches {
    pub(crate) fn record(&mut self, index: Index, observation: RedisObservation) {
        self.observations.entry(index).or_default().push(observation);
    }

    /// The last entry that a worker was told of.
    pub(crate) fn latest(&self) -> Index {
        self.observations.keys().next_back().copied().unwrap_or_default()
    }

    /// Replays the committed entries, which are given in order, and describes the first difference.
    pub(crate) fn check<'a>(&self, log: impl Iterator<Item = EntryRef<'a>>) -> Result<(), String> {
        let mut replay = Replay::default();
        let mut index = Index::ZERO;
        for entry in log {
            index = entry.id().index;
            self.check_entry(&mut replay, entry)
                .map_err(|text| format!("batches: entry {index}: {text}"))?;
        }
        match self.latest() {
            latest if latest <= index => Ok(()),
            latest => Err(format!("batches: a reply shows entry {latest}, which isn't committed")),
        }
    }

    /// Applies the next entry to the model, and then checks all that workers were told about that entry.
    fn check_entry(&self, replay: &mut Replay, entry: EntryRef<'_>) -> Result<(), String> {
        let index = entry.id().index;
        replay.keys.advance(index, entry.time());
        // An entry matters to the model in one of two ways: as a plain increment, or as an executed batch.
        let count = increments_shared(entry).then(|| replay.keys.increment(SHARED.as_bytes()));
        let executed = match Executed::of(entry) {
            // The entry of a request that is repeated, or refused by its session, is empty.
            Some(batch) if batch.answer.is_empty() && batch.count() == 0 => None,
            Some(batch) => self.execute(replay, &batch)?,
            None => None,
        };
        self.observations.get(&index).into_iter().flatten().try_for_each(|observation| {
            match observation {
                RedisObservation::Executed(id, outcomes) => match &executed {
                    Some((executed_id, expected)) if executed_id == id => {
                        same("the reply", outcomes, expected)
                    }
                    _ => Err(format!("it is said to have executed {}, and hasn't", name(id))),
                },
                RedisObservation::Incremented(value) if Some(*value) == count => Ok(()),
                RedisObservation::Incremented(value) => {
                    Err(format!("an increment gives {value}, and the model {count:?}"))
                }
                RedisObservation::Read(calls, time, outcomes) => {
                    // A read has a log time of its own, by which more keys may have expired. That must not affect
                    // the replay of later entries, so the read runs on a copy.
                    let mut keys = replay.keys.clone();
                    keys.advance(index, *time);
                    same("a read", outcomes, &first_outcomes(&mut keys, calls, outcomes.len()))
                }
                RedisObservation::NotWoken(key) if replay.keys.has(key) => {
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
        replay: &mut Replay,
        executed: &Executed<'_>,
    ) -> Result<Option<(RequestId, Vec<CallOutcome>)>, String> {
        let session = executed.session.ok_or("it has lost its session")?;
        let id = (session.id.name.to_vec(), session.number);
        let previous_number = replay.numbers.insert(session.id.name.to_vec(), session.number);
        if previous_number.is_some_and(|previous| previous >= session.number) {
            return Err(format!("{} is executed again, or after a later one", name(&id)));
        }
        if self.refused.contains(&id) {
            return Err(format!("{} is executed, although it was refused", name(&id)));
        }
        let is_from_gate = session.id.name.starts_with(GATE_SESSION_PREFIX);
        if self.revisions.sent.contains_key(&id) || is_from_gate {
            return Ok(None);
        }
        let calls = self.sent.get(&id).ok_or_else(|| format!("nobody has sent {}", name(&id)))?;
        // The entry has the answer, so that the session can remember it for retries.
        let remembered = CallOutcome::decode_all(&Bytes::copy_from_slice(executed.answer))
            .map_err(|error| format!("its answer can't be read: {error}"))?;
        let expected = first_outcomes(&mut replay.keys, calls, remembered.len());
        same("the remembered answer", &remembered, &expected)?;
        Ok(Some((id, expected)))
    }
}

/// Runs the first `count` calls on the model. It runs at least one, so an answer without outcomes differs.
fn first_outcomes(keys: &mut Keyspace, calls: &[Call], count: usize) -> Vec<CallOutcome> {
    calls.iter().take(count.max(1)).map(|call| keys.call(call)).collect()
}

/// Whether an entry is a worker's increment of [`SHARED`] by a plain command of the store, outside any batch.
fn increments_shared(entry: EntryRef<'_>) -> bool {
    let command = match entry.kind() {
        EntryKind::COMMAND => Command::decode(entry.payload()),
        EntryKind::USER_COMMAND => {
            UserCommand::decode(entry.payload()).and_then(|sent| Command::decode(sent.command))
        }
        _ => return false,
    };
    let operation = Operation::Increment { key: SHARED.as_bytes(), by: 1 };
    command == Ok(Command::Change { session: None, operation })
}

fn name((session, number): &RequestId) -> String {
    format!("number {number} of \"{}\"", session.escape_ascii())
}

/// Fails with a description of the first outcome that differs.
fn same(what: &str, found: &[CallOutcome], expected: &[CallOutcome]) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    let at = found.iter().zip(expected).take_while(|(one, other)| one == other).count();
    let [found, expected] = [found, expected].map(|outcomes| format!("{:?}", outcomes.get(at)));
    Err(format!(
        "{what} has {found:.SHOWN_CHARACTERS$} for call {at}, and the model {expected:.SHOWN_CHARACTERS$}"
    ))
}
