//! The last pass of an import: reads each key of the source from the cluster, and compares type,
//! value and TTL.
//!
//! The calling thread reads the source, and sends batches of [`ExpectedKey`]s through a channel.
//! Worker threads look them up in the cluster. Values are compared by [`ValueFingerprint`], so they
//! needn't be kept in memory.
//!
//! If a file has the same key twice, the cluster has only the later value. So if there are
//! differences, the source is read once more to discard those caused by overwritten records.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use raft_client::{Client, ClientError};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_model::Index;

use super::check::CheckReport;
use super::differences::{Differences, MismatchKind};
use super::fingerprint::ValueFingerprint;
use super::guard::WriteGuard;
use super::key_comparison::{ActualKey, ExpectedKey, ExpectedKeyBatcher};
use super::source::{ImportSource, RecordExpiry};

/// A key that expires within this time isn't compared, since it may be missing already.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct ComparisonReport {
    /// How many of the source's keys the cluster has.
    pub(super) found_key_count: u64,
    pub(super) differences: Differences,
}

/// The report so far, or the error of a failed worker thread.
type SharedResult = Mutex<Result<ComparisonReport, CliError>>;

/// Compares a source with the cluster.
pub(super) struct SourceComparator<'a> {
    pub(super) context: &'a Context,
    pub(super) guard: &'a WriteGuard,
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
        if report.differences.count() > 0 {
            let mut record_number = 0;
            check_report.for_each_record(source, "comparing", |record| {
                record_number += 1;
                report.differences.remove_earlier(&record.key, record_number);
                Ok(())
            })?;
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
                *lock(result) = Err(diagnose::to_cli_error(&error, self.context));
            }
        }
    }

    fn compare_batch(
        &self,
        client: &mut Client,
        batch: Vec<ExpectedKey>,
        result: &SharedResult,
    ) -> Result<(), ClientError> {
        let actual_keys =
            ActualKey::look_up(client, batch.iter().map(|expected| &expected.key[..]))?;
        for (expected, actual) in batch.into_iter().zip(actual_keys) {
            let mismatch = self.compare_key(client, &expected, actual.as_ref())?;
            let mut result = lock(result);
            // If another thread has failed, the rest of the batch no longer matters.
            let Ok(report) = &mut *result else { break };
            if actual.is_some() {
                report.found_key_count += 1;
            }
            if let Some(mismatch) = mismatch {
                report.differences.add(&expected.key, expected.record_number, mismatch);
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
    ) -> Result<Option<MismatchKind>, ClientError> {
        let fingerprint = match actual {
            None => ValueFingerprint::Absent,
            Some(actual) if self.is_written_after_cutover(actual) => return Ok(None),
            Some(actual) => actual.fingerprint(client, expected.fingerprint, self.guard)?,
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
}

/// Reads the source, and sends its keys in batches. Stops as soon as `result` holds an error.
fn send_expected_keys(
    source: &mut dyn ImportSource,
    check_report: &CheckReport,
    sender: SyncSender<Vec<ExpectedKey>>,
    result: &SharedResult,
) -> Result<(), CliError> {
    let send = |batch| sender.send(batch).expect("the receiver outlives the sender");
    let mut batcher = ExpectedKeyBatcher::default();
    check_report.for_each_record(source, "comparing", |record| {
        if batcher.add(record) {
            send(batcher.take());
            if let Err(error) = &*lock(result) {
                return Err(error.clone());
            }
        }
        Ok(())
    })?;
    send(batcher.take());
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
