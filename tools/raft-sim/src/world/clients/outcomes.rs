//! A client of an earlier version, which asks for the outcomes of other clients' requests. Nodes
//! must refuse to tell it what it couldn't read.

use raft_client::{Ask, Failure, Greeting, Reason};
use raft_model::StartNumber;
use raft_state::kv::{Query, is_newer_answer};
use raft_wire::{Consistency, RefusalCode, ReplyBody};

use super::Client;
use crate::check::Payments;
use crate::world::journal;
use crate::world::random::Random;
use crate::world::scenario::{Fault, Scenario};

/// The highest feature level without nested transactions.
const OLDER: u32 = 2;

/// How a client of an earlier version asks for outcomes.
#[derive(Debug)]
pub(super) struct Outcomes {
    /// Whether the client is of an earlier version.
    pub(super) is_older: bool,
    clients: u64,
    random: Random,
}

impl Outcomes {
    pub(super) fn new(scenario: &Scenario, index: usize) -> Outcomes {
        let mut random = Random::stream(scenario.seed, &format!("version of client {index}"));
        let is_older =
            scenario.has(Fault::Upgrades) && index < scenario.clients && random.permille(300);
        Outcomes { is_older, clients: scenario.all_clients() as u64, random }
    }

    /// What the client says in the handshake.
    pub(super) fn greeting(&self, start: StartNumber) -> Greeting {
        let greeting = Greeting::new(Some("simulated"), start);
        if self.is_older { greeting.of_level(OLDER) } else { greeting }
    }

    /// Whether the client's next call asks for an outcome.
    pub(super) const fn is_next(&mut self) -> bool {
        self.is_older && self.random.permille(400)
    }

    /// Asks for the outcome of any request, or of a payment. Only those have nested transactions.
    pub(super) fn draw(&mut self, payments: &Payments) -> Ask {
        let client = self.random.below(self.clients);
        let session = self.random.between(1, 3);
        let any = (format!("client {client} {session}").into_bytes(), self.random.spread(1, 64));
        let payment = payments.last_numbered.clone().filter(|_| self.random.coin());
        let (name, number) = payment.unwrap_or(any);
        let query = Query::Outcome { name: &name, number };
        Ask::query(&query, Consistency::Linearizable).expect("the name is short")
    }
}

impl Client {
    pub(super) fn handle_outcome_answer(&mut self, result: &Result<ReplyBody, Failure>) {
        match result {
            Ok(ReplyBody::Answer { answer, .. }) if is_newer_answer(answer) => {
                let text = "a client of an earlier version is told an outcome that it can't read";
                self.finding = Some(text.to_owned());
            }
            Err(Failure::Refused(refused))
                if matches!(
                    refused.reason,
                    Reason::Node { code: RefusalCode::Unsupported, .. }
                ) =>
            {
                journal::mark("world", "newer answer refused");
            }
            _ => {}
        }
    }
}
