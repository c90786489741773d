//! The requests of each workload, and what their replies mean.

use std::time::Instant;

use raft_client::Channel;
use raft_ctl_args::Operation;
use raft_model::Index;
use raft_state::kv::{
    self, Action, Answer, Command, Comparand, Condition, Query, Scan, SessionPart, Sign,
    TransactionBuilder,
};
use raft_wire::{LeaderHint, RefusalCode, ReplyBody};

use super::ledger::Put;
use super::plan::{Maker, Mark, PREFIX, Plan};
use super::timeline::Kind;
use crate::explain;

/// All that is needed to send a request, or to send it again.
#[derive(Clone, Copy)]
pub(super) struct Request {
    /// Its latency counts from here, however often it is sent.
    pub(super) start: Instant,
    /// Its first key.
    pub(super) key: u64,
    /// The value that it writes, or `None` for a read.
    pub(super) mark: Option<Mark>,
    /// Its number in the connection's session.
    pub(super) number: Option<u64>,
}

/// A request that was carried out.
pub(super) struct Success {
    /// The entry in which it took effect, or as of which it has read.
    pub(super) at: Index,
    /// How many keys it has read or written.
    pub(super) keys: u64,
}

/// An attempt that has failed.
pub(super) struct Fault {
    pub(super) code: &'static str,
    /// Whether it may have taken effect.
    pub(super) is_in_doubt: bool,
    /// Whether a retry is useless.
    pub(super) is_final: bool,
    pub(super) leader: Option<LeaderHint>,
}

impl Fault {
    pub(super) fn unknown(code: &'static str) -> Fault {
        Fault { code, is_in_doubt: true, is_final: false, leader: None }
    }

    pub(super) fn abandoned(code: &'static str) -> Fault {
        Fault { is_final: true, ..Fault::unknown(code) }
    }
}

impl Request {
    pub(super) fn kind(&self) -> Kind {
        match self.mark {
            Some(_) => Kind::Write,
            None => Kind::Read,
        }
    }

    /// Adds the request to the output of the channel.
    pub(super) fn encode(
        &self,
        id: u64,
        session: Option<SessionPart<'_>>,
        plan: &Plan,
        maker: &mut Maker,
        channel: &mut Channel,
    ) {
        match (self.mark, plan.operation) {
            (None, _) => {
                channel.question(id, plan.timeout, plan.consistency, &self.query(plan, maker))
            }
            (Some(_), Operation::Txn) => {
                let builder = self.transaction(plan, maker);
                let transaction = builder.transaction().expect("the plan is within the limits");
                channel.change(id, plan.timeout, &Command::Transact { session, transaction });
            }
            (Some(mark), _) => {
                let (key, value) = maker.record(self.key, mark);
                let operation = kv::Operation::Put { key, value };
                channel.change(id, plan.timeout, &Command::Change { session, operation });
            }
        }
    }

    fn query<'a>(&self, plan: &Plan, maker: &'a mut Maker) -> Query<'a> {
        if plan.operation != Operation::Scan {
            let (key, _) = maker.record(self.key, Mark(0));
            return Query::Get { keys: vec![key] };
        }
        let limit = plan.keys_per_request;
        // A scan that began later would run out of keys.
        let starts = plan.keys - u64::from(limit) + 1;
        let (from, _) = maker.record(self.key % starts, Mark(0));
        Query::Scan(Scan { prefix: PREFIX, from, limit, ..Scan::ALL })
    }

    /// The comparisons always hold, so that all transactions do the same work.
    fn transaction(&self, plan: &Plan, maker: &mut Maker) -> TransactionBuilder {
        let mut builder = TransactionBuilder::default();
        for put in self.puts(plan) {
            let (key, value) = maker.record(put.key, put.mark);
            let operand = Comparand::Version(u64::MAX);
            builder.require(&Condition { key, sign: Sign::Less, operand });
            builder.then_do(&Action::Change(kv::Operation::Put { key, value }));
        }
        builder
    }

    /// What the request writes.
    pub(super) fn puts(&self, plan: &Plan) -> impl Iterator<Item = Put> + use<> {
        let mark = self.mark;
        plan.written_keys(self.key).map_while(move |key| Some(Put { key, mark: mark? }))
    }
}

/// Interprets a reply.
pub(super) fn outcome(reply: &ReplyBody, plan: &Plan) -> Result<Success, Fault> {
    let (at, answer) = match reply {
        ReplyBody::Done { at, answer } => (at.index, answer),
        ReplyBody::Answer { read_index, answer, .. } => (*read_index, answer),
        ReplyBody::Refused { code, leader, text } => {
            return Err(Fault {
                code: explain::name_of(*code, text),
                is_in_doubt: false,
                // Writes that wait for space would keep the reads of a mixed load from being sent.
                is_final: !code.retry_safe() || *code == RefusalCode::DiskFull,
                leader: leader.clone(),
            });
        }
        _ => return Err(Fault::unknown("unknown")),
    };
    // The state machine refuses no plain put or get, so their answers needn't be decoded.
    if !plan.session && !matches!(plan.operation, Operation::Txn | Operation::Scan) {
        return Ok(Success { at, keys: 1 });
    }
    let keys = match Answer::decode(answer) {
        Ok(Answer::Refused(refusal)) => return Err(Fault::abandoned(refusal.name())),
        Ok(Answer::Page { items, .. }) => items.len(),
        Ok(Answer::Transacted { answers, .. }) => answers.len(),
        Ok(_) => 1,
        Err(_) => return Err(Fault::abandoned("unknown")),
    };
    Ok(Success { at, keys: keys as u64 })
}
