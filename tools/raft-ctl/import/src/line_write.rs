//! The requests that write one line, and the meaning of their responses.
//!
//! A string or a small collection takes one request. A collection that takes more is *staged*: it is
//! built under a temporary key, which is then renamed. So clients never see a part of a collection,
//! and an interrupted import leaves nothing that a repetition could mistake for a client's key.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_client::{Pipeline, Ticket};
use raft_commands::etcd::lease_session_name;
use raft_commands::redis::elements::RestoreTarget;
use raft_commands::redis::{Batch, Call, CallOutcome, Database, Reply};
use raft_ctl_core::commands::export::{STAGING_DIGITS, STAGING_MARKER};
use raft_ctl_core::output;
use raft_model::Index;
use raft_state::kv::{
    Action, Comparand, CompareOp, Condition, ExpectedState, ExpiryPolicy, KeyRange, MAX_KEY_BYTES,
    Operation, Response, TransactionBuilder,
};

use super::fingerprint::ValueFingerprint;
use super::guard::KeyState;
use super::key_comparison::ExpectedKey;
use super::lines::ImportLine;
use super::probe::range_delete_action;
use super::source::{CollectionPart, ImportRecord, RecordExpiry, RecordValue};

/// A temporary key expires this long after its last part, in case the import isn't repeated.
const STAGING_TTL: Duration = Duration::from_secs(3600);

/// How many temporary keys of earlier imports are deleted per collection.
const MAX_LEFTOVERS: u32 = 16;

static CRC: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);

const UNDECODABLE_REASON: &str = "the response can't be decoded";

const STAGING_LOST_REASON: &str =
    "the temporary key with its first elements has expired or was deleted, as by another import";

/// The next request of a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Deletes the temporary keys that earlier imports have left, and checks the collection's key.
    Begin,
    /// Adds the first of `batches` to the temporary key.
    Stage,
    /// Writes the key itself.
    Commit,
    /// Sets only the key's TTL.
    SetTtl,
    /// Deletes the temporary key or, without one, the fragment that a failed commit has left.
    Discard,
}

/// What a request has done.
pub(super) enum StepOutcome {
    Done,
    /// The key wasn't in the expected state, and is unchanged.
    Unexpected,
    Rejected(String),
}

/// A staged collection, as of one of its lines.
#[derive(Clone)]
pub(super) struct Staging {
    key: Vec<u8>,
    fingerprint: ValueFingerprint,
}

/// A line that is being written.
pub(super) struct LineWrite {
    pub(super) line: ImportLine,
    pub(super) step: Step,
    /// The state in which the key must be, or `None` with `--overwrite`.
    pub(super) expected_state: Option<KeyState>,
    /// How often the key was in another state.
    pub(super) retry_count: u32,
    pub(super) staging: Option<Staging>,
    /// The remaining requests with the elements of a collection.
    batches: VecDeque<Batch>,
    /// Whether an earlier request has created the temporary key.
    has_staged: bool,
}

impl Staging {
    fn new(key: &[u8]) -> Staging {
        // The checksum tells truncated keys apart, and the random number concurrent imports.
        let checksum = CRC.checksum(key);
        let suffix = format!("{STAGING_MARKER}{checksum:08x}{:08x}", rand::random::<u32>());
        let kept_len = key.len().min(MAX_KEY_BYTES as usize - suffix.len());
        let key = [&key[..kept_len], suffix.as_bytes()].concat();
        Staging { key, fingerprint: ValueFingerprint::Absent }
    }

    /// The temporary keys of all imports of this collection.
    fn range(&self) -> KeyRange {
        KeyRange::prefix(&self.key[..self.key.len() - STAGING_DIGITS / 2])
    }
}

impl LineWrite {
    /// `staging` is that of the previous line, if this one continues its collection.
    pub(super) fn new(line: ImportLine, mut staging: Option<Staging>) -> LineWrite {
        let record = &line.record;
        let has_staged = staging.is_some();
        let mut batches = Vec::new();
        if let RecordValue::Part(part) = &record.value {
            if !has_staged && !part.has_more {
                batches = build_batches(&record.key, part);
            }
            if batches.len() != 1 {
                let staging = staging.get_or_insert_with(|| Staging::new(&record.key));
                staging.fingerprint = staging.fingerprint.with_value(&record.value);
                batches = build_batches(&staging.key, part);
            }
        }
        let step = match staging {
            None => Step::Commit,
            Some(_) if has_staged => Step::Stage,
            Some(_) => Step::Begin,
        };
        let batches = batches.into();
        LineWrite { line, step, expected_state: None, retry_count: 0, staging, batches, has_staged }
    }

    /// Returns the write that deletes this one's temporary key. Without one, it deletes the key
    /// itself, provided that the entry `written_at` has written it.
    pub(super) fn to_discard(&self, written_at: Index) -> LineWrite {
        let key = self.line.record.key.clone();
        let record =
            ImportRecord { key, value: RecordValue::Absent, expiry: RecordExpiry::Permanent };
        LineWrite {
            step: Step::Discard,
            expected_state: Some(KeyState::without_ttl(written_at)),
            staging: self.staging.clone(),
            ..LineWrite::new(ImportLine { record, ..self.line }, None)
        }
    }

    /// What the key should be once its last line is written.
    pub(super) fn to_expected_key(&self) -> ExpectedKey {
        let ImportRecord { key, value, expiry } = &self.line.record;
        let fingerprint = match &self.staging {
            Some(staging) => staging.fingerprint,
            None => ValueFingerprint::Absent.with_value(value),
        };
        let (key, expiry) = (key.clone(), *expiry);
        ExpectedKey { record_number: self.line.number, key, expiry, fingerprint }
    }

    /// Moves on to the next step. Returns `false` if the line is complete.
    pub(super) fn advance(&mut self) -> bool {
        match self.step {
            Step::Begin => {}
            Step::Stage => {
                self.batches.pop_front();
                self.has_staged = true;
            }
            Step::Commit | Step::SetTtl | Step::Discard => return false,
        }
        self.step = if self.batches.is_empty() { Step::Commit } else { Step::Stage };
        self.step == Step::Stage || self.line.record.is_last_of_key()
    }

    /// Submits the next request to a pipeline that has capacity. An error says why the line can't
    /// be written.
    pub(super) fn submit(&self, pipeline: &mut Pipeline) -> Result<Ticket, String> {
        let ImportRecord { key, value, expiry } = &self.line.record;
        let ticket = match (self.step, value, &self.staging) {
            (Step::Begin, _, Some(staging)) => {
                let leftovers = staging.range();
                let deletion = range_delete_action(&leftovers, MAX_LEFTOVERS);
                let mut builder = self.conditional_transaction();
                self.transact(builder.then_do(&deletion).otherwise_do(&deletion), pipeline)?
            }
            (Step::Discard, _, Some(staging)) => {
                pipeline.submit(&Operation::Delete { key: &staging.key })
            }
            (Step::Stage | Step::Commit | Step::SetTtl, RecordValue::Part(part), _) => {
                pipeline.execute(&self.next_batch(part.database).encode())
            }
            (Step::SetTtl, ..) => {
                let operation = match expiry.ttl() {
                    Some(ttl) if !ttl.is_zero() => {
                        Operation::SetLifetime { key, lifetime: ExpiryPolicy::TimeToLive(ttl) }
                    }
                    _ => Operation::Delete { key },
                };
                self.change(operation, pipeline)?
            }
            (_, RecordValue::String(value), _) => self.put(value, pipeline)?,
            _ => self.change(Operation::Delete { key }, pipeline)?,
        };
        Ok(ticket.expect("the pipeline has capacity"))
    }

    fn put(&self, value: &[u8], pipeline: &mut Pipeline) -> Result<Option<Ticket>, String> {
        let ImportRecord { key, expiry, .. } = &self.line.record;
        if let RecordExpiry::Lease(id) = expiry {
            let put = Action::PutWithSession { key, value, session: &lease_session_name(*id) };
            return self.transact(self.conditional_transaction().then_do(&put), pipeline);
        }
        let operation = match expiry.ttl() {
            // The usual case is cheaper without a transaction.
            None if self.expected_state == Some(KeyState::ABSENT) => {
                let expected = ExpectedState::Absent;
                return Ok(pipeline.submit(&Operation::CompareAndSwap { key, expected, value }));
            }
            None => Operation::Put { key, value },
            // The key has expired, so it supersedes an earlier line like a deletion.
            Some(Duration::ZERO) => Operation::Delete { key },
            Some(ttl) => Operation::PutFor { key, value, lifetime: ExpiryPolicy::TimeToLive(ttl) },
        };
        self.change(operation, pipeline)
    }

    /// Submits an operation that applies only if the key is in the expected state.
    fn change(
        &self,
        operation: Operation<'_>,
        pipeline: &mut Pipeline,
    ) -> Result<Option<Ticket>, String> {
        if self.expected_state.is_none() {
            return Ok(pipeline.submit(&operation));
        }
        self.transact(self.conditional_transaction().then_do(&Action::Change(operation)), pipeline)
    }

    fn conditional_transaction(&self) -> TransactionBuilder {
        let mut builder = TransactionBuilder::default();
        if let Some(KeyState { mod_index, expires_at }) = self.expected_state {
            let operand = match self.step {
                Step::SetTtl => Comparand::State { mod_index, expires_at },
                _ => Comparand::ModIndex(mod_index),
            };
            let key = &self.line.record.key;
            builder.require(&Condition { key, sign: CompareOp::Equal, operand });
        }
        builder
    }

    fn transact(
        &self,
        builder: &TransactionBuilder,
        pipeline: &mut Pipeline,
    ) -> Result<Option<Ticket>, String> {
        // The key has been validated, so only the value can be at fault.
        let transaction = builder.transaction().map_err(|_| {
            let bytes = output::format_count(self.line.record.value_bytes());
            format!("a value of {bytes} bytes is more than MaxValueSize allows")
        })?;
        Ok(pipeline.transact(transaction))
    }

    /// Builds the next request for a collection: one transaction of Redis commands.
    fn next_batch(&self, database: Database) -> Batch {
        let mut batch = match self.batches.front() {
            Some(batch) if self.step != Step::SetTtl => batch.clone(),
            _ => {
                let call = Call { database, is_transaction: true, ..Call::default() };
                Batch { calls: vec![call], ..Batch::default() }
            }
        };
        let ImportRecord { key, expiry, .. } = &self.line.record;
        let name = to_name(database, key);
        let Call { commands, watched, .. } = &mut batch.calls[0];
        let staged_name = self.staging.as_ref().map(|staging| to_name(database, &staging.key));
        match (self.step, staged_name, expiry.ttl()) {
            (Step::Stage, Some(staged_name), _) => {
                if self.has_staged {
                    commands.insert(0, vec!["EXISTS".into(), staged_name.clone()]);
                }
                commands.push(expire_command(staged_name, STAGING_TTL));
                return batch;
            }
            (Step::Commit, Some(staged_name), Some(Duration::ZERO)) => {
                commands.push(vec!["DEL".into(), staged_name, name]);
            }
            (Step::Commit, Some(staged_name), ttl) => {
                commands.push(match ttl {
                    Some(ttl) => expire_command(staged_name.clone(), ttl),
                    None => vec!["PERSIST".into(), staged_name.clone()],
                });
                commands.push(vec!["RENAME".into(), staged_name, name]);
            }
            (.., ttl) => commands.extend(ttl.map(|ttl| expire_command(name, ttl))),
        }
        watched.extend(self.expected_state.map(|state| state.watch(key)));
        batch
    }

    /// Interprets the response to the request that [`LineWrite::submit`] has sent.
    pub(super) fn decode_response(&self, response: Vec<u8>) -> StepOutcome {
        let is_collection = matches!(self.line.record.value, RecordValue::Part(_));
        if is_collection && self.step != Step::Begin {
            return self.decode_batch_response(&response.into());
        }
        match Response::decode(&response) {
            Ok(Response::NotSwapped(_) | Response::Transacted { matched: false, .. }) => {
                StepOutcome::Unexpected
            }
            Ok(_) => StepOutcome::Done,
            Err(_) => StepOutcome::Rejected(UNDECODABLE_REASON.to_owned()),
        }
    }

    /// A batch counts as executed even if its commands fail.
    fn decode_batch_response(&self, response: &Bytes) -> StepOutcome {
        let outcomes = CallOutcome::decode_all(response).unwrap_or_default();
        let replies = match &outcomes[..] {
            [CallOutcome::Reply(Reply::NullArray)] => return StepOutcome::Unexpected,
            [CallOutcome::Reply(Reply::Array(replies))] => &replies[..],
            // The whole transaction was rejected.
            [CallOutcome::Reply(error @ Reply::Error(_))] => std::slice::from_ref(error),
            _ => return StepOutcome::Rejected(UNDECODABLE_REASON.to_owned()),
        };
        // In these steps, the first command replies 0 if the temporary key doesn't exist.
        let needs_staged_key = self.has_staged && self.step != Step::SetTtl;
        if needs_staged_key && replies.first() == Some(&Reply::Integer(0)) {
            return StepOutcome::Rejected(STAGING_LOST_REASON.to_owned());
        }
        let first_error = replies.iter().find_map(|reply| match reply {
            Reply::Error(text) => Some(text.to_string()),
            _ => None,
        });
        first_error.map_or(StepOutcome::Done, StepOutcome::Rejected)
    }
}

/// Builds the Redis commands that add a part to the collection at `key`.
fn build_batches(key: &[u8], part: &CollectionPart) -> Vec<Batch> {
    let CollectionPart { database, kind, .. } = *part;
    let target = RestoreTarget { database, name: to_name(database, key), kind };
    target.build_batches(&part.elements, part.offset == 0)
}

fn to_name(database: Database, key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(database.strip_prefix(key))
}

fn expire_command(name: Bytes, ttl: Duration) -> Vec<Bytes> {
    vec!["PEXPIRE".into(), name, ttl.as_millis().to_string().into()]
}
