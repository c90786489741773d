//! Client behavior under `simulate`, where the nodes run a custom state machine instead of the
//! key-value store. Clients send the commands and queries that the application's `CustomWorkload`
//! generates, and record the responses in it. At the end of the run, `simulation/custom_machine.rs`
//! checks these responses against a replay of the log.

use raft_client::{ClientError, ClientRequest, RejectionReason};
use raft_model::Index;
use raft_wire::{Consistency, RejectionCode, ReplyBody};

use super::{CallPurpose, SimClient};
use crate::simulation::custom_machine::{CustomWorkload, RecordedResponse, Request};

impl SimClient {
    /// Returns the next request. A client without a session opens one first. The fields of the
    /// returned purpose are later passed to [`SimClient::handle_custom_result`].
    pub(super) fn next_custom_request(
        &mut self,
        workload: &mut CustomWorkload,
    ) -> (ClientRequest, CallPurpose) {
        if self.session.is_none() {
            return self.open_session_request();
        }
        let machine_name = workload.machine_name;
        let (request, query) = match (workload.next_request)(&mut self.rng) {
            Request::Command(command) => (self.sequencer.propose(machine_name, &command), None),
            Request::Query(query) => (
                ClientRequest::query_bytes(machine_name, &query, Consistency::Linearizable),
                Some(query),
            ),
        };
        // Some client has already observed this index, so a linearizable response must not be
        // older.
        let min_index = workload.responses.keys().next_back().copied().unwrap_or_default();
        (
            request.expect("the workload's request isn't too long"),
            CallPurpose::CustomMachine { query, min_index },
        )
    }

    /// Handles the result of a request. `now` is in nanoseconds, and `query` is `None` for a
    /// command.
    ///
    /// An invalid request, or a response older than `min_index`, is stored in `self.violation`,
    /// which ends the run.
    pub(super) fn handle_custom_result(
        &mut self,
        now: u64,
        query: Option<Vec<u8>>,
        min_index: Index,
        result: Result<ReplyBody, ClientError>,
    ) {
        let (index, response) = match result {
            Ok(ReplyBody::Done { at, answer: response }) => {
                // Only commands count for the check that every client makes progress.
                let now_us = now / 1000;
                self.count_response(now_us);
                (at.index, response)
            }
            Ok(ReplyBody::Answer { read_index, answer: response, .. }) => (read_index, response),
            Err(ClientError::Refused(rejection))
                if matches!(
                    rejection.reason,
                    RejectionReason::Node { code: RejectionCode::BadRequest, .. }
                ) =>
            {
                let kind = if query.is_some() { "query" } else { "command" };
                self.violation =
                    Some(format!("the workload made an invalid {kind}: {}", rejection.reason));
                return;
            }
            // After any other error, there is no response to check.
            _ => return self.maybe_end_session(),
        };
        if index < min_index {
            self.violation = Some(format!(
                "stale response: it reflects entry {index}, but an earlier response reflected \
                 entry {min_index}"
            ));
        }
        let workload = self.custom_workload.as_ref().expect("the request came from the workload");
        workload
            .borrow_mut()
            .responses
            .entry(index)
            .or_default()
            .push(RecordedResponse { query, response });
    }
}
