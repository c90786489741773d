//! An import source for a JSON lines file, used when all lines are validated before any is written.
//!
//! A large collection spans several consecutive lines. It is identified by the number of its first
//! line, which each of its lines has as `key_start_line`.

use std::collections::HashSet;

use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;

use super::lease_resolver::LeaseResolver;
use super::lines::LineReader;
use super::rereadable::RereadableFile;
use super::source::{ImportSource, ItemSink, SourceItem};

pub(super) struct JsonLinesSource {
    file: RereadableFile,
    /// The first line numbers of the collections whose last line was missing in the first pass.
    /// Later passes skip these collections, so that none is partially written.
    incomplete_collections: HashSet<u64>,
    lease_resolver: LeaseResolver,
    context: Context,
}

impl JsonLinesSource {
    pub(super) fn new(file: RereadableFile, context: &Context) -> JsonLinesSource {
        let lease_resolver = LeaseResolver::new(context.client_setup());
        JsonLinesSource {
            file,
            incomplete_collections: HashSet::new(),
            lease_resolver,
            context: context.clone(),
        }
    }
}

impl ImportSource for JsonLinesSource {
    fn name(&self) -> String {
        self.file.name.clone()
    }

    fn read(&mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError> {
        let (reader, file_bytes) = self.file.reader()?;
        let mut lines = LineReader::new(reader);
        // The first line of the collection that the next line must continue.
        let mut open_collection = None;
        while let Some(parsed) = lines.next_line().map_err(|error| self.file.read_error(&error))? {
            if let Some(first_line) = open_collection.take() {
                let is_continued =
                    parsed.as_ref().is_ok_and(|line| line.key_start_line == first_line);
                if !is_continued {
                    self.incomplete_collections.insert(first_line);
                }
            }
            match parsed {
                Ok(line) => {
                    if !line.record.is_last_of_key() {
                        open_collection = Some(line.key_start_line);
                    }
                    if self.incomplete_collections.contains(&line.key_start_line) {
                        continue;
                    }
                    let to_cli_error =
                        |client_error| diagnose::to_cli_error(&client_error, &self.context);
                    if let Some(line) = self.lease_resolver.resolve(line).map_err(to_cli_error)? {
                        sink(SourceItem::Record(line.record))?;
                    }
                }
                Err(line_error) => {
                    sink(SourceItem::Unsupported(format!(
                        "line {}: {}",
                        line_error.number, line_error.reason
                    )))?;
                }
            }
            sink(SourceItem::Progress { position: lines.bytes_read(), total: file_bytes })?;
        }
        self.lease_resolver.warning().map(SourceItem::Warning).map_or(Ok(()), sink)
    }
}
