//! A workload in which clients compete for one session name. No two of them may open the same
//! session, because they would then use the same sequence numbers.

use std::collections::BTreeSet;

use raft_client::{ClientError, ClientRequest, Session};
use raft_model::LogTime;
use raft_state::kv::Response;
use raft_wire::ReplyBody;

use crate::simulation::random::Random;
use crate::simulation::scenario::Scenario;

const SESSION_NAME: &[u8] = b"contested";

/// One client's state in this workload.
#[derive(Debug)]
pub(super) struct SessionRaceWorkload {
    /// The share of the client's requests that start a race.
    rate_permille: u64,
    /// The opening time of the session that the client opens next, once it has read one.
    opened_at: Option<LogTime>,
    rng: Random,
}

impl SessionRaceWorkload {
    pub(super) fn new(scenario: &Scenario, client_index: usize, is_old_client: bool) -> Self {
        let rng = Random::stream(scenario.seed, &format!("session race of {client_index}"));
        let has_races = Random::stream(scenario.seed, "session races").permille(300);
        let rate_permille = if has_races && !is_old_client { 50 } else { 0 };
        SessionRaceWorkload { rate_permille, opened_at: None, rng }
    }

    /// Randomly decides whether the client's next request comes from this workload.
    pub(super) const fn should_run(&mut self) -> bool {
        self.opened_at.is_some() || self.rng.permille(self.rate_permille)
    }

    pub(super) fn next_request(&mut self) -> ClientRequest {
        let request = match self.opened_at {
            None => Session::state_request(SESSION_NAME),
            Some(time) => Session::new(SESSION_NAME, time).open_with_nonce(self.rng.next_u64()),
        };
        request.expect("the name is short")
    }

    /// Handles the result of a request, and returns the violation that it shows, if any.
    /// `opened_sessions` has the opening times of the sessions that any client has opened.
    pub(super) fn handle_result(
        &mut self,
        result: &Result<ReplyBody, ClientError>,
        opened_sessions: &mut BTreeSet<LogTime>,
    ) -> Option<String> {
        match (self.opened_at.take(), result) {
            (None, Ok(ReplyBody::Answer { log_time, answer, .. })) => {
                // Two reads seldom get the same log time, so often act as if this one had.
                self.opened_at = Some(match Response::decode(answer) {
                    Ok(Response::Session(Some(state))) if self.rng.flip_coin() => state.opened_at,
                    _ => *log_time,
                });
                None
            }
            (Some(time), Ok(_)) if !opened_sessions.insert(time) => {
                Some(format!("two clients have opened the session with opening time {}", time.0))
            }
            _ => None,
        }
    }
}
