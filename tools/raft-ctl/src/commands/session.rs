//! `session` and `outcome`: sessions, which make requests take effect once.

use std::time::Duration;

use raft_node::client::{Client, NamedSessions, NumberOutcome, Outcome};
use raft_node::kv::{MAX_KEYS, SessionState, Settings};
use raft_node::model::LogTime;
use serde_json::json;

use super::answers;
use crate::cli::{SessionCloseArgs, SessionCommand, SessionLsArgs, SessionOpenArgs};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
use crate::input;
use crate::log_time;
use crate::output::{self, Blob, DIM, Output, Table, VERSION, styled};

pub(crate) fn run(
    command: &SessionCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        SessionCommand::Open(args) => open(args, context, out),
        SessionCommand::Ls(args) => ls(args, context, out),
        SessionCommand::Close(args) => close(args, context, out),
    }
}

fn open(args: &SessionOpenArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let name = input::session(&args.name)?;
    // Every cluster has this setting, and it applies to all sessions.
    let longest = Settings::default().session_timeout;
    let asked = args.session_timeout.map(|asked| asked.min(longest));
    let mut client = context.client();
    let opened = client.ensure_session(name, asked);
    let was_open = opened.map_err(|failure| explain::failed(&failure, context))?;
    let granted = asked.unwrap_or(longest);
    if out.is_json() {
        let fields = json!({
            "v": VERSION, "outcome": "ok", "session": Blob(name), "existed": was_open,
            "timeout_seconds": granted.as_secs_f64(),
        });
        out.json(&fields)?;
    } else {
        let (name, granted) = (output::shell_quoted(name), output::seconds(granted));
        out.line(match was_open {
            true => "it was open already, and stays open".to_owned(),
            // Number 1 would open another session if this one had expired.
            false => format!("open; use it with --client-id {name} and --seq 2, 3, ..."),
        })?;
        out.line(format!("it expires after {granted} without a change"))?;
    }
    Ok(Exit::Done)
}

fn close(args: &SessionCloseArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let name = input::session(&args.name)?;
    let mut client = context.client();
    let closed = client.end_session(name);
    let was_open = closed.map_err(|failure| explain::failed(&failure, context))?;
    if out.is_json() {
        let fields = json!({
            "v": VERSION, "outcome": "ok", "session": Blob(name), "existed": was_open,
        });
        out.json(&fields)?;
    } else {
        out.line(if was_open { "closed" } else { "there is no such session" })?;
    }
    Ok(Exit::Done)
}

fn ls(_: &SessionLsArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let mut client = context.client();
    let mut table = Table::new(&["NAME", "OPENED", ">ACTIVE", ">TIMEOUT", ">LOWEST", ">ANSWERS"]);
    let mut behind = Vec::new();
    let present = loop {
        let (sessions, now) = page(&mut client, &behind, context)?;
        for (name, state) in &sessions {
            match out.is_json() {
                true => out.json(&object(name, state, now))?,
                false => table.row(row(name, state, now), None),
            }
        }
        match sessions.into_iter().nth(MAX_KEYS as usize - 1) {
            Some((name, _)) => behind = name,
            None => break now,
        }
    };
    if !out.is_json() {
        out.table(&table)?;
        out.flush()?;
        log_time::compare_present(present.0);
    }
    Ok(Exit::Done)
}

fn page(
    client: &mut Client,
    behind: &[u8],
    context: &Context,
) -> Result<(NamedSessions, LogTime), CliError> {
    let seen = client.sessions(behind).map_err(|failure| explain::failed(&failure, context))?;
    Ok((seen.answer, seen.log_time))
}

fn idle(state: &SessionState, now: LogTime) -> Duration {
    Duration::from_nanos(now.0.saturating_sub(state.active_at.0))
}

fn row(name: &[u8], state: &SessionState, now: LogTime) -> Vec<String> {
    vec![
        output::quoted_within(name, 30),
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
    let seen = context
        .client()
        .outcome(name.as_bytes(), number)
        .map_err(|failure| explain::failed(&failure, context))?;
    let mut fields = json!({ "v": VERSION, "outcome": "ok", "read_index": seen.read_index.0 });
    let (state, text, exit) = match &seen.answer {
        NumberOutcome::Done(done) => {
            let (index, term) = (done.id.index.0, done.id.term.0);
            let (answer, text) = match &done.answer {
                Outcome::Changed(changed) => (answers::json(changed), answers::text(changed)),
                Outcome::Transacted(transacted) => {
                    let answers: Vec<_> = transacted.answers.iter().map(answers::json).collect();
                    let list = transacted.answers.iter().map(answers::text);
                    let text = list.collect::<Vec<_>>().join("; ");
                    (json!({ "matched": transacted.matched, "answers": answers }), text)
                }
            };
            fields["index"] = json!(index);
            fields["term"] = json!(term);
            fields["answer"] = answer;
            let place = styled(DIM, format!("entry {index}, term {term}"));
            ("done", format!("done: {text}  {place}"), Exit::Done)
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
