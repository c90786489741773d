//! All pages of a scan or an inspection, one after the other.

use bytes::Bytes;
use raft_model::Malformed;
use raft_state::kv::{
    InspectedPage, InspectedPart, Inspection, KeyRange, MAX_KEY_BYTES, RangeQuery, Scan,
};
use raft_wire::ReplyBody;

use super::ask::Ask;
use super::outcome::{UNEXPECTED, answer};
use super::{AttemptResult, Client, Failure, InspectedKey, Page, Seen};

/// The pages of a scan as they arrive: see [`Client::pages`].
#[derive(Debug)]
pub struct Pages<'a> {
    replies: Replies<'a>,
    next: Vec<u8>,
}

/// What the cluster holds about the keys of a range, a page at a time: see
/// [`Client::inspected_pages`].
#[derive(Debug)]
pub struct InspectedPages<'a> {
    replies: Replies<'a>,
    next: Vec<u8>,
}

/// The replies to a request that has several.
#[derive(Debug)]
struct Replies<'a> {
    client: &'a mut Client,
    /// The reply that came when the request was sent, until it is returned.
    first: Option<ReplyBody>,
    is_over: bool,
}

/// A scan that ended before its last page.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the scan ended before its last page: {why}")]
pub struct Interrupted {
    /// The cursor of the last page that arrived. Another scan can continue there, but sees a later
    /// state.
    pub next: Vec<u8>,
    /// Why the scan ended.
    pub why: AttemptResult,
}

impl Client {
    /// Reads all pages of a scan. They show the state at one index, whatever is written meanwhile.
    /// The limit of the scan counts for all pages together.
    ///
    /// The node keeps that state while the scan runs, but not forever: a client that reads too
    /// slowly gets [`Interrupted`], which says where to continue. Each page arrives within
    /// [`Options::timeout`](super::Options).
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::{Client, Endpoint, Options};
    /// use raft_node::kv::Scan;
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let mut client = Client::new(Options::new(vec![endpoint]));
    /// client.put(b"user:1", b"ann")?;
    /// client.put(b"user:2", b"ben")?;
    /// let mut users = 0;
    /// for page in client.pages(&Scan { prefix: b"user:", ..Scan::ALL })? {
    ///     users += page?.answer.records.len();
    /// }
    /// assert_eq!(users, 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn pages(&mut self, scan: &Scan<'_>) -> Result<Pages<'_>, Failure> {
        let ask = Ask::pages(scan, self.options().consistency)?;
        Ok(Pages { replies: Replies::to(ask, self)?, next: scan.cursor().to_vec() })
    }

    /// Reads what the cluster holds about the keys of a range like [`Client::inspect`], however many
    /// there are, and keeps only one page at a time. All pages show the state at one index, within
    /// the same bounds as [`Client::pages`]. This needs nodes that support feature level 5.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::{Client, Endpoint, Options};
    /// use raft_node::kv::RangeQuery;
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let mut client = Client::new(Options::new(vec![endpoint]));
    /// client.put(b"user:1", b"ann")?;
    /// let users = RangeQuery { keys_only: true, ..RangeQuery::new(b"user:", b"user;") };
    /// let mut bytes = 0;
    /// for page in client.inspected_pages(&users)? {
    ///     bytes += page?.answer.iter().map(|key| key.length).sum::<u32>();
    /// }
    /// assert_eq!(bytes, 3);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn inspected_pages(
        &mut self,
        range: &RangeQuery<'_>,
    ) -> Result<InspectedPages<'_>, Failure> {
        let inspection = Inspection { ranges: vec![*range], sessions: Vec::new() };
        let ask = Ask::inspection(&inspection, self.options().consistency)?;
        Ok(InspectedPages { replies: Replies::to(ask, self)?, next: range.from.to_vec() })
    }

    /// Reads all pages of the answer to an encoded query, each with `decode`.
    #[doc(hidden)]
    pub fn encoded_pages<T>(
        &mut self,
        query: Vec<u8>,
        decode: fn(&Bytes) -> Result<T, Malformed>,
    ) -> Result<impl Iterator<Item = Result<Seen<T>, AttemptResult>>, Failure> {
        let mut replies = Replies::to(Ask::encoded_pages(query, self.options().consistency), self)?;
        Ok(std::iter::from_fn(move || replies.next(decode)))
    }
}

impl Iterator for Pages<'_> {
    type Item = Result<Seen<Page>, Interrupted>;

    fn next(&mut self) -> Option<Result<Seen<Page>, Interrupted>> {
        let page = self.replies.next(|page| answer(Page::from_answer)(page))?;
        if let Ok(page) = &page {
            self.next = page.answer.cursor.clone().unwrap_or_default();
        }
        Some(page.map_err(|why| Interrupted { next: std::mem::take(&mut self.next), why }))
    }
}

impl Iterator for InspectedPages<'_> {
    type Item = Result<Seen<Vec<InspectedKey>>, Interrupted>;

    fn next(&mut self) -> Option<Result<Seen<Vec<InspectedKey>>, Interrupted>> {
        let page = self.replies.next(|answer| {
            let parts = InspectedPage::decode(answer)?.parts.into_iter();
            let keys = parts.filter_map(|part| match part {
                InspectedPart::Key(key) => Some(key.into()),
                _ => None,
            });
            Ok(keys.collect::<Vec<InspectedKey>>())
        })?;
        if let Some(last) = page.as_ref().ok().and_then(|page| page.answer.last()) {
            self.next = after(&last.key);
        }
        Some(page.map_err(|why| Interrupted { next: std::mem::take(&mut self.next), why }))
    }
}

/// The lowest key that can come after this one.
fn after(key: &[u8]) -> Vec<u8> {
    match key.len() < MAX_KEY_BYTES as usize {
        true => [key, &[0]].concat(),
        // No key is longer, so the next one doesn't begin with this one.
        false => KeyRange::prefix(key).to().unwrap_or(key).to_vec(),
    }
}

impl<'a> Replies<'a> {
    fn to(ask: Ask, client: &'a mut Client) -> Result<Replies<'a>, Failure> {
        let first = Some(client.run(ask)?);
        Ok(Replies { client, first, is_over: false })
    }

    /// Waits for the next answer and reads it. `None` after the last one, or a failure.
    fn next<T>(
        &mut self,
        read: impl FnOnce(&Bytes) -> Result<T, Malformed>,
    ) -> Option<Result<Seen<T>, AttemptResult>> {
        if self.is_over {
            return None;
        }
        let reply = match self.first.take() {
            Some(first) => Ok(first),
            None => self.client.further_reply(),
        };
        let seen = reply.and_then(|reply| self.seen(reply, read));
        self.is_over |= seen.is_err();
        Some(seen)
    }

    fn seen<T>(
        &mut self,
        reply: ReplyBody,
        read: impl FnOnce(&Bytes) -> Result<T, Malformed>,
    ) -> Result<Seen<T>, AttemptResult> {
        let is_last = matches!(reply, ReplyBody::Answer { .. });
        match reply {
            ReplyBody::Part { read_index, log_time, heard_ago, answer }
            | ReplyBody::Answer { read_index, log_time, heard_ago, answer } => {
                let answer = read(&answer).map_err(|error| self.unreadable(error))?;
                self.is_over = is_last;
                Ok(Seen { read_index, log_time, heard_ago, answer })
            }
            ReplyBody::Refused { code, text, .. } => {
                Err(AttemptResult::Refused { code: code.name(), text })
            }
            _ => Err(self.unreadable(UNEXPECTED)),
        }
    }

    /// Closes the connection, since nothing else on it can be trusted.
    fn unreadable(&mut self, error: Malformed) -> AttemptResult {
        self.client.dispatcher.disconnect();
        AttemptResult::Unwelcome(format!("the answer can't be read: {error}"))
    }
}

/// The node sends the remaining replies in any case, so an unfinished scan closes the connection.
impl Drop for Replies<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.client.dispatcher.disconnect();
        }
    }
}
