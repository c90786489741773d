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
        let (savepoint, budget_before) = (self.clone(), *value_budget);
        let response = self.transact_without_rollback(transaction, session, value_budget);
        if let Response::Refused(_) = response {
            (*self, *value_budget) = (savepoint, budget_before);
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
        for Condition { key, sign: op, operand } in transaction.conditions() {
            let ordering = match self.compare(key, operand) {
                Ok(ordering) => ordering,
                Err(rejection) => return Response::Refused(rejection),
            };
            matched = ordering.is_some_and(|ordering| match op {
                CompareOp::Equal => ordering.is_eq(),
                CompareOp::NotEqual => ordering.is_ne(),
                CompareOp::Less => ordering.is_lt(),
                CompareOp::Greater => ordering.is_gt(),
                CompareOp::AtMost => ordering.is_le(),
                CompareOp::AtLeast => ordering.is_ge(),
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
                    let policy = ExpiryPolicy::Session;
                    let operation = Operation::PutFor { key, value, lifetime: policy };
                    self.apply_operation(&operation, Some(session), value_budget)
                }
                Action::DeleteRange { from, to, most: limit } => {
                    let in_range = |key: &[u8]| key >= from && (to.is_empty() || key < to);
                    let keys = self.map.keys().filter(|key| in_range(key)).take(limit as usize);
                    let keys: Vec<Vec<u8>> = keys.cloned().collect();
                    keys.iter().for_each(|key| _ = self.remove_key(key));
                    Response::Deleted { existed: !keys.is_empty() }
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
            Comparand::Range { to, keys: key_count, newest: max_mod_index } => {
                let in_range = |current: &[u8]| current >= key && (to.is_empty() || current < to);
                let range = self.map.iter().filter(|(current, _)| in_range(current));
                let mod_indexes: Vec<u64> = range.map(|(_, (.., index))| *index).collect();
                let actual_max_mod_index = mod_indexes.iter().max().copied().unwrap_or(0);
                Some(
                    (mod_indexes.len() as u32, actual_max_mod_index)
                        .cmp(&(key_count, max_mod_index.0)),
                )
            }
            Comparand::SessionOpened(time) => {
                let opened_at = self.find_open_session(key).map_or(0, |session| session.opened_at);
                Some(opened_at.cmp(&time.0))
            }
        })
    }
}
