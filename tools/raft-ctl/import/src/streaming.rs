//! Imports JSON lines as they arrive. Invalid lines are reported, and valid lines are written.

use std::io::{self, BufRead};
use std::sync::Arc;

use raft_client::{ClientError, ClientSetup};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;

use super::conflicts::ConflictFinder;
use super::differences::Differences;
use super::guard::WriteGuard;
use super::lease_resolver::LeaseResolver;
use super::lines::{ImportLine, LineError, LineReader};
use super::pool::WorkerPool;
use super::probe::{Permission, READ_PERMISSION_HINT, RecordValidator};
use super::source::RecordValue;

/// The import aborts after this many invalid lines.
const MAX_LINE_ERRORS: usize = 1000;

/// The result of an import, or of its dry run.
#[derive(Default)]
pub struct ImportReport {
    /// Non-empty lines read.
    pub(crate) lines_read: u64,
    /// Lines that were written, or skipped because their key exists.
    pub(crate) lines_done: u64,
    /// Lines whose expiry has passed. `lines_done` includes them.
    pub(crate) lines_expired: u64,
    /// Keys that the cluster had already, just as in the input.
    pub(crate) keys_equal: u64,
    /// Existing keys that differ from the input.
    pub(crate) conflicts: Differences,
    /// The total size of the imported values.
    pub(crate) value_bytes: u64,
    /// Lines that can't be imported, in input order.
    pub(crate) errors: Vec<LineError>,
    /// Invalid lines beyond the limit. A dry run reads to the end, and only counts these.
    pub(crate) omitted_error_count: u64,
    /// Whether line-oriented tools would split the input into the same lines. Only then can the
    /// operator remove the completed lines and resume with the rest.
    pub(crate) is_splittable: bool,
    /// A warning about lines that were skipped because their lease has expired.
    pub(crate) warning: Option<String>,
    /// Why the import ended early, if it did.
    pub(crate) interruption: Option<ImportInterruption>,
}

/// Why and where an import stopped early.
pub struct ImportInterruption {
    pub(crate) reason: StopReason,
    /// Every line before this one was either written or invalid.
    pub(crate) resume_line: u64,
    /// How many lines were in flight, and so may or may not have been written.
    pub(crate) uncertain_lines: u64,
}

/// Why an import ended early.
pub enum StopReason {
    /// The input can't be read.
    Input(io::Error),
    /// The cluster didn't respond.
    Cluster(ClientError),
    /// Too many lines were invalid.
    TooManyErrors,
}

impl ImportReport {
    /// Counts a line, and returns it if it is valid.
    fn add_line(&mut self, line: Result<ImportLine, LineError>) -> Option<ImportLine> {
        self.lines_read += 1;
        match line {
            Ok(line) => return Some(line),
            Err(line_error) if self.errors.len() < MAX_LINE_ERRORS => self.errors.push(line_error),
            Err(_) => self.omitted_error_count += 1,
        }
        None
    }
}

/// The dry run: validates all lines without writing. With a `context`, it also checks whether the
/// cluster would accept them, and finds the conflicts. `on_progress` receives
/// the number of bytes read.
pub fn check_lines<R: BufRead>(
    input: R,
    context: Option<&Context>,
    overwrites: bool,
    mut on_progress: impl FnMut(u64),
) -> Result<ImportReport, CliError> {
    let mut lines = LineReader::new(input);
    let mut validator = context.map(RecordValidator::new);
    let mut lease_resolver = context.map(|context| LeaseResolver::new(context.client_setup()));
    let guard = WriteGuard::new(overwrites, false);
    let mut finder = context.map(|context| ConflictFinder::new(context.client_setup(), &guard));
    let mut report = ImportReport { is_splittable: true, ..ImportReport::default() };
    let read_error = loop {
        let mut parsed = match lines.next_line() {
            Ok(Some(parsed)) => parsed,
            Ok(None) => {
                report.warning = lease_resolver.as_ref().and_then(LeaseResolver::warning);
                if let (Some(finder), Some(context), Some(_)) = (finder, context, validator) {
                    report.conflicts =
                        finder.finish().map_err(|error| diagnose::to_cli_error(&error, context))?;
                }
                return Ok(report);
            }
            Err(error) => break error,
        };
        if let Ok(line) = &parsed
            && let Some(reason) = validate_line(&mut validator, line, overwrites)?
        {
            parsed = Err(LineError { number: line.number, reason });
        }
        // Look up the line's lease, only to count the lines that an import would skip. The
        // validator is `None` if the cluster doesn't respond.
        let line = match (report.add_line(parsed), &mut lease_resolver, context, &validator) {
            (Some(line), Some(lease_resolver), Some(context), Some(_)) => lease_resolver
                .resolve(line)
                .map_err(|client_error| diagnose::to_cli_error(&client_error, context))?,
            (line, ..) => line,
        };
        match &line {
            Some(line) if line.record.expiry.is_expired() => report.lines_expired += 1,
            Some(line) => report.value_bytes += line.record.value_bytes(),
            None => {}
        }
        if let (Some(line), Some(finder), Some(context), Some(_)) =
            (line, &mut finder, context, &validator)
        {
            finder.add(line.record).map_err(|error| diagnose::to_cli_error(&error, context))?;
        }
        on_progress(lines.bytes_read());
    };
    let stop_reason = StopReason::Input(read_error);
    report.interruption = Some(ImportInterruption {
        reason: stop_reason,
        resume_line: lines.resume_line(),
        uncertain_lines: 0,
    });
    Ok(report)
}

/// Returns why the cluster would reject a line. If the cluster doesn't respond, a dry run with
/// `--overwrite` drops the validator, and continues without it.
fn validate_line(
    validator: &mut Option<RecordValidator<'_>>,
    line: &ImportLine,
    overwrites: bool,
) -> Result<Option<String>, CliError> {
    let Some(active_validator) = validator else { return Ok(None) };
    let permission = match line.record.value {
        RecordValue::String(_) | RecordValue::Absent if overwrites => Permission::Write,
        // A condition reads the key, and so do the Redis commands that write a collection.
        _ => Permission::ReadWrite,
    };
    match active_validator.rejection_reason(&line.record, permission) {
        Err(error) if error.code() != ErrorCode::PermissionDenied => {
            if !overwrites {
                return Err(
                    error.detail("the dry run needs the cluster, to look for existing keys")
                );
            }
            log::warn!("permissions and limits aren't checked: {}", error.message());
            *validator = None;
            Ok(None)
        }
        Err(error) if !overwrites => Err(error.detail(READ_PERMISSION_HINT)),
        result => result,
    }
}

/// Writes every line. `on_progress` receives the numbers of bytes read and of lines written.
pub fn import_lines<R: BufRead>(
    input: R,
    setup: &ClientSetup,
    connection_count: u16,
    overwrites: bool,
    mut on_progress: impl FnMut(u64, u64),
) -> Result<ImportReport, ClientError> {
    let guard = Arc::new(WriteGuard::new(overwrites, false));
    let mut pool = WorkerPool::start(setup, connection_count, &guard)?;
    let stats = Arc::clone(&pool.stats);
    let mut lines = LineReader::new(input);
    let mut report = ImportReport::default();
    let mut lease_resolver = LeaseResolver::new(setup.clone());
    let mut unresolved_line = None;
    // The loop yields `None` at the end of the input, and if a worker has failed.
    let stop_reason = loop {
        let parsed = match lines.next_line() {
            Ok(Some(parsed)) => parsed,
            Ok(None) => break None,
            Err(error) => break Some(StopReason::Input(error)),
        };
        if let Some(line) = report.add_line(parsed) {
            let line_number = line.number;
            let line = match lease_resolver.resolve(line) {
                Ok(Some(line)) => line,
                // The line's lease has expired.
                Ok(None) => continue,
                Err(client_error) => {
                    unresolved_line = Some(line_number);
                    break Some(StopReason::Cluster(client_error));
                }
            };
            // If a worker has exited, `finish` returns the reason.
            let Ok(()) = pool.enqueue(line) else { break None };
        }
        if report.errors.len() + stats.rejected_lines().len() >= MAX_LINE_ERRORS {
            break Some(StopReason::TooManyErrors);
        }
        on_progress(lines.bytes_read(), stats.lines_done());
    };
    let worker_errors = pool.finish(|| on_progress(lines.bytes_read(), stats.lines_done()));

    report.warning = lease_resolver.warning();
    report.is_splittable = lines.is_splittable();
    report.lines_done = stats.lines_done();
    report.lines_expired = stats.lines_expired();
    report.keys_equal = stats.keys_equal();
    report.conflicts = std::mem::take(&mut stats.conflicts());
    report.value_bytes = stats.value_bytes();
    report.errors.extend(stats.rejected_lines().drain(..).map(|rejected| rejected.error));
    report.errors.sort_by_key(|line_error| line_error.number);

    // Resume at the first line that wasn't read, wasn't sent to its worker, or wasn't written.
    let has_unread_lines = stop_reason.is_some() || !lines.is_eof;
    let first_unread = has_unread_lines.then_some(lines.resume_line());
    let first_unwritten =
        worker_errors.iter().filter_map(|worker_error| worker_error.resume_line).min();
    let candidates = [first_unread, unresolved_line, pool.first_unsent_line, first_unwritten];
    let resume_line = candidates.into_iter().flatten().min().unwrap_or(u64::MAX);

    let uncertain_lines =
        worker_errors.iter().map(|worker_error| worker_error.uncertain_lines).sum();
    let reason = match worker_errors.into_iter().next() {
        Some(worker_error) => Some(StopReason::Cluster(worker_error.cause)),
        None => stop_reason,
    };
    report.interruption =
        reason.map(|reason| ImportInterruption { reason, resume_line, uncertain_lines });
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_counts_all_errors_but_stores_only_up_to_limit() {
        let report =
            check_lines("no value\n".repeat(3 * MAX_LINE_ERRORS).as_bytes(), None, false, |_| ())
                .unwrap();
        assert_eq!(
            (report.errors.len(), report.omitted_error_count),
            (MAX_LINE_ERRORS, 2 * MAX_LINE_ERRORS as u64)
        );
    }
}
