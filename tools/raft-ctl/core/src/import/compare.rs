//! The last pass over a source: reads each of its keys from the cluster, and compares type, value and
//! time to live.
//!
//! The calling thread reads the source, and sends the [`Expected`] keys through a channel in
//! batches. Several threads take them from there, and look them up in the cluster. Values are
//! compared by their [`Fingerprint`]s, so none has to be kept.
//!
//! A file may have the same key twice, and then the cluster has only the later value. So if there are
//! differences, the source is read once more, to drop those of records that were overwritten.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, thread};

use raft_client::{Client, InspectedKey, KeyLife};
use raft_commands::etcd::session_name;
use raft_commands::redis::typed_scan::{Detail, Resume, TypedPage, TypedRecord, TypedScan};
use raft_model::{Index, LogTime};
use raft_state::kv::{MAX_TIME_TO_LIVE, Scan};

use super::check::{Checked, MAX_LISTED};
use super::fingerprint::Fingerprint;
use super::lookup::{self, Wanted};
use super::source::{Life, Record, Source, Value, now_ms};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::{explain, output};

/// How much two deadlines may differ: the cluster counts a time to live from when it gets the write.
const DEADLINE_TOLERANCE_MS: u64 = 60_000;

/// A key that expires within this time isn't compared, since it may be missing already.
const ABOUT_TO_EXPIRE: Duration = Duration::from_secs(1);

/// A batch ends with the key that brings its values to this size.
const BATCH_VALUE_BYTES: u64 = 1 << 20;

/// The most differences that are remembered with their keys. Further ones are only counted.
const MAX_DIFFERENCES: usize = 100_000;

/// How often the reading of a collection starts, if nodes fail during it.
const COLLECTION_ATTEMPTS: usize = 3;

/// What the cluster should have for one key.
struct Expected {
    /// The number of the key's last record in the source.
    record_number: u64,
    key: Vec<u8>,
    life: Life,
    fingerprint: Fingerprint,
}

/// What the cluster has for one key.
struct Found {
    key: InspectedKey,
    /// In milliseconds since 1970. `None` if the key has no time to live.
    deadline_ms: Option<i64>,
}

#[derive(Clone, Copy)]
enum Mismatch {
    Missing,
    Value,
    TimeToLive,
}

/// How a key differs between the source and the cluster.
struct Difference {
    /// As in [`Expected`].
    record_number: u64,
    mismatch: Mismatch,
}

/// The result of a comparison.
#[derive(Default)]
pub(super) struct Compared {
    /// How many of the source's keys the cluster has.
    pub(super) found: u64,
    differences: BTreeMap<Vec<u8>, Difference>,
    /// How many differences there are beyond [`MAX_DIFFERENCES`].
    more_differences: u64,
}

/// The result so far, or the first failure of a thread.
type SharedResult = Mutex<Result<Compared, CliError>>;

impl Compared {
    /// Fails if there is a difference.
    pub(super) fn check(&self, source_name: &str) -> Result<(), CliError> {
        let count = self.differences.len() as u64 + self.more_differences;
        if count == 0 {
            return Ok(());
        }
        let listed = self.differences.iter().take(MAX_LISTED as usize).map(|(key, difference)| {
            let how = match difference.mismatch {
                Mismatch::Missing => "the cluster lacks it",
                Mismatch::Value => "its value differs",
                Mismatch::TimeToLive => "its time to live differs",
            };
            format!("{}: {how}", output::quoted_briefly(key))
        });
        let keys_differ = output::counted(count, "key differs", "keys differ");
        let text = format!("{keys_differ} between {source_name} and the cluster");
        Err(CliError::new(Code::Differs, text)
            .details(listed)
            .hint("if clients have changed neither of them, run the import again"))
    }

    fn add_difference(&mut self, key: Vec<u8>, difference: Difference) {
        if self.differences.len() >= MAX_DIFFERENCES {
            self.more_differences += 1;
            return;
        }
        // A file may have a key twice, and the threads finish in any order. The later record counts.
        let known = self.differences.get(&key);
        if known.is_none_or(|known| known.record_number < difference.record_number) {
            self.differences.insert(key, difference);
        }
    }

    /// Forgets each difference whose record is overwritten by a later one with the same key.
    fn forget_overwritten(
        &mut self,
        source: &mut dyn Source,
        checked: &Checked,
    ) -> Result<(), CliError> {
        let mut record_number = 0;
        checked.for_each_record(source, "comparing", |record| {
            record_number += 1;
            let known = self.differences.get(&record.key);
            if known.is_some_and(|known| known.record_number < record_number) {
                self.differences.remove(&record.key);
            }
            Ok(())
        })
    }
}

/// The settings of a comparison.
pub(super) struct Comparison<'a> {
    pub(super) context: &'a Context,
    /// How many threads look up keys, each with a connection of its own.
    pub(super) connections: u16,
    /// After `--follow`: the last entry before clients began to use the cluster. The keys that they have
    /// written since aren't compared.
    pub(super) switched_at: Option<Index>,
}

impl Comparison<'_> {
    pub(super) fn run(
        &self,
        source: &mut dyn Source,
        checked: &Checked,
    ) -> Result<Compared, CliError> {
        let (sender, receiver) = sync_channel(self.connections.into());
        let receiver = Mutex::new(receiver);
        let result = Mutex::new(Ok(Compared::default()));
        thread::scope(|scope| {
            for _ in 0..self.connections {
                scope.spawn(|| self.compare_batches(&receiver, &result));
            }
            send_expected(source, checked, sender, &result)
        })?;
        let mut compared = result.into_inner().unwrap_or_else(PoisonError::into_inner)?;
        if !compared.differences.is_empty() {
            compared.forget_overwritten(source, checked)?;
        }
        Ok(compared)
    }

    /// The body of a thread. It ends when the sender is dropped.
    fn compare_batches(&self, batches: &Mutex<Receiver<Vec<Expected>>>, result: &SharedResult) {
        let mut client = Client::with(self.context.setup());
        loop {
            let Ok(batch) = lock(batches).recv() else { return };
            // After a failure the thread still empties the channel, so that the sender doesn't block.
            if lock(result).is_err() {
                continue;
            }
            if let Err(error) = self.compare_batch(&mut client, batch, result) {
                *lock(result) = Err(error);
            }
        }
    }

    fn compare_batch(
        &self,
        client: &mut Client,
        batch: Vec<Expected>,
        result: &SharedResult,
    ) -> Result<(), CliError> {
        let keys = batch.iter().map(|expected| &expected.key[..]);
        let lookup = lookup::keys(client, keys, Wanted::Values)
            .map_err(|failure| explain::failed(&failure, self.context))?;
        // All deadlines are converted now, while the log time is fresh: reading collections takes long.
        let with_deadline = |key| Found::new(key, lookup.log_time);
        let all_found: Vec<_> = lookup.keys.into_iter().map(|key| key.map(with_deadline)).collect();

        for (expected, found) in batch.into_iter().zip(all_found) {
            let mismatch = self.compare_key(client, &expected, found.as_ref())?;
            let mut result = lock(result);
            // If another thread has failed, the rest of the batch no longer matters.
            let Ok(compared) = &mut *result else { break };
            if found.is_some() {
                compared.found += 1;
            }
            if let Some(mismatch) = mismatch {
                let difference = Difference { record_number: expected.record_number, mismatch };
                compared.add_difference(expected.key, difference);
            }
        }
        Ok(())
    }

    /// Returns `None` if the key is as expected, or if it may rightly differ by now.
    fn compare_key(
        &self,
        client: &mut Client,
        expected: &Expected,
        found: Option<&Found>,
    ) -> Result<Option<Mismatch>, CliError> {
        let fingerprint = match (found, expected.fingerprint) {
            (None, _) => Fingerprint::Absent,
            (Some(found), _) if self.is_written_by_client(found) => return Ok(None),
            (Some(_), Fingerprint::Collection(..)) => {
                self.read_collection(client, &expected.key)?
            }
            (Some(found), _) => {
                Fingerprint::of_string(found.key.value.as_deref().unwrap_or_default())
            }
        };
        // This is checked after the reading, because the key may have expired during that.
        if expected.life.time_to_live().is_some_and(|time| time <= ABOUT_TO_EXPIRE) {
            return Ok(None);
        }
        if fingerprint == expected.fingerprint {
            let has_other_life = found.is_some_and(|found| !found.has_life(expected.life));
            return Ok(has_other_life.then_some(Mismatch::TimeToLive));
        }
        if fingerprint != Fingerprint::Absent {
            return Ok(Some(Mismatch::Value));
        }
        // Since the switch, leases run in the cluster, and may have ended there.
        let lease_may_have_ended =
            self.switched_at.is_some() && matches!(expected.life, Life::Lease(_));
        Ok(if lease_may_have_ended { None } else { Some(Mismatch::Missing) })
    }

    fn is_written_by_client(&self, found: &Found) -> bool {
        self.switched_at.is_some_and(|switched_at| found.key.mod_index > switched_at)
    }

    /// Reads all elements of a collection from the cluster.
    fn read_collection(&self, client: &mut Client, key: &[u8]) -> Result<Fingerprint, CliError> {
        // The first key with this prefix is the key itself, unless it was deleted meanwhile.
        let scan = Scan { prefix: key, limit: 1, ..Scan::ALL };
        let query = TypedScan { scan, detail: Detail::All, resume: Resume::default() }.encode();
        'attempts: for _ in 0..COLLECTION_ATTEMPTS {
            let pages = client
                .encoded_pages(query.clone(), TypedPage::decode)
                .map_err(|failure| explain::failed(&failure, self.context))?;
            let mut fingerprint = Fingerprint::Absent;
            for page in pages {
                let Ok(page) = page else { continue 'attempts };
                let records = page.answer.records.iter().filter(|record| record.key == key);
                fingerprint = records.fold(fingerprint, with_record);
            }
            return Ok(fingerprint);
        }
        let text = format!("{} can't be read to its end", output::quoted_briefly(key));
        Err(CliError::new(Code::TimedOut, text).hint("--compare repeats the comparison"))
    }
}

/// Adds a record of the cluster to the fingerprint of what should be a collection.
fn with_record(fingerprint: Fingerprint, record: &TypedRecord) -> Fingerprint {
    match record.collection() {
        Some(part) => fingerprint.with_part(part.kind, part.offset, &part.elements),
        // Any string differs from the collection, so its content doesn't matter.
        None => Fingerprint::String(0),
    }
}

impl Found {
    fn new(key: InspectedKey, now: LogTime) -> Found {
        let deadline_ms = match key.life {
            KeyLife::Until(deadline) => Some(lookup::wall_ms(deadline, now)),
            _ => None,
        };
        Found { key, deadline_ms }
    }

    /// Whether the key is permanent, has the lease, or has about the deadline, as the source says.
    fn has_life(&self, expected: Life) -> bool {
        match (expected, &self.key.life) {
            (Life::Permanent, KeyLife::Permanent) => true,
            (Life::Lease(id), KeyLife::WithSession(name)) => *name == session_name(id),
            _ => self.has_deadline_of(expected),
        }
    }

    fn has_deadline_of(&self, expected: Life) -> bool {
        let Some(time_to_live) = expected.time_to_live() else { return false };
        let Some(found_ms) = self.deadline_ms else { return false };
        // A longer time was cut to this one when the key was written, so any deadline may be right.
        if time_to_live == MAX_TIME_TO_LIVE {
            return true;
        }
        let expected_ms = now_ms() + time_to_live.as_millis() as i64;
        expected_ms.abs_diff(found_ms) <= DEADLINE_TOLERANCE_MS
    }
}

/// Reads the source, and sends its keys in batches. It stops when `result` shows a failure.
fn send_expected(
    source: &mut dyn Source,
    checked: &Checked,
    sender: SyncSender<Vec<Expected>>,
    result: &SharedResult,
) -> Result<(), CliError> {
    let send = |batch| sender.send(batch).expect("the receiver outlives the sender");
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    let mut record_number = 0;
    // The fingerprint of the current key's records so far.
    let mut fingerprint = Fingerprint::Absent;
    checked.for_each_record(source, "comparing", |record| {
        record_number += 1;
        batch_bytes += record.bytes();
        fingerprint = match &record.value {
            Value::Absent => Fingerprint::Absent,
            Value::String(value) => Fingerprint::of_string(value),
            Value::Part(part) => fingerprint.with_part(part.kind, part.offset, &part.elements),
        };
        if record.is_last() {
            let Record { key, life, .. } = record;
            batch.push(Expected { record_number, key, life, fingerprint });
        }
        let is_full = batch.len() == lookup::MAX_KEYS || batch_bytes >= BATCH_VALUE_BYTES;
        // The first parts of a large collection may fill a batch that has no key yet.
        if is_full && !batch.is_empty() {
            send(mem::take(&mut batch));
            batch_bytes = 0;
            if let Err(error) = &*lock(result) {
                return Err(error.clone());
            }
        }
        Ok(())
    })?;
    send(batch);
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
