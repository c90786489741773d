//! The first pass over a source: counts its keys, and finds what can't be imported.
//!
//! A source returns a string as one *record*, and a large collection as several in a row. A key
//! that the cluster can't hold is *left out*: [`Checked`] remembers it, and hides its records from
//! the later passes, which write and compare.

use std::collections::HashSet;

use super::probe::{Permission, Probe};
use super::source::{Item, Record, Source};
use crate::codes::Code;
use crate::error::CliError;
use crate::progress::Progress;
use crate::{input, output};

/// How many keys or warnings of one kind are printed, unless all are.
pub(super) const MAX_LISTED: u64 = 20;

/// The most keys that an import leaves out because the cluster can't hold them. It keeps their names.
const MAX_LEFT_OUT: usize = 100_000;

/// How many warnings and unsupported items the check prints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    /// The first [`MAX_LISTED`] of each.
    Short,
    /// All of them, for `--dry-run`.
    Complete,
}

impl Listing {
    /// Whether the item with this number, counted from 1, is printed.
    fn includes(self, number: u64) -> bool {
        self == Listing::Complete || number <= MAX_LISTED
    }
}

/// The result of the first pass.
#[derive(Default)]
pub(super) struct Checked {
    /// How many keys can be imported.
    pub(super) keys: u64,
    /// The size of their values.
    pub(super) value_bytes: u64,
    /// How many other keys have expired.
    pub(super) expired: u64,
    /// How many keys and other items can't be imported.
    pub(super) unsupported: u64,
    /// The keys that are too long, or have too long a value. Later passes skip them.
    left_out: HashSet<Vec<u8>>,
    /// The size of the current key's records so far. It is counted at the key's last record.
    current_key_bytes: u64,
}

impl Checked {
    /// Reads the source, and prints what can't be imported as it finds it. `probe` asks the cluster
    /// about its limits and the user's permissions. Without one, only the length of keys is
    /// checked.
    pub(super) fn new(
        source: &mut dyn Source,
        mut probe: Option<Probe<'_>>,
        listing: Listing,
    ) -> Result<Checked, CliError> {
        let mut checked = Checked::default();
        let mut warning_count = 0;
        let mut progress = Progress::percent("checking");
        let result = source.read(&mut |item| {
            match item {
                Item::Record(record) => {
                    if let Some(what) = checked.add(&record, probe.as_mut())? {
                        checked.add_unsupported(&what, listing, &progress);
                    }
                }
                Item::Unsupported(what) => checked.add_unsupported(&what, listing, &progress),
                Item::Warning(text) => {
                    warning_count += 1;
                    if listing.includes(warning_count) {
                        progress.note(&format!("warning: {text}"));
                    }
                }
                Item::Progress { done, total } => progress.set_part(done, total),
            }
            Ok(())
        });
        progress.clear();
        if !listing.includes(checked.unsupported) {
            let more = output::count(checked.unsupported - MAX_LISTED);
            output::note(&format!("unsupported: {more} more; --dry-run names all"));
        }
        result?;
        Ok(checked)
    }

    fn add_unsupported(&mut self, what: &str, listing: Listing, progress: &Progress) {
        self.unsupported += 1;
        if listing.includes(self.unsupported) {
            progress.note(&format!("unsupported: {what}"));
        }
    }

    /// Counts a record. If the cluster can't hold it, this leaves its key out, and returns why.
    fn add(
        &mut self,
        record: &Record,
        probe: Option<&mut Probe<'_>>,
    ) -> Result<Option<String>, CliError> {
        if self.is_left_out(record) {
            return Ok(None);
        }
        let why_unfit = match probe {
            // Writing isn't enough: the comparison at the end reads each key.
            Some(probe) => probe.why_unfit(record, Permission::ReadWrite)?,
            None => input::check_key(&record.key).err(),
        };
        if let Some(why) = why_unfit {
            self.leave_out(record)?;
            return Ok(Some(format!("{}: {why}", output::quoted_briefly(&record.key))));
        }
        if record.is_first() {
            self.current_key_bytes = 0;
        }
        self.current_key_bytes += record.bytes();
        if record.is_last() {
            if record.life.is_over() {
                self.expired += 1;
            } else {
                self.keys += 1;
                self.value_bytes += self.current_key_bytes;
            }
        }
        Ok(None)
    }

    fn leave_out(&mut self, record: &Record) -> Result<(), CliError> {
        if self.left_out.len() == MAX_LEFT_OUT {
            let text = format!("more than {MAX_LEFT_OUT} keys or values are too long");
            return Err(CliError::new(Code::NotImportable, text).hint("nothing was written"));
        }
        self.left_out.insert(record.key.clone());
        Ok(())
    }

    fn is_left_out(&self, record: &Record) -> bool {
        self.left_out.contains(&record.key)
    }

    /// Makes a later pass over the source, with the records that can be imported. `activity` labels the
    /// line of progress.
    pub(super) fn for_each_record(
        &self,
        source: &mut dyn Source,
        activity: &str,
        mut on_record: impl FnMut(Record) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut progress = Progress::keys(activity, self.keys + self.expired);
        let mut keys_done = 0;
        let result = source.read(&mut |item| match item {
            Item::Record(record) if !self.is_left_out(&record) => {
                if record.is_last() {
                    keys_done += 1;
                }
                progress.set(keys_done);
                on_record(record)
            }
            _ => Ok(()),
        });
        progress.clear();
        result
    }

    /// Counts a new snapshot of the same source. The same keys are left out.
    pub(super) fn recount(&self, source: &mut dyn Source) -> Result<Checked, CliError> {
        let mut recounted = Checked { left_out: self.left_out.clone(), ..Checked::default() };
        self.for_each_record(source, "reading", |record| {
            recounted.add(&record, None)?;
            Ok(())
        })?;
        Ok(recounted)
    }
}
