//! Imports JSON lines as they arrive. Wrong lines are reported, and the others written.

use std::io::{self, BufRead};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft_node::client::{Failure, Setup};

use super::crew::Crew;
use super::lines::{Line, Lines, WrongLine};
use super::probe::Probe;
use super::source::Value;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;

/// The import gives up after this many wrong lines.
const MAX_WRONG: usize = 1000;

#[derive(Default)]
pub(crate) struct Imported {
    /// Lines that were read, without empty ones.
    pub(crate) lines: u64,
    /// Lines that are done.
    pub(crate) done: u64,
    /// Bytes of their values.
    pub(crate) value_bytes: u64,
    /// Lines that can't be imported, in their order.
    pub(crate) wrong: Vec<WrongLine>,
    /// Further wrong lines. A check reads on to the end, and only counts them.
    pub(crate) more_wrong: u64,
    /// Whether other tools split the input into the same lines.
    pub(crate) can_be_cut: bool,
    /// Why the import ended early, if it did.
    pub(crate) stopped: Option<Stopped>,
}

/// An import that ended early.
pub(crate) struct Stopped {
    pub(crate) why: Why,
    /// Every line before this one is done or wrong.
    pub(crate) first_undone: u64,
    /// How many lines were in flight: they may be done.
    pub(crate) unsure: u64,
}

/// Why an import ended early.
pub(crate) enum Why {
    /// The input can't be read.
    Input(io::Error),
    /// The cluster didn't answer.
    Cluster(Failure),
    /// Too many lines were wrong.
    Wrong,
}

impl Imported {
    /// Counts a line that was read. Returns it unless it is wrong.
    fn count(&mut self, line: Result<Line, WrongLine>) -> Option<Line> {
        self.lines += 1;
        match line {
            Ok(line) => return Some(line),
            Err(wrong) if self.wrong.len() < MAX_WRONG => self.wrong.push(wrong),
            Err(_) => self.more_wrong += 1,
        }
        None
    }
}

/// Reads and checks all lines, and writes nothing. With a `context`, it asks whether the cluster would
/// take them, as long as that answers.
pub(crate) fn check<R: BufRead>(
    from: R,
    context: Option<&Context>,
    mut progress: impl FnMut(u64),
) -> Result<Imported, CliError> {
    let (mut lines, mut probe) = (Lines::new(from), context.map(Probe::new));
    let mut imported = Imported { can_be_cut: true, ..Imported::default() };
    let why = loop {
        let mut line = match lines.next() {
            Ok(Some(line)) => line,
            Ok(None) => return Ok(imported),
            Err(error) => break Why::Input(error),
        };
        if let (Ok(Line { number, record, .. }), Some(asked)) = (&line, &mut probe) {
            match asked.obstacle(record, matches!(record.value, Value::Part(_))) {
                Ok(None) => {}
                Ok(Some(reason)) => line = Err(WrongLine { number: *number, reason }),
                Err(error) if error.code() == Code::PermissionDenied => return Err(error),
                Err(error) => {
                    log::warn!("permissions and limits aren't checked: {}", error.message());
                    probe = None;
                }
            }
        }
        let bytes = imported.count(line).map_or(0, |line| line.record.bytes());
        imported.value_bytes += bytes;
        progress(lines.bytes());
    };
    imported.stopped = Some(Stopped { why, first_undone: lines.first_unread(), unsure: 0 });
    Ok(imported)
}

/// Puts every line. `progress` gets the number of bytes read and of lines done.
pub(crate) fn import<R: BufRead>(
    from: R,
    setup: &Setup,
    clients: u16,
    mut progress: impl FnMut(u64, u64),
) -> Result<Imported, Failure> {
    let mut crew = Crew::start(setup, clients)?;
    let shared = Arc::clone(&crew.shared);
    let done = || shared.done.load(Ordering::Relaxed);
    let mut lines = Lines::new(from);
    let mut imported = Imported::default();
    let why = loop {
        let line = match lines.next() {
            Ok(Some(line)) => imported.count(line),
            Ok(None) => break None,
            Err(error) => break Some(Why::Input(error)),
        };
        if line.is_some_and(|line| !crew.hand_out(line)) {
            break None;
        }
        if imported.wrong.len() + shared.refused().len() >= MAX_WRONG {
            break Some(Why::Wrong);
        }
        progress(lines.bytes(), done());
    };
    let failed = crew.finish(|| progress(lines.bytes(), done()));
    imported.can_be_cut = lines.can_be_cut();
    imported.done = done();
    imported.value_bytes = shared.value_bytes.load(Ordering::Relaxed);
    imported.wrong.extend(shared.refused().drain(..).map(|(_, wrong)| wrong));
    imported.wrong.sort_by_key(|wrong| wrong.number);
    let first_unread = (why.is_some() || !lines.ended).then_some(lines.first_unread());
    let undone = failed.iter().map(|one| one.first_undone).chain([first_unread, crew.first_unsent]);
    let first_undone = undone.flatten().min().unwrap_or(u64::MAX);
    let unsure = failed.iter().map(|one| one.unsure).sum();
    let why = failed.into_iter().next().map(|one| Why::Cluster(one.failure)).or(why);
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
