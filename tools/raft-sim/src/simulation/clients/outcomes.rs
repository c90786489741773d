//! A workload for old client versions, which query the outcomes of other clients' requests. A node
//! must reject such a query if the old client couldn't decode the response.

use raft_client::{ClientError, ClientRequest, HandshakeOptions, RejectionReason};
use raft_model::StartNumber;
use raft_state::kv::{Query, has_nested_response};
use raft_wire::{Consistency, RejectionCode, ReplyBody};

use super::SimClient;
use crate::check::PaymentHistory;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::scenario::{Fault, Scenario};

/// The highest feature level without nested transactions.
const OLD_FEATURE_LEVEL: u32 = 2;

/// One client's state in this workload.
#[derive(Debug)]
pub(super) struct OutcomeWorkload {
    /// Whether the client simulates an old version.
    pub(super) is_old_client: bool,
    client_count: u64,
    rng: Random,
}

impl OutcomeWorkload {
    pub(super) fn new(scenario: &Scenario, client_index: usize) -> OutcomeWorkload {
        let mut rng = Random::stream(scenario.seed, &format!("version of client {client_index}"));
        let is_old_client = scenario.has_fault(Fault::Upgrades)
            && client_index < scenario.client_count
            && rng.permille(300);
        OutcomeWorkload { is_old_client, client_count: scenario.total_clients() as u64, rng }
    }

    /// Returns the handshake options, which announce a lower feature level for an old client.
    pub(super) fn handshake_options(
        &self,
        scenario: &Scenario,
        start: StartNumber,
    ) -> HandshakeOptions {
        let options = HandshakeOptions::new(scenario.cluster_name(), start);
        if self.is_old_client { options.with_feature_level(OLD_FEATURE_LEVEL) } else { options }
    }

    /// Randomly decides whether the client's next request is an outcome query.
    pub(super) const fn should_run(&mut self) -> bool {
        self.is_old_client && self.rng.permille(400)
    }

    /// Queries the outcome of a random request or of the latest payment. Only payments have nested
    /// transactions.
    pub(super) fn next_request(&mut self, payments: &PaymentHistory) -> ClientRequest {
        let client_index = self.rng.below(self.client_count);
        let session_number = self.rng.between(1, 3);
        let random_id = (
            format!("client {client_index} {session_number}").into_bytes(),
            self.rng.log_uniform(1, 64),
        );
        let payment_id = payments.last_session_seq.clone().filter(|_| self.rng.flip_coin());
        let (session_name, seq) = payment_id.unwrap_or(random_id);
        let query = Query::Outcome { name: &session_name, number: seq };
        ClientRequest::query(&query, Consistency::Linearizable).expect("the name is short")
    }
}

impl SimClient {
    pub(super) fn handle_outcome_result(&mut self, result: &Result<ReplyBody, ClientError>) {
        match result {
            Ok(ReplyBody::Answer { answer: response, .. }) if has_nested_response(response) => {
                let message = "an old client received an outcome that it can't decode";
                self.violation = Some(message.to_owned());
            }
            Err(ClientError::Refused(rejection))
                if matches!(
                    rejection.reason,
                    RejectionReason::Node { code: RejectionCode::Unsupported, .. }
                ) =>
            {
                recorder::mark("world", "newer answer refused");
            }
            _ => {}
        }
    }
}
