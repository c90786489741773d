//! Asks the cluster whether it would accept a record, without changing a key.
//!
//! The leader checks the permissions and sizes of both branches of a transaction. A transaction without
//! conditions never takes its second branch. So a write in that branch is checked, and has no effect.

use raft_client::Failure;
use raft_state::kv::{
    Action, Command, KeyRange, MAX_COMMAND_BYTES, Operation, Scan, TransactionBuilder,
};

use super::source::{Record, Value};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::{dry_run, explain, input, output};

/// No cluster has a lower `MaxValueSize`.
const SAFE_VALUE_BYTES: usize = 1 << 10;

/// What an import needs to do with a key. The later variant includes the earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Permission {
    Write,
    ReadWrite,
}

/// Checks records, and remembers the cluster's answers, so that most records need no request.
pub(super) struct Probe<'a> {
    context: &'a Context,
    /// The prefixes for which the user is known to have a permission.
    granted: Vec<(Vec<u8>, Permission)>,
    /// The longest value that is known to fit. `MaxValueSize` lies between this and
    /// `refused_bytes`, and each answer narrows that range.
    fitting_bytes: usize,
    /// The shortest value that is known to be too long.
    refused_bytes: usize,
}

impl Probe<'_> {
    pub(super) fn new(context: &Context) -> Probe<'_> {
        Probe {
            context,
            granted: Vec::new(),
            fitting_bytes: SAFE_VALUE_BYTES,
            refused_bytes: MAX_COMMAND_BYTES,
        }
    }

    /// Why the cluster can't hold this record, or `None` if it can. A missing permission is an error.
    pub(super) fn why_unfit(
        &mut self,
        record: &Record,
        needed: Permission,
    ) -> Result<Option<String>, CliError> {
        if let Err(why) = input::check_key(&record.key) {
            return Ok(Some(why));
        }
        self.authorize(&record.key, needed)?;
        let value_bytes = longest_value_bytes(record);
        // A larger size is tried first: if that fits, slightly longer values need no request.
        for tried_bytes in [value_bytes.next_power_of_two(), value_bytes] {
            self.learn_about_size(&record.key, tried_bytes)?;
            if tried_bytes <= self.fitting_bytes {
                return Ok(None);
            }
        }
        let value_bytes = output::count(value_bytes as u64);
        Ok(Some(format!("a value of {value_bytes} bytes is more than MaxValueSize allows")))
    }

    /// Fails unless the user has the permission for this key.
    fn authorize(&mut self, key: &[u8], needed: Permission) -> Result<(), CliError> {
        let is_known = self
            .granted
            .iter()
            .any(|(prefix, permission)| key.starts_with(prefix) && *permission >= needed);
        if is_known {
            return Ok(());
        }
        let Some(prefix) = self.shortest_permitted_prefix(key, needed)? else {
            let action = match needed {
                Permission::Write => "write",
                Permission::ReadWrite => "read and write",
            };
            let text = format!("the user may not {action} {}", output::quoted_briefly(key));
            return Err(CliError::new(Code::PermissionDenied, text).hint("nothing was written"));
        };
        self.granted.push((prefix.to_vec(), needed));
        Ok(())
    }

    /// Permissions are granted for prefixes, and the shortest one covers the most other keys. This is a
    /// binary search over its length.
    fn shortest_permitted_prefix<'key>(
        &self,
        key: &'key [u8],
        needed: Permission,
    ) -> Result<Option<&'key [u8]>, CliError> {
        let mut untried = 0..key.len() + 1;
        let mut shortest = None;
        // The search begins with the empty prefix, because most users may write all keys.
        let mut length = 0;
        while !untried.is_empty() {
            let prefix = &key[..length];
            match self.check_permission(&KeyRange::prefix(prefix), needed) {
                Ok(()) => {
                    shortest = Some(prefix);
                    untried.end = length;
                }
                Err(failure) if failure.is_permission_denied() => untried.start = length + 1,
                Err(failure) => return Err(explain::failed(&failure, self.context)),
            }
            length = untried.start.midpoint(untried.end);
        }
        Ok(shortest)
    }

    /// Succeeds if the user has the permission for all these keys.
    pub(super) fn check_permission(
        &self,
        keys: &KeyRange,
        needed: Permission,
    ) -> Result<(), Failure> {
        // Deleting a range needs the permission to write each of its keys.
        let deletion = delete_first_keys(keys, 1);
        let mut builder = TransactionBuilder::default();
        let transaction =
            builder.then_do(&deletion).transaction().expect("it is within the limits");
        // `check_permissions` is asked first: unlike a refused request, it causes no event in the
        // node's log. Nodes before version 0.8 don't know it, so only a denial counts as an answer.
        // Anything else is confirmed by real requests below.
        let intent = dry_run::write(&Command::Transact { session: None, transaction });
        let answer = self.context.client().check_permissions(vec![intent]);
        if answer.as_ref().is_err_and(Failure::is_permission_denied) {
            return answer;
        }
        self.check_without_effect(&deletion)?;
        if needed == Permission::ReadWrite {
            self.context.client().scan(&scan_first_key(keys))?;
        }
        Ok(())
    }

    /// Asks whether a value of this size fits, unless earlier answers imply that.
    fn learn_about_size(&mut self, key: &[u8], value_bytes: usize) -> Result<(), CliError> {
        if value_bytes <= self.fitting_bytes || value_bytes >= self.refused_bytes {
            return Ok(());
        }
        let put = Action::Change(Operation::Put { key, value: &vec![0; value_bytes] });
        let answer = self.check_without_effect(&put);
        match answer.map_err(|failure| explain::failed(&failure, self.context)) {
            Ok(()) => self.fitting_bytes = value_bytes,
            Err(error) if error.code() == Code::TooLarge => self.refused_bytes = value_bytes,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Has the leader check an action, in the branch of a transaction that is never taken.
    fn check_without_effect(&self, action: &Action<'_>) -> Result<(), Failure> {
        let mut builder = TransactionBuilder::default();
        let transaction =
            builder.otherwise_do(action).transaction().expect("it is within the limits");
        match self.context.client().transact(&transaction) {
            // The leader has changed meanwhile. A retry is safe, since the transaction has no effect.
            Err(Failure::Unknown(_)) => self.context.client().transact(&transaction).map(drop),
            result => result.map(drop),
        }
    }
}

/// The action that deletes up to `count` keys at the start of a range.
pub(super) fn delete_first_keys(keys: &KeyRange, count: u32) -> Action<'_> {
    /// No key is empty, and `DeleteRange` must begin at a valid one.
    const LOWEST_KEY: &[u8] = b"\0";

    let from = keys.from().max(LOWEST_KEY);
    Action::DeleteRange { from, to: keys.to().unwrap_or_default(), most: count }
}

/// The scan that returns the name of the first key of a range.
pub(super) fn scan_first_key(keys: &KeyRange) -> Scan<'_> {
    let to = keys.to().unwrap_or_default();
    Scan { from: keys.from(), to, limit: 1, keys_only: true, ..Scan::ALL }
}

/// `MaxValueSize` applies to each word of a collection, not to their sum.
fn longest_value_bytes(record: &Record) -> usize {
    match &record.value {
        Value::String(value) => value.len(),
        Value::Part(part) => part.words().map(<[u8]>::len).max().unwrap_or(0),
        Value::Absent => 0,
    }
}
