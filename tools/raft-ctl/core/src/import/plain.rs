//! Imports JSON lines as they arrive. Wrong lines are reported, and the others written.

use std::io::{self, BufRead};
use std::sync::Arc;

use raft_client::{Failure, Setup};

use super::leased_lines::LeasedLines;
use super::lines::{Line, Lines, WrongLine};
use super::pool::Pool;
use super::probe::{Permission, Probe};
use super::source::Value;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::explain;

/// The import gives up after this many wrong lines.
const MAX_WRONG: usize = 1000;

/// The result of an import, or of its dry run.
#[derive(Default)]
pub struct Imported {
    /// Lines that were read, without empty ones.
    pub(crate) lines: u64,
    /// Lines that the cluster has acknowledged.
    pub(crate) done: u64,
    /// Bytes of their values.
    pub(crate) value_bytes: u64,
    /// Lines that can't be imported, in their order.
    pub(crate) wrong: Vec<WrongLine>,
    /// Further wrong lines. A check reads on to the end, and only counts them.
    pub(crate) more_wrong: u64,
    /// Whether other tools split the input into the same lines. Only then can the operator cut off
    /// the lines that are done, and resume with the rest.
    pub(crate) can_be_cut: bool,
    /// Says how many lines were left out because their lease has ended.
    pub(crate) warning: Option<String>,
    /// Why the import ended early, if it did.
    pub(crate) stopped: Option<Stopped>,
}

/// An import that ended early.
pub struct Stopped {
    pub(crate) why: StopReason,
    /// Every line before this one is done or wrong.
    pub(crate) first_undone: u64,
    /// How many lines were in flight: they may be done.
    pub(crate) unsure: u64,
}

/// Why an import ended early.
pub enum StopReason {
    /// The input can't be read.
    Input(io::Error),
    /// The cluster didn't answer.
    Cluster(Failure),
    /// Too many lines were wrong.
    TooManyWrong,
}

impl Imported {
    /// Counts a line that was read. Returns it unless it is wrong.
    fn add_line(&mut self, line: Result<Line, WrongLine>) -> Option<Line> {
        self.lines += 1;
        match line {
            Ok(line) => return Some(line),
            Err(wrong) if self.wrong.len() < MAX_WRONG => self.wrong.push(wrong),
            Err(_) => self.more_wrong += 1,
        }
        None
    }
}

/// The dry run: reads and checks all lines, and writes nothing. With a `context`, it also asks whether
/// the cluster would accept them. `progress` gets the number of bytes read.
pub fn check<R: BufRead>(
    input: R,
    context: Option<&Context>,
    mut progress: impl FnMut(u64),
) -> Result<Imported, CliError> {
    let mut lines = Lines::new(input);
    let mut probe = context.map(Probe::new);
    let mut leased = context.map(|context| LeasedLines::new(context.setup()));
    let mut imported = Imported { can_be_cut: true, ..Imported::default() };
    let read_error = loop {
        let mut parsed = match lines.next() {
            Ok(Some(parsed)) => parsed,
            Ok(None) => {
                imported.warning = leased.as_ref().and_then(LeasedLines::warning);
                return Ok(imported);
            }
            Err(error) => break error,
        };
        if let Ok(line) = &parsed
            && let Some(reason) = ask_cluster(&mut probe, line)?
        {
            parsed = Err(WrongLine { number: line.number, reason });
        }
        if let Some(line) = imported.add_line(parsed) {
            imported.value_bytes += line.record.bytes();
            // Without a probe, the cluster doesn't answer.
            if let (Some(leased), Some(context), Some(_)) = (&mut leased, context, &probe) {
                leased.resolve(line).map_err(|failure| explain::failed(&failure, context))?;
            }
        }
        progress(lines.bytes());
    };
    let why = StopReason::Input(read_error);
    imported.stopped = Some(Stopped { why, first_undone: lines.first_unread(), unsure: 0 });
    Ok(imported)
}

/// Returns why the cluster would refuse a line. If the cluster doesn't answer, this drops the probe, and
/// the dry run goes on without it.
fn ask_cluster(probe: &mut Option<Probe<'_>>, line: &Line) -> Result<Option<String>, CliError> {
    let Some(active_probe) = probe else { return Ok(None) };
    let needed = match line.record.value {
        // Collections are written with commands of Redis, which also read the key.
        Value::Part(_) => Permission::ReadWrite,
        Value::String(_) | Value::Absent => Permission::Write,
    };
    match active_probe.why_unfit(&line.record, needed) {
        Err(error) if error.code() != Code::PermissionDenied => {
            log::warn!("permissions and limits aren't checked: {}", error.message());
            *probe = None;
            Ok(None)
        }
        answer => answer,
    }
}

/// Writes every line. `progress` gets the number of bytes read, and of lines done.
pub fn import<R: BufRead>(
    input: R,
    setup: &Setup,
    connections: u16,
    mut progress: impl FnMut(u64, u64),
) -> Result<Imported, Failure> {
    let mut pool = Pool::start(setup, connections)?;
    let tally = Arc::clone(&pool.tally);
    let mut lines = Lines::new(input);
    let mut imported = Imported::default();
    let mut leased = LeasedLines::new(setup.clone());
    let mut unresolved = None;
    // The loop yields `None` at the end of the input, and if a worker has failed.
    let input_problem = loop {
        let parsed = match lines.next() {
            Ok(Some(parsed)) => parsed,
            Ok(None) => break None,
            Err(error) => break Some(StopReason::Input(error)),
        };
        if let Some(line) = imported.add_line(parsed) {
            let number = line.number;
            let line = match leased.resolve(line) {
                Ok(Some(line)) => line,
                Ok(None) => continue,
                Err(failure) => {
                    unresolved = Some(number);
                    break Some(StopReason::Cluster(failure));
                }
            };
            // If a worker has ended, `finish` returns the reason.
            let Ok(()) = pool.add(line) else { break None };
        }
        if imported.wrong.len() + tally.refused().len() >= MAX_WRONG {
            break Some(StopReason::TooManyWrong);
        }
        progress(lines.bytes(), tally.lines_done());
    };
    let failures = pool.finish(|| progress(lines.bytes(), tally.lines_done()));

    imported.warning = leased.warning();
    imported.can_be_cut = lines.can_be_cut();
    imported.done = tally.lines_done();
    imported.value_bytes = tally.value_bytes();
    imported.wrong.extend(tally.refused().drain(..).map(|refused| refused.line));
    imported.wrong.sort_by_key(|wrong| wrong.number);

    // A line may be undone because it wasn't read, wasn't sent to its worker, or wasn't written by it.
    let has_unread_lines = input_problem.is_some() || !lines.ended;
    let first_unread = has_unread_lines.then_some(lines.first_unread());
    let first_unwritten = failures.iter().filter_map(|failed| failed.first_undone).min();
    let candidates = [first_unread, unresolved, pool.first_unsent, first_unwritten];
    let first_undone = candidates.into_iter().flatten().min().unwrap_or(u64::MAX);

    let unsure = failures.iter().map(|failed| failed.unsure).sum();
    let why = match failures.into_iter().next() {
        Some(failed) => Some(StopReason::Cluster(failed.failure)),
        None => input_problem,
    };
    imported.stopped = why.map(|why| Stopped { why, first_undone, unsure });
    Ok(imported)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_counts_all_wrong_lines_and_keeps_only_the_first() {
        let checked = check("no value\n".repeat(3 * MAX_WRONG).as_bytes(), None, |_| ()).unwrap();
        assert_eq!((checked.wrong.len(), checked.more_wrong), (MAX_WRONG, 2 * MAX_WRONG as u64));
    }
}
