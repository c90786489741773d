//! `txn`: make several changes at one entry, if conditions hold.

use raft_client::{Done, Transacted};
use raft_ctl_args::TxnArgs;
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::answers;
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, GOOD, Output, VERSION, WARN, styled};
use raft_ctl_core::transaction::{self, Parsed};
use raft_state::kv::{Action, Command, Transaction, TransactionBuilder};
use serde_json::{Value, json};

use super::change;

pub(crate) fn run(args: &TxnArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let Parsed { builder, warnings } =
        transaction::parse(&input::transaction(args.text.as_ref())?)?;
    for warning in &warnings {
        output::note(&format!("{} {warning}", styled(WARN, "warning:")));
    }
    let asked = builder.transaction().map_err(|error| {
        CliError::new(Code::TooLarge, format!("the transaction is too large: {error}"))
            .hint("nothing was sent")
    })?;
    if builder == TransactionBuilder::default() {
        output::note("the transaction is empty: it reads and changes nothing");
    }
    if context.global.dry_run {
        dry_run::permit_commands(
            &[Command::Transact { session: None, transaction: asked }],
            context,
        )?;
        let shown = transaction::show(&asked);
        match out.is_json() {
            true => out.json(&json!({
                "v": VERSION, "outcome": "ok", "dry_run": true, "op": "txn", "text": shown,
            }))?,
            false => out.line(format!("{} txn {shown}", styled(GOOD, "would send")))?,
        }
        return Ok(Exit::Done);
    }
    let done = change::request(context, |client| client.transact(&asked))?;
    print(&asked, &done, out)?;
    Ok(if done.answer.matched { Exit::Done } else { Exit::Negative })
}

fn print(
    asked: &Transaction<'_>,
    done: &Done<Transacted>,
    out: &mut Output,
) -> Result<(), CliError> {
    let matched = done.answer.matched;
    let steps = asked.actions(matched).zip(&done.answer.answers);
    if out.is_json() {
        let answers: Vec<Value> = steps
            .map(|(step, answer)| {
                let mut fields = answers::json(answer);
                fields["key"] = match step {
                    Action::Get { key } => json!(Blob(key)),
                    Action::Change(operation) => json!(Blob(operation.key())),
                    _ => unreachable!("the parser makes no other action"),
                };
                fields
            })
            .collect();
        return out.json(&json!({
            "v": VERSION,
            "outcome": "ok",
            "index": done.id.index.0,
            "term": done.id.term.0,
            "matched": matched,
            "answers": answers,
        }));
    }
    let conditions = match (matched, asked.conditions().next()) {
        (true, None) => "done".to_owned(),
        (true, Some(_)) => "the conditions hold".to_owned(),
        (false, _) => styled(WARN, "the conditions don't hold"),
    };
    out.line(format!("{conditions}  {}", answers::entry(done.id)))?;
    for (step, answer) in steps {
        out.line(format!("  {}: {}", transaction::show_action(&step), answers::text(answer)))?;
    }
    Ok(())
}
