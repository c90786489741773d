//! `session` and `outcome`: manage client sessions, which deduplicate retried writes, and look up
//! the outcome of a write.

use std::time::Duration;

use raft_client::{CommandResult, SequenceOutcome, WriteResponse};
use raft_ctl_args::SessionCommand;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::kv_format;
use raft_ctl_core::commands::redis_replies;
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::log_time;
use raft_ctl_core::output::{self, Blob, JSON_VERSION, Output, Table};
use raft_model::LogTime;
use raft_state::kv::{Command, MAX_KEYS, SessionState, Settings};
use serde_json::json;

pub(crate) fn run(
    command: &SessionCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        SessionCommand::Open { name, .. } if context.global.dry_run => {
            let name = input::parse_session_name(name)?;
            dry_run::check_permission(
                dry_run::to_write_intent(&dry_run::open_session_command(name)),
                context,
            )?;
            dry_run::print_would_send("session_open", &output::quote(name), out)?;
        }
        SessionCommand::Close { name } if context.global.dry_run => {
            let id = dry_run::placeholder_session(input::parse_session_name(name)?);
            dry_run::check_permission(
                dry_run::to_write_intent(&Command::CloseSession(id)),
                context,
            )?;
            dry_run::print_would_send("session_close", &output::quote(id.name), out)?;
        }
        SessionCommand::Open { name, session_timeout } => {
            open_session(input::parse_session_name(name)?, *session_timeout, context, out)?;
        }
        SessionCommand::Ls => list_sessions(context, out)?,
        SessionCommand::Close { name } => {
            close_session(input::parse_session_name(name)?, context, out)?
        }
    }
    Ok(Exit::Success)
}

fn open_session(
    name: &[u8],
    ttl: Option<Duration>,
    context: &Context,
    out: &mut Output,
) -> Result<(), CliError> {
    // Every cluster has this setting, and it applies to all sessions.
    let max_ttl = Settings::default().session_timeout;
    let ttl = if ttl.is_some() { ttl } else { current_ttl(name, context)? };
    let was_open = context.request(|client| client.ensure_session(name, ttl))?;
    let granted_ttl = ttl.unwrap_or(max_ttl);
    if out.is_json() {
        return out.print_json(&json!({
            "v": JSON_VERSION, "outcome": "ok", "session": Blob(name), "existed": was_open,
            "timeout_seconds": granted_ttl.as_secs_f64(),
        }));
    }
    let name = output::shell_quote(name);
    let granted_ttl = output::format_exact_duration(granted_ttl);
    out.print_line(if was_open {
        "it was open already, and stays open".to_owned()
    } else {
        // Sequence number 1 would open a new session if this one had expired.
        format!("open; use it with --client-id {name} and --seq 2, 3, ...")
    })?;
    out.print_line(format!("it expires after {granted_ttl} without a write"))
}

/// Returns the TTL of the session, if it is open and has one of its own.
fn current_ttl(name: &[u8], context: &Context) -> Result<Option<Duration>, CliError> {
    // A stale read might miss the session.
    let mut context = context.clone();
    context.global.consistency = None;
    let state = context.request(|client| client.session_state(name))?.answer;
    Ok(state.filter(|state| !state.is_closed()).and_then(|state| state.timeout))
}

fn close_session(name: &[u8], context: &Context, out: &mut Output) -> Result<(), CliError> {
    let was_open = context.request(|client| client.end_session(name))?;
    if out.is_json() {
        return out.print_json(&json!({
            "v": JSON_VERSION, "outcome": "ok", "session": Blob(name), "existed": was_open,
        }));
    }
    out.print_line(if was_open { "closed" } else { "there is no such session" })
}

fn list_sessions(context: &Context, out: &mut Output) -> Result<(), CliError> {
    // LOWEST is the lowest sequence number whose response the client still awaits, and ANSWERS is
    // the number of cached responses.
    let mut table = Table::new(&["NAME", "OPENED", ">ACTIVE", ">TIMEOUT", ">LOWEST", ">ANSWERS"]);
    // Each request returns a page of the sessions after this name.
    let mut last_name = Vec::new();
    let last_log_time = loop {
        let response = context.request(|client| client.sessions(&last_name))?;
        let sessions = response.answer;
        let now = response.log_time;
        for (name, state) in &sessions {
            if out.is_json() {
                out.print_json(&session_json(name, state, now))?
            } else {
                table.add_row(session_row(name, state, now), None)
            }
        }
        // Only a full page, of `MAX_KEYS` sessions, can be followed by another.
        let next_page_after = sessions.into_iter().nth(MAX_KEYS as usize - 1);
        match next_page_after {
            Some((name, _)) => last_name = name,
            None => break now,
        }
    };
    if !out.is_json() {
        out.print_table(&table)?;
        out.flush()?;
        log_time::report_current_skew(last_log_time.0);
    }
    Ok(())
}

fn idle_time(state: &SessionState, now: LogTime) -> Duration {
    Duration::from_nanos(now.0.saturating_sub(state.active_at.0))
}

fn session_row(name: &[u8], state: &SessionState, now: LogTime) -> Vec<String> {
    const MAX_NAME_WIDTH: usize = 30;
    vec![
        output::quote_truncated(name, MAX_NAME_WIDTH),
        output::format_wall_time(state.opened_at.0),
        output::format_ago(idle_time(state, now)),
        state.timeout.map_or("-".to_owned(), output::format_duration),
        if state.is_closed() { "closed".to_owned() } else { output::format_count(state.lowest) },
        output::format_count(u64::from(state.answers)),
    ]
}

fn session_json(name: &[u8], state: &SessionState, now: LogTime) -> serde_json::Value {
    json!({
        "session": Blob(name),
        "opened_at": state.opened_at.0,
        "idle_seconds": idle_time(state, now).as_secs_f64(),
        "timeout_seconds": state.timeout.map(|timeout| timeout.as_secs_f64()),
        "closed": state.is_closed(),
        "lowest": (!state.is_closed()).then_some(state.lowest),
        "answers": state.answers,
    })
}

/// `outcome`: print the outcome of the request with the given client id and sequence number.
pub(crate) fn run_outcome(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let (Some(name), Some(seq)) = (&context.global.client_id, context.global.seq) else {
        return Err(CliError::usage("outcome needs --client-id and --seq: those of the request"));
    };
    // The client can't decode the response to a batch of Redis commands, so that case is tried
    // first.
    let encoded_response =
        context.request(|client| client.encoded_outcome(name.as_bytes(), seq))?;
    if let Some(WriteResponse { id, answer: result }) = encoded_response.answer
        && let Some((replies, text)) = redis_replies::format_batch_response(&result)
    {
        if out.is_json() {
            out.print_json(&json!({
                "v": JSON_VERSION, "outcome": "ok", "read_index": encoded_response.read_index.0, "state": "done",
                "index": id.index.0, "term": id.term.0, "answer": { "replies": replies },
            }))?
        } else {
            out.print_line(format!("done: {text}  {}", kv_format::format_log_id(id)))?
        }
        return Ok(Exit::Success);
    }
    let response = context.request(|client| client.outcome(name.as_bytes(), seq))?;
    let mut fields =
        json!({ "v": JSON_VERSION, "outcome": "ok", "read_index": response.read_index.0 });
    let (state, text, exit) = match &response.answer {
        SequenceOutcome::Done(completed_write) => {
            let (result, text) = match &completed_write.answer {
                CommandResult::Changed(write_result) => {
                    (kv_format::result_json(write_result), kv_format::result_text(write_result))
                }
                CommandResult::Transacted(txn_result) => {
                    let step_results: Vec<_> =
                        txn_result.answers.iter().map(kv_format::result_json).collect();
                    let step_texts = txn_result.answers.iter().map(kv_format::result_text);
                    let text = step_texts.collect::<Vec<_>>().join("; ");
                    (json!({ "matched": txn_result.matched, "answers": step_results }), text)
                }
            };
            fields["index"] = json!(completed_write.id.index.0);
            fields["term"] = json!(completed_write.id.term.0);
            fields["answer"] = result;
            (
                "done",
                format!("done: {text}  {}", kv_format::format_log_id(completed_write.id)),
                Exit::Success,
            )
        }
        SequenceOutcome::Refused(rejection) => {
            fields["refusal"] = json!(rejection.name());
            ("refused", format!("permanently rejected: {rejection}"), Exit::NegativeResult)
        }
        SequenceOutcome::NotDone => {
            let text = "not done; a request that is still in flight may yet take effect. To make \
                        sure, run the same command again with the same --seq";
            ("not_done", text.to_owned(), Exit::NegativeResult)
        }
        SequenceOutcome::Forgotten => {
            let text = "the cluster doesn't remember the request, or never received it";
            return Err(CliError::new(ErrorCode::SessionForgotten, text)
                .hint("`raft-ctl get` shows the current value"));
        }
    };
    fields["state"] = json!(state);
    if out.is_json() {
        out.print_json(&fields)?
    } else {
        out.print_line(text)?
    }
    Ok(exit)
}
