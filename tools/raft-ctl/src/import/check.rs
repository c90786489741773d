//! The first pass over a source: counts its keys, and finds what can't be imported.

use std::collections::HashSet;

use super::probe::Probe;
use super::source::{Item, Record, Source};
use crate::codes::Code;
use crate::error::CliError;
use crate::output;
use crate::progress::Progress;

/// How many keys and warnings a message names. `--dry-run` names all that is unsupported.
pub(super) const SHOWN: u64 = 20;

/// The most keys that the cluster can't hold and an import leaves out.
const MAX_LEFT_OUT: usize = 100_000;

#[derive(Default)]
pub(super) struct Checked {
    /// The keys that can be imported, and the bytes of their values.
    pub(super) keys: u64,
    pub(super) value_bytes: u64,
    /// The keys whose time has passed.
    pub(super) expired: u64,
    pub(super) unsupported: u64,
    /// The keys that the cluster can't hold.
    left_out: HashSet<Vec<u8>>,
}

impl Checked {
    /// Prints what can't be imported as it finds it. Without a `probe` it only counts.
    pub(super) fn new(
        source: &mut dyn Source,
        mut probe: Option<Probe<'_>>,
        names_all: bool,
    ) -> Result<Checked, CliError> {
        let (mut checked, mut warnings, mut bytes) = (Checked::default(), 0, 0);
        let mut progress = Progress::percent("checking");
        let result = source.read(&mut |item| {
            let unsupported = match item {
                Item::Record(record) => checked.count(&record, &mut bytes, probe.as_mut())?,
                Item::Unsupported(what) => Some(what),
                Item::Warning(text) => {
                    warnings += 1;
                    if names_all || warnings <= SHOWN {
                        progress.note(&format!("warning: {text}"));
                    }
                    None
                }
                Item::Progress { done, total } => {
                    progress.set_part(done, total);
                    None
                }
            };
            checked.unsupported += u64::from(unsupported.is_some());
            if let Some(what) = unsupported.filter(|_| names_all || checked.unsupported <= SHOWN) {
                progress.note(&format!("unsupported: {what}"));
            }
            Ok(())
        });
        progress.clear();
        if !names_all && checked.unsupported > SHOWN {
            let more = output::count(checked.unsupported - SHOWN);
            output::note(&format!("unsupported: {more} more; --dry-run names all"));
        }
        result.map(|()| checked)
    }

    /// `bytes` are those of the key's records so far. Returns why the key can't be imported.
    fn count(
        &mut self,
        record: &Record,
        bytes: &mut u64,
        probe: Option<&mut Probe<'_>>,
    ) -> Result<Option<String>, CliError> {
        if !self.takes(record) {
            return Ok(None);
        }
        let obstacle = match probe {
            Some(probe) => probe.obstacle(record, true)?,
            None => crate::input::check_key(&record.key).err(),
        };
        if let Some(why) = obstacle {
            if self.left_out.len() == MAX_LEFT_OUT {
                let text = format!("more than {MAX_LEFT_OUT} keys or values are too long");
                return Err(CliError::new(Code::NotImportable, text).hint("nothing was written"));
            }
            self.left_out.insert(record.key.clone());
            return Ok(Some(format!("{}: {why}", output::quoted_within(&record.key, 60))));
        }
        *bytes = record.bytes() + if record.is_first() { 0 } else { *bytes };
        if record.is_last() && record.life.is_over() {
            self.expired += 1;
        } else if record.is_last() {
            self.keys += 1;
            self.value_bytes += *bytes;
        }
        Ok(None)
    }

    fn takes(&self, record: &Record) -> bool {
        !self.left_out.contains(&record.key)
    }

    /// A later pass: gives `each` the records that can be imported.
    pub(super) fn pass(
        &self,
        source: &mut dyn Source,
        doing: &str,
        mut each: impl FnMut(Record) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let (mut progress, mut keys) = (Progress::keys(doing, self.keys + self.expired), 0);
        let result = source.read(&mut |item| match item {
            Item::Record(record) if self.takes(&record) => {
                keys += u64::from(record.is_last());
                progress.set(keys);
                each(record)
            }
            _ => Ok(()),
        });
        progress.clear();
        result
    }

    /// Counts a new snapshot of the same source, of which the same keys are left out.
    pub(super) fn again(&self, source: &mut dyn Source) -> Result<Checked, CliError> {
        let mut checked = Checked { left_out: self.left_out.clone(), ..Checked::default() };
        self.pass(source, "reading", |record| checked.count(&record, &mut 0, None).map(drop))?;
        Ok(checked)
    }
}
