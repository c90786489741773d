//! Prints selected entries, one per line, followed by notes that explain the markers used.

use raft_model::{EntryKind, Index};

use super::decoded::EntryBody;
use super::executed::{DisplayItem, display_items};
use super::filter::{EXPIRED_TYPE, EntryFilter};
use super::flush::FlushSummary;
use super::layout::ColumnLayout;
use super::selected::{NodeEntry, SelectedEntry};
use super::style::LineStyle;
use crate::error::CliError;
use crate::output::{self, DIM, Output, WARNING_STYLE, styled};

pub(in crate::commands) const UNDATED_NOTE: &str =
    "note: ~ marks log time, which may be far too early: the log has no date there";

const UNCERTAIN_NOTE: &str =
    "note: ? marks a write that may have failed; --replay shows the outcome";

const UNCOMMITTED_NOTE: &str = "note: UNCOMMITTED? marks an entry that isn't known to be committed";

/// A `FLUSHALL` or `FLUSHDB` deletes keys a page at a time, and is printed as one line. This is the
/// maximum time between two pages of the same flush.
const MAX_FLUSH_PAGE_GAP_MS: u64 = 1000;

/// The maximum number of lines that are deferred until a flush ends.
const MAX_DEFERRED_LINES: usize = 1000;

pub(in crate::commands) struct EntryPrinter {
    layout: ColumnLayout,
    filter: EntryFilter,
    pending_flush: Option<PendingFlush>,
    day_heading: Option<String>,
    /// The first and last of the printed entries that still aren't known to be committed.
    uncommitted: Option<(Index, Index)>,
    /// The notes required by the lines printed so far.
    notes: Vec<&'static str>,
    printed_note_count: usize,
}

/// The unprinted line of a `FLUSHALL` or `FLUSHDB` that later entries may continue.
struct PendingFlush {
    line_prefix: String,
    user_prefix: String,
    summary: FlushSummary,
    /// The index of the last entry, if the flush spans several.
    last_index: Option<Index>,
    last_page_ms: u64,
    /// The lines of checkpoint entries between the pages of the flush.
    deferred_lines: Vec<String>,
}

impl EntryPrinter {
    pub(in crate::commands) const fn new(
        layout: ColumnLayout,
        filter: EntryFilter,
    ) -> EntryPrinter {
        EntryPrinter {
            layout,
            filter,
            pending_flush: None,
            day_heading: None,
            uncommitted: None,
            notes: Vec::new(),
            printed_note_count: 0,
        }
    }

    /// Prints an entry and, with `--replay`, the keys that expired before and after its writes.
    /// `stored` is `None` for an archived entry.
    pub(in crate::commands) fn print<'a>(
        &mut self,
        selected: &SelectedEntry<'a>,
        stored: Option<NodeEntry<'a>>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        if out.is_json() {
            return out.print_json(&selected.to_json(stored));
        }
        if selected.date.wall_clock().is_none() {
            self.add_note(UNDATED_NOTE);
        }
        if let Some(heading) = self.layout.day_heading(selected.date)
            && self.day_heading.as_ref() != Some(&heading)
        {
            self.print_pending_flush(out)?;
            out.print_line(styled(DIM, &heading))?;
            self.day_heading = Some(heading);
        }
        if !selected.is_committed {
            if self.uncommitted.is_none() {
                // The line of a committed flush must not include uncommitted pages.
                self.print_pending_flush(out)?;
            }
            let index = selected.decoded.entry.id().index;
            self.uncommitted = Some((self.uncommitted.map_or(index, |(first, _)| first), index));
            self.add_note(UNCOMMITTED_NOTE);
        }
        let Some(result) = &selected.replay_result else {
            return self.print_entry(selected, stored, out);
        };
        let [expired_before, expired_after] = &result.expired_keys;
        let prefix = self.layout.line_prefix(selected, stored, EXPIRED_TYPE);
        self.print_expired(&prefix, expired_before, out)?;
        if selected.matches_filter {
            self.print_entry(selected, stored, out)?;
        }
        self.print_expired(&prefix, expired_after, out)
    }

    /// Reports the entries up to `commit` that were printed as uncommitted.
    pub(in crate::commands) fn print_late_commits(
        &mut self,
        commit: Index,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let Some((first, last)) = self.uncommitted.filter(|(first, _)| *first <= commit) else {
            return Ok(());
        };
        self.uncommitted = (commit < last).then(|| (commit.next(), last));
        self.print_gap((first, last.min(commit)), "now committed", out)
    }

    /// Prints what has happened to a range of entries, such as why they can't be displayed.
    pub(in crate::commands) fn print_gap(
        &mut self,
        (first, last): (Index, Index),
        reason: &str,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let text = if first == last {
            format!("entry {first}: {reason}")
        } else {
            format!("entries {first}..{last}: {reason}")
        };
        if out.is_json() {
            output::print_note(&format!("{} {text}", styled(WARNING_STYLE, "warning:")));
            return Ok(());
        }
        self.print_pending_flush(out)?;
        out.print_line(styled(WARNING_STYLE, format!("# {text}")))
    }

    /// Prints all deferred output. More entries may follow.
    pub(in crate::commands) fn finish(&mut self, out: &mut Output) -> Result<(), CliError> {
        self.print_pending_flush(out)?;
        out.flush()?;
        self.notes[self.printed_note_count..].iter().copied().for_each(output::print_note);
        self.printed_note_count = self.notes.len();
        Ok(())
    }

    fn print_entry(
        &mut self,
        selected: &SelectedEntry<'_>,
        stored: Option<NodeEntry<'_>>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let mut type_name = selected.decoded.display_name();
        if selected.is_outcome_uncertain() {
            type_name += "?";
            self.add_note(UNCERTAIN_NOTE);
        }
        let prefix = self.layout.line_prefix(selected, stored, &type_name);
        if let Some(page) = self.parse_flush_page(selected) {
            return self.add_flush_page(prefix, page, selected, out);
        }
        let line = self.format_line(&prefix, |style| selected.to_text(style));
        if let Some(flush) = &mut self.pending_flush
            && selected.decoded.entry.kind() == EntryKind::CHECKPOINT
            && flush.deferred_lines.len() < MAX_DEFERRED_LINES
        {
            flush.deferred_lines.push(line);
            return Ok(());
        }
        self.print_pending_flush(out)?;
        out.print_line(line)
    }

    fn print_expired(
        &mut self,
        prefix: &str,
        keys: &[Vec<u8>],
        out: &mut Output,
    ) -> Result<(), CliError> {
        for key in keys {
            self.print_pending_flush(out)?;
            out.print_line(self.format_line(prefix, |style| style.quote(key)))?;
        }
        Ok(())
    }

    /// Returns the deletions of an entry that consists only of a flush.
    fn parse_flush_page(&self, selected: &SelectedEntry<'_>) -> Option<FlushSummary> {
        let EntryBody::Executed(executed) = &selected.decoded.body else { return None };
        match <[DisplayItem<'_>; 1]>::try_from(display_items(executed, &self.filter)) {
            Ok([DisplayItem::Flush(page)]) => Some(page),
            _ => None,
        }
    }

    fn add_flush_page(
        &mut self,
        line_prefix: String,
        page: FlushSummary,
        selected: &SelectedEntry<'_>,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let user_prefix = selected.user_prefix();
        let last_page_ms = selected.date.estimate().0;
        if let Some(flush) = &mut self.pending_flush
            && flush.user_prefix == user_prefix
            && flush.last_page_ms.abs_diff(last_page_ms) <= MAX_FLUSH_PAGE_GAP_MS
            && flush.summary.is_continued_by(&page)
        {
            flush.summary.extend(page);
            flush.last_index = Some(selected.decoded.entry.id().index);
            flush.last_page_ms = last_page_ms;
            return Ok(());
        }
        self.print_pending_flush(out)?;
        self.pending_flush = Some(PendingFlush {
            line_prefix,
            user_prefix,
            summary: page,
            last_index: None,
            last_page_ms,
            deferred_lines: Vec::new(),
        });
        Ok(())
    }

    fn print_pending_flush(&mut self, out: &mut Output) -> Result<(), CliError> {
        let Some(flush) = self.pending_flush.take() else { return Ok(()) };
        let suffix =
            flush.last_index.map_or_else(String::new, |last| format!(", up to entry {last}"));
        let format_data = |style: LineStyle<'_>| {
            format!("{}{}{suffix}", flush.user_prefix, flush.summary.to_text(style))
        };
        out.print_line(self.format_line(&flush.line_prefix, format_data))?;
        flush.deferred_lines.iter().try_for_each(|line| out.print_line(line))
    }

    fn format_line(&self, prefix: &str, data: impl FnOnce(LineStyle<'_>) -> String) -> String {
        let style = LineStyle { max_width: self.layout.data_width(prefix), filter: &self.filter };
        match style.truncate(data(style)) {
            data if data.is_empty() => prefix.trim_end().to_owned(),
            data => format!("{prefix}{data}"),
        }
    }

    fn add_note(&mut self, note: &'static str) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}
