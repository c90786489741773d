//! Transactions: a list of conditions and two branches of actions. If all conditions hold, the
//! `then` branch is executed atomically; if not, the `otherwise` branch is.

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::action::Action;
use super::condition::Condition;
use super::limits::{MAX_ENCODED_VALUE_BYTES, MAX_RANGE_KEYS, MAX_STEPS};
use super::requirements::CommandRequirements;

/// Evaluates conditions and then executes one of two branches, all at one log index. No other write
/// is interleaved with the actions, and no query sees a partial result.
///
/// Use a [`TransactionBuilder`] to create one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transaction<'a> {
    /// The three lists are kept in encoded form, and have been validated.
    conditions: &'a [u8],
    then: &'a [u8],
    otherwise: &'a [u8],
}

/// Builds a [`Transaction`].
///
/// ```
/// # mod raft_node { pub use raft_state::kv; pub use raft_model as model; }
/// use raft_node::kv::{Action, Condition, Operation, TransactionBuilder};
///
/// let mut builder = TransactionBuilder::default();
/// builder.require(&Condition::absent(b"lock"));
/// builder.then_do(&Action::Change(Operation::Put { key: b"lock", value: b"me" }));
/// builder.otherwise_do(&Action::Get { key: b"lock" });
/// let transaction = builder.transaction()?;
/// assert_eq!(transaction.actions(true).count(), 1);
/// # Ok::<(), raft_node::model::DecodeError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TransactionBuilder {
    conditions: Vec<u8>,
    then: Vec<u8>,
    otherwise: Vec<u8>,
}

impl TransactionBuilder {
    /// Adds a condition that must hold for the `then` branch to be executed.
    pub fn require(&mut self, condition: &Condition<'_>) -> &mut TransactionBuilder {
        condition.encode(&mut self.conditions);
        self
    }

    /// Adds an action that is executed if all conditions hold.
    pub fn then_do(&mut self, action: &Action<'_>) -> &mut TransactionBuilder {
        action.encode(&mut self.then);
        self
    }

    /// Appends the `then` branch of `other`, ignoring the conditions of `other`.
    pub fn then_do_all(&mut self, other: &TransactionBuilder) -> &mut TransactionBuilder {
        self.then.extend_from_slice(&other.then);
        self
    }

    /// Adds an action that is executed if any condition doesn't hold.
    pub fn otherwise_do(&mut self, action: &Action<'_>) -> &mut TransactionBuilder {
        action.encode(&mut self.otherwise);
        self
    }

    /// Validates and returns the transaction.
    ///
    /// # Errors
    ///
    /// Fails in these cases:
    ///
    /// - There are more than [`MAX_STEPS`] conditions, or more than that many actions in a branch,
    ///   including those of nested transactions.
    /// - The range conditions, or the range deletions, cover more than [`MAX_RANGE_KEYS`] keys.
    /// - A condition or action is invalid, for example because its key is empty or too long.
    pub fn transaction(&self) -> Result<Transaction<'_>, DecodeError> {
        let TransactionBuilder { conditions, then, otherwise } = self;
        let transaction = Transaction { conditions, then, otherwise };
        transaction.validate(&mut CommandRequirements::default(), false)?;
        Ok(transaction)
    }
}

impl<'a> Transaction<'a> {
    /// Iterates over the conditions in order.
    pub fn conditions(&self) -> impl Iterator<Item = Condition<'a>> + Clone + use<'a> {
        decode_list(self.conditions, Condition::decode)
    }

    /// Iterates over the actions of the `then` branch if `matched` is true, or else of the
    /// `otherwise` branch.
    pub fn actions(&self, matched: bool) -> impl Iterator<Item = Action<'a>> + Clone + use<'a> {
        decode_list(if matched { self.then } else { self.otherwise }, Action::decode)
    }

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        for list in [self.conditions, self.then, self.otherwise] {
            out.put_long_bytes(list);
        }
    }

    /// Decodes and validates a transaction. `requirements` accumulates what the whole command
    /// needs, such as its feature level and its counts of conditions and actions.
    pub(super) fn decode(
        reader: &mut ByteReader<'a>,
        requirements: &mut CommandRequirements,
    ) -> Result<Transaction<'a>, DecodeError> {
        let start = reader.offset();
        let transaction = Transaction::decode_unvalidated(reader)?;
        transaction.validate(requirements, false).map_err(|error| error.shifted(start))?;
        Ok(transaction)
    }

    /// Splits off the three encoded lists without decoding their items.
    pub(super) fn decode_unvalidated(
        reader: &mut ByteReader<'a>,
    ) -> Result<Transaction<'a>, DecodeError> {
        let conditions = reader.long_bytes("comparisons", MAX_ENCODED_VALUE_BYTES)?;
        let then = reader.long_bytes("steps", MAX_ENCODED_VALUE_BYTES)?;
        let otherwise = reader.long_bytes("other steps", MAX_ENCODED_VALUE_BYTES)?;
        Ok(Transaction { conditions, then, otherwise })
    }

    /// Checks that all three lists are well-formed and within the limits, and updates
    /// `requirements`. Returns the number of actions in the longer branch, including those of
    /// nested transactions. Error offsets are relative to the start of the encoded transaction.
    fn validate(
        &self,
        requirements: &mut CommandRequirements,
        is_nested: bool,
    ) -> Result<usize, DecodeError> {
        let conditions_offset = LENGTH_PREFIX_BYTES;
        let then_offset = conditions_offset + self.conditions.len() + LENGTH_PREFIX_BYTES;
        let otherwise_offset = then_offset + self.then.len() + LENGTH_PREFIX_BYTES;
        // Counted in a copy, because the closure borrows `requirements`.
        let mut condition_count = requirements.condition_count;
        validate_list(self.conditions, "comparisons", &mut condition_count, |reader| {
            let offset = reader.offset();
            requirements.add_condition(&Condition::decode(reader)?);
            check_count(
                "keys of ranges",
                offset,
                requirements.compared_range_keys,
                MAX_RANGE_KEYS,
            )?;
            Ok(1)
        })
        .map_err(|error| error.shifted(conditions_offset))?;
        requirements.condition_count = condition_count;
        let mut max_branch_len = 0;
        for (branch, branch_offset) in
            [(self.then, then_offset), (self.otherwise, otherwise_offset)]
        {
            let mut branch_len = 0;
            validate_list(branch, "steps", &mut branch_len, |reader| {
                validate_action(reader, requirements, is_nested)
            })
            .map_err(|error| error.shifted(branch_offset))?;
            max_branch_len = max_branch_len.max(branch_len);
        }
        Ok(max_branch_len)
    }
}

/// Decodes and validates one action, and updates `requirements`. Returns how much the action counts
/// towards the length limit of its branch.
fn validate_action(
    reader: &mut ByteReader<'_>,
    requirements: &mut CommandRequirements,
    is_nested: bool,
) -> Result<usize, DecodeError> {
    let (start, tag) = (reader.offset(), reader.clone().u8("step")?);
    let action = Action::decode(reader)?;
    requirements.add_action(&action);
    check_count("keys of ranges", start, requirements.deleted_range_keys, MAX_RANGE_KEYS)?;
    match action {
        // Transactions can be nested only one level deep.
        Action::Nested(_) if is_nested => {
            let (field, tag) = ("step of a nested transaction", u64::from(tag));
            Err(DecodeError::Invalid { field, offset: start, found: tag })
        }
        Action::Nested(transaction) => {
            let branch_len = transaction.validate(requirements, true);
            // The nested transaction starts after the action's tag byte.
            branch_len.map(|branch_len| branch_len.max(1)).map_err(|error| error.shifted(start + 1))
        }
        _ => {
            requirements.action_count += 1;
            Ok(1)
        }
    }
}

/// The size of each list's length prefix.
const LENGTH_PREFIX_BYTES: usize = 4;

/// Checks that the items of a list are well-formed and count for at most [`MAX_STEPS`].
/// `validate_item` returns the weight of one item, and `count` is the running total.
fn validate_list<'a>(
    bytes: &'a [u8],
    field: &'static str,
    count: &mut usize,
    mut validate_item: impl FnMut(&mut ByteReader<'a>) -> Result<usize, DecodeError>,
) -> Result<(), DecodeError> {
    let mut reader = ByteReader::new(bytes);
    while reader.remaining() > 0 {
        let offset = reader.offset();
        *count += validate_item(&mut reader)?;
        check_count(field, offset, *count, MAX_STEPS)?;
    }
    Ok(())
}

fn check_count(
    field: &'static str,
    offset: usize,
    count: usize,
    max_count: usize,
) -> Result<(), DecodeError> {
    let (count, max_count) = (count as u64, max_count as u64);
    if count > max_count {
        Err(DecodeError::TooLarge { field, offset, found: count, bound: max_count })
    } else {
        Ok(())
    }
}

/// Iterates over the items of a validated list.
fn decode_list<'a, T>(
    bytes: &'a [u8],
    decode: impl Fn(&mut ByteReader<'a>) -> Result<T, DecodeError> + Clone,
) -> impl Iterator<Item = T> + Clone {
    let mut reader = ByteReader::new(bytes);
    std::iter::from_fn(move || {
        (reader.remaining() > 0)
            .then(|| decode(&mut reader).expect("the list was already validated"))
    })
}
