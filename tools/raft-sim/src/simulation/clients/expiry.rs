//! The key expiry workload. A client puts a key with a TTL, queries its expiry time, and reads the
//! key at about that time. No read may return the key after it has expired. Keys expire by log
//! time.

use std::mem;
use std::time::Duration;

use raft_client::ClientRequest;
use raft_model::{Index, LogTime};
use raft_state::kv::{Command, Expiry, ExpiryPolicy, Operation, Query, Response, Scan};
use raft_wire::{Consistency, ReplyBody};

use super::SimClient;
use crate::simulation::random::Random;
use crate::simulation::scenario::Scenario;

/// One client's state in the expiry workload.
#[derive(Debug)]
pub(super) struct ExpiryWorkload {
    key: Vec<u8>,
    state: KeyState,
    /// The share of the client's requests that put the key.
    rate_permille: u64,
    rng: Random,
}

/// What the client knows about its key.
#[derive(Clone, Copy, Debug, Default)]
enum KeyState {
    /// The key may not exist.
    #[default]
    Unknown,
    /// The key was written at this index.
    Written(Index),
    /// The key was written at this index, and expires at this log time.
    Expires(Index, LogTime),
}

impl ExpiryWorkload {
    pub(super) fn new(scenario: &Scenario, client_index: usize) -> ExpiryWorkload {
        let mut rng = Random::stream(scenario.seed, &format!("expiring key of {client_index}"));
        ExpiryWorkload {
            key: format!("x{client_index}").into_bytes(),
            state: KeyState::Unknown,
            rate_permille: if rng.permille(500) { rng.between(20, 200) } else { 0 },
            rng,
        }
    }

    /// Decides whether the client's next request comes from this workload.
    pub(super) const fn should_run(&mut self) -> bool {
        !matches!(self.state, KeyState::Unknown) || self.rng.permille(self.rate_permille)
    }
}

impl SimClient {
    pub(super) fn next_expiry_request(&mut self) -> ClientRequest {
        let ExpiryWorkload { key, state, rng, .. } = &mut self.expiry;
        let query = match state {
            KeyState::Unknown => {
                let ttl = Duration::from_nanos(rng.log_uniform(10_000_000, 2_000_000_000));
                let expiry = ExpiryPolicy::TimeToLive(ttl);
                let operation = Operation::PutFor { key, value: b"", lifetime: expiry };
                let command = Command::Change { session: None, operation };
                return ClientRequest::command(&command).expect("the request is small");
            }
            KeyState::Written(_) => Query::Lifetime { key },
            KeyState::Expires(..) if rng.permille(300) => {
                Query::Scan(Scan { prefix: key, ..Scan::ALL })
            }
            KeyState::Expires(..) => Query::Get { keys: vec![key] },
        };
        let is_lease_read = rng.permille(300);
        let consistency =
            if is_lease_read { Consistency::Lease } else { Consistency::Linearizable };
        ClientRequest::query(&query, consistency).expect("the key is short")
    }

    /// Handles a response in this workload. While the key exists, the next request is scheduled for
    /// about its expiry time.
    pub(super) fn handle_expiry_response(&mut self, now: u64, body: &ReplyBody) {
        // This resets the state to `Unknown`, so the workload starts over unless a state is set
        // below.
        let state = mem::take(&mut self.expiry.state);
        if let (KeyState::Unknown, ReplyBody::Done { at, .. }) = (state, body) {
            self.expiry.state = KeyState::Written(at.index);
        }
        let ReplyBody::Answer { log_time, answer: response, .. } = body else { return };
        let Some((write_index, expires_at)) = observed_expiry(state, response) else { return };
        if expires_at <= *log_time {
            let key = self.expiry.key.escape_ascii();
            self.violation = Some(format!(
                "a read at log time {log_time:?} returned the key \"{key}\", which expired at \
                 {expires_at:?}"
            ));
        }
        self.expiry.state = KeyState::Expires(write_index, expires_at);
        self.timer.set(now + expires_at.0.saturating_sub(log_time.0));
    }
}

/// Returns the key's write index and expiry time, if the response shows that the client's write is
/// still visible.
fn observed_expiry(state: KeyState, response: &[u8]) -> Option<(Index, LogTime)> {
    match (state, Response::decode(response).ok()?) {
        (KeyState::Written(index), Response::KeyEnd(Some(Expiry::At(expires_at)))) => {
            Some((index, expires_at))
        }
        (KeyState::Expires(index, expires_at), Response::Values(items)) => {
            let is_present = items.iter().flatten().any(|item| item.mod_index == index);
            is_present.then_some((index, expires_at))
        }
        (KeyState::Expires(index, expires_at), Response::Page { items, .. }) => {
            let is_present = items.iter().any(|item| item.mod_index == index);
            is_present.then_some((index, expires_at))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use raft_state::kv::Item;

    use super::*;
    use crate::simulation::ScenarioOverrides;

    #[test]
    fn read_of_expired_key_is_a_violation() {
        let mut client = SimClient::new(&Scenario::generate(1, &ScenarioOverrides::default()), 0);
        let mut is_violation = |mod_index, log_time| {
            client.expiry.state = KeyState::Expires(Index(5), LogTime(100));
            let item = Item { value: b"", version: 1, mod_index: Index(mod_index) };
            let mut response = BytesMut::new();
            Response::Values(vec![Some(item)]).encode(&mut response);
            let (read_index, log_time, response) = (Index(9), LogTime(log_time), response.freeze());
            let body =
                ReplyBody::Answer { read_index, log_time, heard_ago: None, answer: response };
            client.handle_expiry_response(0, &body);
            client.violation.take().is_some()
        };
        assert!(!is_violation(5, 99));
        assert!(is_violation(5, 100));
        assert!(!is_violation(6, 100), "a later entry rewrote the key");
    }
}
