//! Scans keys in order, with their types.
//!
//! One request returns many pages, all as of the same entry of the log. If its node fails in the middle,
//! a new request continues at another node, as of a later entry.
//!
//! A large collection arrives as several records, its *parts*. The new request resumes after the
//! last part. If the collection has changed meanwhile, the node sends it again from its start: a
//! *restart*.

use raft_client::{Client, Failure, Reason, Seen};
use raft_commands::redis::typed_scan::{
    Content, Detail, Resume, TypedPage, TypedRecord, TypedScan,
};
use raft_model::Index;
use raft_state::kv::{RangeQuery, Scan};
use raft_wire::RefusalCode;

use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::explain;
use crate::output;

/// How often a collection is read again from its start because it changed during an interruption.
const MAX_RESTARTS: u32 = 3;

/// The pages of one request. An error says why they ended early.
type Pages<'a> = Box<dyn Iterator<Item = Result<Seen<TypedPage>, String>> + 'a>;

/// The kind of request that is sent. Nodes before version 0.6 have no collections, and no typed scan.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    TypedScan,
    /// For older nodes.
    PlainScan,
    /// For older nodes, if the lengths of values are needed without the values.
    Inspection,
}

/// The lowest and the highest entry as of which a page was read. They differ only after a failure.
#[derive(Clone, Copy)]
struct ReadIndexes {
    lowest: Index,
    highest: Index,
}

/// A scan, and how far it is.
pub struct Reading<'a> {
    context: &'a Context,
    pub(super) scan: Scan<'a>,
    detail: Detail,
    /// The most keys to read.
    pub limit: u64,
    /// Whether the lengths of values are needed although only keys are read.
    pub needs_lengths: bool,
    /// Where the next page begins, or `None` after the last page. In reverse order, the next page
    /// begins below this key.
    pub cursor: Option<Vec<u8>>,
    /// Where to continue within a collection. It is set while the last record announces a further
    /// part.
    resume: Option<Resume>,
    /// How often that collection was restarted. A record of another key resets it.
    restarts: u32,
    /// How many keys were read completely.
    pub(super) keys_read: u64,
    /// `None` before the first page.
    read_indexes: Option<ReadIndexes>,
}

impl<'a> Reading<'a> {
    pub fn new(context: &'a Context, scan: Scan<'a>, detail: Detail) -> Reading<'a> {
        Reading {
            context,
            scan,
            detail,
            limit: u64::MAX,
            needs_lengths: false,
            cursor: Some(scan.cursor().to_vec()),
            resume: None,
            restarts: 0,
            keys_read: 0,
            read_indexes: None,
        }
    }

    /// Passes every page to `on_page`, with the number of keys read so far.
    pub fn each_page(
        &mut self,
        mut on_page: impl FnMut(&Seen<TypedPage>, u64) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut client = self.context.client();
        let mut kind = RequestKind::TypedScan;
        // Each round is one request.
        while self.keys_read < self.limit {
            let Some(cursor) = self.cursor.clone() else { break };
            let limit = u32::try_from(self.limit - self.keys_read).unwrap_or(u32::MAX);
            let scan = Scan { limit, ..self.scan.behind(&cursor) };
            let pages = match self.request(&mut client, kind, scan) {
                Ok(pages) => pages,
                Err(failure) if kind == RequestKind::TypedScan && is_unknown_query(&failure) => {
                    kind = self.kind_for_older_nodes();
                    continue;
                }
                Err(failure) => return Err(explain::failed(&failure, self.context)),
            };
            for (pages_read, page) in pages.enumerate() {
                // Without progress, new requests could follow each other for ever.
                let is_making_progress = pages_read > 0 && self.restarts < MAX_RESTARTS;
                let page = match page {
                    Ok(page) => page,
                    // The next round continues at the cursor.
                    Err(_) if is_making_progress => break,
                    Err(why) => return Err(ended_early(&why)),
                };
                for record in &page.answer.records {
                    self.advance_past(record);
                }
                self.add_read_index(page.read_index);
                on_page(&page, self.keys_read)?;
                // The cursor moves last, so after an error of `on_page` it still points to this page.
                self.cursor = page.answer.cursor;
            }
        }
        Ok(())
    }

    fn kind_for_older_nodes(&self) -> RequestKind {
        if self.needs_lengths { RequestKind::Inspection } else { RequestKind::PlainScan }
    }

    /// Updates `restarts` and `resume`, and counts the key if this is its last record.
    fn advance_past(&mut self, record: &TypedRecord) {
        let continues_key = self.resume.as_ref().is_some_and(|resume| resume.key == record.key);
        let is_first_part = record.collection().is_some_and(|part| part.offset == 0);
        if !continues_key {
            self.restarts = 0;
        } else if is_first_part {
            self.restarts += 1;
        }
        self.resume = record.resume();
        if self.resume.is_none() {
            self.keys_read += 1;
        }
    }

    fn add_read_index(&mut self, index: Index) {
        let known = self.read_indexes.get_or_insert(ReadIndexes { lowest: index, highest: index });
        known.lowest = known.lowest.min(index);
        known.highest = known.highest.max(index);
    }

    /// The earliest entry as of which a page was read; 0 before the first page.
    pub(super) fn lowest_read_index(&self) -> Index {
        self.read_indexes.map_or(Index::ZERO, |indexes| indexes.lowest)
    }

    fn request<'c>(
        &self,
        client: &'c mut Client,
        kind: RequestKind,
        scan: Scan<'_>,
    ) -> Result<Pages<'c>, Failure> {
        match kind {
            RequestKind::TypedScan => {
                let resume = self.resume.clone().unwrap_or_default();
                let query = TypedScan { scan, detail: self.detail, resume }.encode();
                let pages = client.encoded_pages(query, TypedPage::decode)?;
                Ok(Box::new(pages.map(|page| page.map_err(|why| why.to_string()))))
            }
            RequestKind::PlainScan => plain_pages(client, &scan),
            RequestKind::Inspection => inspected_pages(client, &scan),
        }
    }

    /// Prints a note if not all keys were read as of the same entry.
    pub(super) fn note_if_interrupted(&self) {
        let Some(ReadIndexes { lowest, highest }) = self.read_indexes else { return };
        if lowest == highest {
            return;
        }
        let lowest = output::count(lowest.0);
        let highest = output::count(highest.0);
        output::note(&format!(
            "note: a node failed in the middle, so the keys were read between entries {lowest} and \
             {highest}, not at one moment: of a key that was changed meanwhile, you may see the old \
             or the new value"
        ));
    }
}

fn ended_early(why: &str) -> CliError {
    CliError::new(Code::TimedOut, format!("the scan ended before its last page: {why}"))
        .hint("try again, or see `raft-ctl status`")
}

/// Whether a node has refused a query because it is too old to know it.
fn is_unknown_query(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::Node { code: RefusalCode::BadRequest, .. })
}

/// Sends a plain scan, and converts its pages.
fn plain_pages<'c>(client: &'c mut Client, scan: &Scan<'_>) -> Result<Pages<'c>, Failure> {
    let pages = client.pages(scan)?.map(|page| {
        let Seen { read_index, log_time, heard_ago, answer } =
            page.map_err(|interrupted| interrupted.why.to_string())?;
        let records = answer.records.into_iter().map(|record| TypedRecord {
            key: record.key.into(),
            version: record.version,
            mod_index: record.mod_index,
            content: match record.value {
                Some(value) => Content::Value(value.into()),
                // The length is unknown, and the caller doesn't need it.
                None => Content::Length(0),
            },
        });
        let answer = TypedPage { records: records.collect(), cursor: answer.cursor };
        Ok(Seen { read_index, log_time, heard_ago, answer })
    });
    Ok(Box::new(pages))
}

/// Sends an inspection, and converts its pages.
fn inspected_pages<'c>(client: &'c mut Client, scan: &Scan<'_>) -> Result<Pages<'c>, Failure> {
    let range = scan.range();
    let query = RangeQuery::new(range.from(), range.to().unwrap_or_default());
    let mut pages = client.inspected_pages(&RangeQuery { keys_only: true, ..query })?.peekable();
    Ok(Box::new(std::iter::from_fn(move || {
        let Seen { read_index, log_time, heard_ago, answer } = match pages.next()? {
            Ok(page) => page,
            Err(interrupted) => return Some(Err(interrupted.why.to_string())),
        };
        // These pages have no cursor of their own. Only an interruption says where to continue.
        let cursor = match pages.peek() {
            None => None,
            Some(Err(interrupted)) => Some(interrupted.next.clone()),
            // This cursor only says that there is more: the next page replaces it before it is used.
            Some(Ok(_)) => Some(Vec::new()),
        };
        let records = answer.into_iter().map(|key| TypedRecord {
            key: key.key.into(),
            version: key.version,
            mod_index: key.mod_index,
            content: Content::Length(key.length),
        });
        let answer = TypedPage { records: records.collect(), cursor };
        Some(Ok(Seen { read_index, log_time, heard_ago, answer }))
    })))
}
