//! Requests that read and change keys.

use raft_state::kv::{Answer, Expected, Lifetime, Operation, Query, Scan, Transaction};

use super::outcome::answer;
use super::reopening::Bond;
use super::values::Transacted;
use super::{Changed, Client, Done, Failure, KeyLife, Page, Seen, Sum, Swap, Value};

impl Client {
    /// Sets the value of a key. Returns the key's new version.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Done<u64>, Failure> {
        self.change(Operation::Put { key, value }, version)
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> Result<Done<bool>, Failure> {
        self.change(Operation::Delete { key }, existed)
    }

    /// Sets the value of a key if the key is as expected.
    pub fn compare_and_swap(
        &mut self,
        key: &[u8],
        expected: Expected<'_>,
        value: &[u8],
    ) -> Result<Done<Swap>, Failure> {
        let operation = Operation::CompareAndSwap { key, expected, value };
        self.change(operation, swap)
    }

    /// Adds to the decimal number that is the value of a key. A missing key counts as 0.
    pub fn increment(&mut self, key: &[u8], by: i64) -> Result<Done<Sum>, Failure> {
        self.change(Operation::Increment { key, by }, sum)
    }

    /// Reads one key. The answer is `None` if the key doesn't exist.
    pub fn get_one(&mut self, key: &[u8]) -> Result<Seen<Option<Value>>, Failure> {
        let Seen { read_index, log_time, heard_ago, mut answer } = self.get(&[key])?;
        Ok(Seen { read_index, log_time, heard_ago, answer: answer.pop().flatten() })
    }

    /// Reads several keys at one index. The answer has the values of the first of them: as many as
    /// fit into one reply, and at least one.
    pub fn get(&mut self, keys: &[&[u8]]) -> Result<Seen<Vec<Option<Value>>>, Failure> {
        self.query_store(&Query::Get { keys: keys.to_vec() }, |answer| values(answer, keys.len()))
    }

    /// Reads one page of keys.
    pub fn scan(&mut self, scan: &Scan<'_>) -> Result<Seen<Page>, Failure> {
        self.query_store(&Query::Scan(*scan), Page::from_answer)
    }

    /// Sets the value of a key that expires. Returns the key's new version.
    ///
    /// With [`Lifetime::Session`] the key expires with the client's session, so one must be open.
    pub fn put_for(
        &mut self,
        key: &[u8],
        value: &[u8],
        lifetime: Lifetime,
    ) -> Result<Done<u64>, Failure> {
        self.change(Operation::PutFor { key, value, lifetime }, version)
    }

    /// Sets how long a key lives from now on. Returns whether the key exists. This is no write: the
    /// key's value and version stay as they are.
    pub fn set_lifetime(&mut self, key: &[u8], lifetime: Lifetime) -> Result<Done<bool>, Failure> {
        self.change(Operation::SetLifetime { key, lifetime }, |answer| match answer {
            Answer::LifetimeSet { existed } => Some(*existed),
            _ => None,
        })
    }

    /// Reads how long a key lives. The answer is `None` if the key doesn't exist.
    pub fn lifetime(&mut self, key: &[u8]) -> Result<Seen<Option<KeyLife>>, Failure> {
        self.query_store(&Query::Lifetime { key }, |answer| match answer {
            Answer::KeyEnd(end) => Some(end.map(KeyLife::from)),
            _ => None,
        })
    }

    /// Compares keys, then carries out one of two lists of steps, all at one index.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::{Client, Endpoint, Options};
    /// use raft_node::kv::{Action, Condition, Operation, TransactionBuilder};
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let mut client = Client::new(Options::new(vec![endpoint]));
    /// let mut builder = TransactionBuilder::default();
    /// builder.require(&Condition::absent(b"account:ann"));
    /// builder.then_do(&Action::Change(Operation::Put { key: b"account:ann", value: b"100" }));
    /// builder.then_do(&Action::Change(Operation::Increment { key: b"accounts", by: 1 }));
    /// let done = client.transact(&builder.transaction()?)?;
    /// assert!(done.answer.matched);
    /// assert!(!client.transact(&builder.transaction()?)?.answer.matched, "it is there now");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transact(&mut self, transaction: &Transaction<'_>) -> Result<Done<Transacted>, Failure> {
        let bond = Bond::of_transaction(transaction);
        self.write_numbered(
            bond,
            |numbering| numbering.transact(transaction),
            answer(Transacted::from_answer),
        )
    }

    /// Carries out a transaction like [`Client::transact`]. `read` gets the whole answer, with those
    /// to nested transactions, and returns what the caller needs of it.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::{Client, Endpoint, Options};
    /// use raft_node::kv::{Action, Answer, Operation, Refusal, TransactionBuilder};
    ///
    /// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
    /// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
    /// let mut client = Client::new(Options::new(vec![endpoint]));
    /// let mut refused = TransactionBuilder::default();
    /// refused.then_do(&Action::Change(Operation::Put { key: b"name", value: b"ann" }));
    /// refused.then_do(&Action::Change(Operation::Increment { key: b"name", by: 1 }));
    /// let mut builder = TransactionBuilder::default();
    /// builder.then_do(&Action::Nested(refused.transaction()?));
    /// builder.then_do(&Action::Change(Operation::Put { key: b"city", value: b"oslo" }));
    /// let done = client.transact_and(&builder.transaction()?, |answer| match answer {
    ///     Answer::Transacted { answers, .. } => answers[0] == Answer::Refused(Refusal::NotANumber),
    ///     _ => false,
    /// })?;
    /// assert!(done.answer, "only the nested transaction was refused");
    /// assert_eq!(client.get_one(b"name")?.answer, None);
    /// assert_eq!(client.get_one(b"city")?.answer.expect("it was written").value, b"oslo");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transact_and<T>(
        &mut self,
        transaction: &Transaction<'_>,
        read: impl FnOnce(&Answer<'_>) -> T,
    ) -> Result<Done<T>, Failure> {
        let bond = Bond::of_transaction(transaction);
        self.write_numbered(
            bond,
            |numbering| numbering.transact(transaction),
            answer(|answer| Some(read(answer))),
        )
    }

    fn change<T>(
        &mut self,
        operation: Operation<'_>,
        read: impl FnOnce(&Answer<'_>) -> Option<T>,
    ) -> Result<Done<T>, Failure> {
        let bond = Bond::of_operation(&operation);
        self.write_numbered(bond, |numbering| numbering.change(operation), answer(read))
    }
}

pub(super) const fn version(answer: &Answer<'_>) -> Option<u64> {
    let Answer::Put { version } = *answer else { return None };
    Some(version)
}

pub(super) const fn existed(answer: &Answer<'_>) -> Option<bool> {
    let Answer::Deleted { existed } = *answer else { return None };
    Some(existed)
}

pub(super) fn swap(answer: &Answer<'_>) -> Option<Swap> {
    let Changed::Swap(swap) = Changed::from_answer(answer)? else { return None };
    Some(swap)
}

pub(super) const fn sum(answer: &Answer<'_>) -> Option<Sum> {
    let Answer::Incremented { value, version } = *answer else { return None };
    Some(Sum { value, version })
}

/// The values of the first of so many keys.
pub(super) fn values(answer: &Answer<'_>, keys: usize) -> Option<Vec<Option<Value>>> {
    let Answer::Values(values) = answer else { return None };
    let owned = || values.iter().map(|item| item.map(Value::from)).collect();
    (1..=keys).contains(&values.len()).then(owned)
}
