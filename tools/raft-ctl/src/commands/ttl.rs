//! `ttl`: show or set how long a key lives.

use std::time::Duration;

use raft_client::KeyLife;
use raft_ctl_args::TtlArgs;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, GOOD, Output, VERSION, styled};
use raft_model::LogTime;
use raft_state::kv::{Lifetime, Operation};
use serde_json::json;

use super::change;

pub(crate) fn run(args: &TtlArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let key = input::key(&args.key)?;
    let exists = match args.time {
        None => show(key, context, out)?,
        Some(lifetime) if context.global.dry_run => {
            return change::rehearse(
                "ttl",
                &[Operation::SetLifetime { key, lifetime }],
                "",
                context,
                out,
            );
        }
        Some(lifetime) => set(key, lifetime, context, out)?,
    };
    if !exists && !out.is_json() {
        output::note(&format!("no such key: {}", output::quoted(key)));
    }
    Ok(if exists { Exit::Done } else { Exit::Negative })
}

/// Returns whether the key exists.
fn show(key: &[u8], context: &Context, out: &mut Output) -> Result<bool, CliError> {
    let seen = context.request(|client| client.lifetime(key))?;
    let life = seen.answer.as_ref().unwrap_or(&KeyLife::Permanent);
    let (text, left, session) = describe(life, seen.log_time);
    let exists = seen.answer.is_some();
    if out.is_json() {
        out.json(&json!({
            "v": VERSION, "key": Blob(key), "exists": exists, "ttl_seconds": left,
            "session": session, "read_index": seen.read_index.0,
        }))?;
    } else if exists {
        out.line(text)?;
    }
    Ok(exists)
}

/// How long a key lives: in words, in seconds from `now`, and as the name of its session.
pub(super) fn describe(life: &KeyLife, now: LogTime) -> (String, Option<f64>, Option<Blob<'_>>) {
    match life {
        KeyLife::Permanent => ("stays".to_owned(), None, None),
        KeyLife::Until(end) => {
            // Zero if the key has expired and is about to be deleted.
            let left = Duration::from_nanos(end.0.saturating_sub(now.0));
            (output::duration(left), Some(left.as_secs_f64()), None)
        }
        KeyLife::WithSession(name) => {
            (format!("as long as the session {}", output::quoted(name)), None, Some(Blob(name)))
        }
    }
}

/// Returns whether the key exists.
fn set(key: &[u8], time: Lifetime, context: &Context, out: &mut Output) -> Result<bool, CliError> {
    let done = change::request(context, |client| client.set_lifetime(key, time))?;
    let existed = done.answer;
    if out.is_json() {
        out.json(&json!({
            "v": VERSION,
            "outcome": "ok",
            "key": Blob(key),
            "index": done.id.index.0,
            "term": done.id.term.0,
            "existed": existed,
        }))?;
    } else if existed {
        out.line(styled(GOOD, "set"))?;
    }
    Ok(existed)
}
