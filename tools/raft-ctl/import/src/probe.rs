//! Checks whether the cluster would accept an imported record, without changing any key.
//!
//! The leader checks the permissions and sizes of both branches of a transaction. A transaction without
//! conditions never takes its second branch. So a write in that branch is checked, and has no effect.

use raft_client::ClientError;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::{diagnose, dry_run, input, output};
use raft_state::kv::{
    Action, Command, KeyRange, MAX_COMMAND_BYTES, Operation, Scan, TransactionBuilder,
};

use super::source::{ImportRecord, RecordValue};

/// The lowest `MaxValueSize` that a cluster can have.
const SAFE_VALUE_BYTES: usize = 1 << 10;

pub(super) const READ_PERMISSION_HINT: &str =
    "without --overwrite, an import must also be allowed to read its keys";

/// The access that an import needs to a key. `ReadWrite` implies `Write`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Permission {
    Write,
    ReadWrite,
}

/// Checks records against the cluster. Responses are cached, so most records need no request.
pub(super) struct RecordValidator<'a> {
    context: &'a Context,
    /// The prefixes for which the user is known to have a permission.
    granted_prefixes: Vec<(Vec<u8>, Permission)>,
    /// The largest value size known to be accepted. `max_accepted_bytes <= MaxValueSize <
    /// min_rejected_bytes`, and each response narrows that range.
    max_accepted_bytes: usize,
    /// The smallest value size known to be rejected.
    min_rejected_bytes: usize,
}

impl RecordValidator<'_> {
    pub(super) fn new(context: &Context) -> RecordValidator<'_> {
        RecordValidator {
            context,
            granted_prefixes: Vec::new(),
            max_accepted_bytes: SAFE_VALUE_BYTES,
            min_rejected_bytes: MAX_COMMAND_BYTES,
        }
    }

    /// Returns why the cluster can't store this record, or `None` if it can. A missing permission
    /// is an error.
    pub(super) fn rejection_reason(
        &mut self,
        record: &ImportRecord,
        required: Permission,
    ) -> Result<Option<String>, CliError> {
        if let Err(reason) = input::validate_key(&record.key) {
            return Ok(Some(reason));
        }
        self.authorize(&record.key, required)?;
        let value_bytes = longest_value_bytes(record);
        // A larger size is tried first: if that fits, slightly longer values need no request.
        for probe_bytes in [value_bytes.next_power_of_two(), value_bytes] {
            self.probe_value_size(&record.key, probe_bytes)?;
            if probe_bytes <= self.max_accepted_bytes {
                return Ok(None);
            }
        }
        let value_bytes = output::format_count(value_bytes as u64);
        Ok(Some(format!("a value of {value_bytes} bytes is more than MaxValueSize allows")))
    }

    /// Fails unless the user has the permission for this key.
    fn authorize(&mut self, key: &[u8], required: Permission) -> Result<(), CliError> {
        let is_granted = self
            .granted_prefixes
            .iter()
            .any(|(prefix, permission)| key.starts_with(prefix) && *permission >= required);
        if is_granted {
            return Ok(());
        }
        let Some(prefix) = self.shortest_permitted_prefix(key, required)? else {
            let action = match required {
                Permission::Write => "write",
                Permission::ReadWrite => "read and write",
            };
            let message = format!("the user may not {action} {}", output::quote_short(key));
            return Err(
                CliError::new(ErrorCode::PermissionDenied, message).hint("nothing was written")
            );
        };
        self.granted_prefixes.push((prefix.to_vec(), required));
        Ok(())
    }

    /// Permissions are granted for prefixes, and the shortest one covers the most other keys. This is a
    /// binary search over its length.
    fn shortest_permitted_prefix<'key>(
        &self,
        key: &'key [u8],
        required: Permission,
    ) -> Result<Option<&'key [u8]>, CliError> {
        let mut candidate_lengths = 0..key.len() + 1;
        let mut shortest = None;
        // The search begins with the empty prefix, because most users may write all keys.
        let mut length = 0;
        while !candidate_lengths.is_empty() {
            let prefix = &key[..length];
            match self.check_permission(&KeyRange::prefix(prefix), required) {
                Ok(()) => {
                    shortest = Some(prefix);
                    candidate_lengths.end = length;
                }
                Err(error) if error.is_permission_denied() => candidate_lengths.start = length + 1,
                Err(error) => return Err(diagnose::to_cli_error(&error, self.context)),
            }
            length = candidate_lengths.start.midpoint(candidate_lengths.end);
        }
        Ok(shortest)
    }

    /// Succeeds if the user has the permission for every key in `range`.
    pub(super) fn check_permission(
        &self,
        range: &KeyRange,
        required: Permission,
    ) -> Result<(), ClientError> {
        // Deleting a range needs the permission to write each of its keys.
        let deletion = range_delete_action(range, 1);
        let mut builder = TransactionBuilder::default();
        let transaction = builder
            .then_do(&deletion)
            .transaction()
            .expect("a single action is within the transaction limits");
        // Try the client's `check_permissions` query first: unlike a rejected request, it logs no
        // event on the node. Any other result than a denial is confirmed by the real requests below.
        let intent = dry_run::to_write_intent(&Command::Transact { session: None, transaction });
        let result = self.context.client().check_permissions(vec![intent]);
        if result.as_ref().is_err_and(ClientError::is_permission_denied) {
            return result;
        }
        self.check_without_effect(&deletion)?;
        if required == Permission::ReadWrite {
            self.context.client().scan(&first_key_scan(range))?;
        }
        Ok(())
    }

    /// Tests whether a value of this size is accepted, unless earlier responses imply the result.
    fn probe_value_size(&mut self, key: &[u8], value_bytes: usize) -> Result<(), CliError> {
        if value_bytes <= self.max_accepted_bytes || value_bytes >= self.min_rejected_bytes {
            return Ok(());
        }
        let put = Action::Change(Operation::Put { key, value: &vec![0; value_bytes] });
        let result = self.check_without_effect(&put);
        match result.map_err(|client_error| diagnose::to_cli_error(&client_error, self.context)) {
            Ok(()) => self.max_accepted_bytes = value_bytes,
            Err(error) if error.code() == ErrorCode::TooLarge => {
                self.min_rejected_bytes = value_bytes
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Has the leader check an action, in the branch of a transaction that is never taken.
    fn check_without_effect(&self, action: &Action<'_>) -> Result<(), ClientError> {
        let mut builder = TransactionBuilder::default();
        let transaction = builder
            .otherwise_do(action)
            .transaction()
            .expect("a single action is within the transaction limits");
        match self.context.client().transact(&transaction) {
            // The leader has changed meanwhile. A retry is safe, since the transaction has no effect.
            Err(ClientError::Unknown(_)) => self.context.client().transact(&transaction).map(drop),
            result => result.map(drop),
        }
    }
}

/// The action that deletes up to `count` keys at the start of a range.
pub(super) fn range_delete_action(range: &KeyRange, count: u32) -> Action<'_> {
    /// No key is empty, and `DeleteRange` must begin at a valid one.
    const LOWEST_KEY: &[u8] = b"\0";

    let from = range.start().max(LOWEST_KEY);
    Action::DeleteRange { from, to: range.end().unwrap_or_default(), most: count }
}

/// The scan that returns the name of the first key of a range.
pub(super) fn first_key_scan(range: &KeyRange) -> Scan<'_> {
    let to = range.end().unwrap_or_default();
    Scan { from: range.start(), to, limit: 1, keys_only: true, ..Scan::ALL }
}

/// `MaxValueSize` applies to each string in a collection, not to their sum.
fn longest_value_bytes(record: &ImportRecord) -> usize {
    match &record.value {
        RecordValue::String(value) => value.len(),
        RecordValue::Part(part) => part.fields().map(<[u8]>::len).max().unwrap_or(0),
        RecordValue::Absent => 0,
    }
}
