//! The first pass of an import: counts the keys of the source (a file or a server), and finds those
//! that can't be imported.
//!
//! A source yields a string as one *record*, and a large collection as several consecutive records.
//! A key that the cluster can't store is *skipped*: [`CheckReport`] remembers it, and hides its
//! records from the write and compare passes.

use std::collections::HashSet;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::progress::Progress;
use raft_ctl_core::{input, output};

use super::probe::{Permission, RecordValidator};
use super::source::{ImportRecord, ImportSource, SourceItem};

/// How many keys or warnings of each kind are printed by default.
pub(super) const MAX_LISTED_ITEMS: u64 = 20;

/// The maximum number of keys that an import may skip. Their names are kept in memory.
const MAX_SKIPPED_KEYS: usize = 100_000;

/// How many warnings and unsupported items the check prints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReportDetail {
    /// The first [`MAX_LISTED_ITEMS`] of each.
    Truncated,
    /// All of them, for `--dry-run`.
    Full,
}

impl ReportDetail {
    /// Whether the item at this 1-based position is printed.
    fn includes(self, position: u64) -> bool {
        self == ReportDetail::Full || position <= MAX_LISTED_ITEMS
    }
}

/// The result of the first pass.
#[derive(Default)]
pub(super) struct CheckReport {
    /// How many keys can be imported.
    pub(super) key_count: u64,
    /// The total size of the importable values.
    pub(super) value_bytes: u64,
    /// How many keys have already expired. They aren't included in `key_count`.
    pub(super) expired_count: u64,
    /// How many keys and other items can't be imported.
    pub(super) unsupported_count: u64,
    /// Keys whose name or value is too long. Later passes skip them.
    skipped_keys: HashSet<Vec<u8>>,
    /// The size of the current key's records so far. It is counted at the key's last record.
    current_key_bytes: u64,
}

impl CheckReport {
    /// Reads the source, and prints unsupported items as it finds them. `validator` checks the
    /// cluster's limits and the user's permissions. Without one, only key lengths are checked.
    pub(super) fn from_source(
        source: &mut dyn ImportSource,
        mut validator: Option<RecordValidator<'_>>,
        detail: ReportDetail,
    ) -> Result<CheckReport, CliError> {
        let mut report = CheckReport::default();
        let mut warning_count = 0;
        let mut progress = Progress::percent("checking");
        let result = source.read(&mut |item| {
            match item {
                SourceItem::Record(record) => {
                    if let Some(description) = report.add_record(&record, validator.as_mut())? {
                        report.add_unsupported(&description, detail, &progress);
                    }
                }
                SourceItem::Unsupported(description) => {
                    report.add_unsupported(&description, detail, &progress)
                }
                SourceItem::Warning(message) => {
                    warning_count += 1;
                    if detail.includes(warning_count) {
                        progress.print_note(&format!("warning: {message}"));
                    }
                }
                SourceItem::Progress { position, total } => {
                    progress.set_position_and_total(position, total)
                }
            }
            Ok(())
        });
        progress.clear();
        if !detail.includes(report.unsupported_count) {
            let omitted_count = output::format_count(report.unsupported_count - MAX_LISTED_ITEMS);
            output::print_note(&format!("unsupported: {omitted_count} more; --dry-run names all"));
        }
        result?;
        Ok(report)
    }

    fn add_unsupported(&mut self, description: &str, detail: ReportDetail, progress: &Progress) {
        self.unsupported_count += 1;
        if detail.includes(self.unsupported_count) {
            progress.print_note(&format!("unsupported: {description}"));
        }
    }

    /// Counts a record. If the cluster can't store it, this skips its key and returns the reason.
    fn add_record(
        &mut self,
        record: &ImportRecord,
        validator: Option<&mut RecordValidator<'_>>,
    ) -> Result<Option<String>, CliError> {
        if self.is_skipped(record) {
            return Ok(None);
        }
        let rejection = match validator {
            // Write permission isn't enough, since the final comparison reads each key.
            Some(validator) => validator.rejection_reason(record, Permission::ReadWrite)?,
            None => input::validate_key(&record.key).err(),
        };
        if let Some(reason) = rejection {
            self.skip_key(record)?;
            return Ok(Some(format!("{}: {reason}", output::quote_short(&record.key))));
        }
        if record.is_first_of_key() {
            self.current_key_bytes = 0;
        }
        self.current_key_bytes += record.value_bytes();
        if record.is_last_of_key() {
            if record.expiry.is_expired() {
                self.expired_count += 1;
            } else {
                self.key_count += 1;
                self.value_bytes += self.current_key_bytes;
            }
        }
        Ok(None)
    }

    fn skip_key(&mut self, record: &ImportRecord) -> Result<(), CliError> {
        if self.skipped_keys.len() == MAX_SKIPPED_KEYS {
            let message = format!("more than {MAX_SKIPPED_KEYS} keys or values are too long");
            return Err(
                CliError::new(ErrorCode::NotImportable, message).hint("nothing was written")
            );
        }
        self.skipped_keys.insert(record.key.clone());
        Ok(())
    }

    fn is_skipped(&self, record: &ImportRecord) -> bool {
        self.skipped_keys.contains(&record.key)
    }

    /// Makes another pass over the source, visiting only importable records. `activity` labels the
    /// progress line.
    pub(super) fn for_each_record(
        &self,
        source: &mut dyn ImportSource,
        activity: &str,
        mut on_record: impl FnMut(ImportRecord) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut progress = Progress::keys(activity, self.key_count + self.expired_count);
        let mut keys_visited = 0;
        let result = source.read(&mut |item| match item {
            SourceItem::Record(record) if !self.is_skipped(&record) => {
                if record.is_last_of_key() {
                    keys_visited += 1;
                }
                progress.set_position(keys_visited);
                on_record(record)
            }
            _ => Ok(()),
        });
        progress.clear();
        result
    }

    /// Counts the keys of a new snapshot of the same source, skipping the same keys as before.
    pub(super) fn recount(&self, source: &mut dyn ImportSource) -> Result<CheckReport, CliError> {
        let mut report =
            CheckReport { skipped_keys: self.skipped_keys.clone(), ..CheckReport::default() };
        self.for_each_record(source, "reading", |record| {
            report.add_record(&record, None)?;
            Ok(())
        })?;
        Ok(report)
    }
}
