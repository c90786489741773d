//! The log that a `log` subcommand reads: a node's files if this host has them, or else the running
//! node.

use std::ops::RangeInclusive;
use std::path::Path;

use raft_ctl_args::{GlobalArgs, RestorePoint, warn_if_out_of_range};
use raft_model::{Index, LogId, LogTime};
use serde::Serialize;
use serde_json::{Map, Value};

use super::files::LogFiles;
use super::remote::RemoteLog;
use crate::commands::entries::{EntryFilter, NodeEntry};
use crate::context::{Context, load_config};
use crate::diagnose;
use crate::error::CliError;
use crate::exit::Exit;
use crate::node_directory::{
    DirectoryProblem, EndpointMatch, NodeDirectory, announce, locate_node, resolve_argument,
    select_address,
};
use crate::output::{self, Output};

pub(super) enum LogSource {
    Files(Box<LogFiles>),
    Remote(Box<RemoteLog>),
}

pub(super) enum SourceItem<'a> {
    Entry(NodeEntry<'a>),
    Corrupt {
        first: Index,
        last: Index,
    },
    /// The node removed these entries before they could be read.
    Compacted {
        first: Index,
        last: Index,
    },
}

/// Where a followed log continues, if entries were replaced or unread ones were compacted.
pub(super) struct Discontinuity {
    pub(super) first_new: Index,
    /// These entries were read, and are known to have been replaced since. The range may be empty.
    pub(super) first_replaced: Index,
    pub(super) last_replaced: Index,
}

impl Discontinuity {
    /// The log continues with the first of the replaced entries.
    pub(super) const fn replacing(first: Index, last: Index) -> Discontinuity {
        Discontinuity { first_new: first, first_replaced: first, last_replaced: last }
    }
}

impl LogSource {
    /// Opens a `DIR|NODE` argument, or else the log of the node that the global options select.
    pub(super) fn open(
        argument: Option<&Path>,
        global: &GlobalArgs,
    ) -> Result<LogSource, CliError> {
        let (path, global) = &resolve_argument(argument, global)?;
        match (*path, &global.node) {
            (Some(path), _) => Ok(LogFiles::open(Some(path), global)?.into()),
            (None, Some(name)) => LogSource::open_node(name, global),
            (None, None) if global.endpoints.len() == 1 => LogSource::connect(global),
            (None, None) => Err(CliError::usage("each node has its own log, and none is selected")
                .hint("select one with -n 3 or -e HOST:PORT, or give a data directory as DIR")),
        }
    }

    fn open_node(name: &str, global: &GlobalArgs) -> Result<LogSource, CliError> {
        let directory = load_config(global).and_then(|it| NodeDirectory::new(name, it));
        let directory = match directory {
            Err(_) if !global.endpoints.is_empty() => return LogSource::connect(global),
            result => result?,
        };
        let at_endpoints = directory.search_endpoints(global);
        if let EndpointMatch::OtherNode(address) = at_endpoints {
            return LogSource::connect(&select_address(address, global));
        }
        let Err(problem) = directory.verify(global) else {
            if let EndpointMatch::NoAnswer = at_endpoints {
                let path = directory.path.display();
                log::warn!("node {name} doesn't answer at --endpoints, so {path} is read instead");
            }
            return Ok(LogFiles::from_path(directory.path)?.into());
        };
        let description = directory.describe(&problem);
        let source = LogSource::connect(global).map_err(|error| error.detail(&description))?;
        if let DirectoryProblem::Foreign(_) = problem {
            announce(&format!("note: {description}"), global);
        }
        Ok(source)
    }

    fn connect(global: &GlobalArgs) -> Result<LogSource, CliError> {
        let global = match &global.node {
            Some(name) if !global.endpoints.is_empty() => {
                let node = locate_node(name, global)?;
                let located = select_address(node.endpoint.address.to_string(), global);
                // Another node may have taken that address, and would accept a nameless request.
                if let Err(error) = &node.response {
                    return Err(diagnose::to_cli_error(error, &Context::new(located)?));
                }
                located
            }
            _ => global.clone(),
        };
        Ok(LogSource::Remote(Box::new(RemoteLog::open(Context::new(global)?)?)))
    }

    pub(super) fn files(&self) -> Option<&LogFiles> {
        match self {
            LogSource::Files(files) => Some(files),
            LogSource::Remote(_) => None,
        }
    }

    /// Fails if the log is read over the network.
    pub(super) fn require_files(&self, subject: &str) -> Result<&LogFiles, CliError> {
        self.files().ok_or_else(|| {
            CliError::usage(format!("{subject} needs the files of {}", self.name()))
                .hint("run the command on the node's host, or give a copy of its directory as DIR")
        })
    }

    pub(super) fn name(&self) -> String {
        match self {
            LogSource::Files(files) => files.path.display().to_string(),
            LogSource::Remote(log) => log.name(),
        }
    }

    /// The entry after which the log starts.
    pub(super) fn base(&self) -> LogId {
        match self {
            LogSource::Files(files) => files.view.base(),
            LogSource::Remote(log) => log.base,
        }
    }

    /// Returns the index of the last entry, or the base index if the log is empty.
    pub(super) fn last_index(&self) -> Index {
        match self {
            LogSource::Files(files) => files.last_index(),
            LogSource::Remote(log) => log.end.index,
        }
    }

    /// Returns the log time at which the log ends, or zero if that is unknown.
    pub(super) fn end_time(&self) -> Result<LogTime, CliError> {
        let files = match self {
            LogSource::Files(files) => files,
            LogSource::Remote(log) => return Ok(log.status.log_time),
        };
        let (last, mut time) = (files.last_index(), LogTime(0));
        files.read::<CliError>(last..=last, &mut |item| {
            if let SourceItem::Entry(stored) = item {
                time = stored.entry.time();
            }
            Ok(())
        })?;
        Ok(time)
    }

    pub(super) fn range(&self) -> Option<(Index, Index)> {
        let (base, last) = (self.base().index, self.last_index());
        (base < last).then(|| (base.next(), last))
    }

    /// Returns the highest index that is known to be committed.
    pub(super) fn commit_index(&self) -> Option<u64> {
        match self {
            LogSource::Files(files) => files.commit_index(),
            LogSource::Remote(log) => Some(log.commit.0).filter(|index| *index > 0),
        }
    }

    pub(super) fn describe_commit(&self) -> String {
        match (self, self.commit_index()) {
            (LogSource::Files(files), _) => files.describe_commit(),
            (_, Some(commit)) => describe_known_commit(commit, self.last_index()),
            (_, None) => "the node doesn't know which entries are committed".to_owned(),
        }
    }

    /// Whether the log's node is running.
    pub(super) fn is_live(&self) -> bool {
        self.files().is_none_or(LogFiles::is_live)
    }

    /// Narrows the filter's indexes by its times, if that saves a download.
    pub(super) fn narrow(&mut self, filter: &mut EntryFilter) -> Result<(), CliError> {
        match self {
            LogSource::Remote(log) if filter.filters_by_time() => log.narrow(filter),
            _ => Ok(()),
        }
    }

    pub(super) fn read(
        &mut self,
        range: RangeInclusive<Index>,
        visit: impl FnMut(SourceItem<'_>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.try_read(range, visit)
    }

    /// Like `read`, for a visitor that has its own reasons to stop.
    pub(super) fn try_read<E: From<CliError>>(
        &mut self,
        range: RangeInclusive<Index>,
        mut visit: impl FnMut(SourceItem<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            LogSource::Files(files) => files.read(range, &mut visit),
            LogSource::Remote(log) => log.read(range, &mut visit),
        }
    }

    /// Takes in the node's new entries. Unless the result is a discontinuity, entries that were
    /// available before may no longer be.
    pub(super) fn advance(&mut self) -> Result<Option<Discontinuity>, CliError> {
        match self {
            LogSource::Files(files) => files.advance(),
            LogSource::Remote(log) => log.advance(),
        }
    }

    /// Fails if the files are corrupt. A read over the network fails by itself.
    pub(super) fn check_integrity(&self) -> Result<(), CliError> {
        self.files().map_or(Ok(()), LogFiles::check_integrity)
    }

    /// Like `check_integrity`, but only warns about corruption after index `last`.
    pub(super) fn check_integrity_up_to(&self, last: Index) -> Result<(), CliError> {
        self.files().map_or(Ok(()), |files| files.check_integrity_up_to(last))
    }

    /// Prints where a compacted log starts, so that an empty result isn't mistaken for "it never
    /// happened".
    pub(super) fn print_compaction_note(&self, filter: &EntryFilter) {
        let base = self.base().index;
        let is_search =
            !filter.filters_only_by_index() || filter.indexes != EntryFilter::ALL.indexes;
        if is_search && base > Index::ZERO && *filter.indexes.start() <= base {
            output::print_note(&format!(
                "note: this log begins with entry {}; only an archive has earlier ones",
                base.next()
            ));
        }
    }

    /// Warns about indexes that the log hasn't reached, or that may have been meant as timestamps.
    pub(super) fn warn_if_out_of_range(&self, points: [Option<RestorePoint>; 2]) {
        warn_if_out_of_range(points, self.base().index, self.last_index());
    }

    /// Warns if a node is using the files.
    pub(super) fn warn_if_live(&self, out: &mut Output) -> Result<(), CliError> {
        self.files().map_or(Ok(()), |files| files.warn_if_live(out))
    }
}

impl From<LogFiles> for LogSource {
    fn from(files: LogFiles) -> LogSource {
        LogSource::Files(Box::new(files))
    }
}

pub(super) fn describe_known_commit(commit: u64, last: Index) -> String {
    if commit < last.0 {
        format!("committed up to entry {commit}; later entries may be uncommitted")
    } else {
        format!("committed up to entry {commit}, the last one")
    }
}

/// Prints a command's JSON result. If `outcome` is an error, the error's fields are merged into the
/// same object.
pub(super) fn print_json_result(
    object: &impl Serialize,
    outcome: Result<Exit, CliError>,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let error = match outcome {
        Ok(exit) => return out.print_json(object).map(|()| exit),
        Err(error) => error,
    };
    let mut fields: Map<String, Value> =
        serde_json::from_str(&error.to_json()).expect("an error serializes to a JSON object");
    if let Ok(Value::Object(result_fields)) = serde_json::to_value(object) {
        fields.extend(result_fields);
    }
    out.print_json(&fields)?;
    let as_json = false;
    error.report(as_json);
    Ok(error.exit_code())
}
