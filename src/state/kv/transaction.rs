//! Transactions: several operations that take effect together if some conditions hold, or others if
//! they don't.

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::action::Action;
use super::condition::Condition;
use super::limits::{MAX_ENCODED_VALUE_BYTES, MAX_RANGE_KEYS, MAX_STEPS};
use super::requirements::CommandRequirements;

/// Compares keys, and then carries out the steps of one list or the other, all at one index. No
/// other change comes between them, and no query sees a part of them.
///
/// It is made with a [`TransactionBuilder`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transaction<'a> {
    /// Encoded like the other two lists. All were checked to be readable.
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
    /// Adds a condition that must hold for the first list of steps to be carried out.
    pub fn require(&mut self, condition: &Condition<'_>) -> &mut TransactionBuilder {
        condition.encode(&mut self.conditions);
        self
    }

    /// Adds an action that is carried out if all conditions hold.
    pub fn then_do(&mut self, action: &Action<'_>) -> &mut TransactionBuilder {
        action.encode(&mut self.then);
        self
    }

    /// Adds the actions that `other` carries out if its conditions hold, without these conditions.
    pub fn then_do_all(&mut self, other: &TransactionBuilder) -> &mut TransactionBuilder {
        self.then.extend_from_slice(&other.then);
        self
    }

    /// Adds an action that is carried out if a condition doesn't hold.
    pub fn otherwise_do(&mut self, action: &Action<'_>) -> &mut TransactionBuilder {
        action.encode(&mut self.otherwise);
        self
    }

    /// The transaction.
    ///
    /// # Errors
    ///
    /// If it has more than [`MAX_STEPS`] conditions, or one of its lists more than as many steps,
    /// each counted with those of nested transactions. Or if its conditions on ranges, or its
    /// deletions of ranges, have more than [`MAX_RANGE_KEYS`] keys. Or if one of them is invalid, for
    /// example because its key is empty or too long.
    pub fn transaction(&self) -> Result<Transaction<'_>, DecodeError> {
        let TransactionBuilder { conditions, then, otherwise } = self;
        let transaction = Transaction { conditions, then, otherwise };
        transaction.validate(&mut CommandRequirements::default(), false)?;
        Ok(transaction)
    }
}

impl<'a> Transaction<'a> {
    /// The conditions, in their order.
    pub fn conditions(&self) -> impl Iterator<Item = Condition<'a>> + Clone + use<'a> {
        decode_list(self.conditions, Condition::decode)
    }

    /// The list of actions that was carried out. `matched` says whether all conditions held.
    pub fn actions(&self, matched: bool) -> impl Iterator<Item = Action<'a>> + Clone + use<'a> {
        decode_list(if matched { self.then } else { self.otherwise }, Action::decode)
    }

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        for list in [self.conditions, self.then, self.otherwise] {
            out.put_long_bytes(list);
        }
    }

    /// Reads a transaction, and adds what it requires.
    pub(super) fn decode(
        reader: &mut ByteReader<'a>,
        requirements: &mut CommandRequirements,
    ) -> Result<Transaction<'a>, DecodeError> {
        let start = reader.offset();
        let transaction = Transaction::decode_unvalidated(reader)?;
        transaction.validate(requirements, false).map_err(|error| error.shifted(start))?;
        Ok(transaction)
    }

    /// Reads the three lists, but not yet their items.
    pub(super) fn decode_unvalidated(
        reader: &mut ByteReader<'a>,
    ) -> Result<Transaction<'a>, DecodeError> {
        let conditions = reader.long_bytes("comparisons", MAX_ENCODED_VALUE_BYTES)?;
        let then = reader.long_bytes("steps", MAX_ENCODED_VALUE_BYTES)?;
        let otherwise = reader.long_bytes("other steps", MAX_ENCODED_VALUE_BYTES)?;
        Ok(Transaction { conditions, then, otherwise })
    }

    /// Checks that all lists can be read and aren't too long, and adds what they require. Returns
    /// how many steps the longer one has, counted with those of nested transactions. The offset of
    /// an error counts from the first byte of the encoding.
    fn validate(
        &self,
        requirements: &mut CommandRequirements,
        is_nested: bool,
    ) -> Result<usize, DecodeError> {
        let conditions_offset = LIST_LENGTH_BYTES;
        let then_offset = conditions_offset + self.conditions.len() + LIST_LENGTH_BYTES;
        let otherwise_offset = then_offset + self.then.len() + LIST_LENGTH_BYTES;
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

/// Reads and checks an action of a list, and adds what it requires. Returns for how many steps it
/// counts.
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
        Action::Nested(_) if is_nested => {
            let (field, tag) = ("step of a nested transaction", u64::from(tag));
            Err(DecodeError::Invalid { field, offset: start, found: tag })
        }
        Action::Nested(transaction) => {
            let branch_len = transaction.validate(requirements, true);
            // The lists follow the byte with the kind of the step.
            branch_len.map(|branch_len| branch_len.max(1)).map_err(|error| error.shifted(start + 1))
        }
        _ => {
            requirements.action_count += 1;
            Ok(1)
        }
    }
}

/// Each list begins with its length, a number of 4 bytes.
const LIST_LENGTH_BYTES: usize = 4;

/// Checks that the items of a list can be read, and that there are at most [`MAX_STEPS`]. `validate_item`
/// returns how many an item counts for, and `count` is how many there are so far.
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
    found: usize,
    bound: usize,
) -> Result<(), DecodeError> {
    let (found, bound) = (found as u64, bound as u64);
    if found > bound { Err(DecodeError::TooLarge { field, offset, found, bound }) } else { Ok(()) }
}

/// The items of a list that was checked.
fn decode_list<'a, T>(
    bytes: &'a [u8],
    decode: impl Fn(&mut ByteReader<'a>) -> Result<T, DecodeError> + Clone,
) -> impl Iterator<Item = T> + Clone {
    let mut reader = ByteReader::new(bytes);
    std::iter::from_fn(move || {
        (reader.remaining() > 0)
            .then(|| decode(&mut reader).expect("the list was checked when it came"))
    })
}
