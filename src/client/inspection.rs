//! Inspections: requests for all that the cluster holds about keys and sessions.

use std::time::Duration;

use raft_model::{DecodeError, Index, LogId, LogTime};
use raft_state::kv::{self, Inspection};
use raft_wire::{Consistency, ReplyBody};

use super::request::ClientRequest;
use super::{Client, ClientError, KeyExpiry, ReadResponse, RejectionReason};

/// What an inspection has found, all as of one entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InspectionResult {
    /// The last entry that the state contains.
    pub id: LogId,
    /// The longest timeout that a session can have.
    pub session_timeout: Duration,
    /// The ranges, in the order of the [`Inspection`].
    pub ranges: Vec<InspectedRange>,
    /// The sessions, in the order of the [`Inspection`]; `None` if no session of this name is open.
    pub sessions: Vec<Option<InspectedSession>>,
}

/// What an inspection has found in a range of keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InspectedRange {
    /// The keys, in order: all, or as many as the [`RangeQuery`](raft_state::kv::RangeQuery) allows.
    pub keys: Vec<InspectedKey>,
    /// Whether the range has more keys.
    pub has_more: bool,
    /// How many keys the range has, if the query asks for that, or else how many are in `keys`.
    pub count: u64,
}

/// What an inspection has found about a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InspectedKey {
    /// The key.
    pub key: Vec<u8>,
    /// Its value; `None` if only keys were asked for.
    pub value: Option<Vec<u8>>,
    /// The length of its value.
    pub length: u32,
    /// How often the key was written since it was created.
    pub version: u64,
    /// The entry that created the key, or [`UNKNOWN_CREATION`](raft_state::kv::UNKNOWN_CREATION).
    pub created: Index,
    /// The entry that wrote the key last.
    pub mod_index: Index,
    /// How long it lives.
    pub life: KeyExpiry,
}

/// What an inspection has found about an open session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InspectedSession {
    /// The log time it was opened with.
    pub opened_at: LogTime,
    /// The session expires after this much log time without a command.
    pub timeout: Duration,
    /// The log time at which the session expires if there is no further command.
    /// [`ReadResponse::log_time`] is the present one.
    pub expires_at: LogTime,
    /// The keys that belong to the session, in order.
    pub keys: Vec<Vec<u8>>,
}

impl Client {
    /// Reads all that the cluster holds about several ranges of keys and sessions, at one index and
    /// however much that is. This needs nodes that support feature level 5.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::{Client, Endpoint, Options};
    /// use raft_node::kv::{Inspection, RangeQuery};
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let mut client = Client::new(Options::new(vec![endpoint]));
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

    /// Like [`Client::inspect`], with a consistency of its own.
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
                    let is_last = matches!(body, ReplyBody::Answer { .. });
                    let (ReplyBody::Part { read_index, log_time, heard_ago, answer }
                    | ReplyBody::Answer { read_index, log_time, heard_ago, answer }) = body
                    else {
                        break;
                    };
                    if let Err(error) = builder.add_page(&answer) {
                        let rejection =
                            ClientError::rejected(RejectionReason::Answer(error), Vec::new());
                        return client.disconnect_if_unreadable(Err(rejection));
                    }
                    if is_last {
                        return Ok(ReadResponse {
                            read_index,
                            log_time,
                            heard_ago,
                            answer: builder.result,
                        });
                    }
                    reply = client.next_streamed_reply();
                }
                // The node couldn't send all pages. They must be of one state, so begin anew.
            }
        })
    }
}

/// The pages of an inspection that have arrived.
#[derive(Default)]
struct InspectionBuilder {
    result: InspectionResult,
    /// The range and the keys of the session that aren't complete yet.
    current_range: InspectedRange,
    session_keys: Vec<Vec<u8>>,
}

impl InspectionBuilder {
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
