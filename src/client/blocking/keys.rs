//! The blocking client's key-value operations, and the response extractors that it shares with the
//! async client.

use raft_state::kv::{ExpectedState, ExpiryPolicy, Operation, Query, Response, Scan, Transaction};

use super::inspection::{inspected_values, inspection_of, key_ranges};
use crate::request::arguments::check_operation;
use crate::request::outcome::response_decoder;
use crate::session::reopen::SessionDependency;
use crate::values::TransactionResult;
use crate::{
    Client, ClientError, IncrementResult, KeyExpiry, Page, ReadResponse, SwapResult, Value,
    WriteResponse, WriteResult,
};

impl Client {
    /// Sets the value of a key. Returns the key's new version.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<WriteResponse<u64>, ClientError> {
        self.write_operation(Operation::Put { key, value }, extract_version)
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> Result<WriteResponse<bool>, ClientError> {
        self.write_operation(Operation::Delete { key }, extract_existed)
    }

    /// Sets the value of a key if its current state matches `expected`.
    pub fn compare_and_swap(
        &mut self,
        key: &[u8],
        expected: ExpectedState<'_>,
        value: &[u8],
    ) -> Result<WriteResponse<SwapResult>, ClientError> {
        let operation = Operation::CompareAndSwap { key, expected, value };
        self.write_operation(operation, extract_swap)
    }

    /// Adds `by` to a key whose value is a decimal integer. A missing key counts as 0.
    pub fn increment(
        &mut self,
        key: &[u8],
        by: i64,
    ) -> Result<WriteResponse<IncrementResult>, ClientError> {
        self.write_operation(Operation::Increment { key, by }, extract_increment)
    }

    /// Reads one key. The result is `None` if the key doesn't exist.
    pub fn get_one(&mut self, key: &[u8]) -> Result<ReadResponse<Option<Value>>, ClientError> {
        let ReadResponse { read_index, log_time, heard_ago, mut answer } =
            self.get_first(&[key])?;
        Ok(ReadResponse { read_index, log_time, heard_ago, answer: answer.pop().flatten() })
    }

    /// Reads up to 1,024 keys at a single index. The result has one element for each key.
    pub fn get(&mut self, keys: &[&[u8]]) -> Result<ReadResponse<Vec<Option<Value>>>, ClientError> {
        self.with_shared_deadline(|client| {
            let first = client.get_first(keys)?;
            if first.answer.len() == keys.len() {
                return Ok(first);
            }
            // Further gets would see later states, whereas all pages of an inspection show one.
            let ranges = key_ranges(keys);
            inspected_values(client.inspect(&inspection_of(&ranges))?, keys.len())
        })
    }

    /// Like [`Client::get`], but reads only the keys that fit into one reply, and at least one.
    #[doc(hidden)]
    pub fn get_first(
        &mut self,
        keys: &[&[u8]],
    ) -> Result<ReadResponse<Vec<Option<Value>>>, ClientError> {
        self.query_store(&Query::Get { keys: keys.to_vec() }, |response| {
            extract_values(response, keys.len())
        })
    }

    /// Reads one page of keys. [`Client::pages`] reads all of them, at a single index.
    pub fn scan(&mut self, scan: &Scan<'_>) -> Result<ReadResponse<Page>, ClientError> {
        self.query_store(&Query::Scan(*scan), Page::from_response)
    }

    /// Sets the value of a key that expires. Returns the key's new version.
    ///
    /// With [`ExpiryPolicy::Session`] the key expires with the session of
    /// [`Client::open_session`], so one must be open.
    pub fn put_with_expiry(
        &mut self,
        key: &[u8],
        value: &[u8],
        expiry: ExpiryPolicy,
    ) -> Result<WriteResponse<u64>, ClientError> {
        self.write_operation(Operation::PutFor { key, value, lifetime: expiry }, extract_version)
    }

    /// Replaces the expiry of a key, counting from now. Returns whether the key exists. The key's
    /// value and version are unchanged.
    pub fn set_expiry(
        &mut self,
        key: &[u8],
        expiry: ExpiryPolicy,
    ) -> Result<WriteResponse<bool>, ClientError> {
        self.write_operation(Operation::SetLifetime { key, lifetime: expiry }, |response| {
            match response {
                Response::LifetimeSet { existed } => Some(*existed),
                _ => None,
            }
        })
    }

    /// Reads the expiry of a key. The result is `None` if the key doesn't exist.
    pub fn expiry(&mut self, key: &[u8]) -> Result<ReadResponse<Option<KeyExpiry>>, ClientError> {
        self.query_store(&Query::Lifetime { key }, |response| match response {
            Response::KeyEnd(expiry) => Some(expiry.map(KeyExpiry::from)),
            _ => None,
        })
    }

    /// Evaluates the transaction's conditions and executes one of its two branches, atomically at a
    /// single index.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::Client;
    /// use raft_node::kv::{Action, Condition, Operation, TransactionBuilder};
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
    /// let mut builder = TransactionBuilder::default();
    /// builder.require(&Condition::absent(b"account:ann"));
    /// builder.then_do(&Action::Change(Operation::Put { key: b"account:ann", value: b"100" }));
    /// builder.then_do(&Action::Change(Operation::Increment { key: b"accounts", by: 1 }));
    /// let done = client.transact(&builder.transaction()?)?;
    /// assert!(done.answer.matched);
    /// assert!(!client.transact(&builder.transaction()?)?.answer.matched, "it is there now");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transact(
        &mut self,
        transaction: &Transaction<'_>,
    ) -> Result<WriteResponse<TransactionResult>, ClientError> {
        let dependency = SessionDependency::from_transaction(transaction);
        self.write_sequenced(
            dependency,
            |sequencer| sequencer.transact(transaction),
            response_decoder(TransactionResult::from_response),
        )
    }

    /// Executes a transaction like [`Client::transact`]. `extract` receives the full response,
    /// including the responses of nested transactions, and returns the part that the caller needs.
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// use raft_node::client::Client;
    /// use raft_node::kv::{Action, CommandRejection, Operation, Response, TransactionBuilder};
    ///
    /// # let nodes = lone_node::start().0.to_string();
    /// let mut client = Client::connect(nodes)?;
    /// let mut rejected = TransactionBuilder::default();
    /// rejected.then_do(&Action::Change(Operation::Put { key: b"name", value: b"ann" }));
    /// rejected.then_do(&Action::Change(Operation::Increment { key: b"name", by: 1 }));
    /// let mut builder = TransactionBuilder::default();
    /// builder.then_do(&Action::Nested(rejected.transaction()?));
    /// builder.then_do(&Action::Change(Operation::Put { key: b"city", value: b"oslo" }));
    /// let response = client.transact_and(&builder.transaction()?, |response| match response {
    ///     Response::Transacted { answers, .. } => {
    ///         answers[0] == Response::Refused(CommandRejection::NotANumber)
    ///     }
    ///     _ => false,
    /// })?;
    /// assert!(response.answer, "only the nested transaction was rejected");
    /// assert_eq!(client.get_one(b"name")?.answer, None);
    /// assert_eq!(client.get_one(b"city")?.answer.expect("it was written").value, b"oslo");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transact_and<T>(
        &mut self,
        transaction: &Transaction<'_>,
        extract: impl FnOnce(&Response<'_>) -> T,
    ) -> Result<WriteResponse<T>, ClientError> {
        let dependency = SessionDependency::from_transaction(transaction);
        self.write_sequenced(
            dependency,
            |sequencer| sequencer.transact(transaction),
            response_decoder(|response| Some(extract(response))),
        )
    }

    fn write_operation<T>(
        &mut self,
        operation: Operation<'_>,
        extract: impl FnOnce(&Response<'_>) -> Option<T>,
    ) -> Result<WriteResponse<T>, ClientError> {
        // The caller's sequence number is meant for this write alone.
        check_operation(&operation).inspect_err(|_| self.sequencer.clear_next_seq())?;
        let dependency = SessionDependency::from_operation(&operation);
        self.write_sequenced(
            dependency,
            |sequencer| sequencer.write_request(operation),
            response_decoder(extract),
        )
    }
}

pub(crate) const fn extract_version(response: &Response<'_>) -> Option<u64> {
    let Response::Put { version } = *response else { return None };
    Some(version)
}

pub(crate) const fn extract_existed(response: &Response<'_>) -> Option<bool> {
    let Response::Deleted { existed } = *response else { return None };
    Some(existed)
}

pub(crate) fn extract_swap(response: &Response<'_>) -> Option<SwapResult> {
    let WriteResult::Swap(swap) = WriteResult::from_response(response)? else { return None };
    Some(swap)
}

pub(crate) const fn extract_increment(response: &Response<'_>) -> Option<IncrementResult> {
    let Response::Incremented { value, version } = *response else { return None };
    Some(IncrementResult { value, version })
}

/// Extracts the values from the response to a read of `key_count` keys. They may cover only a
/// prefix of the keys.
pub(crate) fn extract_values(
    response: &Response<'_>,
    key_count: usize,
) -> Option<Vec<Option<Value>>> {
    let Response::Values(values) = response else { return None };
    let to_owned = || values.iter().map(|item| item.map(Value::from)).collect();
    (1..=key_count).contains(&values.len()).then(to_owned)
}
