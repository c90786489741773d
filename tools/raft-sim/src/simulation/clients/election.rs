//! A workload in which clients elect a leader among themselves, as Patroni does. A client opens a
//! lease (a session with a TTL), acquires the leader key with it, and keeps the lease alive.
//! Sometimes it resigns, renews too late, or restarts with a new lease.

use std::time::Duration;

use raft_client::{ClientError, ClientRequest};
use raft_model::{Index, LogTime};
use raft_state::kv::{
    Action, Command, Comparand, CompareOp, Condition, Expiry, InspectedPage, InspectedPart,
    Inspection, Operation, RangeQuery, SessionId, TransactionBuilder,
};
use raft_wire::{Consistency, ReplyBody};

use super::SimClient;
use crate::check::LeaderKeyHistory;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::scenario::Scenario;

/// The leader key, and the exclusive end of the range that contains only that key.
const LEADER_KEY: &[u8] = b"the leader";
const LEADER_KEY_END: &[u8] = b"the leader\0";

/// The bounds of a lease's TTL.
const MIN_LEASE_MS: u64 = 1000;
const MAX_LEASE_MS: u64 = 3000;

/// One client's state in the election.
#[derive(Debug)]
pub(super) struct ElectionWorkload {
    /// The share of the client's requests that belong to this workload.
    rate_permille: u64,
    /// The value that the client writes to the leader key.
    server_name: Vec<u8>,
    /// The number of leases that the client has started so far.
    lease_count: u64,
    lease: Option<Lease>,
    /// Every other kind of step is followed by `Inspect`, to find out what effect it had.
    next_step: ElectionStep,
    rng: Random,
}

#[derive(Debug)]
struct Lease {
    name: Vec<u8>,
    opened_at: LogTime,
    ttl: Duration,
    /// Whether the client has decided to close the lease, which may then happen at any time.
    is_closing: bool,
    /// Whether an acquire request with this lease has an unknown outcome, and so may still take
    /// effect.
    may_still_acquire: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ElectionStep {
    /// Read the key and the lease.
    Inspect,
    /// Open the lease, or keep it alive.
    Renew,
    /// Acquire the key unless another client holds it. Contains the key's last seen `mod_index`, or
    /// 0 if it was absent.
    Acquire(Index),
    /// Delete the key unless it was modified after this index.
    Delete(Index),
    /// Close the lease.
    Close,
}

impl ElectionWorkload {
    pub(super) fn new(
        scenario: &Scenario,
        client_index: usize,
        is_old_client: bool,
    ) -> ElectionWorkload {
        let mut rng = Random::stream(scenario.seed, &format!("leader key of {client_index}"));
        let participates = rng.permille(500) && !is_old_client;
        let rate_permille = if participates { rng.between(50, 500) } else { 0 };
        let server_name = format!("server {client_index}").into_bytes();
        ElectionWorkload {
            rate_permille,
            server_name,
            lease_count: 0,
            lease: None,
            next_step: ElectionStep::Inspect,
            rng,
        }
    }

    /// The longest time for which this workload may stall the client.
    pub(super) const fn max_stall(&self) -> Duration {
        Duration::from_millis(if self.rate_permille > 0 { 2 * MAX_LEASE_MS } else { 0 })
    }

    /// Randomly decides whether the client's next request comes from this workload.
    pub(super) const fn should_run(&mut self) -> bool {
        self.rng.permille(self.rate_permille)
    }

    pub(super) fn next_request(&mut self) -> ClientRequest {
        let Some(lease) = &self.lease else { return self.inspect_request() };
        let id = SessionId { name: &lease.name, opened_at: lease.opened_at };
        let request = match self.next_step {
            ElectionStep::Inspect => return self.inspect_request(),
            ElectionStep::Renew => {
                ClientRequest::command(&Command::OpenSession { id, timeout: Some(lease.ttl) })
            }
            ElectionStep::Acquire(mod_index) => {
                // Alternate between the two forms of the transaction after every second lease.
                txn_request(&if (self.lease_count / 2).is_multiple_of(2) {
                    acquire_txn(&self.server_name, lease)
                } else {
                    acquire_if_unchanged_txn(&self.server_name, lease, mod_index)
                })
            }
            ElectionStep::Delete(mod_index) => {
                txn_request(&delete_txn(mod_index, self.rng.permille(500)))
            }
            ElectionStep::Close => ClientRequest::command(&Command::CloseSession(id)),
        };
        request.expect("the request is small")
    }

    fn inspect_request(&self) -> ClientRequest {
        let sessions = self.lease.iter().map(|lease| &lease.name[..]).collect();
        let inspection =
            Inspection { ranges: vec![RangeQuery::new(LEADER_KEY, LEADER_KEY_END)], sessions };
        ClientRequest::inspection(&inspection, Consistency::Linearizable)
            .expect("the request is small")
    }

    /// Handles the result of a request. Returns how long the client should stall before its next
    /// request.
    fn handle_result(
        &mut self,
        result: &Result<ReplyBody, ClientError>,
        history: &mut LeaderKeyHistory,
    ) -> Duration {
        let step = std::mem::replace(&mut self.next_step, ElectionStep::Inspect);
        match result {
            Ok(ReplyBody::Answer { log_time, answer: response, .. }) => {
                return self.handle_inspection(*log_time, response, history);
            }
            Err(ClientError::Unknown(_)) if matches!(step, ElectionStep::Acquire(_)) => {
                self.lease.iter_mut().for_each(|lease| lease.may_still_acquire = true);
            }
            _ => {}
        }
        Duration::ZERO
    }

    /// Records the inspected state of the key and the lease, and chooses the next step. Returns how
    /// long to stall.
    fn handle_inspection(
        &mut self,
        log_time: LogTime,
        page: &[u8],
        history: &mut LeaderKeyHistory,
    ) -> Duration {
        let page = InspectedPage::decode(page).expect("the inspection response is well-formed");
        let (mut key, mut session) = (None, None);
        for part in &page.parts {
            match part {
                InspectedPart::Key(info) => key = Some(info),
                InspectedPart::Session(info) => session = *info,
                _ => {}
            }
        }
        let leader = key.map(|key| (key.created, key.value.unwrap_or_default().to_vec()));
        history.record_observation(page.id.index, page.log_time, leader.clone());
        // Choose the next action: 0 closes the lease, 1 deletes the key, 2 restarts, 3 to 7 renew
        // the lease, and 8 to 11 only inspect again. Acquiring an available key takes priority over
        // the last two.
        let roll = self.rng.below(12);
        let session = session.filter(|session| {
            self.lease.as_ref().is_some_and(|lease| lease.opened_at == session.opened_at)
        });
        let (Some(lease), Some(session)) = (&mut self.lease, session) else {
            self.start_new_lease(log_time);
            return Duration::ZERO;
        };
        let ttl = lease.ttl;
        let owned_key = key.filter(|key| key.end == Expiry::WithSession(&lease.name));
        let can_acquire = key.is_none_or(|key| key.value == Some(&self.server_name[..]));
        lease.is_closing |= roll == 0;
        // Simulates a server that restarts while its previous lease is still open.
        let should_restart = roll == 2 && !lease.is_closing && !lease.may_still_acquire;
        if let (Some(_), Some(leader)) = (owned_key, leader) {
            recorder::mark("world", "the leader key is held");
            history.record_leadership(leader.clone(), page.id.index, session.expires_at);
            if lease.is_closing || roll == 1 {
                history.record_resignation(&leader);
            } else if should_restart {
                history.record_lease_change(&leader);
            }
        }
        self.next_step = match (roll, owned_key) {
            _ if lease.is_closing => ElectionStep::Close,
            (1, Some(owned_key)) => ElectionStep::Delete(owned_key.mod_index),
            (_, None) if can_acquire => {
                ElectionStep::Acquire(key.map_or(Index::ZERO, |key| key.mod_index))
            }
            (3..8, _) => ElectionStep::Renew,
            _ => ElectionStep::Inspect,
        };
        if should_restart {
            self.start_new_lease(log_time);
        }
        // Occasionally stall for long enough to lose the lease.
        if self.rng.permille(100) { ttl * self.rng.between(1, 2) as u32 } else { Duration::ZERO }
    }

    fn start_new_lease(&mut self, log_time: LogTime) {
        // The names end in `1`, `1'`, `3`, `3'` and so on, so every second name has the previous
        // one as a prefix.
        let name = format!(" {}{}", self.lease_count | 1, ["", "'"][self.lease_count as usize % 2]);
        let name = [&self.server_name[..], name.as_bytes()].concat();
        self.lease_count += 1;
        let ttl = Duration::from_millis(self.rng.between(MIN_LEASE_MS, MAX_LEASE_MS));
        self.lease = Some(Lease {
            name,
            opened_at: log_time,
            ttl,
            is_closing: false,
            may_still_acquire: false,
        });
        self.next_step = ElectionStep::Renew;
    }
}

/// Builds Patroni's transaction for acquiring the key with a new lease. If the key already holds
/// the server's name, it is put again. Otherwise a nested transaction puts the key if it is absent.
fn acquire_txn(server_name: &[u8], lease: &Lease) -> TransactionBuilder {
    let lease_open = lease_open_condition(lease);
    let has_own_name = Condition {
        key: LEADER_KEY,
        sign: CompareOp::Equal,
        operand: Comparand::Value(server_name),
    };
    let put = Action::PutWithSession { key: LEADER_KEY, value: server_name, session: &lease.name };
    let mut if_absent = TransactionBuilder::default();
    if_absent.require(&lease_open).require(&Condition::absent(LEADER_KEY)).then_do(&put);
    let mut builder = TransactionBuilder::default();
    builder.require(&lease_open).require(&has_own_name).then_do(&put);
    builder.otherwise_do(&Action::Nested(if_absent.transaction().expect("the request is small")));
    builder
}

/// Builds the equivalent transaction in the style of `raft-gate`: the comparisons were evaluated on
/// an earlier read, and the key is put only if it hasn't been written or deleted since `mod_index`.
fn acquire_if_unchanged_txn(
    server_name: &[u8],
    lease: &Lease,
    mod_index: Index,
) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    let operand = Comparand::ModIndex(mod_index);
    builder.require(&lease_open_condition(lease)).require(&Condition {
        key: LEADER_KEY,
        sign: CompareOp::Equal,
        operand,
    });
    builder.then_do(&Action::PutWithSession {
        key: LEADER_KEY,
        value: server_name,
        session: &lease.name,
    });
    builder
}

fn lease_open_condition(lease: &Lease) -> Condition<'_> {
    let operand = Comparand::SessionOpened(lease.opened_at);
    Condition { key: &lease.name, sign: CompareOp::Equal, operand }
}

/// Builds a transaction that deletes the key, by name or as a range, unless it was modified after
/// `mod_index`.
fn delete_txn(mod_index: Index, is_range: bool) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    let operand = Comparand::Range { to: LEADER_KEY_END, keys: 1, newest: mod_index };
    builder.require(&Condition { key: LEADER_KEY, sign: CompareOp::Equal, operand });
    builder.then_do(&if is_range {
        Action::DeleteRange { from: LEADER_KEY, to: LEADER_KEY_END, most: 1 }
    } else {
        Action::Change(Operation::Delete { key: LEADER_KEY })
    });
    builder
}

fn txn_request(builder: &TransactionBuilder) -> Result<ClientRequest, ClientError> {
    let transaction = builder.transaction().expect("the request is small");
    ClientRequest::command(&Command::Transact { session: None, transaction })
}

impl SimClient {
    pub(super) fn handle_election_result(
        &mut self,
        now_nanos: u64,
        result: &Result<ReplyBody, ClientError>,
        history: &mut LeaderKeyHistory,
    ) {
        if result.is_ok() {
            self.count_response(now_nanos / 1000);
        }
        let stall = self.election.handle_result(result, history);
        if !stall.is_zero() {
            self.timer.set(now_nanos + stall.as_nanos() as u64);
        }
    }
}
