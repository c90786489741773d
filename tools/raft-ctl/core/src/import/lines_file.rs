//! A file of JSON lines as a source, for an import that checks all lines before it writes any.
//!
//! A large collection has several lines in a row. It is identified by the number of its first line,
//! which each of them has as `key_start`.

use std::collections::HashSet;

use super::leased_lines::LeasedLines;
use super::lines::Lines;
use super::rereadable::Rereadable;
use super::source::{Item, Sink, Source};
use crate::context::Context;
use crate::error::CliError;
use crate::explain;

pub(super) struct LinesFile {
    file: Rereadable,
    /// The first lines of the collections that the first pass has found to lack their last line. Later
    /// passes omit these collections, so that none is written in part.
    incomplete: HashSet<u64>,
    leased: LeasedLines,
    context: Context,
}

impl LinesFile {
    pub(super) fn new(file: Rereadable, context: &Context) -> LinesFile {
        let leased = LeasedLines::new(context.setup());
        LinesFile { file, incomplete: HashSet::new(), leased, context: context.clone() }
    }
}

impl Source for LinesFile {
    fn name(&self) -> String {
        self.file.name.clone()
    }

    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let (reader, file_bytes) = self.file.reader()?;
        let mut lines = Lines::new(reader);
        // The first line of the collection that the next line must continue.
        let mut open_collection = None;
        while let Some(parsed) = lines.next().map_err(|error| self.file.unreadable(&error))? {
            if let Some(first_line) = open_collection.take() {
                let is_continued = parsed.as_ref().is_ok_and(|line| line.key_start == first_line);
                if !is_continued {
                    self.incomplete.insert(first_line);
                }
            }
            match parsed {
                Ok(line) => {
                    if !line.record.is_last() {
                        open_collection = Some(line.key_start);
                    }
                    if self.incomplete.contains(&line.key_start) {
                        continue;
                    }
                    let explained = |failure| explain::failed(&failure, &self.context);
                    if let Some(line) = self.leased.resolve(line).map_err(explained)? {
                        sink(Item::Record(line.record))?;
                    }
                }
                Err(wrong) => {
                    sink(Item::Unsupported(format!("line {}: {}", wrong.number, wrong.reason)))?;
                }
            }
            sink(Item::Progress { done: lines.bytes(), total: file_bytes })?;
        }
        self.leased.warning().map(Item::Warning).map_or(Ok(()), sink)
    }
}
