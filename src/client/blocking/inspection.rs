//! Inspections: reads that return keys and sessions with all of their metadata.

use std::time::Duration;

use raft_model::{DecodeError, Index, LogId, LogTime};
use raft_state::kv::{self, Inspection, KeyRange, RangeQuery};
use raft_wire::{Consistency, ReplyBody};

use crate::request::ClientRequest;
use crate::request::outcome::UNEXPECTED_RESPONSE;
use crate::{Client, ClientError, KeyExpiry, ReadResponse, RejectionReason, Value};

/// The result of an inspection, read at a single log entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InspectionResult {
    /// The last entry applied to the inspected state.
    pub id: LogId,
    /// The maximum session timeout.
    pub session_timeout: Duration,
    /// The ranges, in the order of the [`Inspection`].
    pub ranges: Vec<InspectedRange>,
    /// The sessions, in the order of the [`Inspection`]; `None` if no session of this name is open.
    pub sessions: Vec<Option<InspectedSession>>,
}

/// The inspection result for one key range.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InspectedRange {
    /// The keys, in order: all, or as many as the [`RangeQuery`] allows.
    pub keys: Vec<InspectedKey>,
    /// Whether the range has more keys.
    pub has_more: bool,
    /// The total number of keys in the range if the query requested a count, and `keys.len()`
    /// otherwise.
    pub count: u64,
}

/// A key with all of its metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InspectedKey {
    /// The key.
    pub key: Vec<u8>,
    /// The value, or `None` for a keys-only query.
    pub value: Option<Vec<u8>>,
    /// The length of the value.
    pub length: u32,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The entry that created the key, or [`UNKNOWN_CREATION`](raft_state::kv::UNKNOWN_CREATION).
    pub created: Index,
    /// The entry that last modified the key.
    pub mod_index: Index,
    /// The key's expiry.
    #[doc(alias = "expiry")]
    pub life: KeyExpiry,
}

/// An open session with all of its metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InspectedSession {
    /// The log time at which the session was opened.
    pub opened_at: LogTime,
    /// The session expires after this much log time without a command.
    pub timeout: Duration,
    /// The log time at which the session expires if there is no further command.
    /// [`ReadResponse::log_time`] is the current log time.
    pub expires_at: LogTime,
    /// The keys that belong to the session, in order.
    pub keys: Vec<Vec<u8>>,
}

impl Client {
    /// Reads several key ranges and sessions with all their metadata, at a single index and without
    /// a size limit. Requires nodes that support feature level 5.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::Client;
    /// use raft_node::kv::{Inspection, RangeQuery};
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
    /// let written = client.put(b"user:1", b"ann")?.id;
    /// client.put(b"user:2", b"ben")?;
    /// let first = RangeQuery { limit: 1, is_counted: true, ..RangeQuery::new(b"user:", b"user;") };
    /// let found = client.inspect(&Inspection { ranges: vec![first], sessions: vec![] })?.answer;
    /// let users = &found.ranges[0];
    /// assert_eq!((users.keys.len(), users.count), (1, 2));
    /// assert_eq!(users.keys[0].created, written.index);
    /// assert!(found.id > written);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn inspect(
        &mut self,
        inspection: &Inspection<'_>,
    ) -> Result<ReadResponse<InspectionResult>, ClientError> {
        self.inspect_with(inspection, self.options().consistency)
    }

    /// Like [`Client::inspect`], with an explicit consistency level.
    pub(super) fn inspect_with(
        &mut self,
        inspection: &Inspection<'_>,
        consistency: Consistency,
    ) -> Result<ReadResponse<InspectionResult>, ClientError> {
        let request = ClientRequest::inspection(inspection, consistency)?;
        self.with_shared_deadline(|client| {
            loop {
                let mut reply = Ok(client.execute(request.clone())?);
                let mut builder = InspectionBuilder::default();
                while let Ok(body) = reply {
                    match client.disconnect_if_unreadable(builder.add_reply(body))? {
                        InspectionProgress::Complete(response) => return Ok(response),
                        InspectionProgress::Incomplete => {}
                        InspectionProgress::Interrupted => break,
                    }
                    reply = client.next_streamed_reply();
                }
                // The node couldn't send all pages. They must come from the same state, so start
                // over.
            }
        })
    }
}

/// One range for each key.
pub(crate) fn key_ranges(keys: &[&[u8]]) -> Vec<KeyRange> {
    keys.iter().map(|key| KeyRange::key(key)).collect()
}

/// The inspection of all keys and values in these ranges.
pub(crate) fn inspection_of(ranges: &[KeyRange]) -> Inspection<'_> {
    let queries =
        ranges.iter().map(|range| RangeQuery::new(range.start(), range.end().unwrap_or_default()));
    Inspection { ranges: queries.collect(), sessions: Vec::new() }
}

/// Converts the inspection of `key_count` [`key_ranges`] to the result of a get.
pub(crate) fn inspected_values(
    response: ReadResponse<InspectionResult>,
    key_count: usize,
) -> Result<ReadResponse<Vec<Option<Value>>>, ClientError> {
    let ReadResponse { read_index, log_time, heard_ago, answer } = response;
    if answer.ranges.len() != key_count {
        return Err(unreadable(UNEXPECTED_RESPONSE));
    }
    let to_value = |mut range: InspectedRange| {
        let InspectedKey { value, version, mod_index, .. } = range.keys.pop()?;
        Some(Value { value: value.unwrap_or_default(), version, mod_index })
    };
    let answer = answer.ranges.into_iter().map(to_value).collect();
    Ok(ReadResponse { read_index, log_time, heard_ago, answer })
}

fn unreadable(error: DecodeError) -> ClientError {
    ClientError::rejected(RejectionReason::Answer(error), Vec::new())
}

/// The state of an inspection after a reply.
pub(crate) enum InspectionProgress {
    Complete(ReadResponse<InspectionResult>),
    Incomplete,
    /// The node sends no further pages.
    Interrupted,
}

/// Assembles an inspection result from its pages.
#[derive(Default)]
pub(crate) struct InspectionBuilder {
    result: InspectionResult,
    /// The range that is still being received.
    current_range: InspectedRange,
    /// The keys of the session that is still being received.
    session_keys: Vec<Vec<u8>>,
}

impl InspectionBuilder {
    pub(crate) fn add_reply(&mut self, body: ReplyBody) -> Result<InspectionProgress, ClientError> {
        let is_last = matches!(body, ReplyBody::Answer { .. });
        let (ReplyBody::Part { read_index, log_time, heard_ago, answer }
        | ReplyBody::Answer { read_index, log_time, heard_ago, answer }) = body
        else {
            return Ok(InspectionProgress::Interrupted);
        };
        self.add_page(&answer).map_err(unreadable)?;
        if !is_last {
            return Ok(InspectionProgress::Incomplete);
        }
        let answer = std::mem::take(&mut self.result);
        Ok(InspectionProgress::Complete(ReadResponse { read_index, log_time, heard_ago, answer }))
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn add_page(&mut self, page: &[u8]) -> Result<(), DecodeError> {
        let page = kv::InspectedPage::decode(page)?;
        (self.result.id, self.result.session_timeout) = (page.id, page.session_timeout);
        for part in page.parts {
            match part {
                kv::InspectedPart::Key(key) => self.current_range.keys.push(key.into()),
                kv::InspectedPart::RangeEnd { has_more, keys } => {
                    let range = std::mem::take(&mut self.current_range);
                    self.result.ranges.push(InspectedRange { has_more, count: keys, ..range });
                }
                kv::InspectedPart::SessionKey(key) => self.session_keys.push(key.to_vec()),
                kv::InspectedPart::Session(session) => {
                    let keys = std::mem::take(&mut self.session_keys);
                    self.result.sessions.push(session.map(|session| {
                        let kv::InspectedSession { opened_at, timeout, expires_at } = session;
                        InspectedSession { opened_at, timeout, expires_at, keys }
                    }));
                }
                _ => unreachable!("the lint above checks that each variant has an arm"),
            }
        }
        Ok(())
    }
}

impl From<kv::InspectedKey<'_>> for InspectedKey {
    fn from(key: kv::InspectedKey<'_>) -> InspectedKey {
        InspectedKey {
            key: key.key.to_vec(),
            value: key.value.map(<[u8]>::to_vec),
            length: key.length,
            version: key.version,
            created: key.created,
            mod_index: key.mod_index,
            life: key.end.into(),
        }
    }
}
