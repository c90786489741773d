//! A *worker* (a simulated client) that sends the calls of etcd's API, as a gate does for Kubernetes. It
//! compares and writes keys, some with a lease, lists them in pages and at earlier revisions, compacts, and
//! polls for changes. It also makes *plain* writes, with the store's own API, to some of the same keys.
//!
//! The worker has one call in flight at a time. `worker.rs` gets it from [`Client::draw_etcd`], and hands its
//! answer to [`Client::handle_etcd_answer`]. Both record what they see in [`Revisions`], which all workers of etcd
//! share, and which is compared with a replay of the log when the world ends. A revision is the index of an
//! entry. Throughout this file, `latest` is the highest one that any of these workers has seen.
//!
//! One worker of a world also runs a [`WatchGate`], and carries that gate's questions between its own calls.

mod watch_client;
mod watch_gate;

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use raft_client::Ask;
use raft_commands::etcd::messages::{
    CompactionRequest, Compare, CompareTarget, DeleteRangeRequest, EventType, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use raft_commands::etcd::problem::COMPACTED;
use raft_commands::etcd::{Answer, Changes, Poll, Request, Span, session_name};
use raft_model::{Index, LogTime};
use raft_state::kv::{Command, Lifetime, Operation, SessionId};
use raft_wire::{Consistency, ReplyBody};

use self::watch_gate::WatchGate;
use super::worker::{NumberedWrite, Protocol, Work};
use super::{Client, Purpose};
use crate::check::revisions::{EtcdObservation, MIXED, ONLY_ETCD, Revisions};
use crate::world::journal;
use crate::world::random::Random;
use crate::world::scenario::Scenario;

/// How many keys of each prefix etcd's calls write: "y0" to "y4" ([`MIXED`]), and "z0" to "z4" ([`ONLY_ETCD`]).
/// Plain writes go to twice as many, but only with the prefix "y".
const KEYS: u64 = 5;

/// The `key` and `range_end` of reads and polls: both prefixes, the prefix "y", the prefix "z" (twice, to
/// draw it more often; "{" follows "z"), and a single key.
const SPANS: [(&str, &str); 5] = [("y", "\0"), ("y", "z"), ("z", "{"), ("z", "{"), ("z1", "")];

/// Each client numbers its values and leases in a block of its own, of this size.
const NUMBERS_PER_CLIENT: u64 = 1_000_000;

/// A read, poll or compaction of the past goes back by fewer revisions than this.
const MAX_REVISIONS_BACK: u64 = 300;

/// The bounds of the padding with which a hundred values fill the answer to a poll.
const LARGE_PADDING_BYTES: (u64, u64) = (8 << 10, 12 << 10);

/// The bounds of a lease's time to live, in milliseconds.
const MIN_LEASE_MS: u64 = 1000;
const MAX_LEASE_MS: u64 = 2000;

/// The kinds of calls that the worker makes for itself.
#[derive(Clone, Copy)]
enum CallKind {
    PlainWrite,
    /// The beginning or the end of a lease.
    Lease,
    Poll,
    Read(Consistency),
    /// A transaction or a compaction. Only these calls get a number in the worker's session.
    NumberedWrite,
}

/// What the call in flight asks for, unless it is a numbered write.
#[derive(Clone, Debug)]
pub(super) enum EtcdWork {
    Read(Request),
    Poll(Poll),
    /// A plain write, or the beginning or end of a lease. The replay of the log shows what it has done, so its
    /// answer isn't recorded.
    Plain,
    /// A question of the worker's gate. The gate recognises the answer by this number.
    ForGate(u64),
}

/// The state that only a worker of etcd has.
#[derive(Debug)]
pub(super) struct EtcdWorker {
    random: Random,
    /// How many of a thousand calls are plain writes.
    plain_permille: u64,
    /// How many of a thousand numbered writes are compactions.
    compaction_permille: u64,
    /// The least and the most padding of a value.
    padding_bytes: (u64, u64),
    /// The number with which its last value begins. It makes each value unique in the world.
    last_value_number: u64,
    /// Its last lease, which may have ended. A lease is a session, so its id includes when it was opened.
    lease_id: i64,
    lease_opened_at: LogTime,
    /// The log time of the last read. The next lease is opened at that time.
    log_time: LogTime,
    /// The last key that a read has returned, and its `mod_revision` there. Conditional updates compare these.
    seen_key: Bytes,
    seen_mod_revision: i64,
    /// A key that a plain write has given a time to live. While this is set, the next numbered write is brought
    /// forward, and takes it: that write puts the key, and so races with its expiry.
    expiring_key: Option<Bytes>,
    /// The request for the next page, if the last read has left keys out. The next read takes it.
    next_page: Option<RangeRequest>,
    /// The revision at which a poll continues the last one.
    next_poll_from: u64,
    /// The gate whose questions this worker carries, if any.
    gate: Option<WatchGate>,
}

impl EtcdWorker {
    pub(super) fn new(scenario: &Scenario, index: usize) -> EtcdWorker {
        // All clients of a world draw the same rates from this stream.
        let mut rates = Random::stream(scenario.seed, "calls of etcd");
        let first_number = (index as u64 + 1) * NUMBERS_PER_CLIENT;
        // In some worlds the nodes keep more changes than one poll returns. To fill that history, values are
        // large. Without compactions the journal serves such a poll, and after one the recent entries do.
        let has_long_history = scenario.has_long_history();
        let never_compacts = has_long_history && rates.coin();
        EtcdWorker {
            random: Random::stream(scenario.seed, &format!("calls of etcd by {index}")),
            plain_permille: rates.spread(2, 200),
            compaction_permille: if never_compacts { 0 } else { rates.spread(2, 100) },
            padding_bytes: if has_long_history { LARGE_PADDING_BYTES } else { (1, 64) },
            last_value_number: first_number,
            lease_id: first_number.cast_signed(),
            lease_opened_at: LogTime(0),
            log_time: LogTime(0),
            seen_key: "z0".into(),
            seen_mod_revision: 0,
            expiring_key: None,
            next_page: None,
            next_poll_from: 0,
            gate: WatchGate::of(scenario, index),
        }
    }

    fn draw_call_kind(&mut self, revisions: &Revisions) -> CallKind {
        // Plain writes begin after etcd's first write has succeeded. Until then the cluster may be at a
        // feature level at which a key lacks its creation index, which the model expects.
        let allows_plain = revisions.written > Index::ZERO;
        let is_plain = allows_plain && self.random.permille(self.plain_permille);
        let etcd_kind = if self.expiring_key.is_some() {
            CallKind::NumberedWrite
        } else {
            match self.random.below(100) {
                0..4 => CallKind::Lease,
                4..20 => CallKind::Poll,
                20..30 => CallKind::Read(Consistency::Stale),
                30..35 => CallKind::Read(Consistency::Lease),
                35..60 => CallKind::Read(Consistency::Linearizable),
                _ => CallKind::NumberedWrite,
            }
        };
        if is_plain { CallKind::PlainWrite } else { etcd_kind }
    }

    fn key(&mut self) -> Bytes {
        let prefix = if self.random.coin() { MIXED } else { ONLY_ETCD };
        format!("{prefix}{}", self.random.below(KEYS)).into()
    }

    fn value(&mut self) -> Bytes {
        self.last_value_number += 1;
        let padding = self.random.spread(self.padding_bytes.0, self.padding_bytes.1);
        format!("{}{}", self.last_value_number, "e".repeat(padding as usize)).into()
    }

    fn span(&mut self) -> Span {
        let (key, range_end) = SPANS[self.random.below(SPANS.len() as u64) as usize];
        Span { key: key.into(), range_end: range_end.into() }
    }

    /// A revision up to `latest`, usually a recent one.
    fn revision(&mut self, latest: Index) -> u64 {
        (latest.0 + 1).saturating_sub(self.random.spread(1, MAX_REVISIONS_BACK)).max(1)
    }

    /// Draws a read of a span. In etcd's API, revision 0 means the present, and limit 0 means all keys.
    fn range(&mut self, latest: Index) -> RangeRequest {
        let Span { key, range_end } = self.span();
        let is_earlier = latest > Index::ZERO && self.random.permille(700);
        let revision = if is_earlier { self.revision(latest).cast_signed() } else { 0 };
        let limit = if self.random.coin() { self.random.between(1, 4).cast_signed() } else { 0 };
        RangeRequest { key, range_end, revision, limit, ..RangeRequest::default() }
    }

    fn put(&mut self, key: Bytes) -> RequestOp {
        let has_lease = self.random.permille(250);
        let lease = if has_lease { self.lease_id } else { 0 };
        let value = self.value();
        let prev_kv = self.random.coin();
        let put = PutRequest { key, value, lease, prev_kv, ..PutRequest::default() };
        RequestOp { request_put: Some(put), ..RequestOp::default() }
    }

    fn delete(&mut self, key: Bytes, range_end: Bytes) -> RequestOp {
        let delete = DeleteRangeRequest { key, range_end, prev_kv: self.random.coin() };
        RequestOp { request_delete_range: Some(delete), ..RequestOp::default() }
    }

    /// Draws a transaction or a compaction.
    fn draw_write(&mut self, latest: Index) -> Request {
        if let Some(key) = self.expiring_key.take() {
            return Request::of(self.put(key));
        }
        if latest > Index::ZERO && self.random.permille(self.compaction_permille) {
            let revision = self.revision(latest).cast_signed();
            return Request {
                compaction: Some(CompactionRequest { revision }),
                ..Request::default()
            };
        }
        let key = self.key();
        let mut txn = TxnRequest::default();
        // No operation comes before a put. The put fails if its lease has ended, and the model undoes nothing then.
        txn.success = match self.random.below(100) {
            0..40 => vec![self.put(key)],
            40..50 => vec![self.delete(key, Bytes::new())],
            50..55 => vec![self.delete(key, "z3".into())],
            55..70 => vec![self.put("z2".into()), self.delete("y2".into(), "y4".into())],
            70..80 => vec![self.put(key), read(self.range(latest))],
            // An update as Kubernetes makes it: put if the key is unchanged, and else read it.
            _ => {
                let key = self.seen_key.clone();
                let mod_revision = self.seen_mod_revision;
                let target = CompareTarget::Mod.into();
                txn.compare =
                    vec![Compare { target, key: key.clone(), mod_revision, ..Compare::default() }];
                txn.failure =
                    vec![read(RangeRequest { key: key.clone(), ..RangeRequest::default() })];
                vec![self.put(key)]
            }
        };
        Request { txn: Some(txn), ..Request::default() }
    }

    /// Draws a write of the store's own API, to keys that etcd's calls also write.
    fn draw_plain(&mut self) -> Ask {
        let key = format!("{MIXED}{}", self.random.below(2 * KEYS));
        let key = key.as_bytes();
        let value = self.value();
        let value = &value[..];
        let lifetime = Lifetime::TimeToLive(Duration::from_millis(self.random.spread(1, 100)));
        let operation = match self.random.below(4) {
            0 => Operation::Put { key, value },
            1 => Operation::Delete { key },
            _ => {
                self.expiring_key = Some(Bytes::copy_from_slice(key));
                Operation::PutFor { key, value, lifetime }
            }
        };
        Ask::command(&Command::Change { session: None, operation }).expect("it is short")
    }

    /// Draws a call that revokes the worker's lease, or one that opens another and leaves the old one to expire.
    fn draw_lease(&mut self) -> Ask {
        let revokes = self.random.permille(300);
        if !revokes {
            self.lease_id += 1;
            self.lease_opened_at = self.log_time;
        }
        let id = SessionId { name: &session_name(self.lease_id), opened_at: self.lease_opened_at };
        let timeout = Some(Duration::from_millis(self.random.between(MIN_LEASE_MS, MAX_LEASE_MS)));
        let command =
            if revokes { Command::CloseSession(id) } else { Command::OpenSession { id, timeout } };
        Ask::command(&command).expect("it is short")
    }

    /// Draws a poll. Most continue where the last one has ended, and some go back to an earlier revision.
    fn draw_poll(&mut self, latest: Index) -> Poll {
        let from = match self.random.below(10) {
            // A poll from 0 begins at the earliest entry whose changes the node knows.
            0 => 0,
            1..4 => self.revision(latest),
            _ => self.next_poll_from,
        };
        let spans = (0..self.random.between(1, 2)).map(|_| self.span()).collect();
        Poll { from, spans, prev_kv: self.random.permille(800), is_in_step: self.random.coin() }
    }

    /// Takes the answer to a read as of entry `index`, and plans the next page and the next comparison.
    /// `written` is the entry of the last acknowledged write.
    fn handle_read(&mut self, request: &Request, answer: &Answer, index: Index, written: Index) {
        let asked = request.txn.as_ref().and_then(|txn| txn.success[0].request_range.as_ref());
        let asked = asked.expect("a read has one range");
        if answer.text == COMPACTED.text {
            journal::mark("world", "a revision is compacted");
        }
        let found = answer.txn.iter().flat_map(|txn| &txn.responses).next();
        let Some(found) = found.and_then(|response| response.response_range.as_ref()) else {
            return;
        };
        let last_write = written.min(index).0.cast_signed();
        let is_before_a_write = (1..last_write).contains(&asked.revision);
        if is_before_a_write {
            journal::mark("world", "an earlier revision is read");
        }
        let Some(last) = found.kvs.last() else { return };
        self.seen_key = last.key.clone();
        self.seen_mod_revision = last.mod_revision;
        // The next page begins just after the last key, and is read at the same revision as this one.
        self.next_page = found.more.then(|| RangeRequest {
            key: [&last.key[..], &[0]].concat().into(),
            revision: if asked.revision == 0 { index.0.cast_signed() } else { asked.revision },
            ..asked.clone()
        });
    }

    /// Takes the answer to a poll, notes where the next one continues, and marks the rare cases that it shows.
    fn handle_changes(&mut self, changes: &Changes) {
        let applied = changes.header.as_ref().map_or(0, |header| header.revision.cast_unsigned());
        if changes.compact_revision == 0 && changes.through < applied {
            journal::mark("world", "a poll is cut short");
        }
        // After "compacted", the next poll begins at the earliest entry whose changes the node knows.
        self.next_poll_from = changes.compact_revision.max(changes.through + 1);
        for event in &changes.events {
            let Some(previous) = &event.prev_kv else { continue };
            journal::mark("world", "a previous value is polled");
            if event.r#type() == EventType::Delete && previous.lease != 0 {
                journal::mark("world", "the end of a leased key is polled");
            }
        }
    }
}

impl Client {
    fn etcd(&mut self) -> &mut EtcdWorker {
        let Protocol::Etcd(etcd) = &mut self.worker().protocol else {
            unreachable!("it is a worker of etcd")
        };
        etcd
    }

    /// Draws the worker's next call: one for its gate, or else one of its own.
    pub(super) fn draw_etcd(
        &mut self,
        session: Vec<u8>,
        revisions: &mut Revisions,
    ) -> (Ask, Purpose) {
        let etcd = self.etcd();
        let latest = revisions.latest();
        let mut min_index = Index::ZERO;
        if let Some((ask, call)) = etcd.gate.as_mut().and_then(|gate| gate.next_call(revisions)) {
            return (ask, Purpose::Work { work: Work::Etcd(EtcdWork::ForGate(call)), min_index });
        }
        let (ask, asked) = match etcd.draw_call_kind(revisions) {
            CallKind::PlainWrite => (etcd.draw_plain(), EtcdWork::Plain),
            CallKind::Lease => (etcd.draw_lease(), EtcdWork::Plain),
            CallKind::Poll => {
                let poll = etcd.draw_poll(latest);
                (Ask::poll(&poll), EtcdWork::Poll(poll))
            }
            CallKind::Read(consistency) => {
                if consistency != Consistency::Stale {
                    min_index = latest;
                }
                let range = etcd.next_page.take().unwrap_or_else(|| etcd.range(latest));
                let request = Request::of(read(range));
                (
                    Ask::etcd_read(&request, consistency).expect("it is short"),
                    EtcdWork::Read(request),
                )
            }
            CallKind::NumberedWrite => {
                let request = etcd.draw_write(latest);
                let ask = self.numbering.ask(|session| Ask::etcd_write(session, &request));
                let ask = ask.expect("it is short");
                let id = self.take_request_id(session);
                revisions.sent.insert(id.clone(), request);
                let write = NumberedWrite { ask: ask.clone(), id, is_retry: false };
                return (ask, Purpose::Work { work: Work::Write(write), min_index: latest });
            }
        };
        (ask, Purpose::Work { work: Work::Etcd(asked), min_index })
    }

    /// Records an answer, and plans what follows from it. Returns the index of the entry whose state it shows.
    pub(super) fn handle_etcd_answer(
        &mut self,
        work: Work,
        body: ReplyBody,
        revisions: &mut Revisions,
    ) -> Result<Index, String> {
        let decode = |answer| Answer::read(answer).ok_or("an answer of etcd's API is malformed");
        let (index, observation) = match (work, body) {
            (Work::Write(write), ReplyBody::Done { at, answer }) => {
                if write.is_retry {
                    journal::mark("world", "a transaction is repeated");
                }
                let id = write.id.clone();
                self.worker().maybe_retry_answered(write);
                revisions.written = revisions.written.max(at.index);
                (at.index, EtcdObservation::Executed(id, decode(answer)?))
            }
            (
                Work::Etcd(EtcdWork::Read(request)),
                ReplyBody::Answer { read_index, log_time, answer, .. },
            ) => {
                let etcd = self.etcd();
                let answer = decode(answer)?;
                etcd.log_time = log_time;
                etcd.handle_read(&request, &answer, read_index, revisions.written);
                (read_index, EtcdObservation::Read(request, answer))
            }
            (Work::Etcd(EtcdWork::Poll(poll)), ReplyBody::Answer { answer, .. }) => {
                let changes = Changes::decode(answer).map_err(|error| error.to_string())?;
                self.etcd().handle_changes(&changes);
                let applied =
                    changes.header.as_ref().ok_or("a poll's answer has no header")?.revision;
                (Index(applied.cast_unsigned()), EtcdObservation::Polled(poll, changes))
            }
            (Work::Etcd(EtcdWork::ForGate(call)), body) => {
                let gate = self.etcd().gate.as_mut().expect("its gate has asked");
                return gate.handle_answer(call, body, revisions);
            }
            (Work::Etcd(EtcdWork::Plain), ReplyBody::Done { at, .. }) => return Ok(at.index),
            (work, body) => return Err(format!("{work:?} is answered with {body:?}")),
        };
        revisions.record(index, observation);
        Ok(index)
    }
}

fn read(range: RangeRequest) -> RequestOp {
    RequestOp { request_range: Some(range), ..RequestOp::default() }
}
