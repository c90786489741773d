//! Prints selected entries, one per line, and explains the marks that it has used.

use raft_model::{EntryKind, Index};
use raft_storage::PlacedEntry;

use super::decoded::Body;
use super::executed::{Part, parts};
use super::filter::{EXPIRED, Filter};
use super::flush::Flush;
use super::layout::Layout;
use super::selected::Selected;
use super::style::Style;
use crate::error::CliError;
use crate::output::{self, Output, WARN, styled};

pub(in crate::commands) const UNDATED_NOTE: &str =
    "note: ~ marks log time, which may be far too early: the log has no date there";

const UNCERTAIN_NOTE: &str =
    "note: ? marks a write that may have failed; --replay shows the outcome";

/// The pages of one flush follow each other within this time.
const MAX_FLUSH_PAUSE_MS: u64 = 1000;

/// The most lines that wait for the end of a flush.
const MAX_HELD_LINES: usize = 1000;

pub(in crate::commands) struct Printer {
    layout: Layout,
    filter: Filter,
    flush: Option<OpenFlush>,
    /// The notes that the lines so far need, and how many of them were printed.
    notes: Vec<&'static str>,
    printed_notes: usize,
}

/// The line of a flush that further entries may continue.
struct OpenFlush {
    head: String,
    user: String,
    deleted: Flush,
    /// The last entry, if there are several.
    last: Option<Index>,
    date_ms: u64,
    /// The lines of the checkpoints between its pages.
    held_lines: Vec<String>,
}

impl Printer {
    pub(in crate::commands) const fn new(layout: Layout, filter: Filter) -> Printer {
        Printer { layout, filter, flush: None, notes: Vec::new(), printed_notes: 0 }
    }

    pub(in crate::commands) fn print<'a>(
        &mut self,
        selected: &Selected<'a>,
        placed: Option<PlacedEntry<'a>>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        if out.is_json() {
            return out.json(&selected.object(placed));
        }
        if selected.date.known().is_none() {
            self.note(UNDATED_NOTE);
        }
        let Some(replayed) = &selected.replayed else {
            return self.print_entry(selected, placed, out);
        };
        let [before, after] = &replayed.expired;
        let head = self.layout.head(selected, placed, EXPIRED);
        self.print_expired(&head, before, out)?;
        if selected.is_wanted {
            self.print_entry(selected, placed, out)?;
        }
        self.print_expired(&head, after, out)
    }

    /// Says in their place what has happened to entries that can't be printed.
    pub(in crate::commands) fn remark(
        &mut self,
        (first, last): (Index, Index),
        what: &str,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let text = match first == last {
            true => format!("entry {first}: {what}"),
            false => format!("entries {first}..{last}: {what}"),
        };
        if out.is_json() {
            output::note(&format!("{} {text}", styled(WARN, "warning:")));
            return Ok(());
        }
        self.end_flush(out)?;
        out.line(styled(WARN, format!("# {text}")))
    }

    /// Prints all that is held back. More entries may follow.
    pub(in crate::commands) fn finish(&mut self, out: &mut Output) -> Result<(), CliError> {
        self.end_flush(out)?;
        out.flush()?;
        self.notes[self.printed_notes..].iter().copied().for_each(output::note);
        self.printed_notes = self.notes.len();
        Ok(())
    }

    fn print_entry(
        &mut self,
        selected: &Selected<'_>,
        placed: Option<PlacedEntry<'_>>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let mut type_name = selected.decoded.type_name();
        if selected.is_uncertain() {
            type_name += "?";
            self.note(UNCERTAIN_NOTE);
        }
        let head = self.layout.head(selected, placed, &type_name);
        if let Some(page) = self.flush_page(selected) {
            return self.add_flush_page(head, page, selected, out);
        }
        let line = self.line(&head, |style| selected.text(style));
        if let Some(flush) = &mut self.flush
            && selected.decoded.entry.kind() == EntryKind::CHECKPOINT
            && flush.held_lines.len() < MAX_HELD_LINES
        {
            flush.held_lines.push(line);
            return Ok(());
        }
        self.end_flush(out)?;
        out.line(line)
    }

    fn print_expired(
        &mut self,
        head: &str,
        keys: &[Vec<u8>],
        out: &mut Output,
    ) -> Result<(), CliError> {
        for key in keys {
            self.end_flush(out)?;
            out.line(self.line(head, |style| style.quoted(key)))?;
        }
        Ok(())
    }

    /// The deletions of an entry that has nothing but a flush.
    fn flush_page(&self, selected: &Selected<'_>) -> Option<Flush> {
        let Body::Executed(executed) = &selected.decoded.body else { return None };
        match <[Part<'_>; 1]>::try_from(parts(executed, &self.filter)) {
            Ok([Part::Flush(page)]) => Some(page),
            _ => None,
        }
    }

    fn add_flush_page(
        &mut self,
        head: String,
        page: Flush,
        selected: &Selected<'_>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let user = selected.user_text();
        let date_ms = selected.date.estimate().0;
        if let Some(flush) = &mut self.flush
            && flush.user == user
            && flush.date_ms.abs_diff(date_ms) <= MAX_FLUSH_PAUSE_MS
            && flush.deleted.is_continued_by(&page)
        {
            flush.deleted.extend(page);
            flush.last = Some(selected.decoded.entry.id().index);
            flush.date_ms = date_ms;
            return Ok(());
        }
        self.end_flush(out)?;
        self.flush = Some(OpenFlush {
            head,
            user,
            deleted: page,
            last: None,
            date_ms,
            held_lines: Vec::new(),
        });
        Ok(())
    }

    fn end_flush(&mut self, out: &mut Output) -> Result<(), CliError> {
        let Some(flush) = self.flush.take() else { return Ok(()) };
        let until = flush.last.map_or_else(String::new, |last| format!(", up to entry {last}"));
        let text = |style: Style<'_>| format!("{}{}{until}", flush.user, flush.deleted.text(style));
        out.line(self.line(&flush.head, text))?;
        flush.held_lines.iter().try_for_each(|line| out.line(line))
    }

    fn line(&self, head: &str, data: impl FnOnce(Style<'_>) -> String) -> String {
        let style = Style { room: self.layout.room_after(head), filter: &self.filter };
        match style.shortened(data(style)) {
            data if data.is_empty() => head.trim_end().to_owned(),
            data => format!("{head}{data}"),
        }
    }

    fn note(&mut self, note: &'static str) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}
