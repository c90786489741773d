//! Transactions: several operations that take effect together if some conditions hold, or others if
//! they don't.

use raft_model::{ByteReader, Malformed, PutBytes};

use super::action::Action;
use super::condition::Condition;
use super::fields::{MAX_RANGE_KEYS, MAX_STEPS, VALUE_BOUND};
use super::requirements::Requirements;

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
/// # Ok::<(), raft_node::model::Malformed>(())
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
    pub fn transaction(&self) -> Result<Transaction<'_>, Malformed> {
        let TransactionBuilder { conditions, then, otherwise } = self;
        let transaction = Transaction { conditions, then, otherwise };
        transaction.check(&mut Requirements::default(), false)?;
        Ok(transaction)
    }
}

impl<'a> Transaction<'a> {
    /// The conditions, in their order.
    pub fn conditions(&self) -> impl Iterator<Item = Condition<'a>> + Clone + use<'a> {
        items(self.conditions, Condition::decode)
    }

    /// The list of actions that was carried out. `matched` says whether all conditions held.
    pub fn actions(&self, matched: bool) -> impl Iterator<Item = Action<'a>> + Clone + use<'a> {
        items(if matched { self.then } else { self.otherwise }, Action::decode)
    }

    pub(super) fn encode(&self, out: &mut impl PutBytes) {
        for list in [self.conditions, self.then, self.otherwise] {
            out.put_long_bytes(list);
        }
    }

    /// Reads a transaction, and adds what it requires.
    pub(super) fn decode(
        reader: &mut ByteReader<'a>,
        required: &mut Requirements,
    ) -> Result<Transaction<'a>, Malformed> {
        let start = reader.offset();
        let transaction = Transaction::read(reader)?;
        transaction.check(required, false).map_err(|error| error.shifted(start))?;
        Ok(transaction)
    }

    /// Reads the three lists, but not yet their items.
    pub(super) fn read(reader: &mut ByteReader<'a>) -> Result<Transaction<'a>, Malformed> {
        let conditions = reader.long_bytes("comparisons", VALUE_BOUND)?;
        let then = reader.long_bytes("steps", VALUE_BOUND)?;
        let otherwise = reader.long_bytes("other steps", VALUE_BOUND)?;
        Ok(Transaction { conditions, then, otherwise })
    }

    /// Checks that all lists can be read and aren't too long, and adds what they require. Returns
    /// how many steps the longer one has, counted with those of nested transactions. The offset of
    /// an error counts from the first byte of the encoding.
    fn check(&self, required: &mut Requirements, is_nested: bool) -> Result<usize, Malformed> {
        let conditions_at = LIST_LENGTH_BYTES;
        let then_at = conditions_at + self.conditions.len() + LIST_LENGTH_BYTES;
        let otherwise_at = then_at + self.then.len() + LIST_LENGTH_BYTES;
        let mut comparisons = required.comparisons;
        check_items(self.conditions, "comparisons", &mut comparisons, |reader| {
            let offset = reader.offset();
            required.add_condition(&Condition::decode(reader)?);
            check_count("keys of ranges", offset, required.range_keys, MAX_RANGE_KEYS)?;
            Ok(1)
        })
        .map_err(|error| error.shifted(conditions_at))?;
        required.comparisons = comparisons;
        let mut longer = 0;
        for (list, at) in [(self.then, then_at), (self.otherwise, otherwise_at)] {
            let mut steps = 0;
            check_items(list, "steps", &mut steps, |reader| {
                check_action(reader, required, is_nested)
            })
            .map_err(|error| error.shifted(at))?;
            longer = longer.max(steps);
        }
        Ok(longer)
    }
}

/// Reads and checks an action of a list, and adds what it requires. Returns for how many steps it
/// counts.
fn check_action(
    reader: &mut ByteReader<'_>,
    required: &mut Requirements,
    is_nested: bool,
) -> Result<usize, Malformed> {
    let (start, found) = (reader.offset(), reader.clone().u8("step")?);
    let action = Action::decode(reader)?;
    required.add(&action);
    check_count("keys of ranges", start, required.deleted_keys, MAX_RANGE_KEYS)?;
    match action {
        Action::Nested(_) if is_nested => {
            let (field, found) = ("step of a nested transaction", u64::from(found));
            Err(Malformed::Invalid { field, offset: start, found })
        }
        Action::Nested(transaction) => {
            let steps = transaction.check(required, true);
            // The lists follow the byte with the kind of the step.
            steps.map(|steps| steps.max(1)).map_err(|error| error.shifted(start + 1))
        }
        _ => {
            required.steps += 1;
            Ok(1)
        }
    }
}

/// Each list begins with its length, a number of 4 bytes.
const LIST_LENGTH_BYTES: usize = 4;

/// Checks that the items of a list can be read, and that there are at most [`MAX_STEPS`]. `check`
/// returns how many an item counts for, and `count` is how many there are so far.
fn check_items<'a>(
    bytes: &'a [u8],
    field: &'static str,
    count: &mut usize,
    mut check: impl FnMut(&mut ByteReader<'a>) -> Result<usize, Malformed>,
) -> Result<(), Malformed> {
    let mut reader = ByteReader::new(bytes);
    while reader.left() > 0 {
        let offset = reader.offset();
        *count += check(&mut reader)?;
        check_count(field, offset, *count, MAX_STEPS)?;
    }
    Ok(())
}

fn check_count(
    field: &'static str,
    offset: usize,
    found: usize,
    bound: usize,
) -> Result<(), Malformed> {
    let (found, bound) = (found as u64, bound as u64);
    match found > bound {
        true => Err(Malformed::TooLarge { field, offset, found, bound }),
        false => Ok(()),
    }
}

/// The items of a list that was checked.
fn items<'a, T>(
    bytes: &'a [u8],
    decode: impl Fn(&mut ByteReader<'a>) -> Result<T, Malformed> + Clone,
) -> impl Iterator<Item = T> + Clone {
    let mut reader = ByteReader::new(bytes);
    std::iter::from_fn(move || {
        (reader.left() > 0).then(|| decode(&mut reader).expect("the list was checked when it came"))
    })
}
