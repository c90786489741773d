//! The exports of etcd and Consul as a source: the output of `etcdctl get -w json` and of
//! `consul kv export`, and the answers of their HTTP APIs.

mod parser;
#[cfg(test)]
mod tests;

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raft_ctl_args::ImportArgs;
use raft_state::kv::{KeyRange, Lifetime};

pub(super) use self::parser::is_export;
use self::parser::{Entry, Found, Position, STOP, parse};
use super::rereadable::Rereadable;
use super::source::{Item, Life, Record, Sink, Source, Value};
use crate::codes::Code;
use crate::error::CliError;
use crate::output;

pub(super) const LEASE_TTL_MISUSED: &str = "--lease-ttl is for a file of etcdctl";

const KEYS_LEFT_OUT: &str = "etcd has more keys than the file: export them without --limit";
const NO_VALUES: &str = "no key has a value: export them without --keys-only";
const NO_LEASE_TIME: &str =
    "the file lacks the time of its lease; use --from etcd://HOST:PORT or --lease-ttl";

pub(super) struct Export {
    file: Rereadable,
    /// Only the keys with this prefix are imported.
    prefix: Vec<u8>,
    /// What `--lease-ttl` gives the keys that have a lease. The file has only the lease's id.
    life_of_leased_keys: Option<Life>,
}

impl Export {
    pub(super) fn new(file: Rereadable, args: &ImportArgs) -> Export {
        let life_of_leased_keys = args.lease_ttl.map(|lifetime| match lifetime {
            Lifetime::TimeToLive(time) => Life::after(time),
            _ => Life::Permanent,
        });
        Export { file, prefix: args.prefix_bytes(), life_of_leased_keys }
    }

    /// Returns the record of an entry, and notes on what is lost of it. An error says what is malformed.
    fn items_of(&self, entry: Entry) -> Result<Vec<Item>, &'static str> {
        let key = if entry.is_of_etcd() {
            STANDARD.decode(&entry.key).map_err(|_| "a key isn't in base64")?
        } else if entry.is_of_consul() {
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

        let unsupported =
            |why: &str| Item::Unsupported(format!("{}: {why}", output::quoted_briefly(&key)));
        if entry.is_in_namespace() {
            return Ok(vec![unsupported("it is in a namespace")]);
        }
        let life = match self.life_of_leased_keys {
            _ if !entry.has_lease() => Life::Permanent,
            Some(life) => life,
            None => return Ok(vec![unsupported(NO_LEASE_TIME)]),
        };
        let mut items = Vec::new();
        if let Some(flags @ 1..) = entry.flags {
            items.push(unsupported(&format!("its flags ({flags}); the value can be imported")));
        }
        if entry.session.is_some() {
            let name = output::quoted_briefly(&key);
            items.push(Item::Warning(format!("{name} is imported without its lock")));
        }
        items.push(Item::Record(Record { key, value: Value::String(value), life }));
        Ok(items)
    }

    fn explain(&self, error: serde_json::Error) -> CliError {
        let is_malformed = matches!(error.io_error_kind(), None | Some(io::ErrorKind::InvalidData));
        if !is_malformed {
            return self.file.unreadable(&error.into());
        }
        let text = format!("{} is no complete export of etcd or Consul: {error}", self.file.name);
        CliError::new(Code::BadInput, text)
            .hint("export the keys again; the whole file is checked before anything is written")
    }
}

impl Source for Export {
    fn name(&self) -> String {
        self.file.name.clone()
    }

    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let (reader, file_bytes) = self.file.reader()?;
        let position = Position::default();
        let mut has_etcd_keys = false;
        let mut has_values = false;
        // The parser can carry only a text as an error, so an error of the sink is kept here.
        let mut sink_result = Ok(());
        let parsed = parse(reader, &position, &mut |found| {
            let mut items = match found {
                Found::Entry(entry) => {
                    has_etcd_keys |= entry.is_of_etcd();
                    has_values |= entry.value.is_some();
                    self.items_of(entry)?
                }
                Found::More => vec![Item::Unsupported(KEYS_LEFT_OUT.to_owned())],
                Found::Header | Found::LoneKey => Vec::new(),
            };
            items.push(Item::Progress { done: position.bytes_read(), total: file_bytes });
            sink_result = items.into_iter().try_for_each(&mut *sink);
            if sink_result.is_err() { Err(STOP) } else { Ok(()) }
        });
        sink_result?;
        parsed.map_err(|error| self.explain(error))?;

        // Mistakes that only the whole file shows.
        if has_etcd_keys && !has_values {
            return sink(Item::Unsupported(NO_VALUES.to_owned()));
        }
        let is_of_consul = has_values && !has_etcd_keys;
        if is_of_consul && self.life_of_leased_keys.is_some() {
            return Err(CliError::usage(LEASE_TTL_MISUSED));
        }
        Ok(())
    }

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(&self.prefix)]
    }
}
