//! An import source for a JSON lines file, used when all lines are validated before any is written.
//!
//! A large collection spans several consecutive lines. It is identified by the number of its first
//! line, which each of its lines has as `key_start_line`.

use std::collections::HashSet;

use raft_ctl_args::ImportArgs;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::{diagnose, output};
use raft_state::kv::KeyRange;

use super::lease_resolver::LeaseResolver;
use super::lines::LineReader;
use super::rereadable::RereadableFile;
use super::source::{ImportSource, ItemSink, SourceItem};

pub(super) struct JsonLinesSource {
    file: RereadableFile,
    /// Only the keys with this prefix are imported.
    prefix: Vec<u8>,
    /// The first line numbers of the collections whose last line was missing in the first pass.
    /// Later passes skip these collections, so that none is partially written.
    incomplete_collections: HashSet<u64>,
    lease_resolver: LeaseResolver,
    context: Context,
}

impl JsonLinesSource {
    pub(super) fn new(
        file: RereadableFile,
        args: &ImportArgs,
        context: &Context,
    ) -> JsonLinesSource {
        let lease_resolver = LeaseResolver::new(context.client_setup());
        JsonLinesSource {
            file,
            prefix: args.prefix_bytes(),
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
        let (mut has_selected_key, mut other_key_count) = (false, 0);
        while let Some(parsed) = lines.next_line().map_err(|error| self.file.read_error(&error))? {
            if let Some(first_line) = open_collection.take() {
                let is_continued =
                    parsed.as_ref().is_ok_and(|line| line.key_start_line == first_line);
                if !is_continued {
                    self.incomplete_collections.insert(first_line);
                }
            }
            match parsed {
                Ok(line) if !line.record.key.starts_with(&self.prefix) => {
                    other_key_count += u64::from(line.record.is_first_of_key());
                }
                Ok(line) => {
                    has_selected_key = true;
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
        if other_key_count > 0 {
            if !has_selected_key {
                return Err(self.file.no_key_with_prefix_error(&self.prefix));
            }
            let prefix = output::quote_short(&self.prefix);
            let keys = output::pluralize(other_key_count, "key", "keys");
            sink(SourceItem::Warning(format!("left out {keys} without the prefix {prefix}")))?;
        }
        self.lease_resolver.warning().map(SourceItem::Warning).map_or(Ok(()), sink)
    }

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(&self.prefix)]
    }
}
