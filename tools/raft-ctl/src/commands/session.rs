//! `session` and `outcome`: sessions, which make requests take effect once.

use std::time::Duration;

use raft_client::{Done, NumberOutcome, Outcome};
use raft_ctl_args::SessionCommand;
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::answers;
use raft_ctl_core::commands::replies;
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::log_time;
use raft_ctl_core::output::{self, Blob, Output, Table, VERSION};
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
            let name = input::session(name)?;
            dry_run::permit(dry_run::write(&dry_run::opening(name)), context)?;
            dry_run::print("session_open", &output::quoted(name), out)?;
        }
        SessionCommand::Close { name } if context.global.dry_run => {
            let id = dry_run::session(input::session(name)?);
            dry_run::permit(dry_run::write(&Command::CloseSession(id)), context)?;
            dry_run::print("session_close", &output::quoted(id.name), out)?;
        }
        SessionCommand::Open { name, session_timeout } => {
            open(input::session(name)?, *session_timeout, context, out)?;
        }
        SessionCommand::Ls => ls(context, out)?,
        SessionCommand::Close { name } => close(input::session(name)?, context, out)?,
    }
    Ok(Exit::Done)
}

fn open(
    name: &[u8],
    ttl: Option<Duration>,
    context: &Context,
    out: &mut Output,
) -> Result<(), CliError> {
    // Every cluster has this setting, and it applies to all sessions.
    let longest = Settings::default().session_timeout;
    let asked = ttl.map(|asked| asked.min(longest));
    let was_open = context.request(|client| client.ensure_session(name, asked))?;
    let granted = asked.unwrap_or(longest);
    if out.is_json() {
        return out.json(&json!({
            "v": VERSION, "outcome": "ok", "session": Blob(name), "existed": was_open,
            "timeout_seconds": granted.as_secs_f64(),
        }));
    }
    let name = output::shell_quoted(name);
    let granted = output::seconds(granted);
    out.line(match was_open {
        true => "it was open already, and stays open".to_owned(),
        // Number 1 would open another session if this one had expired.
        false => format!("open; use it with --client-id {name} and --seq 2, 3, ..."),
    })?;
    out.line(format!("it expires after {granted} without a change"))
}

fn close(name: &[u8], context: &Context, out: &mut Output) -> Result<(), CliError> {
    let was_open = context.request(|client| client.end_session(name))?;
    if out.is_json() {
        return out.json(&json!({
            "v": VERSION, "outcome": "ok", "session": Blob(name), "existed": was_open,
        }));
    }
    out.line(if was_open { "closed" } else { "there is no such session" })
}

fn ls(context: &Context, out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["NAME", "OPENED", ">ACTIVE", ">TIMEOUT", ">LOWEST", ">ANSWERS"]);
    // Each request returns a page of the sessions after this name.
    let mut last_name = Vec::new();
    let present = loop {
        let seen = context.request(|client| client.sessions(&last_name))?;
        let sessions = seen.answer;
        let now = seen.log_time;
        for (name, state) in &sessions {
            match out.is_json() {
                true => out.json(&object(name, state, now))?,
                false => table.row(row(name, state, now), None),
            }
        }
        let end_of_full_page = sessions.into_iter().nth(MAX_KEYS as usize - 1);
        match end_of_full_page {
            Some((name, _)) => last_name = name,
            None => break now,
        }
    };
    if !out.is_json() {
        out.table(&table)?;
        out.flush()?;
        log_time::compare_present(present.0);
    }
    Ok(())
}

fn idle(state: &SessionState, now: LogTime) -> Duration {
    Duration::from_nanos(now.0.saturating_sub(state.active_at.0))
}

fn row(name: &[u8], state: &SessionState, now: LogTime) -> Vec<String> {
    const NAME_COLUMNS: usize = 30;
    vec![
        output::quoted_within(name, NAME_COLUMNS),
        output::wall_time(state.opened_at.0),
        output::ago(idle(state, now)),
        state.timeout.map_or("-".to_owned(), output::duration),
        if state.is_closed() { "closed".to_owned() } else { output::count(state.lowest) },
        output::count(u64::from(state.answers)),
    ]
}

fn object(name: &[u8], state: &SessionState, now: LogTime) -> serde_json::Value {
    json!({
        "session": Blob(name),
        "opened_at": state.opened_at.0,
        "idle_seconds": idle(state, now).as_secs_f64(),
        "timeout_seconds": state.timeout.map(|timeout| timeout.as_secs_f64()),
        "closed": state.is_closed(),
        "lowest": (!state.is_closed()).then_some(state.lowest),
        "answers": state.answers,
    })
}

/// `outcome`: show the outcome of a numbered request.
pub(crate) fn outcome(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let (Some(name), Some(number)) = (&context.global.client_id, context.global.seq) else {
        return Err(CliError::usage("outcome needs --client-id and --seq: those of the request"));
    };
    // The client can't decode the answer to a batch of Redis commands, so that case is tried first.
    let encoded = context.request(|client| client.encoded_outcome(name.as_bytes(), number))?;
    if let Some(Done { id, answer }) = encoded.answer
        && let Some((replies, text)) = replies::decode(&answer)
    {
        match out.is_json() {
            true => out.json(&json!({
                "v": VERSION, "outcome": "ok", "read_index": encoded.read_index.0, "state": "done",
                "index": id.index.0, "term": id.term.0, "answer": { "replies": replies },
            }))?,
            false => out.line(format!("done: {text}  {}", answers::entry(id)))?,
        }
        return Ok(Exit::Done);
    }
    let seen = context.request(|client| client.outcome(name.as_bytes(), number))?;
    let mut fields = json!({ "v": VERSION, "outcome": "ok", "read_index": seen.read_index.0 });
    let (state, text, exit) = match &seen.answer {
        NumberOutcome::Done(done) => {
            let (answer, text) = match &done.answer {
                Outcome::Changed(changed) => (answers::json(changed), answers::text(changed)),
                Outcome::Transacted(transacted) => {
                    let answers: Vec<_> = transacted.answers.iter().map(answers::json).collect();
                    let list = transacted.answers.iter().map(answers::text);
                    let text = list.collect::<Vec<_>>().join("; ");
                    (json!({ "matched": transacted.matched, "answers": answers }), text)
                }
            };
            fields["index"] = json!(done.id.index.0);
            fields["term"] = json!(done.id.term.0);
            fields["answer"] = answer;
            ("done", format!("done: {text}  {}", answers::entry(done.id)), Exit::Done)
        }
        NumberOutcome::Refused(refusal) => {
            fields["refusal"] = json!(refusal.name());
            ("refused", format!("refused for good: {refusal}"), Exit::Negative)
        }
        NumberOutcome::NotDone => {
            let text = "not done; a request that is still on its way may be. To make sure, run the \
                        same command again with the same number";
            ("not_done", text.to_owned(), Exit::Negative)
        }
        NumberOutcome::Forgotten => {
            let text = "the cluster doesn't remember the request, or never received it";
            return Err(CliError::new(Code::SessionForgotten, text)
                .hint("`raft-ctl get` shows the present value"));
        }
    };
    fields["state"] = json!(state);
    match out.is_json() {
        true => out.json(&fields)?,
        false => out.line(text)?,
    }
    Ok(exit)
}
