//! Scans with many replies. All pages show the state at the same index. Each page is produced when
//! the client has read the ones before it.
//!
//! [`Scans::begin`] sends the first page. If there are more, the scan keeps a copy-on-write clone of
//! the state, and [`Scans::next_page`] continues from there. While such a clone exists, writes must copy
//! what they change. So [`Scans::expire`] ends scans that take too long or cost too much memory.
//!
//! There are three kinds of scans: a [`Scan`] of keys and values, an [`Inspection`] of several ranges and
//! sessions, and a [`TypedScan`] that knows Redis' types.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use raft_commands::redis::typed_scan::TypedScan;
use raft_model::{LogTime, Time};
use raft_server::driver::{ClientId, ClientRead, Clients, Host, RequestRefusal};
use raft_state::kv::living::FEW_HIDDEN;
use raft_state::kv::{
    EmptyPage, Inspection, InspectionPage, InspectionPosition, Query, Scan, State,
};
use raft_wire::open_part;

/// The most scans that may be under way, of all clients together.
const MAX_SCANS: usize = 64;

/// The most scans of one client that may be under way.
const MAX_SCANS_OF_CLIENT: usize = 8;

/// The most bytes of a page. A single key and its value may be longer.
const PAGE_BYTES: u32 = 256 << 10;

/// How long a state is kept for a scan.
const MAX_STATE_AGE: Duration = Duration::from_secs(60);

/// The states that are kept for scans may take as much memory as the present state and this much
/// more.
const EXTRA_STATE_BYTES: u64 = 256 << 20;

/// Counting a key takes as long as copying this many bytes of a page.
const WORK_PER_COUNTED_KEY: usize = 16;

/// What a key takes in memory in addition to its own bytes and those of its value.
const KEY_BYTES: u64 = 128;

/// The scans that are under way.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    /// The scans take turns: the front one gets the next page, and then moves to the back.
    begun: VecDeque<OpenScan>,
}

/// A scan that has more pages.
#[derive(Debug)]
struct OpenScan {
    client: ClientId,
    request: u64,
    query: Vec<u8>,
    cursor: Cursor,
    /// The clone that all pages are read from.
    state: State,
    /// The log time and the age of the state when the scan began. Each page repeats both.
    log_time: LogTime,
    heard_ago: Option<Duration>,
    /// When the scan began.
    since: Time,
    /// The value of [`Host::copied`] when the scan began.
    copied: u64,
}

/// Where the next page of a scan begins.
#[derive(Debug)]
pub(super) enum Cursor {
    /// The position in a [`Scan`].
    Keys {
        /// The cursor of the last page.
        next: Vec<u8>,
        /// How many more keys the client wants.
        left: u32,
    },
    /// The position in an [`Inspection`].
    Inspection(InspectionPosition),
    /// A [`TypedScan`] has its position in its query. After each page, the query is replaced by one for the rest.
    Typed,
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

    /// Whether any scan is under way, and so holds a view of an earlier state.
    pub(crate) fn are_open(&self) -> bool {
        !self.begun.is_empty()
    }

    /// When the state of a scan expires.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.begun.iter().map(|scan| scan.since + MAX_STATE_AGE).min()
    }

    /// An upper bound for the memory of the kept states. Two consecutive states differ by the bytes that writes
    /// have copied in between, but at most by a whole state, which takes `present` bytes. `copied` is the present
    /// value of [`Host::copied`].
    fn kept_bytes(&self, copied: u64, present: u64) -> u64 {
        // `Host::copied` only grows, so the sorted values are in the order of the states.
        let mut moments: Vec<u64> = self.begun.iter().map(|scan| scan.copied).collect();
        moments.push(copied);
        moments.sort_unstable();
        moments.windows(2).map(|pair| (pair[1] - pair[0]).min(present)).sum()
    }
}

impl OpenScan {
    /// Appends the reply with the next page. For every kind of scan, the result says whether that was
    /// the last page, and estimates the work that the page's length doesn't show, in keys.
    fn put_page(&mut self, out: &mut BytesMut) -> InspectionPage {
        let read_index = self.state.applied().index;
        let frame = open_part(self.request, read_index, self.log_time, self.heard_ago, out);
        // The page may step over hidden keys, which is work that its length doesn't show. Assume the worst.
        let counted = if self.state.living().hides_any() { FEW_HIDDEN } else { 0 };
        let page = match &mut self.cursor {
            Cursor::Keys { next, left } => {
                let Ok(Query::Scan(asked)) = Query::decode(&self.query) else {
                    unreachable!("{CHECKED_ON_ARRIVAL}")
                };
                let max_bytes = asked.max_bytes.min(PAGE_BYTES);
                let scan = Scan { limit: *left, max_bytes, ..asked.behind(next) };
                // The client waits for further pages anyway, so a page without keys does no harm.
                let end = self.state.living().scan(&scan, EmptyPage::Allowed, out);
                *left -= end.keys;
                *next = end.cursor.unwrap_or_default().to_vec();
                InspectionPage { is_last: end.cursor.is_none() || *left == 0, counted }
            }
            Cursor::Inspection(position) => {
                let Ok(asked) = Inspection::decode(&self.query) else {
                    unreachable!("{CHECKED_ON_ARRIVAL}")
                };
                self.state.inspect(&asked, position, PAGE_BYTES as usize, out)
            }
            Cursor::Typed => {
                let Ok(asked) = TypedScan::decode(&self.query) else {
                    unreachable!("{CHECKED_ON_ARRIVAL}")
                };
                let rest = asked.put_page(&self.state, PAGE_BYTES, out);
                let is_last = rest.is_none();
                if let Some(rest) = rest {
                    self.query = rest;
                }
                InspectionPage { is_last, counted }
            }
        };
        frame.seal(page.is_last, out);
        page
    }
}

/// Why the query of a scan can be decoded.
const CHECKED_ON_ARRIVAL: &str = "the query was checked when it came";

/// Where the first page of a scan begins. Fails if that can't be the query of a scan.
pub(super) fn first_cursor(query: &[u8]) -> Result<Cursor, RequestRefusal> {
    if Inspection::is_kind_of(query) {
        return match Inspection::decode(query) {
            Ok(_) => Ok(Cursor::Inspection(InspectionPosition::default())),
            Err(error) => Err(RequestRefusal::Malformed { what: "inspection", error }),
        };
    }
    if TypedScan::is_kind_of(query) {
        let malformed = |error| RequestRefusal::Malformed { what: "scan", error };
        return TypedScan::decode(query).map(|_| Cursor::Typed).map_err(malformed);
    }
    match Query::decode(query) {
        Ok(Query::Scan(asked)) => {
            Ok(Cursor::Keys { next: asked.cursor().to_vec(), left: asked.limit })
        }
        Ok(_) => Err(RequestRefusal::NotAScan),
        Err(error) => Err(RequestRefusal::Malformed { what: "scan", error }),
    }
}

impl Scans {
    /// Answers a scan with its first page. If there are more pages, `state` is kept for them. Returns how
    /// much work it was, in bytes of a reply.
    pub(super) fn begin(
        &mut self,
        host: &mut Host<'_>,
        read: &ClientRead,
        heard_ago: Option<Duration>,
        state: State,
    ) -> usize {
        let mut scan = OpenScan {
            client: read.client,
            request: read.request,
            query: read.query.to_vec(),
            cursor: first_cursor(&read.query).expect(CHECKED_ON_ARRIVAL),
            state,
            log_time: read.log_time.expect("the read is being answered"),
            heard_ago,
            since: host.now,
            copied: host.copied,
        };
        let has_room = self.has_room(read.client);
        // If the client has disconnected, `tell` doesn't call the closure, and this ends the scan.
        let mut page = InspectionPage { is_last: true, counted: 0 };
        let length = host.clients.tell(read.client, |out| {
            let start = out.len();
            page = scan.put_page(out);
            // A scan of one page keeps no state, so it needs no room. For a longer one, replace the page with
            // a refusal.
            if !page.is_last && !has_room {
                page.is_last = true;
                out.truncate(start);
                RequestRefusal::TooManyScans.encode(read.request, out);
            }
        });
        match page.is_last {
            true => host.clients.answered(read.client),
            false => self.begun.push_back(scan),
        }
        length + page.counted * WORK_PER_COUNTED_KEY
    }

    /// Produces the next page of the scan whose turn it is. Returns how much work it was, in bytes of
    /// a reply. `None` if no client is ready for another page.
    pub(super) fn next_page(&mut self, host: &mut Host<'_>) -> Option<usize> {
        let mut scan = self.take_next(host.clients)?;
        let mut page = InspectionPage { is_last: true, counted: 0 };
        let length = host.clients.tell(scan.client, |out| page = scan.put_page(out));
        if page.is_last {
            host.clients.answered(scan.client);
            host.free(scan.state);
        } else {
            self.begun.push_back(scan);
        }
        Some(length + page.counted * WORK_PER_COUNTED_KEY)
    }

    /// Ends the oldest scans while their states have expired, or the kept states take too much memory.
    pub(super) fn expire(&mut self, host: &mut Host<'_>, present: &State, spare_memory: u64) {
        let present_bytes = present.bytes() + present.keys() * KEY_BYTES;
        let max_bytes = spare_memory.min(present_bytes + EXTRA_STATE_BYTES);
        while let Some((at, oldest)) =
            self.begun.iter().enumerate().min_by_key(|(_, scan)| scan.since)
        {
            let is_too_old = oldest.since + MAX_STATE_AGE <= host.now;
            if !is_too_old && self.kept_bytes(host.copied, present_bytes) <= max_bytes {
                return;
            }
            let scan = self.begun.remove(at).expect("it was just found");
            let index = scan.state.applied().index;
            let refusal = match &scan.cursor {
                Cursor::Keys { next, .. } => {
                    let next_key = next.escape_ascii().to_string();
                    RequestRefusal::ScanExpiredAtKey { index, next_key }
                }
                Cursor::Inspection(_) | Cursor::Typed => RequestRefusal::ScanExpired { index },
            };
            host.clients.refuse(scan.client, scan.request, &refusal);
            host.free(scan.state);
        }
    }

    /// Calls `why` with the client and the query of each scan. If it returns a refusal, the scan ends with that.
    pub(super) fn end(
        &mut self,
        host: &mut Host<'_>,
        why: impl Fn(&mut Clients, ClientId, &[u8]) -> Option<RequestRefusal>,
    ) {
        for scan in std::mem::take(&mut self.begun) {
            match why(host.clients, scan.client, &scan.query) {
                Some(refusal) => {
                    host.clients.refuse(scan.client, scan.request, &refusal);
                    host.free(scan.state);
                }
                None => self.begun.push_back(scan),
            }
        }
    }
}
