//! The first pass over a source: counts its keys, and finds what can't be imported.
//!
//! A source returns a string as one *record*, and a large collection as several in a row. A key
//! that the cluster can't hold is *left out*: [`CheckReport`] remembers it, and hides its records from
//! the later passes, which write and compare.

use std::collections::HashSet;

use super::probe::{ClusterProbe, Permission};
use super::source::{ImportRecord, ImportSource, SourceItem};
use crate::codes::Code;
use crate::error::CliError;
use crate::progress::Progress;
use crate::{input, output};

/// How many keys or warnings of one kind are printed, unless all are.
pub(super) const MAX_LISTED: u64 = 20;

/// The most keys that an import leaves out because the cluster can't hold them. It keeps their names.
const MAX_SKIPPED_KEYS: usize = 100_000;

/// How many warnings and unsupported items the check prints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReportDetail {
    /// The first [`MAX_LISTED`] of each.
    Truncated,
    /// All of them, for `--dry-run`.
    Full,
}

impl ReportDetail {
    /// Whether the item with this number, counted from 1, is printed.
    fn includes(self, position: u64) -> bool {
        self == ReportDetail::Full || position <= MAX_LISTED
    }
}

/// The result of the first pass.
#[derive(Default)]
pub(super) struct CheckReport {
    /// How many keys can be imported.
    pub(super) keys: u64,
    /// The size of their values.
    pub(super) value_bytes: u64,
    /// How many other keys have expired.
    pub(super) expired: u64,
    /// How many keys and other items can't be imported.
    pub(super) unsupported: u64,
    /// The keys that are too long, or have too long a value. Later passes skip them.
    skipped_keys: HashSet<Vec<u8>>,
    /// The size of the current key's records so far. It is counted at the key's last record.
    current_key_bytes: u64,
}

impl CheckReport {
    /// Reads the source, and prints what can't be imported as it finds it. `probe` asks the cluster
    /// about its limits and the user's permissions. Without one, only the length of keys is
    /// checked.
    pub(super) fn from_source(
        source: &mut dyn ImportSource,
        mut probe: Option<ClusterProbe<'_>>,
        detail: ReportDetail,
    ) -> Result<CheckReport, CliError> {
        let mut report = CheckReport::default();
        let mut warning_count = 0;
        let mut progress = Progress::percent("checking");
        let result = source.read(&mut |item| {
            match item {
                SourceItem::Record(record) => {
                    if let Some(description) = report.add_record(&record, probe.as_mut())? {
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
                SourceItem::Progress { done, total } => {
                    progress.set_position_and_total(done, total)
                }
            }
            Ok(())
        });
        progress.clear();
        if !detail.includes(report.unsupported) {
            let more = output::format_count(report.unsupported - MAX_LISTED);
            output::print_note(&format!("unsupported: {more} more; --dry-run names all"));
        }
        result?;
        Ok(report)
    }

    fn add_unsupported(&mut self, description: &str, detail: ReportDetail, progress: &Progress) {
        self.unsupported += 1;
        if detail.includes(self.unsupported) {
            progress.print_note(&format!("unsupported: {description}"));
        }
    }

    /// Counts a record. If the cluster can't hold it, this leaves its key out, and returns why.
    fn add_record(
        &mut self,
        record: &ImportRecord,
        probe: Option<&mut ClusterProbe<'_>>,
    ) -> Result<Option<String>, CliError> {
        if self.is_skipped(record) {
            return Ok(None);
        }
        let rejection = match probe {
            // Writing isn't enough: the comparison at the end reads each key.
            Some(probe) => probe.rejection_reason(record, Permission::ReadWrite)?,
            None => input::validate_key(&record.key).err(),
        };
        if let Some(reason) = rejection {
            self.skip_key(record)?;
            return Ok(Some(format!("{}: {reason}", output::quote_short(&record.key))));
        }
        if record.is_first() {
            self.current_key_bytes = 0;
        }
        self.current_key_bytes += record.value_bytes();
        if record.is_last() {
            if record.expiry.is_expired() {
                self.expired += 1;
            } else {
                self.keys += 1;
                self.value_bytes += self.current_key_bytes;
            }
        }
        Ok(None)
    }

    fn skip_key(&mut self, record: &ImportRecord) -> Result<(), CliError> {
        if self.skipped_keys.len() == MAX_SKIPPED_KEYS {
            let message = format!("more than {MAX_SKIPPED_KEYS} keys or values are too long");
            return Err(CliError::new(Code::NotImportable, message).hint("nothing was written"));
        }
        self.skipped_keys.insert(record.key.clone());
        Ok(())
    }

    fn is_skipped(&self, record: &ImportRecord) -> bool {
        self.skipped_keys.contains(&record.key)
    }

    /// Makes a later pass over the source, with the records that can be imported. `activity` labels the
    /// line of progress.
    pub(super) fn for_each_record(
        &self,
        source: &mut dyn ImportSource,
        activity: &str,
        mut on_record: impl FnMut(ImportRecord) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut progress = Progress::keys(activity, self.keys + self.expired);
        let mut keys_done = 0;
        let result = source.read(&mut |item| match item {
            SourceItem::Record(record) if !self.is_skipped(&record) => {
                if record.is_last() {
                    keys_done += 1;
                }
                progress.set_position(keys_done);
                on_record(record)
            }
            _ => Ok(()),
        });
        progress.clear();
        result
    }

    /// Counts a new snapshot of the same source. The same keys are left out.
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
