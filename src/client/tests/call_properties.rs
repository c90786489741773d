//! A property test: a call keeps its guarantees under any sequence of replies, disconnects and
//! timeouts.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use raft_model::{LogTime, Time};
use raft_state::kv::{CommandRejection, Response};
use raft_wire::{HelloRejection, RejectionCode, ReplyBody};

use super::call_harness::{
    CallHarness, connection_lost, connection_refused, read_request, sequenced_write_request,
    write_request,
};
use super::support::{PUT_RESPONSE, endpoint, rejection_reply, write_reply};
use crate::{
    CallAction, CallEvent, ClientError, ClientRequest, ConnectError, ConnectionLostError, Options,
};

#[derive(Clone, Copy, Debug)]
struct RandomStep {
    event_selector: u8,
    rejection_selector: u8,
    /// The port in a rejection's leader hint. 5 means that there is no hint.
    hint_port: u16,
    hint_term: u64,
    /// The share of the action's timeout that elapses before the event, in units of 1/2550.
    delay: u8,
}

fn arb_steps() -> impl Strategy<Value = Vec<RandomStep>> {
    let step = (any::<u8>(), any::<u8>(), 1..6_u16, 0..5_u64, any::<u8>()).prop_map(
        |(event_selector, rejection_selector, hint_port, hint_term, delay)| RandomStep {
            event_selector,
            rejection_selector,
            hint_port,
            hint_term,
            delay,
        },
    );
    vec(step, 1..60)
}

/// Generates `(request, is_repeatable, has_effect)`.
fn arb_request() -> impl Strategy<Value = (ClientRequest, bool, bool)> {
    prop_oneof![
        3 => Just((write_request(), false, true)),
        3 => Just((sequenced_write_request(), true, true)),
        1 => Just((read_request(), true, false)),
        1 => Just((ClientRequest::transfer(None), false, true)),
        1 => Just((ClientRequest::status(), true, false)),
    ]
}

/// Picks the store's response to a write: a rejection or a success, with equal probability.
fn store_response(step: RandomStep) -> Response<'static> {
    let rejections = [
        CommandRejection::NotANumber,
        CommandRejection::SessionForgotten,
        CommandRejection::AboveWindow { lowest: 1 },
        CommandRejection::SessionInUse { opened_at: LogTime(1) },
    ];
    match rejections.get(usize::from(step.rejection_selector % 8)) {
        Some(rejection) => Response::Refused(*rejection),
        None => PUT_RESPONSE,
    }
}

/// What really happened to the attempts.
#[derive(Default, Debug)]
struct GroundTruth {
    attempt_count: usize,
    /// How many attempts may have taken effect, or may still do so.
    possibly_applied: usize,
    /// Whether the state machine has decided the outcome.
    is_decided: bool,
    is_session_lost: bool,
}

impl GroundTruth {
    /// Generates the event that follows a send, and records its true effect.
    fn reply_event(&mut self, request: &ClientRequest, step: RandomStep) -> CallEvent {
        match step.event_selector % 16 {
            0..8 => {
                let code = RejectionCode::ALL
                    [usize::from(step.rejection_selector) % RejectionCode::ALL.len()];
                let leader = (step.hint_port < 5).then_some((step.hint_term, step.hint_port));
                return CallEvent::Replied(rejection_reply(code, leader));
            }
            8 => {
                let response = store_response(step);
                let body = write_reply(1, &response);
                match response {
                    // A node that sends a mismatched reply may have done anything.
                    _ if !request.matches_reply(&body) => self.possibly_applied += 1,
                    Response::Refused(CommandRejection::SessionForgotten) => {
                        self.is_session_lost = true
                    }
                    Response::Refused(CommandRejection::NotANumber) => self.is_decided = true,
                    Response::Refused(_) => {}
                    _ => self.possibly_applied += 1,
                }
                return CallEvent::Replied(body);
            }
            _ => self.possibly_applied += 1,
        }
        match step.event_selector % 16 {
            9 => CallEvent::Replied(ReplyBody::Pong),
            10..12 => CallEvent::Replied(ReplyBody::Unknown { text: String::new() }),
            12 => CallEvent::Lost(ConnectionLostError::Goodbye("stopping".to_owned())),
            13 => CallEvent::TimePassed,
            _ => connection_lost(),
        }
    }
}

fn connect_event(step: RandomStep) -> CallEvent {
    match step.event_selector % 8 {
        0 => connection_refused(),
        1 => CallEvent::TimePassed,
        2 => CallEvent::Unopened(ConnectError::Refused {
            code: HelloRejection::ALL
                [usize::from(step.rejection_selector) % HelloRejection::ALL.len()],
            text: String::new(),
        }),
        _ => CallEvent::Connected,
    }
}

fn check_call(
    request: &(ClientRequest, bool, bool),
    mut harness: CallHarness,
    steps: &[RandomStep],
) {
    let (request, is_repeatable, has_effect) = request;
    let mut truth = GroundTruth::default();
    for (step_count, step) in steps.iter().cycle().enumerate() {
        assert!(step_count < 20_000, "the call doesn't terminate");
        let Some(until) = harness.action_deadline() else { break };
        assert!(harness.now <= until && until <= harness.deadline);
        let event = match harness.action {
            CallAction::Connect { .. } => connect_event(*step),
            CallAction::Send { .. } => {
                truth.attempt_count += 1;
                assert!(*is_repeatable || truth.possibly_applied == 0, "unsafe retry: {truth:?}");
                truth.reply_event(request, *step)
            }
            _ => CallEvent::TimePassed,
        };
        harness.now = match event {
            CallEvent::TimePassed => until,
            _ => harness.now + until.since(harness.now) * u32::from(step.delay) / 2550,
        };
        harness.inject(event);
    }
    match harness.action {
        CallAction::End(Err(ClientError::Refused(rejected))) => {
            let had_no_effect = truth.possibly_applied == 0 || truth.is_decided || !has_effect;
            assert!(had_no_effect, "{} though {truth:?}", rejected.reason);
        }
        CallAction::End(Err(ClientError::Unknown(unknown))) => {
            let is_uncertain = *has_effect && (truth.possibly_applied > 0 || truth.is_session_lost);
            assert!(is_uncertain, "{} though {truth:?}", unknown.doubt);
        }
        CallAction::End(Ok(_)) => assert!(truth.attempt_count > 0),
        other => panic!("the call hasn't finished: {other:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4096))]

    #[test]
    fn call_meets_deadline_retries_safely_and_reports_true_outcome(
        request in arb_request(),
        timeout_ms in 1..8_000_u64,
        patient in any::<bool>(),
        fixed in any::<bool>(),
        nodes in 1..4_u16,
        seed in any::<u64>(),
        steps in arb_steps(),
    ) {
        let options = Options {
            endpoints: (1..=nodes).map(endpoint).collect(),
            timeout: Duration::from_millis(timeout_ms),
            patient,
            fixed,
            ..Options::new(vec![endpoint(1)])
        };
        check_call(&request, CallHarness::new(request.0.clone(), options, seed, Time::from_nanos(seed >> 8)), &steps);
    }
}
