//! `txn`: apply several writes atomically, if the given conditions hold.

use raft_client::{TransactionResult, WriteResponse};
use raft_ctl_args::TxnArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::kv_format;
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{
    self, Blob, JSON_VERSION, Output, SUCCESS_STYLE, WARNING_STYLE, styled,
};
use raft_ctl_core::transaction::{self, ParsedTransaction};
use raft_state::kv::{Action, Command, Transaction, TransactionBuilder};
use serde_json::{Value, json};

use super::{comparisons, write};

pub(crate) fn run(args: &TxnArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let ParsedTransaction { builder, warnings } =
        transaction::parse(&input::read_transaction(args.text.as_ref())?)?;
    for warning in &warnings {
        output::print_note(&format!("{} {warning}", styled(WARNING_STYLE, "warning:")));
    }
    let txn = builder.transaction().map_err(|error| {
        CliError::new(ErrorCode::TooLarge, format!("the transaction is too large: {error}"))
            .hint("nothing was sent")
    })?;
    if builder == TransactionBuilder::default() {
        output::print_note("the transaction is empty: it reads and changes nothing");
    }
    comparisons::reject_collections(&txn.keys_compared_as_empty(), context)?;
    if context.global.dry_run {
        dry_run::check_command_permissions(
            &[Command::Transact { session: None, transaction: txn }],
            context,
        )?;
        let formatted = transaction::format_transaction(&txn);
        if out.is_json() {
            out.print_json(&json!({
                "v": JSON_VERSION, "outcome": "ok", "dry_run": true, "op": "txn", "text": formatted,
            }))?
        } else {
            out.print_line(format!("{} txn {formatted}", styled(SUCCESS_STYLE, "would send")))?
        }
        return Ok(Exit::Success);
    }
    let response = write::send_write(context, |client| client.transact(&txn))?;
    print_result(&txn, &response, out)?;
    Ok(if response.answer.matched { Exit::Success } else { Exit::NegativeResult })
}

fn print_result(
    txn: &Transaction<'_>,
    response: &WriteResponse<TransactionResult>,
    out: &mut Output,
) -> Result<(), CliError> {
    let matched = response.answer.matched;
    let action_results = txn.actions(matched).zip(&response.answer.answers);
    if out.is_json() {
        let results: Vec<Value> = action_results
            .map(|(action, result)| {
                let mut fields = kv_format::result_json(result);
                fields["key"] = match action {
                    Action::Get { key } => json!(Blob(key)),
                    Action::Change(operation) => json!(Blob(operation.key())),
                    _ => unreachable!("the parser makes no other action"),
                };
                fields
            })
            .collect();
        return out.print_json(&json!({
            "v": JSON_VERSION,
            "outcome": "ok",
            "index": response.id.index.0,
            "term": response.id.term.0,
            "matched": matched,
            "answers": results,
        }));
    }
    let summary = match (matched, txn.conditions().next()) {
        (true, None) => "done".to_owned(),
        (true, Some(_)) => "the conditions hold".to_owned(),
        (false, _) => styled(WARNING_STYLE, "the conditions don't hold"),
    };
    out.print_line(format!("{summary}  {}", kv_format::format_log_id(response.id)))?;
    for (action, result) in action_results {
        out.print_line(format!(
            "  {}: {}",
            transaction::format_action(&action),
            kv_format::result_text(result)
        ))?;
    }
    Ok(())
}
