//! Finds the comparisons that an empty value satisfies. To a command, a map is an empty value, so
//! these would let it replace a map that it has never seen.

use raft_model::ByteReader;

use super::action::Action;
use super::command::TRANSACTION_TAG;
use super::condition::Comparand;
use super::operation::{COMPARE_AND_SWAP_TAG, ExpectedState, Operation};
use super::transaction::Transaction;
use crate::machine::command::SessionHeader;

/// The keys with such a comparison in an encoded command, which must be
/// [valid](super::check_command), and the command's session. `None` if there are no such keys.
#[inline(always)]
#[must_use]
pub fn keys_compared_as_empty(command: &[u8]) -> Option<(Vec<&[u8]>, Option<SessionHeader<'_>>)> {
    let mut reader = ByteReader::new(command);
    let tag = reader.u8("operation").ok();
    let tag = tag.filter(|tag| matches!(*tag, COMPARE_AND_SWAP_TAG | TRANSACTION_TAG))?;
    let session = SessionHeader::decode(&mut reader).ok()?;
    let keys = match tag {
        TRANSACTION_TAG => {
            Transaction::decode_unvalidated(&mut reader).ok()?.keys_compared_as_empty()
        }
        _ => Vec::from_iter(swapped_if_empty(Operation::decode(tag, &mut reader).ok()?)),
    };
    (!keys.is_empty()).then_some((keys, session))
}

impl<'a> Transaction<'a> {
    /// The keys with a comparison that an empty value satisfies, in any branch.
    #[doc(hidden)]
    #[must_use]
    pub fn keys_compared_as_empty(&self) -> Vec<&'a [u8]> {
        let conditions = self.conditions().filter(|condition| {
            matches!(condition.operand, Comparand::Value(value)
                if condition.sign.is_satisfied_by(0.cmp(&value.len())))
        });
        let mut keys: Vec<&[u8]> = conditions.map(|condition| condition.key).collect();
        for action in self.actions(true).chain(self.actions(false)) {
            match action {
                Action::Change(operation) | Action::Attempt(operation) => {
                    keys.extend(swapped_if_empty(operation));
                }
                Action::Nested(nested) => keys.extend(nested.keys_compared_as_empty()),
                _ => {}
            }
        }
        keys
    }
}

const fn swapped_if_empty(operation: Operation<'_>) -> Option<&[u8]> {
    match operation {
        Operation::CompareAndSwap { key, expected: ExpectedState::Value([]), .. } => Some(key),
        _ => None,
    }
}
