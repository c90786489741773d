//! Asks the cluster whether it would take a record, without changing a key. The leader checks both
//! branches of a transaction, and one without conditions never takes the second.

use raft_node::client::Failure;
use raft_node::kv::{
    Action, Command, KeyRange, MAX_COMMAND_BYTES, Operation, Scan, TransactionBuilder,
};

use super::source::{Record, Value};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::{dry_run, explain, input, output};

/// No cluster has a lower `MaxValueSize`.
const SAFE_VALUE_BYTES: usize = 1 << 10;

pub(super) struct Probe<'a> {
    context: &'a Context,
    /// The prefixes that the user is known to be permitted to write, and to read as well.
    permitted: Vec<(Vec<u8>, bool)>,
    /// The longest value that is known to fit, and the shortest one that is known not to.
    fitting_bytes: usize,
    refused_bytes: usize,
}

impl Probe<'_> {
    pub(super) fn new(context: &Context) -> Probe<'_> {
        let (fitting_bytes, refused_bytes) = (SAFE_VALUE_BYTES, MAX_COMMAND_BYTES);
        Probe { context, permitted: Vec::new(), fitting_bytes, refused_bytes }
    }

    /// Why the cluster can't hold this record. A missing permission is an error.
    pub(super) fn obstacle(
        &mut self,
        record: &Record,
        reads: bool,
    ) -> Result<Option<String>, CliError> {
        if let Err(why) = input::check_key(&record.key) {
            return Ok(Some(why));
        }
        self.authorize(&record.key, reads)?;
        let bytes = longest_value(record);
        // Asking for more than is needed saves the next questions.
        let fits =
            self.fits(&record.key, bytes.next_power_of_two())? || self.fits(&record.key, bytes)?;
        let bytes = || output::count(bytes as u64);
        Ok((!fits)
            .then(|| format!("a value of {} bytes is more than MaxValueSize allows", bytes())))
    }

    fn authorize(&mut self, key: &[u8], reads: bool) -> Result<(), CliError> {
        if self.permitted.iter().any(|it| key.starts_with(&it.0) && it.1 >= reads) {
            return Ok(());
        }
        // Permissions are given for prefixes. This looks for the shortest one, first for none.
        let (mut low, mut high, mut length) = (0, key.len() + 1, 0);
        while low < high {
            match self.ask_for(&KeyRange::prefix(&key[..length]), reads) {
                Ok(()) => high = length,
                Err(failure) if failure.is_permission_denied() => low = length + 1,
                Err(failure) => return Err(explain::failed(&failure, self.context)),
            }
            length = low.midpoint(high);
        }
        let prefix = key.get(..high).ok_or_else(|| {
            let right = if reads { "read and write" } else { "write" };
            let text = format!("the user may not {right} {}", output::quoted_within(key, 60));
            CliError::new(Code::PermissionDenied, text).hint("nothing was written")
        })?;
        self.permitted.push((prefix.to_vec(), reads));
        Ok(())
    }

    /// Succeeds if the user may write all these keys, and with `reads` read them.
    pub(super) fn ask_for(&self, keys: &KeyRange, reads: bool) -> Result<(), Failure> {
        let (deletion, mut builder) = (deletion(keys, 1), TransactionBuilder::default());
        let transaction =
            builder.then_do(&deletion).transaction().expect("it is within the limits");
        // Unlike a refused request, this causes no event. Nodes before version 0.8 don't know it.
        let intent = dry_run::write(&Command::Transact { session: None, transaction });
        let checked = self.context.client().check_permissions(vec![intent]);
        if checked.as_ref().is_err_and(Failure::is_permission_denied) {
            return checked;
        }
        self.pretend(&deletion)?;
        if reads {
            let (from, to) = (keys.from(), keys.to().unwrap_or_default());
            self.context.client().scan(&Scan {
                from,
                to,
                limit: 1,
                keys_only: true,
                ..Scan::ALL
            })?;
        }
        Ok(())
    }

    fn fits(&mut self, key: &[u8], bytes: usize) -> Result<bool, CliError> {
        if self.fitting_bytes < bytes && bytes < self.refused_bytes {
            let put = Action::Change(Operation::Put { key, value: &vec![0; bytes] });
            match self.pretend(&put).map_err(|failure| explain::failed(&failure, self.context)) {
                Ok(()) => self.fitting_bytes = bytes,
                Err(error) if error.code() == Code::TooLarge => self.refused_bytes = bytes,
                Err(error) => return Err(error),
            }
        }
        Ok(bytes <= self.fitting_bytes)
    }

    fn pretend(&self, action: &Action<'_>) -> Result<(), Failure> {
        let mut builder = TransactionBuilder::default();
        let transaction =
            builder.otherwise_do(action).transaction().expect("it is within the limits");
        match self.context.client().transact(&transaction) {
            // The leader has changed meanwhile.
            Err(Failure::Unknown(_)) => self.context.client().transact(&transaction).map(drop),
            result => result.map(drop),
        }
    }
}

/// The step that deletes the first keys of a range.
pub(super) fn deletion(keys: &KeyRange, most: u32) -> Action<'_> {
    Action::DeleteRange { from: keys.from().max(b"\0"), to: keys.to().unwrap_or_default(), most }
}

fn longest_value(record: &Record) -> usize {
    match &record.value {
        Value::String(value) => value.len(),
        Value::Part(part) => part.elements.iter().flatten().map(|it| it.len()).max().unwrap_or(0),
        Value::Absent => 0,
    }
}
