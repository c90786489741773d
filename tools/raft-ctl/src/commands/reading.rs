//! Reads keys in order, with their types: all as of one entry, if no node fails in the middle.

use raft_node::client::{Client, Failure, Reason, Seen};
use raft_node::kv::{RangeQuery, Scan};
use raft_node::model::Index;
use raft_node::redis::typed_scan::{Content, Detail, Resume, TypedPage, TypedRecord, TypedScan};
use raft_node::wire::RefusalCode;

use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::explain;
use crate::output;

/// How often a collection is read again from its start because it changed during an interruption.
const MAX_RESTARTS: u32 = 3;

/// The pages of one request, or why they ended early.
type Pages<'a> = Box<dyn Iterator<Item = Result<Seen<TypedPage>, String>> + 'a>;

/// The request that the nodes understand. Those before version 0.6 have no collections, and no typed scan.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    Typed,
    Plain,
    Inspection,
}

pub(super) struct Reading<'a> {
    context: &'a Context,
    pub(super) scan: Scan<'a>,
    detail: Detail,
    /// How many keys are requested.
    pub(super) limit: u64,
    /// Whether the lengths of values are needed although only keys are read.
    pub(super) needs_lengths: bool,
    /// Where the next page begins, or `None` after the last page. In reverse order, the next page
    /// begins below this key.
    pub(super) cursor: Option<Vec<u8>>,
    /// The collection of which only a part was read.
    resume: Option<Resume>,
    /// How often it has begun again.
    restarts: u32,
    /// How many keys were read completely.
    pub(super) keys_read: u64,
    /// The lowest and the highest entry as of which a page was read.
    pub(super) moments: Option<(Index, Index)>,
}

impl<'a> Reading<'a> {
    pub(super) fn new(context: &'a Context, scan: Scan<'a>, detail: Detail) -> Reading<'a> {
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
            moments: None,
        }
    }

    /// Passes every page to `each`, with the number of keys so far. If a node fails in the middle,
    /// another one continues with a later state.
    pub(super) fn each_page(
        &mut self,
        mut each: impl FnMut(&Seen<TypedPage>, u64) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let (mut client, mut request) = (self.context.client(), Request::Typed);
        let given_up = |why: &str| {
            CliError::new(Code::TimedOut, format!("the scan ended before its last page: {why}"))
                .hint("try again, or see `raft-ctl status`")
        };
        while let Some(cursor) = self.cursor.clone().filter(|_| self.keys_read < self.limit) {
            let limit = u32::try_from(self.limit - self.keys_read).unwrap_or(u32::MAX);
            let scan = Scan { limit, ..self.scan.behind(&cursor) };
            let pages = match self.pages(&mut client, request, scan) {
                Err(failure) if request == Request::Typed && is_unknown_query(&failure) => {
                    request = if self.needs_lengths { Request::Inspection } else { Request::Plain };
                    continue;
                }
                pages => pages.map_err(|failure| explain::failed(&failure, self.context))?,
            };
            for (number, page) in pages.enumerate() {
                let page = match page {
                    Ok(page) => page,
                    Err(why) if number == 0 || self.restarts >= MAX_RESTARTS => {
                        return Err(given_up(&why));
                    }
                    Err(_) => break,
                };
                page.answer.records.iter().for_each(|record| self.count(record));
                let at = page.read_index;
                let (lowest, highest) = self.moments.unwrap_or((at, at));
                self.moments = Some((lowest.min(at), highest.max(at)));
                each(&page, self.keys_read)?;
                self.cursor = page.answer.cursor;
            }
        }
        Ok(())
    }

    fn count(&mut self, record: &TypedRecord) {
        let is_first = record.collection().is_some_and(|it| it.offset == 0);
        let is_same = self.resume.as_ref().is_some_and(|open| open.key == record.key);
        self.restarts = if is_same { self.restarts + u32::from(is_first) } else { 0 };
        self.resume = record.resume();
        self.keys_read += u64::from(self.resume.is_none());
    }

    fn pages<'c>(
        &self,
        client: &'c mut Client,
        request: Request,
        scan: Scan<'_>,
    ) -> Result<Pages<'c>, Failure> {
        Ok(match request {
            Request::Typed => {
                let resume = self.resume.clone().unwrap_or_default();
                let query = TypedScan { scan, detail: self.detail, resume }.encode();
                let pages = client.encoded_pages(query, TypedPage::decode)?;
                Box::new(pages.map(|page| page.map_err(|why| why.to_string())))
            }
            Request::Plain => plain_pages(client, &scan)?,
            Request::Inspection => inspected_pages(client, &scan)?,
        })
    }

    /// Prints a note if not all keys are as of one entry.
    pub(super) fn note_moments(&self) {
        if let Some((lowest, highest)) = self.moments.filter(|(lowest, highest)| lowest != highest)
        {
            let (lowest, highest) = (output::count(lowest.0), output::count(highest.0));
            output::note(&format!(
                "note: a node failed in the middle, so the keys were read between entries {lowest} and \
                 {highest}, not at one moment: of a key that was changed meanwhile, you may see the old \
                 or the new value"
            ));
        }
    }
}

fn is_unknown_query(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(refused)
        if matches!(refused.reason, Reason::Node { code: RefusalCode::BadRequest, .. }))
}

fn plain_pages<'c>(client: &'c mut Client, scan: &Scan<'_>) -> Result<Pages<'c>, Failure> {
    Ok(Box::new(client.pages(scan)?.map(|page| {
        let Seen { read_index, log_time, heard_ago, answer } =
            page.map_err(|interrupted| interrupted.why.to_string())?;
        let records = answer.records.into_iter().map(|record| TypedRecord {
            key: record.key.into(),
            version: record.version,
            mod_index: record.mod_index,
            content: record.value.map_or(Content::Length(0), |value| Content::Value(value.into())),
        });
        let answer = TypedPage { records: records.collect(), cursor: answer.cursor };
        Ok(Seen { read_index, log_time, heard_ago, answer })
    })))
}

fn inspected_pages<'c>(client: &'c mut Client, scan: &Scan<'_>) -> Result<Pages<'c>, Failure> {
    let range = scan.range();
    let all = RangeQuery::new(range.from(), range.to().unwrap_or_default());
    let mut pages = client.inspected_pages(&RangeQuery { keys_only: true, ..all })?.peekable();
    Ok(Box::new(std::iter::from_fn(move || {
        let Seen { read_index, log_time, heard_ago, answer } = match pages.next()? {
            Ok(page) => page,
            Err(interrupted) => return Some(Err(interrupted.why.to_string())),
        };
        // Only an interruption tells where to continue. After a page that arrives, nobody asks.
        let cursor = pages
            .peek()
            .map(|next| next.as_ref().map_or_else(|it| it.next.clone(), |_| Vec::new()));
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
