//! Scans keys in order, with their types, and resumes after node failures.
//!
//! One request returns many pages, all as of the same log entry. If the node fails partway, a new
//! request resumes on another node, as of a later entry.
//!
//! A large collection arrives as several records, called *chunks*. The new request resumes after
//! the last received chunk. If the collection has changed in the meantime, the node sends it again
//! from the start, which is called a *restart*.

use raft_client::ReadResponse;
use raft_commands::redis::typed_scan::{
    ResumePosition, ScanDetail, TypedPage, TypedRecord, TypedScan,
};
use raft_model::Index;
use raft_state::kv::Scan;

use crate::codes::ErrorCode;
use crate::context::Context;
use crate::diagnose;
use crate::error::CliError;
use crate::staleness::{Staleness, StalenessMeter};
use crate::{input, output};

/// The maximum number of times that a collection is restarted because it changed during an
/// interruption.
const MAX_RESTARTS: u32 = 3;

/// The lowest and highest read index of all pages. They differ only if the scan was resumed.
#[derive(Clone, Copy)]
struct ReadIndexRange {
    lowest: Index,
    highest: Index,
}

/// A resumable scan and its position.
pub struct KeyScanner<'a> {
    context: &'a Context,
    pub scan: Scan<'a>,
    detail: ScanDetail,
    /// The maximum number of keys to read.
    pub limit: u64,
    /// The key at which the next page starts, or `None` after the last page. In a reverse scan, the
    /// next page starts below this key.
    pub cursor: Option<Vec<u8>>,
    /// The position within a collection. It is set while more chunks of the last record's
    /// collection are expected.
    resume_position: Option<ResumePosition>,
    /// The number of restarts of the current collection. A record with a different key resets it.
    restart_count: u32,
    /// How many keys were read completely.
    pub keys_read: u64,
    /// `None` before the first page.
    read_indexes: Option<ReadIndexRange>,
    /// That of the stalest page, if the scan is stale.
    pub staleness: Option<Staleness>,
}

impl<'a> KeyScanner<'a> {
    pub fn new(context: &'a Context, scan: Scan<'a>, detail: ScanDetail) -> KeyScanner<'a> {
        KeyScanner {
            context,
            scan,
            detail,
            limit: u64::MAX,
            cursor: Some(scan.cursor().to_vec()),
            resume_position: None,
            restart_count: 0,
            keys_read: 0,
            read_indexes: None,
            staleness: None,
        }
    }

    /// Passes every page to `on_page`, with the number of keys read so far.
    pub fn for_each_page(
        &mut self,
        mut on_page: impl FnMut(&ReadResponse<TypedPage>, u64) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut client = self.context.client();
        // Each iteration sends one request.
        while self.keys_read < self.limit {
            let Some(cursor) = self.cursor.clone() else { break };
            let limit = u32::try_from(self.limit - self.keys_read).unwrap_or(u32::MAX);
            let scan = Scan { limit, ..self.scan.next_page(&cursor) };
            let meter = StalenessMeter::start(&mut client)
                .map_err(|error| diagnose::to_cli_error(&error, self.context))?;
            let resume = self.resume_position.clone().unwrap_or_default();
            let query = TypedScan { scan, detail: self.detail, resume }.encode();
            let pages = client
                .encoded_pages(query, TypedPage::decode)
                .map_err(|error| diagnose::to_cli_error(&error, self.context))?;
            for (pages_read, page) in pages.enumerate() {
                // Retry only after progress, or this loop might never end.
                let is_making_progress = pages_read > 0 && self.restart_count < MAX_RESTARTS;
                let page = match page {
                    Ok(page) => page,
                    // The next request resumes at the cursor.
                    Err(_) if is_making_progress => break,
                    Err(reason) => return Err(incomplete_scan_error(&reason.to_string())),
                };
                for record in &page.answer.records {
                    self.advance_past(record);
                }
                self.record_read_index(page.read_index);
                self.staleness = meter.measure(&page).map(|page| page.max_with(self.staleness));
                on_page(&page, self.keys_read)?;
                // Advance the cursor last, so that it still points to this page if `on_page` fails.
                self.cursor = page.answer.cursor;
            }
        }
        Ok(())
    }

    /// Updates `restart_count` and `resume_position`, and counts the key if this is its last
    /// record.
    fn advance_past(&mut self, record: &TypedRecord) {
        let continues_key =
            self.resume_position.as_ref().is_some_and(|resume| resume.key == record.key);
        let is_first_chunk = record.collection().is_some_and(|chunk| chunk.offset == 0);
        if !continues_key {
            self.restart_count = 0;
        } else if is_first_chunk {
            self.restart_count += 1;
        }
        self.resume_position = record.resume_position();
        if self.resume_position.is_none() {
            self.keys_read += 1;
        }
    }

    fn record_read_index(&mut self, index: Index) {
        let range =
            self.read_indexes.get_or_insert(ReadIndexRange { lowest: index, highest: index });
        range.lowest = range.lowest.min(index);
        range.highest = range.highest.max(index);
    }

    /// The lowest read index of any page, or 0 before the first page.
    pub(super) fn lowest_read_index(&self) -> Index {
        self.read_indexes.map_or(Index::ZERO, |indexes| indexes.lowest)
    }

    /// Explains a surprising result: no keys for a pattern, or keys as of different entries.
    pub fn print_notes(&self) {
        if self.keys_read == 0 {
            input::warn_if_pattern(self.scan.prefix);
        }
        let Some(ReadIndexRange { lowest, highest }) = self.read_indexes else { return };
        if lowest == highest {
            return;
        }
        let lowest = output::format_count(lowest.0);
        let highest = output::format_count(highest.0);
        // A node disconnects a client that doesn't read, which looks the same as a failure.
        output::print_note(&format!(
            "note: the scan had to be resumed, as happens when its output is read too slowly, it \
             takes too long, or a node stops. So the keys were read between entries {lowest} and \
             {highest}, not at one moment: of a key that was changed meanwhile, you may see the old \
             or the new value"
        ));
    }
}

fn incomplete_scan_error(reason: &str) -> CliError {
    CliError::new(ErrorCode::TimedOut, format!("the scan ended before its last page: {reason}"))
        .hint("try again, or see `raft-ctl status`")
}
