//! Scans with many replies. All pages show the state at the same index. Each page is produced when
//! the client has read the ones before it.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::Driver;
use super::clients::{ClientId, ClientRead, Clients};
use crate::kv::{Inspection, InspectionPage, InspectionPosition, Query, Scan, State};
use crate::model::{Batch, Index, LogTime, Time};
use crate::wire::{Consistency, RefusalCode, encode_refused, open_part};

/// The most scans that may be under way, of all clients together.
const MAX_SCANS: usize = 64;

/// The most scans of one client that may be under way.
const MAX_SCANS_OF_CLIENT: usize = 8;

/// The most bytes of a page. A single key and its value may be longer.
const PAGE_BYTES: u32 = 256 << 10;

/// How long a state is kept for a scan.
const KEPT: Duration = Duration::from_secs(60);

/// The states that are kept for scans may take as much memory as the present state and this much
/// more.
const KEPT_BYTES: u64 = 256 << 20;

/// What an entry copies of a kept state in addition to its own bytes: the tree's nodes on the path
/// to its key.
const COPIED_BYTES: u64 = 1024;

/// Counting a key takes as long as copying this many bytes of a page.
const COUNTED_BYTES: usize = 16;

/// What a key takes in memory in addition to its own bytes and those of its value.
const KEY_BYTES: u64 = 128;

/// The scans that are under way.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    /// They take turns. The next one is the first.
    begun: VecDeque<OpenScan>,
    /// How many bytes all entries so far would have copied if a state had always been kept.
    copied: u64,
}

/// A scan that has more pages.
#[derive(Debug)]
struct OpenScan {
    client: ClientId,
    request: u64,
    query: Vec<u8>,
    cursor: Cursor,
    state: State,
    read_index: Index,
    log_time: LogTime,
    heard_ago: Option<Duration>,
    since: Time,
    /// The value of [`Scans::copied`] when the scan began.
    copied: u64,
}

/// Where the next page of a scan begins.
#[derive(Debug)]
enum Cursor {
    /// That of a [`Scan`].
    Keys {
        /// The cursor of the last page.
        next: Vec<u8>,
        /// How many more keys the client wants.
        left: u32,
    },
    /// That of an [`Inspection`].
    Inspection(InspectionPosition),
}

impl Scans {
    /// Whether this client may begin another scan.
    fn has_room(&self, client: ClientId) -> bool {
        let own = self.begun.iter().filter(|scan| scan.client == client).count();
        self.begun.len() < MAX_SCANS && own < MAX_SCANS_OF_CLIENT
    }

    /// Whether a page can be produced now.
    pub(crate) fn has_work(&self, clients: &Clients) -> bool {
        self.begun.iter().any(|scan| clients.takes_more(scan.client))
    }

    /// Takes the next scan whose client is ready for another page.
    fn take_next(&mut self, clients: &Clients) -> Option<OpenScan> {
        let at = self.begun.iter().position(|scan| clients.takes_more(scan.client))?;
        self.begun.remove(at)
    }

    /// All scans that are under way: their clients, requests and queries.
    pub(crate) fn all(&self) -> Vec<(ClientId, u64, Bytes)> {
        let all = self.begun.iter();
        all.map(|scan| (scan.client, scan.request, Bytes::copy_from_slice(&scan.query))).collect()
    }

    /// These entries were applied.
    pub(crate) fn applied(&mut self, entries: &Batch) {
        self.copied += entries.bytes_len() as u64 + entries.len() as u64 * COPIED_BYTES;
    }

    /// Whether scans keep states.
    pub(crate) fn are_open(&self) -> bool {
        !self.begun.is_empty()
    }

    /// How many bytes all entries so far would have copied if a state had always been kept.
    pub(crate) const fn copied(&self) -> u64 {
        self.copied
    }

    /// When the state of a scan expires.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.begun.iter().map(|scan| scan.since + KEPT).min()
    }

    /// Takes the oldest scan if its state has expired, or if the kept states take too much memory.
    /// `present` is the size of the present state, `left` the memory that the node has left.
    fn take_expired(&mut self, now: Time, present: u64, left: u64) -> Option<OpenScan> {
        let (at, oldest) = self.begun.iter().enumerate().min_by_key(|(_, scan)| scan.since)?;
        if oldest.since + KEPT <= now || self.kept_bytes(present) > left.min(present + KEPT_BYTES) {
            return self.begun.remove(at);
        }
        None
    }

    /// An upper bound for the memory of the kept states. Between two of them there is one copy of
    /// everything that was changed, and never more than a whole state.
    fn kept_bytes(&self, present: u64) -> u64 {
        let mut moments: Vec<u64> = self.begun.iter().map(|scan| scan.copied).collect();
        moments.push(self.copied);
        moments.sort_unstable();
        moments.windows(2).map(|pair| (pair[1] - pair[0]).min(present)).sum()
    }
}

impl OpenScan {
    /// Appends the reply with the next page.
    fn put_page(&mut self, out: &mut BytesMut) -> InspectionPage {
        let frame = open_part(self.request, self.read_index, self.log_time, self.heard_ago, out);
        let page = match &mut self.cursor {
            Cursor::Keys { next, left } => {
                let Ok(Query::Scan(asked)) = Query::decode(&self.query) else {
                    unreachable!("{ASKED}")
                };
                let max_bytes = asked.max_bytes.min(PAGE_BYTES);
                let scan = Scan { limit: *left, max_bytes, ..asked.behind(next) };
                let end = self.state.scan(&scan, out);
                *left -= end.keys;
                *next = end.cursor.unwrap_or_default().to_vec();
                InspectionPage { is_last: end.cursor.is_none() || *left == 0, counted: 0 }
            }
            Cursor::Inspection(position) => {
                let Ok(asked) = Inspection::decode(&self.query) else { unreachable!("{ASKED}") };
                self.state.inspect(&asked, position, PAGE_BYTES as usize, out)
            }
        };
        frame.seal(page.is_last, out);
        page
    }
}

/// Why the query of a scan can be decoded.
const ASKED: &str = "the query was checked when it came";

/// Where the first page of a scan begins. Fails if that can't be the query of a scan.
fn first_cursor(query: &[u8]) -> Result<Cursor, String> {
    if Inspection::is_kind_of(query) {
        return match Inspection::decode(query) {
            Ok(_) => Ok(Cursor::Inspection(InspectionPosition::default())),
            Err(error) => Err(format!("the inspection is malformed: {error}")),
        };
    }
    match Query::decode(query) {
        Ok(Query::Scan(asked)) => {
            Ok(Cursor::Keys { next: asked.cursor().to_vec(), left: asked.limit })
        }
        Ok(_) => Err("the query isn't a scan".to_owned()),
        Err(error) => Err(format!("the scan is malformed: {error}")),
    }
}

impl Driver {
    /// Begins a scan all of whose pages the client wants.
    pub(super) fn scan(
        &mut self,
        client: ClientId,
        request: u64,
        deadline: Time,
        (consistency, query): (Consistency, Bytes),
    ) {
        if let Err(problem) = first_cursor(&query) {
            return self.refuse_with(client, request, RefusalCode::BadRequest, &problem);
        }
        self.read(ClientRead {
            client,
            request,
            since: self.now,
            deadline,
            consistency,
            query,
            is_scan: true,
            log_time: None,
        });
    }

    /// Answers a scan with its first page. If there are more pages, the present state is kept for
    /// them. Returns how much work it was, in bytes of a reply.
    pub(super) fn begin_scan(&mut self, read: &ClientRead, log_time: LogTime) -> usize {
        let mut scan = self.scan_of_present(read, log_time);
        let has_room = self.requests.scans.has_room(read.client);
        let mut page = InspectionPage { is_last: true, counted: 0 };
        let length = self.clients.tell(read.client, |out| {
            let start = out.len();
            page = scan.put_page(out);
            if !page.is_last && !has_room {
                page.is_last = true;
                out.truncate(start);
                let text = "too many scans are under way; try again in a moment";
                encode_refused(read.request, RefusalCode::Busy, None, text, out);
            }
        });
        match page.is_last {
            true => self.clients.answered(read.client),
            false => self.requests.scans.begun.push_back(scan),
        }
        length + page.counted * COUNTED_BYTES
    }

    fn scan_of_present(&self, read: &ClientRead, log_time: LogTime) -> OpenScan {
        OpenScan {
            client: read.client,
            request: read.request,
            query: read.query.to_vec(),
            cursor: first_cursor(&read.query).expect(ASKED),
            state: self.replica.machine.view(),
            read_index: self.replica.machine.applied().index,
            log_time,
            heard_ago: self.heard_ago(),
            since: self.now,
            copied: self.requests.scans.copied,
        }
    }

    /// Produces the next page of the scan whose turn it is. Returns how much work it was, in bytes of
    /// a reply. `None` if no client is ready for another page.
    pub(super) fn continue_scan(&mut self) -> Option<usize> {
        let mut scan = self.requests.scans.take_next(&self.clients)?;
        let mut page = InspectionPage { is_last: true, counted: 0 };
        let length = self.clients.tell(scan.client, |out| page = scan.put_page(out));
        if page.is_last {
            self.clients.answered(scan.client);
            self.files.free(Box::new(scan.state));
        } else {
            self.requests.scans.begun.push_back(scan);
        }
        Some(length + page.counted * COUNTED_BYTES)
    }

    /// Ends the scans whose states have expired.
    pub(super) fn expire_scans(&mut self) {
        let present = self.replica.machine.bytes() + self.replica.machine.keys() * KEY_BYTES;
        let left = self.memory_for_scans();
        while let Some(scan) = self.requests.scans.take_expired(self.now, present, left) {
            let mut text =
                format!("the state at entry {} is no longer kept for this scan", scan.read_index);
            text += &match &scan.cursor {
                Cursor::Keys { next, .. } => {
                    format!("; start another one from the key \"{}\"", next.escape_ascii())
                }
                Cursor::Inspection(_) => "; start it again".to_owned(),
            };
            self.refuse_with(scan.client, scan.request, RefusalCode::ScanExpired, &text);
            self.files.free(Box::new(scan.state));
        }
    }

    /// Ends all scans because the node is shutting down. Clients continue them at another node.
    pub(super) fn end_scans(&mut self) {
        for scan in std::mem::take(&mut self.requests.scans.begun) {
            self.refuse_stopping(scan.client, scan.request);
            self.files.free(Box::new(scan.state));
        }
    }

    /// Ends the scans of a client that has disconnected.
    pub(super) fn forget_scans(&mut self, client: ClientId) {
        self.drop_scans(|scan| scan.client == client);
    }

    /// Ends one scan of a client.
    pub(super) fn end_scan(&mut self, client: ClientId, request: u64) {
        self.drop_scans(|scan| (scan.client, scan.request) == (client, request));
    }

    fn drop_scans(&mut self, is_meant: impl Fn(&OpenScan) -> bool) {
        while let Some(at) = self.requests.scans.begun.iter().position(&is_meant)
            && let Some(scan) = self.requests.scans.begun.remove(at)
        {
            self.files.free(Box::new(scan.state));
        }
    }
}
