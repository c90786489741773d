//! The log that a command reads. Each command ends through this module, so none can hide damage.

use std::ops::{ControlFlow, RangeInclusive};
use std::path::{Path, PathBuf};

use raft_ctl_args::{Global, Point, warn_of_absent};
use raft_model::{EntryHeader, Index};
use raft_storage::{Corruption, Finding, Inspection, LogItem, LogView, RealDisk};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::archive::WallTime;
use crate::codes::Code;
use crate::commands::entries::{Date, Filter};
use crate::context::data_directory;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, DIM, Output, WARN, styled};

/// An error names at most so many damaged places.
const MAX_NAMED_PLACES: usize = 10;

pub(super) struct Source {
    pub(super) path: PathBuf,
    /// `None` for a single segment.
    pub(super) directory: Option<Inspection<RealDisk>>,
    pub(super) view: LogView<RealDisk>,
    /// What is wrong with the identity and the hard state.
    pub(super) meta_findings: Vec<Finding>,
}

impl Source {
    pub(super) fn open(given: Option<&Path>, global: &Global) -> Result<Source, CliError> {
        Source::at(data_directory(given, global)?)
    }

    pub(super) fn at(path: PathBuf) -> Result<Source, CliError> {
        if !path.is_file() {
            let directory = super::open(&path)?;
            let meta_findings = directory.verify_meta()?;
            let view = directory.view()?;
            return Ok(Source { path, directory: Some(directory), view, meta_findings });
        }
        if path.extension().is_some_and(|extension| extension == "snap") {
            return Err(CliError::usage(format!("{} is no segment of a log", path.display()))
                .hint("`raft-ctl snapshot show` and `snapshot verify` read snapshots"));
        }
        let view = LogView::of_segment(RealDisk, &path)?;
        Ok(Source { path, directory: None, view, meta_findings: Vec::new() })
    }

    pub(super) fn is_live(&self) -> bool {
        self.directory.as_ref().is_some_and(Inspection::is_live)
    }

    /// The last entry, or the one after which an empty log begins.
    pub(super) fn last(&self) -> Index {
        self.view.range().map_or(self.view.base().index, |(_, last)| last)
    }

    pub(super) fn date(&self, entry: EntryHeader) -> Date {
        match self.view.date_nanos(entry) {
            Some(date) => Date::Known(WallTime::of_nanos(date)),
            None => Date::LogTime(WallTime::of_nanos(entry.time.0)),
        }
    }

    pub(super) fn read(
        &self,
        wanted: RangeInclusive<Index>,
        mut each: impl FnMut(LogItem<'_>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut failure = None;
        self.view.read(wanted, &mut |item| match each(item) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        })?;
        failure.map_or(Ok(()), Err)
    }

    /// Fails if anything is damaged.
    pub(super) fn check(&self) -> Result<(), CliError> {
        self.check_up_to(Index(u64::MAX))
    }

    /// The same, but only warns of damage after the entry `last`.
    pub(super) fn check_up_to(&self, last: Index) -> Result<(), CliError> {
        if let Some(torn) = self.view.torn() {
            let place = format!("{}: offset {:#x}", torn.segment, torn.offset);
            log::warn!("{place}: the last block is incomplete, as after a crash, and is left out");
        }
        let of_meta = self.meta_findings.iter().filter_map(|finding| match finding {
            Finding::Damage(damage) => Some(damage),
            Finding::Torn(_) | Finding::Note(_) => None,
        });
        let damage: Vec<&Corruption> = of_meta.chain(self.view.damage()).collect();
        if damage.is_empty() {
            return Ok(());
        }
        let path = output::shell_quoted(self.path.as_os_str().as_encoded_bytes());
        let error = CliError::new(Code::Corrupt, format!("{} is damaged", self.path.display()))
            .details(damage.iter().copied().take(MAX_NAMED_PLACES).map(describe))
            .hint(format!(
                "only intact entries were read; `raft-ctl log verify {path}` says what to do"
            ));
        if self.view.may_have_stale_entries() {
            return Err(error.detail(
                "a later leader's blocks may be lost, so the entries before them may never have been committed",
            ));
        }
        if damage.iter().all(|damage| damage.intact_to() >= last) {
            log::warn!("{}", error.summary());
            return Ok(());
        }
        Err(error)
    }

    /// Says where the log begins, so that an empty answer isn't taken for "never".
    pub(super) fn note_beginning(&self, filter: &Filter) {
        let base = self.view.base().index;
        let is_search = !filter.admits_all() || filter.indexes != Filter::ALL.indexes;
        if is_search && base > Index::ZERO && *filter.indexes.start() <= base {
            output::note(&format!(
                "note: this log begins with entry {}; only an archive has earlier ones",
                base.next()
            ));
        }
    }

    /// Warns of indexes that the log hasn't reached, or that may be meant as times.
    pub(super) fn warn_of_absent(&self, points: [Option<Point>; 2]) {
        warn_of_absent(points, self.view.base().index, self.last());
    }

    /// Warns that the last entries of a running node may not be durable yet.
    pub(super) fn note_live(&self, out: &mut Output) -> Result<(), CliError> {
        if !self.is_live() || out.is_json() {
            return Ok(());
        }
        let text = "a node uses this directory; the last entries may not be committed yet";
        out.words(&format!("{} {}", styled(WARN, "live"), styled(DIM, text)), 2)
    }
}

fn describe(damage: &Corruption) -> String {
    let entries = match damage.entries {
        Some((first, Some(last))) if first == last => format!(", at entry {first}"),
        Some((first, Some(last))) => format!(", among entries {first}..{last}"),
        Some((first, None)) => format!(", from entry {first} on"),
        None => String::new(),
    };
    format!("{}: offset {:#x}{entries}: {}", damage.file.display(), damage.offset, damage.what)
}

/// Prints the one object of a command. After damage, that has the keys of a failure too.
pub(super) fn print_object(
    object: &impl Serialize,
    outcome: Result<Exit, CliError>,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let error = match outcome {
        Ok(exit) => return out.json(object).map(|()| exit),
        Err(error) => error,
    };
    let mut fields: Map<String, Value> =
        serde_json::from_str(&error.json()).expect("it is an object");
    if let Ok(Value::Object(own)) = serde_json::to_value(object) {
        fields.extend(own);
    }
    out.json(&fields)?;
    let as_json = false;
    error.report(as_json);
    Ok(error.exit())
}
