//! An import source for etcd and Consul exports: the output of `etcdctl get -w json` or
//! `consul kv export`, or a response from their HTTP APIs.

mod parser;
#[cfg(test)]
mod tests;

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raft_ctl_args::ImportArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output;
use raft_state::kv::{ExpiryPolicy, KeyRange};

pub(super) use self::parser::is_export;
use self::parser::{ExportEntry, ParseEvent, ParsePosition, STOP_PARSING, parse};
use super::rereadable::RereadableFile;
use super::source::{ImportRecord, ImportSource, ItemSink, RecordExpiry, RecordValue, SourceItem};

pub(super) const LEASE_TTL_USAGE_MESSAGE: &str = "--lease-ttl applies only to an etcdctl export";

const TRUNCATED_EXPORT_MESSAGE: &str =
    "etcd has more keys than the file: export them without --limit";
const NO_VALUES_MESSAGE: &str = "no key has a value: export them without --keys-only";
const NO_LEASE_TTL_MESSAGE: &str =
    "the file lacks the TTL of its lease; use --from etcd://HOST:PORT or --lease-ttl";

pub(super) struct ExportSource {
    file: RereadableFile,
    /// Only the keys with this prefix are imported.
    prefix: Vec<u8>,
    /// The expiry that `--lease-ttl` assigns to leased keys. The file contains only their lease
    /// ids.
    leased_key_expiry: Option<RecordExpiry>,
}

impl ExportSource {
    pub(super) fn new(file: RereadableFile, args: &ImportArgs) -> ExportSource {
        let leased_key_expiry = args.lease_ttl.map(|policy| match policy {
            ExpiryPolicy::TimeToLive(ttl) => RecordExpiry::after(ttl),
            _ => RecordExpiry::Permanent,
        });
        ExportSource { file, prefix: args.prefix_bytes(), leased_key_expiry }
    }

    /// Converts an entry into a record, plus items that report metadata that can't be imported. An
    /// error describes what is malformed.
    fn convert_entry(&self, entry: ExportEntry) -> Result<Vec<SourceItem>, &'static str> {
        let key = if entry.is_from_etcd() {
            STANDARD.decode(&entry.key).map_err(|_| "a key isn't in base64")?
        } else if entry.is_from_consul() {
            entry.key.clone().into_bytes()
        } else {
            return Err("a key has neither etcd's mod_revision nor Consul's flags");
        };
        // Both stores omit an empty value.
        let encoded_value = entry.value.as_deref().unwrap_or_default();
        let value = STANDARD.decode(encoded_value).map_err(|_| "a value isn't in base64")?;
        if !key.starts_with(&self.prefix) {
            return Ok(Vec::new());
        }

        let unsupported = |reason: &str| {
            SourceItem::Unsupported(format!("{}: {reason}", output::quote_short(&key)))
        };
        if entry.has_custom_namespace() {
            return Ok(vec![unsupported("it is in a namespace")]);
        }
        let expiry = match self.leased_key_expiry {
            _ if !entry.has_lease() => RecordExpiry::Permanent,
            Some(expiry) => expiry,
            None => return Ok(vec![unsupported(NO_LEASE_TTL_MESSAGE)]),
        };
        let mut items = Vec::new();
        if let Some(flags @ 1..) = entry.flags {
            items.push(unsupported(&format!("its flags ({flags}); the value can be imported")));
        }
        // A Consul key with a session is locked by that session.
        if entry.session.is_some() {
            let name = output::quote_short(&key);
            items.push(SourceItem::Warning(format!("{name} is imported without its lock")));
        }
        items.push(SourceItem::Record(ImportRecord {
            key,
            value: RecordValue::String(value),
            expiry,
        }));
        Ok(items)
    }

    fn parse_error(&self, error: serde_json::Error) -> CliError {
        let is_malformed = matches!(error.io_error_kind(), None | Some(io::ErrorKind::InvalidData));
        if !is_malformed {
            return self.file.read_error(&error.into());
        }
        let message = format!("{} isn't a complete etcd or Consul export: {error}", self.file.name);
        CliError::new(ErrorCode::BadInput, message)
            .hint("export the keys again; the whole file is checked before anything is written")
    }
}

impl ImportSource for ExportSource {
    fn name(&self) -> String {
        self.file.name.clone()
    }

    fn read(&mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError> {
        let (reader, file_bytes) = self.file.reader()?;
        let position = ParsePosition::default();
        let mut has_etcd_keys = false;
        let mut has_values = false;
        let mut has_selected_key = false;
        // The parser's errors can carry only a string, so the sink's error is stored here.
        let mut sink_result = Ok(());
        let parse_result = parse(reader, &position, &mut |event| {
            let mut items = match event {
                ParseEvent::Entry(entry) => {
                    has_etcd_keys |= entry.is_from_etcd();
                    has_values |= entry.value.is_some();
                    let items = self.convert_entry(entry)?;
                    has_selected_key |= !items.is_empty();
                    items
                }
                ParseEvent::Truncated => {
                    vec![SourceItem::Unsupported(TRUNCATED_EXPORT_MESSAGE.to_owned())]
                }
                ParseEvent::Header | ParseEvent::TopLevelKey => Vec::new(),
            };
            items.push(SourceItem::Progress { position: position.bytes_read(), total: file_bytes });
            sink_result = items.into_iter().try_for_each(&mut *sink);
            if sink_result.is_err() { Err(STOP_PARSING) } else { Ok(()) }
        });
        sink_result?;
        parse_result.map_err(|error| self.parse_error(error))?;

        // These errors can be detected only after reading the whole file.
        if !has_selected_key && !self.prefix.is_empty() {
            return Err(self.file.no_key_with_prefix_error(&self.prefix));
        }
        if has_etcd_keys && !has_values {
            return sink(SourceItem::Unsupported(NO_VALUES_MESSAGE.to_owned()));
        }
        let is_consul_export = has_values && !has_etcd_keys;
        if is_consul_export && self.leased_key_expiry.is_some() {
            return Err(CliError::usage(LEASE_TTL_USAGE_MESSAGE));
        }
        Ok(())
    }

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(&self.prefix)]
    }
}
