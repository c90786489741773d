//! Formats keys, values and write results as text and JSON.

use raft_client::{StepResult, SwapResult, Value, WriteResult};
use raft_model::LogId;
use serde_json::{Value as Json, json};

use crate::output::{self, Blob, DIM, Output, styled};

/// The maximum width of a line. It is unlimited with `--full`, or if the output isn't a terminal.
pub fn line_width(full: bool, out: &Output) -> usize {
    if out.is_terminal() && !full { out.width() } else { usize::MAX }
}

/// Formats `"key" = "value"`, or only the key, truncated to about `width` columns.
pub(super) fn format_pair(key: &[u8], value: Option<&[u8]>, width: usize) -> String {
    let key = output::quote_truncated(key, width);
    let Some(value) = value else { return key };
    // The separator takes 3 columns. The value gets at least 24, even if the line then wraps.
    let width = width.saturating_sub(output::display_width(&key) + 3).max(24);
    format!("{key} = {}", output::quote_truncated(value, width))
}

/// Formats the index and term of the entry that applied a write.
pub fn format_log_id(id: LogId) -> String {
    styled(DIM, format!("entry {}, term {}", id.index.0, id.term.0))
}

/// The fields that `--json` prints for a write result.
pub fn result_json(result: &WriteResult) -> Json {
    match result {
        WriteResult::Put { version } => json!({ "version": version }),
        WriteResult::Deleted { existed } => json!({ "deleted": existed }),
        WriteResult::Swap(SwapResult::Swapped { version }) => {
            json!({ "swapped": true, "version": version })
        }
        WriteResult::Swap(swap) => {
            let mut fields = value_json(&observed_value(swap));
            fields["swapped"] = json!(false);
            fields
        }
        WriteResult::Incremented(increment) => {
            json!({ "value": increment.value, "version": increment.version })
        }
        WriteResult::LifetimeSet { existed } => json!({ "existed": existed }),
        WriteResult::Found(observed) => value_json(observed),
    }
}

/// Formats a write result as text.
pub fn result_text(result: &WriteResult) -> String {
    match result {
        WriteResult::Put { version } => format!("version {version}"),
        WriteResult::Deleted { existed: true } => "deleted".to_owned(),
        WriteResult::Deleted { existed: false } | WriteResult::LifetimeSet { existed: false } => {
            "was not there".to_owned()
        }
        WriteResult::Swap(SwapResult::Swapped { version }) => format!("swapped  version {version}"),
        WriteResult::Swap(swap) => {
            format!("not swapped: it is {}", value_text(&observed_value(swap)))
        }
        WriteResult::Incremented(increment) => {
            format!("{}  version {}", increment.value, increment.version)
        }
        WriteResult::LifetimeSet { existed: true } => "set".to_owned(),
        WriteResult::Found(observed) => value_text(observed),
    }
}

fn value_json(observed: &StepResult) -> Json {
    match observed {
        StepResult::Absent => json!({ "value": null, "version": null, "mod_index": null }),
        StepResult::Value(Value { value, version, mod_index }) => {
            json!({ "value": Blob(value), "version": version, "mod_index": mod_index.0 })
        }
        // The value was too long to be included in the response.
        StepResult::Longer { length, version, mod_index } => json!({
            "value": null,
            "value_bytes": length,
            "version": version,
            "mod_index": mod_index.0,
        }),
    }
}

fn value_text(observed: &StepResult) -> String {
    match observed {
        StepResult::Absent => "absent".to_owned(),
        StepResult::Value(value) => {
            format!("{}  version {}", output::quote_truncated(&value.value, 48), value.version)
        }
        StepResult::Longer { length, version, .. } => {
            format!("a value of {}  version {version}", output::format_bytes(u64::from(*length)))
        }
    }
}

/// Returns the value that a failed compare-and-swap found.
fn observed_value(swap: &SwapResult) -> StepResult {
    match swap {
        SwapResult::Swapped { .. } | SwapResult::Absent => StepResult::Absent,
        SwapResult::Other(value) => StepResult::Value(value.clone()),
        SwapResult::Longer { length, version, mod_index } => {
            StepResult::Longer { length: *length, version: *version, mod_index: *mod_index }
        }
    }
}
