//! Formats keys, values and the results of changes.

use raft_client::{Changed, Sight, Swap, Value};
use raft_model::LogId;
use serde_json::{Value as Json, json};

use crate::output::{self, Blob, DIM, Output, styled};

/// How many columns a line may take. `full` is --full.
pub fn room(full: bool, out: &Output) -> usize {
    if out.is_terminal() && !full { out.width() } else { usize::MAX }
}

/// `"key" = "value"`, or only the key, cut to about `room` columns.
pub(super) fn pair(key: &[u8], value: Option<&[u8]>, room: usize) -> String {
    let key = output::quoted_within(key, room);
    let Some(value) = value else { return key };
    let room = room.saturating_sub(output::columns(&key) + 3).max(24);
    format!("{key} = {}", output::quoted_within(value, room))
}

/// The entry that has made a change.
pub fn entry(id: LogId) -> String {
    styled(DIM, format!("entry {}, term {}", id.index.0, id.term.0))
}

/// The fields that `--json` prints for a result.
pub fn json(answer: &Changed) -> Json {
    match answer {
        Changed::Put { version } => json!({ "version": version }),
        Changed::Deleted { existed } => json!({ "deleted": existed }),
        Changed::Swap(Swap::Swapped { version }) => json!({ "swapped": true, "version": version }),
        Changed::Swap(swap) => {
            let mut fields = found(&sight(swap));
            fields["swapped"] = json!(false);
            fields
        }
        Changed::Incremented(sum) => json!({ "value": sum.value, "version": sum.version }),
        Changed::LifetimeSet { existed } => json!({ "existed": existed }),
        Changed::Found(sight) => found(sight),
    }
}

/// A result as text.
pub fn text(answer: &Changed) -> String {
    match answer {
        Changed::Put { version } => format!("version {version}"),
        Changed::Deleted { existed: true } => "deleted".to_owned(),
        Changed::Deleted { existed: false } | Changed::LifetimeSet { existed: false } => {
            "was not there".to_owned()
        }
        Changed::Swap(Swap::Swapped { version }) => format!("swapped  version {version}"),
        Changed::Swap(swap) => format!("not swapped: it is {}", found_text(&sight(swap))),
        Changed::Incremented(sum) => format!("{}  version {}", sum.value, sum.version),
        Changed::LifetimeSet { existed: true } => "set".to_owned(),
        Changed::Found(sight) => found_text(sight),
    }
}

fn found(sight: &Sight) -> Json {
    match sight {
        Sight::Absent => json!({ "value": null, "version": null, "mod_index": null }),
        Sight::Value(Value { value, version, mod_index }) => {
            json!({ "value": Blob(value), "version": version, "mod_index": mod_index.0 })
        }
        Sight::Longer { length, version, mod_index } => json!({
            "value": null,
            "value_bytes": length,
            "version": version,
            "mod_index": mod_index.0,
        }),
    }
}

fn found_text(sight: &Sight) -> String {
    match sight {
        Sight::Absent => "absent".to_owned(),
        Sight::Value(value) => {
            format!("{}  version {}", output::quoted_within(&value.value, 48), value.version)
        }
        Sight::Longer { length, version, .. } => {
            format!("a value of {}  version {version}", output::bytes(u64::from(*length)))
        }
    }
}

/// What a swap found that didn't take place.
fn sight(swap: &Swap) -> Sight {
    match swap {
        Swap::Swapped { .. } | Swap::Absent => Sight::Absent,
        Swap::Other(value) => Sight::Value(value.clone()),
        Swap::Longer { length, version, mod_index } => {
            Sight::Longer { length: *length, version: *version, mod_index: *mod_index }
        }
    }
}
