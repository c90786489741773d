//! Transactions in the reference model: conditions, actions and rollback.

use std::cmp::Ordering;

use super::{ModelExpiry, ReferenceModel, previous_state};
use crate::kv::{
    Action, CommandRejection, Comparand, CompareOp, Condition, ExpiryPolicy, Operation, Response,
    Transaction,
};

impl ReferenceModel {
    /// Executes a transaction, and rolls it back if it is rejected. `value_budget` is the number of
    /// value bytes that the response may still contain.
    pub(super) fn transact(
        &mut self,
        transaction: &Transaction<'_>,
        session: Option<&[u8]>,
        value_budget: &mut usize,
    ) -> Response<'static> {
        let (before, budget_before) = (self.clone(), *value_budget);
        let response = self.transact_without_rollback(transaction, session, value_budget);
        if let Response::Refused(_) = response {
            (*self, *value_budget) = (before, budget_before);
        }
        response
    }

    /// Like `transact`, but keeps the writes made before a rejection.
    fn transact_without_rollback(
        &mut self,
        transaction: &Transaction<'_>,
        session: Option<&[u8]>,
        value_budget: &mut usize,
    ) -> Response<'static> {
        let mut matched = true;
        for Condition { key, sign, operand } in transaction.conditions() {
            let order = match self.compare(key, operand) {
                Ok(order) => order,
                Err(rejection) => return Response::Refused(rejection),
            };
            matched = order.is_some_and(|order| match sign {
                CompareOp::Equal => order.is_eq(),
                CompareOp::NotEqual => order.is_ne(),
                CompareOp::Less => order.is_lt(),
                CompareOp::Greater => order.is_gt(),
                CompareOp::AtMost => order.is_le(),
                CompareOp::AtLeast => order.is_ge(),
            });
            if !matched {
                break;
            }
        }
        let mut responses = Vec::new();
        for action in transaction.actions(matched) {
            let response = match action {
                Action::Get { key } => {
                    Response::Found(previous_state(self.map.get(key), value_budget))
                }
                Action::Change(operation) => {
                    self.apply_operation(&operation, session, value_budget)
                }
                Action::Replace { key, value } => Response::Put { version: self.write(key, value) },
                Action::PutWithSession { key, value, session } => {
                    if self.find_open_session(session).is_none() {
                        return Response::Refused(CommandRejection::SessionForgotten);
                    }
                    let lifetime = ExpiryPolicy::Session;
                    let operation = Operation::PutFor { key, value, lifetime };
                    self.apply_operation(&operation, Some(session), value_budget)
                }
                Action::DeleteRange { from, to, most } => {
                    let in_range = |key: &[u8]| key >= from && (to.is_empty() || key < to);
                    let range = self.map.keys().filter(|key| in_range(key)).take(most as usize);
                    let range: Vec<Vec<u8>> = range.cloned().collect();
                    range.iter().for_each(|key| _ = self.remove_key(key));
                    Response::Deleted { existed: !range.is_empty() }
                }
                Action::Attempt(operation) => {
                    responses.push(self.apply_operation(&operation, session, value_budget));
                    continue;
                }
                Action::Nested(nested) => {
                    responses.push(self.transact(&nested, session, value_budget));
                    continue;
                }
            };
            if let Response::Refused(_) = response {
                return response;
            }
            responses.push(response);
        }
        Response::Transacted { matched, answers: responses }
    }

    /// Compares the key's current state with the operand. Returns `None` if there is nothing to
    /// compare.
    fn compare(
        &self,
        key: &[u8],
        operand: Comparand<'_>,
    ) -> Result<Option<Ordering>, CommandRejection> {
        let item = self.map.get(key);
        Ok(match operand {
            Comparand::Value(value) => item.map(|(current, ..)| current[..].cmp(value)),
            Comparand::Number(number) => match self.integer_value(key) {
                Some(current) => Some(current.cmp(&number)),
                None => return Err(CommandRejection::NotANumber),
            },
            Comparand::Version(version) => {
                Some(item.map_or(0, |(_, current, _)| *current).cmp(&version))
            }
            Comparand::ModIndex(index) => {
                Some(item.map_or(0, |(.., current)| *current).cmp(&index.0))
            }
            Comparand::State { mod_index, expires_at } => {
                let current = match (item, self.expiries.get(key)) {
                    (None, _) => (0, 0),
                    (Some((.., index)), Some(ModelExpiry::Time(deadline))) => (*index, *deadline),
                    (Some((.., index)), _) => (*index, u64::MAX),
                };
                Some(current.cmp(&(mod_index.0, expires_at.0)))
            }
            Comparand::Range { to, keys, newest } => {
                let in_range = |current: &[u8]| current >= key && (to.is_empty() || current < to);
                let range = self.map.iter().filter(|(current, _)| in_range(current));
                let indexes: Vec<u64> = range.map(|(_, (.., index))| *index).collect();
                let highest = indexes.iter().max().copied().unwrap_or(0);
                Some((indexes.len() as u32, highest).cmp(&(keys, newest.0)))
            }
            Comparand::SessionOpened(time) => {
                let opened_at = self.find_open_session(key).map_or(0, |session| session.opened_at);
                Some(opened_at.cmp(&time.0))
            }
        })
    }
}
