//! A client that wants to lead, as Patroni does: it opens a lease, takes the leader key with it,
//! and keeps the lease alive. Sometimes it gives up, is too slow, or starts again with another lease.

use std::time::Duration;

use raft_client::{Ask, Failure};
use raft_model::{Index, LogTime};
use raft_state::kv::{
    Action, Command, Comparand, Condition, InspectedPage, InspectedPart, Inspection, KeyEnd,
    Operation, RangeQuery, SessionId, Sign, TransactionBuilder,
};
use raft_wire::{Consistency, ReplyBody};

use super::Client;
use crate::check::Leaders;
use crate::world::journal;
use crate::world::random::Random;
use crate::world::scenario::Scenario;

/// The leader key, and the first key after it.
const KEY: &[u8] = b"the leader";
const AFTER: &[u8] = b"the leader\0";

/// The shortest and the longest lease, in milliseconds.
const SHORTEST_MS: u64 = 1000;
const MAX_MS: u64 = 3000;

/// What a client does to lead.
#[derive(Debug)]
pub(super) struct Leading {
    /// How many of a thousand calls are about that.
    rate_permille: u64,
    /// What it writes into the leader key.
    name: Vec<u8>,
    leases: u64,
    lease: Option<Lease>,
    /// What comes next. After everything else, it looks what has become of it.
    next: Step,
    random: Random,
}

#[derive(Debug)]
struct Lease {
    name: Vec<u8>,
    opened_at: LogTime,
    timeout: Duration,
    /// It may still be closed at any time.
    is_closing: bool,
    /// A request that takes the key with this lease may still take effect.
    is_doubtful: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Read the key and the lease.
    Look,
    /// Open the lease, or keep it alive.
    Renew,
    /// Take the key, if nobody else has it. This entry has written it last; 0 if it is absent.
    Take(Index),
    /// Delete the key, if nobody has written it after this entry.
    Delete(Index),
    /// End the lease.
    Close,
}

impl Leading {
    pub(super) fn new(scenario: &Scenario, index: usize, is_older: bool) -> Leading {
        let mut random = Random::stream(scenario.seed, &format!("leader key of {index}"));
        let wants = random.permille(500) && !is_older;
        let rate_permille = if wants { random.between(50, 500) } else { 0 };
        let name = format!("server {index}").into_bytes();
        Leading { rate_permille, name, leases: 0, lease: None, next: Step::Look, random }
    }

    /// The longest time for which it does nothing.
    pub(super) const fn longest_pause(&self) -> Duration {
        Duration::from_millis(if self.rate_permille > 0 { 2 * MAX_MS } else { 0 })
    }

    /// Whether the client's next call is about the leader key.
    pub(super) const fn is_next(&mut self) -> bool {
        self.random.permille(self.rate_permille)
    }

    pub(super) fn draw(&mut self) -> Ask {
        let Some(lease) = &self.lease else { return self.look() };
        let id = SessionId { name: &lease.name, opened_at: lease.opened_at };
        let ask = match self.next {
            Step::Look => return self.look(),
            Step::Renew => Ask::command(&Command::OpenSession { id, timeout: Some(lease.timeout) }),
            Step::Take(written) => transact(&match (self.leases / 2).is_multiple_of(2) {
                true => take(&self.name, lease),
                false => take_unchanged(&self.name, lease, written),
            }),
            Step::Delete(written) => transact(&delete(written, self.random.permille(500))),
            Step::Close => Ask::command(&Command::CloseSession(id)),
        };
        ask.expect("it is short")
    }

    fn look(&self) -> Ask {
        let sessions = self.lease.iter().map(|lease| &lease.name[..]).collect();
        let inspection = Inspection { ranges: vec![RangeQuery::new(KEY, AFTER)], sessions };
        Ask::inspection(&inspection, Consistency::Linearizable).expect("it is short")
    }

    /// Takes the result of a call. Returns how long the client does nothing then.
    fn handle_answer(
        &mut self,
        result: &Result<ReplyBody, Failure>,
        leaders: &mut Leaders,
    ) -> Duration {
        let asked = std::mem::replace(&mut self.next, Step::Look);
        match result {
            Ok(ReplyBody::Answer { log_time, answer, .. }) => {
                return self.observe(*log_time, answer, leaders);
            }
            Err(Failure::Unknown(_)) if matches!(asked, Step::Take(_)) => {
                self.lease.iter_mut().for_each(|lease| lease.is_doubtful = true);
            }
            _ => {}
        }
        Duration::ZERO
    }

    /// Takes the answer to a look.
    fn observe(&mut self, log_time: LogTime, page: &[u8], leaders: &mut Leaders) -> Duration {
        let page = InspectedPage::decode(page).expect("nodes answer inspections");
        let (mut key, mut open) = (None, None);
        for part in &page.parts {
            match part {
                InspectedPart::Key(found) => key = Some(found),
                InspectedPart::Session(found) => open = *found,
                _ => {}
            }
        }
        let leader = key.map(|key| (key.created, key.value.unwrap_or_default().to_vec()));
        leaders.observe(page.id.index, page.log_time, leader.clone());
        let roll = self.random.below(12);
        let open = open.filter(|open| {
            self.lease.as_ref().is_some_and(|lease| lease.opened_at == open.opened_at)
        });
        let (Some(lease), Some(open)) = (&mut self.lease, open) else {
            self.open_another(log_time);
            return Duration::ZERO;
        };
        let timeout = lease.timeout;
        let own = key.filter(|key| key.end == KeyEnd::WithSession(&lease.name));
        let is_free = key.is_none_or(|key| key.value == Some(&self.name[..]));
        lease.is_closing |= roll == 0;
        // Like a server that starts again while its last lease is still open.
        let starts_again = roll == 2 && !lease.is_closing && !lease.is_doubtful;
        if let (Some(_), Some(leader)) = (own, leader) {
            journal::mark("world", "the leader key is held");
            leaders.leads(leader.clone(), page.id.index, open.expires_at);
            if lease.is_closing || roll == 1 {
                leaders.gives_up(&leader);
            } else if starts_again {
                leaders.starts_again(&leader);
            }
        }
        self.next = match (roll, own) {
            _ if lease.is_closing => Step::Close,
            (1, Some(own)) => Step::Delete(own.mod_index),
            (_, None) if is_free => Step::Take(key.map_or(Index::ZERO, |key| key.mod_index)),
            (3..8, _) => Step::Renew,
            _ => Step::Look,
        };
        if starts_again {
            self.open_another(log_time);
        }
        // Now and then it is too slow to keep its lease.
        match self.random.permille(100) {
            true => timeout * self.random.between(1, 2) as u32,
            false => Duration::ZERO,
        }
    }

    fn open_another(&mut self, log_time: LogTime) {
        // The name of every second lease begins with that of the one before.
        let name = format!(" {}{}", self.leases | 1, ["", "'"][self.leases as usize % 2]);
        let name = [&self.name[..], name.as_bytes()].concat();
        self.leases += 1;
        let timeout = Duration::from_millis(self.random.between(SHORTEST_MS, MAX_MS));
        self.lease = Some(Lease {
            name,
            opened_at: log_time,
            timeout,
            is_closing: false,
            is_doubtful: false,
        });
        self.next = Step::Renew;
    }
}

/// Patroni's transaction for a server with another lease: if the key has the server's name, it is put
/// again; otherwise a nested transaction puts it if it is absent.
fn take(name: &[u8], lease: &Lease) -> TransactionBuilder {
    let is_open = is_open(lease);
    let is_own = Condition { key: KEY, sign: Sign::Equal, operand: Comparand::Value(name) };
    let put = Action::PutWithSession { key: KEY, value: name, session: &lease.name };
    let mut if_absent = TransactionBuilder::default();
    if_absent.require(&is_open).require(&Condition::absent(KEY)).then_do(&put);
    let mut builder = TransactionBuilder::default();
    builder.require(&is_open).require(&is_own).then_do(&put);
    builder.otherwise_do(&Action::Nested(if_absent.transaction().expect("it is short")));
    builder
}

/// The same as `raft-gate` does it: the comparisons have held for what was read, and the key is put if no
/// entry after this one has written or deleted it.
fn take_unchanged(name: &[u8], lease: &Lease, written: Index) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    let operand = Comparand::ModIndex(written);
    builder.require(&is_open(lease)).require(&Condition { key: KEY, sign: Sign::Equal, operand });
    builder.then_do(&Action::PutWithSession { key: KEY, value: name, session: &lease.name });
    builder
}

fn is_open(lease: &Lease) -> Condition<'_> {
    let operand = Comparand::SessionOpened(lease.opened_at);
    Condition { key: &lease.name, sign: Sign::Equal, operand }
}

/// Deletes the key, by its name or as a range, if nobody has written it after this entry.
fn delete(written: Index, is_range: bool) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    let operand = Comparand::Range { to: AFTER, keys: 1, newest: written };
    builder.require(&Condition { key: KEY, sign: Sign::Equal, operand });
    builder.then_do(&match is_range {
        true => Action::DeleteRange { from: KEY, to: AFTER, most: 1 },
        false => Action::Change(Operation::Delete { key: KEY }),
    });
    builder
}

fn transact(builder: &TransactionBuilder) -> Result<Ask, Failure> {
    let transaction = builder.transaction().expect("it is short");
    Ask::command(&Command::Transact { session: None, transaction })
}

impl Client {
    pub(super) fn handle_election_result(
        &mut self,
        now: u64,
        result: &Result<ReplyBody, Failure>,
        leaders: &mut Leaders,
    ) {
        if result.is_ok() {
            self.count_answer(now / 1000);
        }
        let pause = self.leading.handle_answer(result, leaders);
        if !pause.is_zero() {
            self.alarm.set(now + pause.as_nanos() as u64);
        }
    }
}
