//! The last pass of an import: reads each key of the source from the cluster, and compares type,
//! value and TTL.
//!
//! The calling thread reads the source, and sends batches of [`ExpectedKey`]s through a channel.
//! Worker threads look them up in the cluster. Values are compared by [`ValueFingerprint`], so they
//! needn't be kept in memory.
//!
//! If a file has the same key twice, the cluster has only the later value. So if there are
//! differences, the source is read once more to discard those caused by overwritten records.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, thread};

use raft_client::{Client, InspectedKey, KeyExpiry};
use raft_commands::etcd::lease_session_name;
use raft_commands::redis::typed_scan::{
    ResumePosition, ScanDetail, TypedPage, TypedRecord, TypedScan,
};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::{diagnose, output};
use raft_model::{Index, LogTime};
use raft_state::kv::{MAX_TIME_TO_LIVE, Scan};

use super::check::{CheckReport, MAX_LISTED_ITEMS};
use super::fingerprint::ValueFingerprint;
use super::lookup::{self, LookupMode};
use super::source::{ImportRecord, ImportSource, RecordExpiry, RecordValue, now_ms};

/// How much two expiry times may differ. The cluster starts a TTL only when it receives the write.
const EXPIRY_TOLERANCE_MS: u64 = 60_000;

/// A key that expires within this time isn't compared, since it may be missing already.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

/// A batch is full once its values reach this size.
const BATCH_VALUE_BYTES: u64 = 1 << 20;

/// The maximum number of differences that are stored with their keys. Any more are only counted.
const MAX_DIFFERENCES: usize = 100_000;

/// How many times reading a collection is attempted if nodes fail during the read.
const MAX_COLLECTION_READ_ATTEMPTS: usize = 3;

/// What the cluster should have for one key.
struct ExpectedKey {
    /// The 1-based position of the key's last record in the source. A large collection spans
    /// several records.
    record_number: u64,
    key: Vec<u8>,
    expiry: RecordExpiry,
    fingerprint: ValueFingerprint,
}

/// What the cluster has for one key.
struct ActualKey {
    key: InspectedKey,
    /// Unix time in milliseconds, or `None` if the key has no TTL.
    expires_at_ms: Option<i64>,
}

#[derive(Clone, Copy)]
enum MismatchKind {
    Missing,
    Value,
    Ttl,
}

/// How a key differs between the source and the cluster.
struct KeyDifference {
    /// As in [`ExpectedKey`].
    record_number: u64,
    mismatch: MismatchKind,
}

#[derive(Default)]
pub(super) struct ComparisonReport {
    /// How many of the source's keys the cluster has.
    pub(super) found_key_count: u64,
    differences: BTreeMap<Vec<u8>, KeyDifference>,
    /// How many differences there are beyond [`MAX_DIFFERENCES`].
    omitted_differences: u64,
}

/// The report so far, or the error of a failed worker thread.
type SharedResult = Mutex<Result<ComparisonReport, CliError>>;

impl ComparisonReport {
    /// Fails if there is a difference.
    pub(super) fn ensure_no_differences(&self, source_name: &str) -> Result<(), CliError> {
        let count = self.differences.len() as u64 + self.omitted_differences;
        if count == 0 {
            return Ok(());
        }
        let details =
            self.differences.iter().take(MAX_LISTED_ITEMS as usize).map(|(key, difference)| {
                let reason = match difference.mismatch {
                    MismatchKind::Missing => "the cluster lacks it",
                    MismatchKind::Value => "its value differs",
                    MismatchKind::Ttl => "its time to live differs",
                };
                format!("{}: {reason}", output::quote_short(key))
            });
        let keys_differ = output::pluralize(count, "key differs", "keys differ");
        let message = format!("{keys_differ} between {source_name} and the cluster");
        Err(CliError::new(ErrorCode::Differs, message)
            .details(details)
            .hint("if clients have changed neither of them, run the import again"))
    }

    fn add_difference(&mut self, key: Vec<u8>, difference: KeyDifference) {
        if self.differences.len() >= MAX_DIFFERENCES {
            self.omitted_differences += 1;
            return;
        }
        // A file may have a key twice, and the threads finish in any order. The later record wins.
        let existing = self.differences.get(&key);
        if existing.is_none_or(|existing| existing.record_number < difference.record_number) {
            self.differences.insert(key, difference);
        }
    }

    /// Removes each difference whose record is overwritten by a later record with the same key.
    fn remove_overwritten(
        &mut self,
        source: &mut dyn ImportSource,
        check_report: &CheckReport,
    ) -> Result<(), CliError> {
        let mut record_number = 0;
        check_report.for_each_record(source, "comparing", |record| {
            record_number += 1;
            let existing = self.differences.get(&record.key);
            if existing.is_some_and(|existing| existing.record_number < record_number) {
                self.differences.remove(&record.key);
            }
            Ok(())
        })
    }
}

/// Compares a source with the cluster.
pub(super) struct SourceComparator<'a> {
    pub(super) context: &'a Context,
    /// How many threads look up keys, each with a connection of its own.
    pub(super) connection_count: u16,
    /// After `--follow`: the last log index before clients switched to the cluster. Keys that they
    /// have written since aren't compared.
    pub(super) cutover_index: Option<Index>,
}

impl SourceComparator<'_> {
    pub(super) fn run(
        &self,
        source: &mut dyn ImportSource,
        check_report: &CheckReport,
    ) -> Result<ComparisonReport, CliError> {
        let (sender, receiver) = sync_channel(self.connection_count.into());
        let receiver = Mutex::new(receiver);
        let result = Mutex::new(Ok(ComparisonReport::default()));
        thread::scope(|scope| {
            for _ in 0..self.connection_count {
                scope.spawn(|| self.compare_batches(&receiver, &result));
            }
            send_expected_keys(source, check_report, sender, &result)
        })?;
        let mut report = result.into_inner().unwrap_or_else(PoisonError::into_inner)?;
        if !report.differences.is_empty() {
            report.remove_overwritten(source, check_report)?;
        }
        Ok(report)
    }

    /// The main loop of a worker thread. It returns when the sender is dropped.
    fn compare_batches(&self, batches: &Mutex<Receiver<Vec<ExpectedKey>>>, result: &SharedResult) {
        let mut client = Client::from_setup(self.context.client_setup());
        loop {
            let Ok(batch) = lock(batches).recv() else { return };
            // Keep draining the channel after an error, so that the sender doesn't block.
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
        batch: Vec<ExpectedKey>,
        result: &SharedResult,
    ) -> Result<(), CliError> {
        let keys = batch.iter().map(|expected| &expected.key[..]);
        let lookup = lookup::inspect_keys(client, keys, LookupMode::WithValues)
            .map_err(|error| diagnose::to_cli_error(&error, self.context))?;
        // Expiry times are in log time. Convert them all to Unix time now: reading collections is
        // slow, so `lookup.log_time` would be outdated afterwards.
        let to_actual = |key| ActualKey::new(key, lookup.log_time);
        let actual_keys: Vec<_> = lookup.keys.into_iter().map(|key| key.map(to_actual)).collect();

        for (expected, actual) in batch.into_iter().zip(actual_keys) {
            let mismatch = self.compare_key(client, &expected, actual.as_ref())?;
            let mut result = lock(result);
            // If another thread has failed, the rest of the batch no longer matters.
            let Ok(report) = &mut *result else { break };
            if actual.is_some() {
                report.found_key_count += 1;
            }
            if let Some(mismatch) = mismatch {
                let difference = KeyDifference { record_number: expected.record_number, mismatch };
                report.add_difference(expected.key, difference);
            }
        }
        Ok(())
    }

    /// Returns `None` if the key is as expected, or if it may legitimately differ by now.
    fn compare_key(
        &self,
        client: &mut Client,
        expected: &ExpectedKey,
        actual: Option<&ActualKey>,
    ) -> Result<Option<MismatchKind>, CliError> {
        let fingerprint = match (actual, expected.fingerprint) {
            (None, _) => ValueFingerprint::Absent,
            (Some(actual), _) if self.is_written_after_cutover(actual) => return Ok(None),
            (Some(_), ValueFingerprint::Collection(..)) => {
                self.fingerprint_collection(client, &expected.key)?
            }
            (Some(actual), _) => {
                ValueFingerprint::from_string(actual.key.value.as_deref().unwrap_or_default())
            }
        };
        // Check this after the read, during which the key may have expired.
        if expected.expiry.ttl().is_some_and(|ttl| ttl <= EXPIRY_MARGIN) {
            return Ok(None);
        }
        if fingerprint == expected.fingerprint {
            let expiry_differs =
                actual.is_some_and(|actual| !actual.matches_expiry(expected.expiry));
            return Ok(expiry_differs.then_some(MismatchKind::Ttl));
        }
        if fingerprint != ValueFingerprint::Absent {
            return Ok(Some(MismatchKind::Value));
        }
        // After the cutover, leases count down in the cluster, and may have expired there.
        let lease_may_have_expired =
            self.cutover_index.is_some() && matches!(expected.expiry, RecordExpiry::Lease(_));
        Ok(if lease_may_have_expired { None } else { Some(MismatchKind::Missing) })
    }

    fn is_written_after_cutover(&self, actual: &ActualKey) -> bool {
        self.cutover_index.is_some_and(|cutover_index| actual.key.mod_index > cutover_index)
    }

    /// Reads all elements of a collection from the cluster, and returns their fingerprint.
    fn fingerprint_collection(
        &self,
        client: &mut Client,
        key: &[u8],
    ) -> Result<ValueFingerprint, CliError> {
        // The first key with this prefix is the key itself, unless it was deleted meanwhile.
        let scan = Scan { prefix: key, limit: 1, ..Scan::ALL };
        let query = TypedScan { scan, detail: ScanDetail::Full, resume: ResumePosition::default() }
            .encode();
        'attempts: for _ in 0..MAX_COLLECTION_READ_ATTEMPTS {
            let pages = client
                .encoded_pages(query.clone(), TypedPage::decode)
                .map_err(|error| diagnose::to_cli_error(&error, self.context))?;
            let mut fingerprint = ValueFingerprint::Absent;
            for page in pages {
                let Ok(page) = page else { continue 'attempts };
                let records = page.answer.records.iter().filter(|record| record.key == key);
                fingerprint = records.fold(fingerprint, fold_record);
            }
            return Ok(fingerprint);
        }
        let message = format!("{} can't be read completely", output::quote_short(key));
        Err(CliError::new(ErrorCode::TimedOut, message).hint("--compare repeats the comparison"))
    }
}

/// Adds a record from the cluster to the fingerprint of a key that should be a collection.
fn fold_record(fingerprint: ValueFingerprint, record: &TypedRecord) -> ValueFingerprint {
    match record.collection() {
        Some(part) => fingerprint.with_part(part.kind, part.offset, &part.elements),
        // Any string differs from the collection, so its content doesn't matter.
        None => ValueFingerprint::String(0),
    }
}

impl ActualKey {
    fn new(key: InspectedKey, now: LogTime) -> ActualKey {
        let expires_at_ms = match key.life {
            KeyExpiry::Until(expiry) => Some(lookup::to_unix_ms(expiry, now)),
            _ => None,
        };
        ActualKey { key, expires_at_ms }
    }

    /// Whether the key matches the source: it is permanent, has the same lease, or expires at about
    /// the same time.
    fn matches_expiry(&self, expected: RecordExpiry) -> bool {
        match (expected, &self.key.life) {
            (RecordExpiry::Permanent, KeyExpiry::Permanent) => true,
            (RecordExpiry::Lease(id), KeyExpiry::WithSession(name)) => {
                *name == lease_session_name(id)
            }
            _ => self.matches_expiry_time(expected),
        }
    }

    fn matches_expiry_time(&self, expected: RecordExpiry) -> bool {
        let Some(ttl) = expected.ttl() else { return false };
        let Some(actual_ms) = self.expires_at_ms else { return false };
        // A longer TTL was clamped to this maximum when the key was written, so any expiry time may
        // be correct.
        if ttl == MAX_TIME_TO_LIVE {
            return true;
        }
        let expected_ms = now_ms() + ttl.as_millis() as i64;
        expected_ms.abs_diff(actual_ms) <= EXPIRY_TOLERANCE_MS
    }
}

/// Reads the source, and sends its keys in batches. Stops as soon as `result` holds an error.
fn send_expected_keys(
    source: &mut dyn ImportSource,
    check_report: &CheckReport,
    sender: SyncSender<Vec<ExpectedKey>>,
    result: &SharedResult,
) -> Result<(), CliError> {
    let send = |batch| sender.send(batch).expect("the receiver outlives the sender");
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    let mut record_number = 0;
    // The fingerprint of the current key's records so far.
    let mut fingerprint = ValueFingerprint::Absent;
    check_report.for_each_record(source, "comparing", |record| {
        record_number += 1;
        batch_bytes += record.value_bytes();
        fingerprint = match &record.value {
            RecordValue::Absent => ValueFingerprint::Absent,
            RecordValue::String(value) => ValueFingerprint::from_string(value),
            RecordValue::Part(part) => {
                fingerprint.with_part(part.kind, part.offset, &part.elements)
            }
        };
        if record.is_last_of_key() {
            let ImportRecord { key, expiry, .. } = record;
            batch.push(ExpectedKey { record_number, key, expiry, fingerprint });
        }
        let is_full =
            batch.len() == lookup::MAX_KEYS_PER_LOOKUP || batch_bytes >= BATCH_VALUE_BYTES;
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
