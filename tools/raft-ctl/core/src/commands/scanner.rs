//! Scans keys in order, with their types. All pages of a scan show the state after one log entry. If
//! the node can't keep that state, the scan fails, because a scan that went on with a later state
//! could miss a key that was renamed in between.
//!
//! A node streams its current state. An earlier state is rebuilt here, from a snapshot and the log.

use std::fmt::Display;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use raft_client::{Client, ReadResponse, Record};
use raft_commands::redis::typed_scan::{ResumePosition, ScanDetail, TypedPage, TypedScan};
use raft_model::Index;
use raft_state::kv::{Scan, State};

use super::log::past_state::rebuild_state;
use super::read_ahead::read_ahead;
use crate::codes::ErrorCode;
use crate::context::Context;
use crate::error::CliError;
use crate::staleness::{Staleness, StalenessMeter};
use crate::{diagnose, input};

const LOCAL_PAGE_BYTES: u32 = 1 << 20;

/// Receives a page, and the number of keys read so far. Its `log_time` is that of the first page's
/// arrival, even if the state is an earlier one.
type PageHandler<'a> = dyn FnMut(&ReadResponse<TypedPage>, u64) -> Result<(), CliError> + 'a;

/// A scan and its position.
pub struct KeyScanner<'a> {
    context: &'a Context,
    scan: Scan<'a>,
    detail: ScanDetail,
    /// The maximum number of keys to read.
    pub limit: u64,
    /// The entry after which the keys are read, if not the latest.
    pub at: Option<Index>,
    /// The key at which the next page starts, or `None` after the last page. In a reverse scan, the
    /// next page starts below this key.
    pub cursor: Option<Vec<u8>>,
    /// How many keys were read completely.
    pub keys_read: u64,
    /// The entry whose state the pages show, or 0 before the first page.
    pub read_index: Index,
    /// Set if the scan is stale.
    pub staleness: Option<Staleness>,
}

impl<'a> KeyScanner<'a> {
    pub fn new(context: &'a Context, scan: Scan<'a>, detail: ScanDetail) -> KeyScanner<'a> {
        KeyScanner {
            context,
            scan,
            detail,
            limit: u64::MAX,
            at: None,
            cursor: Some(scan.cursor().to_vec()),
            keys_read: 0,
            read_index: Index::ZERO,
            staleness: None,
        }
    }

    /// Passes every page to `on_page`, with the number of keys read so far. `on_page` may take any
    /// amount of time.
    pub fn for_each_page(
        &mut self,
        mut on_page: impl FnMut(&ReadResponse<TypedPage>, u64) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.scan.limit = u32::try_from(self.limit).unwrap_or(u32::MAX);
        self.read_state(&mut on_page)?;
        if self.cursor.is_some() && self.keys_read < self.limit {
            return Err(lost_state_error("the node sent no further page"));
        }
        Ok(())
    }

    fn read_state(&mut self, on_page: &mut PageHandler<'_>) -> Result<(), CliError> {
        if self.at.is_some() {
            return self.read_rebuilt_state(on_page);
        }
        match self.read_current_state(on_page) {
            // The node is too old to send expiry times with the keys.
            Err(error)
                if error.code() == ErrorCode::BadRequest
                    && self.detail == ScanDetail::WithExpiry =>
            {
                self.read_rebuilt_state(on_page).map_err(|error| {
                    error.detail(
                        "the node runs 0.13, so its keys and TTLs are read from a snapshot and the \
                         log; upgrade the nodes to avoid that",
                    )
                })
            }
            result => result,
        }
    }

    fn read_current_state(&mut self, on_page: &mut PageHandler<'_>) -> Result<(), CliError> {
        let mut client = self.context.client();
        let (first, remaining) = self.open(&mut client, encode_query(self.scan, self.detail))?;
        let page = decode_page(&first, &first.answer)?;
        if page.answer.cursor.is_none() {
            return self.deliver(&page, on_page);
        }
        // `on_page` may already block on the first page.
        let pages = std::iter::once(Ok(first.answer.clone())).chain(remaining);
        read_ahead(pages, |bytes| self.deliver(&decode_page(&first, &bytes)?, on_page))
    }

    fn read_rebuilt_state(&mut self, on_page: &mut PageHandler<'_>) -> Result<(), CliError> {
        // A read of one key checks the permission, and returns the cluster's index and time.
        let probe = Scan { limit: 1, keys_only: true, ..self.scan };
        let query = encode_query(probe, ScanDetail::MetadataOnly);
        let first = self.open(&mut self.context.client(), query)?.0;
        let mut page = decode_page(&first, &first.answer)?;
        let (last_index, probed_at) = (page.read_index, Instant::now());
        if let Some(index) = self.at {
            if index > last_index {
                return Err(future_entry_error(index, last_index));
            }
            (page.read_index, self.staleness) = (index, None);
        }
        let machine = rebuild_state(page.read_index, self.context)?;
        page.log_time = page.log_time + probed_at.elapsed();
        local_pages(&machine, self.scan, self.detail).try_for_each(|answer| {
            page.answer = answer;
            self.deliver(&page, on_page)
        })
    }

    /// Sends a query. Returns its first reply, and the remaining pages.
    fn open<'c>(
        &mut self,
        client: &'c mut Client,
        query: Vec<u8>,
    ) -> Result<
        (ReadResponse<Bytes>, impl Iterator<Item = Result<Bytes, CliError>> + Send + use<'c>),
        CliError,
    > {
        let to_cli_error = |error| diagnose::to_cli_error(&error, self.context);
        let meter = StalenessMeter::start(client).map_err(to_cli_error)?;
        let pages = client.encoded_pages(query, |bytes| Ok(bytes.clone())).map_err(to_cli_error)?;
        let mut pages = pages.map(|page| page.map_err(lost_state_error));
        let first = pages.next().expect("a scan begins with a page or an error")?;
        self.staleness = meter.measure(&first);
        Ok((first, pages.map(|page| Ok(page?.answer))))
    }

    fn deliver(
        &mut self,
        page: &ReadResponse<TypedPage>,
        on_page: &mut PageHandler<'_>,
    ) -> Result<(), CliError> {
        let records = page.answer.records.iter();
        self.keys_read +=
            records.filter(|record| record.resume_position().is_none()).count() as u64;
        self.read_index = page.read_index;
        self.cursor.clone_from(&page.answer.cursor);
        on_page(page, self.keys_read)
    }

    /// Explains an empty result, if the prefix looks like a pattern.
    pub fn print_notes(&self) {
        if self.keys_read == 0 {
            input::warn_if_pattern(self.scan.prefix);
        }
    }
}

/// Passes the keys of `scan` to `visit`, which may change them. Unlike with a [`KeyScanner`], each
/// page shows the latest state, and a failover doesn't end the scan.
pub fn for_each_current_page(
    scan: Scan<'_>,
    context: &Context,
    mut visit: impl FnMut(&[Record]) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut context = context.clone();
    context.global.consistency = None;
    let mut cursor = Some(scan.from.to_vec());
    while let Some(from) = cursor {
        let page = context.request(|client| client.scan(&scan.next_page(&from)))?.answer;
        visit(&page.records)?;
        cursor = page.cursor;
    }
    Ok(())
}

/// Decodes a page. All replies of a scan have the index and times of the first.
fn decode_page(
    first: &ReadResponse<Bytes>,
    page: &Bytes,
) -> Result<ReadResponse<TypedPage>, CliError> {
    let ReadResponse { read_index, log_time, heard_ago, .. } = *first;
    let answer = TypedPage::decode(page).map_err(lost_state_error)?;
    Ok(ReadResponse { read_index, log_time, heard_ago, answer })
}

fn encode_query(scan: Scan<'_>, detail: ScanDetail) -> Vec<u8> {
    TypedScan { scan, detail, resume: ResumePosition::default() }.encode()
}

/// The pages of a scan of a state in this process.
pub(super) fn local_pages<'a>(
    state: &'a State,
    scan: Scan<'_>,
    detail: ScanDetail,
) -> impl Iterator<Item = TypedPage> + use<'a> {
    let mut next_query = Some(encode_query(scan, detail));
    std::iter::from_fn(move || {
        let query = next_query.take()?;
        let scan = TypedScan::decode(&query).expect("the query was just encoded");
        let mut page = BytesMut::new();
        next_query = scan.put_page(state, LOCAL_PAGE_BYTES, &mut page);
        Some(TypedPage::decode(&page.freeze()).expect("the page was just encoded"))
    })
}

/// The error for `--at` with an entry after the last committed one.
pub fn future_entry_error(index: Index, last_index: Index) -> CliError {
    let message = format!("entry {index} isn't there yet: the log ends with entry {last_index}");
    CliError::new(ErrorCode::NotFound, message)
}

fn lost_state_error(reason: impl Display) -> CliError {
    CliError::new(ErrorCode::TimedOut, format!("the scan ended before its last page: {reason}"))
        .detail("the remaining keys can't be read from the same state, so the result is incomplete")
        .hint("run the command again; `raft-ctl status` shows whether a node has failed")
}
