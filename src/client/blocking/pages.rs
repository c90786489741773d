//! Iterators over the streamed pages of a scan, or of an inspection. The node sends each page as a
//! `ReplyBody::Part`, except the last, which is a `ReplyBody::Answer`.

use bytes::Bytes;
use raft_model::DecodeError;
use raft_state::kv::{
    InspectedPage, InspectedPart, Inspection, KeyRange, MAX_KEY_BYTES, RangeQuery, Scan,
};
use raft_wire::ReplyBody;

use crate::request::ClientRequest;
use crate::request::arguments::check_scan;
use crate::request::outcome::{UNEXPECTED_RESPONSE, response_decoder};
use crate::{AttemptResult, Client, ClientError, InspectedKey, Page, ReadResponse};

/// An iterator over the pages of a scan. See [`Client::pages`].
#[derive(Debug)]
pub struct Pages<'a> {
    replies: ReplyStream<'a>,
    /// The key at which a new scan can resume if this one is interrupted.
    cursor: Vec<u8>,
}

/// An iterator over the pages of an inspected key range. See [`Client::inspected_pages`].
#[derive(Debug)]
pub struct InspectedPages<'a> {
    replies: ReplyStream<'a>,
    /// The key at which a new inspection can resume if this one is interrupted.
    cursor: Vec<u8>,
}

/// The replies to a streaming request.
#[derive(Debug)]
struct ReplyStream<'a> {
    client: &'a mut Client,
    /// The reply that was received when the stream was opened, until it is consumed.
    first_reply: Option<ReplyBody>,
    is_finished: bool,
}

/// The error of a scan that ended before its last page.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the scan ended before its last page: {why}")]
pub struct ScanInterruptedError {
    /// The cursor of the last page received. A new scan can resume there, but will see a later
    /// state.
    #[doc(alias = "cursor")]
    pub next: Vec<u8>,
    /// The reason for the interruption.
    #[doc(alias = "reason")]
    pub why: AttemptResult,
}

impl Client {
    /// Reads all pages of a scan. The pages reflect the state at a single index, regardless of
    /// concurrent writes. The scan's limit applies to all pages together.
    ///
    /// The node retains that state for as long as the client keeps reading. If the client stalls, or
    /// the node fails or needs the memory, the scan ends with a [`ScanInterruptedError`]. Each page
    /// arrives within [`Options::timeout`](crate::Options).
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::Client;
    /// use raft_node::kv::Scan;
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
    /// client.put(b"user:1", b"ann")?;
    /// client.put(b"user:2", b"ben")?;
    /// let mut users = 0;
    /// for page in client.pages(&Scan { prefix: b"user:", ..Scan::ALL })? {
    ///     users += page?.answer.records.len();
    /// }
    /// assert_eq!(users, 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn pages(&mut self, scan: &Scan<'_>) -> Result<Pages<'_>, ClientError> {
        check_scan(scan)?;
        let request = ClientRequest::pages(scan, self.options().consistency)?;
        Ok(Pages { replies: ReplyStream::open(request, self)?, cursor: scan.cursor().to_vec() })
    }

    /// Inspects a key range of any size like [`Client::inspect`], but holds only one page in memory
    /// at a time. All pages reflect the state at a single index, with the same limits as
    /// [`Client::pages`]. Requires nodes that support feature level 5.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::Client;
    /// use raft_node::kv::RangeQuery;
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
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
    ) -> Result<InspectedPages<'_>, ClientError> {
        let inspection = Inspection { ranges: vec![*range], sessions: Vec::new() };
        let request = ClientRequest::inspection(&inspection, self.options().consistency)?;
        Ok(InspectedPages {
            replies: ReplyStream::open(request, self)?,
            cursor: range.from.to_vec(),
        })
    }

    /// Reads all result pages of an encoded query, and decodes each with `decode`.
    #[doc(hidden)]
    pub fn encoded_pages<T>(
        &mut self,
        query: Vec<u8>,
        decode: fn(&Bytes) -> Result<T, DecodeError>,
    ) -> Result<impl Iterator<Item = Result<ReadResponse<T>, AttemptResult>>, ClientError> {
        let mut replies = ReplyStream::open(
            ClientRequest::encoded_pages(query, self.options().consistency),
            self,
        )?;
        Ok(std::iter::from_fn(move || replies.next_page(decode)))
    }
}

impl Iterator for Pages<'_> {
    type Item = Result<ReadResponse<Page>, ScanInterruptedError>;

    fn next(&mut self) -> Option<Result<ReadResponse<Page>, ScanInterruptedError>> {
        let page = self.replies.next_page(|page| response_decoder(Page::from_response)(page))?;
        if let Ok(page) = &page {
            self.cursor = page.answer.cursor.clone().unwrap_or_default();
        }
        Some(page.map_err(|reason| ScanInterruptedError {
            next: std::mem::take(&mut self.cursor),
            why: reason,
        }))
    }
}

impl Iterator for InspectedPages<'_> {
    type Item = Result<ReadResponse<Vec<InspectedKey>>, ScanInterruptedError>;

    fn next(&mut self) -> Option<Result<ReadResponse<Vec<InspectedKey>>, ScanInterruptedError>> {
        let page = self.replies.next_page(|response| {
            let parts = InspectedPage::decode(response)?.parts.into_iter();
            let keys = parts.filter_map(|part| match part {
                InspectedPart::Key(key) => Some(key.into()),
                _ => None,
            });
            Ok(keys.collect::<Vec<InspectedKey>>())
        })?;
        if let Some(last) = page.as_ref().ok().and_then(|page| page.answer.last()) {
            self.cursor = next_key_after(&last.key);
        }
        Some(page.map_err(|reason| ScanInterruptedError {
            next: std::mem::take(&mut self.cursor),
            why: reason,
        }))
    }
}

/// The smallest valid key that is greater than `key`.
fn next_key_after(key: &[u8]) -> Vec<u8> {
    if key.len() < MAX_KEY_BYTES as usize {
        [key, &[0]].concat()
    } else {
        // The key has the maximum length, so it can't be a prefix of the next key.
        KeyRange::prefix(key).end().unwrap_or(key).to_vec()
    }
}

impl<'a> ReplyStream<'a> {
    fn open(
        request: ClientRequest,
        client: &'a mut Client,
    ) -> Result<ReplyStream<'a>, ClientError> {
        let first_reply = Some(client.execute(request)?);
        Ok(ReplyStream { client, first_reply, is_finished: false })
    }

    /// Waits for the next reply and decodes it. Returns `None` after the last page or an error.
    fn next_page<T>(
        &mut self,
        decode: impl FnOnce(&Bytes) -> Result<T, DecodeError>,
    ) -> Option<Result<ReadResponse<T>, AttemptResult>> {
        if self.is_finished {
            return None;
        }
        let reply = match self.first_reply.take() {
            Some(first) => Ok(first),
            None => self.client.next_streamed_reply(),
        };
        let has_more = matches!(reply, Ok(ReplyBody::Part { .. }));
        let page = reply.and_then(|reply| decode_page(reply, decode));
        if matches!(page, Err(AttemptResult::Unwelcome(_))) {
            // Nothing else on the connection can be trusted.
            self.client.dispatcher.disconnect();
        }
        self.is_finished = !has_more || page.is_err();
        Some(page)
    }
}

/// Decodes one reply to a streaming request.
pub(crate) fn decode_page<T>(
    reply: ReplyBody,
    decode: impl FnOnce(&Bytes) -> Result<T, DecodeError>,
) -> Result<ReadResponse<T>, AttemptResult> {
    let unreadable = |error: DecodeError| {
        AttemptResult::Unwelcome(format!("the response can't be decoded: {error}"))
    };
    match reply {
        ReplyBody::Part { read_index, log_time, heard_ago, answer }
        | ReplyBody::Answer { read_index, log_time, heard_ago, answer } => {
            let answer = decode(&answer).map_err(unreadable)?;
            Ok(ReadResponse { read_index, log_time, heard_ago, answer })
        }
        ReplyBody::Refused { code, text, .. } => {
            Err(AttemptResult::Refused { code: code.name(), text })
        }
        _ => Err(unreadable(UNEXPECTED_RESPONSE)),
    }
}

/// The node would keep sending the remaining replies, so dropping an unfinished scan closes the
/// connection.
impl Drop for ReplyStream<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.client.dispatcher.disconnect();
        }
    }
}
