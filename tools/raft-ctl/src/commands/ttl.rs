//! `ttl`: show or set the TTL of a key.

use std::time::Duration;

use raft_client::KeyExpiry;
use raft_ctl_args::TtlArgs;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, JSON_VERSION, Output, SUCCESS_STYLE, styled};
use raft_ctl_core::staleness::{Staleness, measured_read};
use raft_model::LogTime;
use raft_state::kv::{ExpiryPolicy, Operation};
use serde::Serialize;
use serde_json::json;

use super::write;

#[derive(Serialize)]
struct TtlJson<'a> {
    exists: bool,
    key: Blob<'a>,
    read_index: u64,
    session: Option<Blob<'a>>,
    ttl_seconds: Option<f64>,
    v: u32,
    #[serde(flatten)]
    staleness: Option<Staleness>,
}

pub(crate) fn run(args: &TtlArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let key = input::parse_key(&args.key)?;
    let exists = match args.time {
        None => print_ttl(key, context, out)?,
        Some(policy) if context.global.dry_run => {
            return write::dry_run_writes(
                "ttl",
                &[Operation::SetLifetime { key, lifetime: policy }],
                "",
                context,
                out,
            );
        }
        Some(policy) => set_ttl(key, policy, context, out)?,
    };
    if !exists && !out.is_json() {
        output::print_note(&format!("no such key: {}", output::quote(key)));
    }
    Ok(if exists { Exit::Success } else { Exit::NegativeResult })
}

/// Returns whether the key exists.
fn print_ttl(key: &[u8], context: &Context, out: &mut Output) -> Result<bool, CliError> {
    let (response, staleness) =
        context.request(|client| measured_read(client, |client| client.expiry(key)))?;
    let expiry = response.answer.as_ref().unwrap_or(&KeyExpiry::Permanent);
    let (text, ttl_seconds, session) = describe_expiry(expiry, response.log_time);
    let exists = response.answer.is_some();
    if out.is_json() {
        out.print_json(&TtlJson {
            v: JSON_VERSION,
            key: Blob(key),
            exists,
            ttl_seconds,
            session,
            read_index: response.read_index.0,
            staleness,
        })?;
        return Ok(exists);
    }
    if exists {
        out.print_line(text)?;
    }
    if let Some(staleness) = staleness {
        out.flush()?;
        staleness.print();
    }
    Ok(exists)
}

/// Returns a key's expiry as text, the seconds remaining at `now`, and the name of the session that
/// the key is bound to.
pub(super) fn describe_expiry(
    expiry: &KeyExpiry,
    now: LogTime,
) -> (String, Option<f64>, Option<Blob<'_>>) {
    match expiry {
        KeyExpiry::Permanent => ("stays".to_owned(), None, None),
        KeyExpiry::Until(expires_at) => {
            // Zero if the key has expired and is about to be deleted.
            let remaining = Duration::from_nanos(expires_at.0.saturating_sub(now.0));
            (output::format_duration(remaining), Some(remaining.as_secs_f64()), None)
        }
        KeyExpiry::WithSession(name) => {
            (format!("as long as the session {}", output::quote(name)), None, Some(Blob(name)))
        }
    }
}

/// Returns whether the key exists.
fn set_ttl(
    key: &[u8],
    policy: ExpiryPolicy,
    context: &Context,
    out: &mut Output,
) -> Result<bool, CliError> {
    let response = write::send_write(context, |client| client.set_expiry(key, policy))?;
    let existed = response.answer;
    if out.is_json() {
        out.print_json(&json!({
            "v": JSON_VERSION,
            "outcome": "ok",
            "key": Blob(key),
            "index": response.id.index.0,
            "term": response.id.term.0,
            "existed": existed,
        }))?;
    } else if existed {
        out.print_line(styled(SUCCESS_STYLE, "set"))?;
    }
    Ok(existed)
}
