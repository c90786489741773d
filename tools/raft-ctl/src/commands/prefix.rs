//! `get --prefix` and `del --prefix`: read or delete all keys with a prefix.

use std::ffi::OsString;

use raft_client::WriteResult;
use raft_commands::redis::typed_scan::ScanDetail;
use raft_ctl_args::{DeleteArgs, GetArgs, KeyRangeArgs, ScanArgs};
use raft_ctl_core::commands::scan;
use raft_ctl_core::commands::scanner::{KeyScanner, for_each_current_page};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, Blob, JSON_VERSION, Output};
use raft_ctl_core::progress::Progress;
use raft_ctl_core::{dry_run, input};
use raft_state::kv::{Action, Command, KeyRange, MAX_STEPS, Operation, Scan, TransactionBuilder};
use serde_json::json;

fn single_prefix(keys: &[OsString]) -> Result<&OsString, CliError> {
    match keys {
        // This is more likely an unset variable in a script than a wish for everything.
        [prefix] if prefix.is_empty() => {
            Err(CliError::usage("an empty prefix would select all keys; nothing was sent")
                .hint("is a variable unset? `raft-ctl scan` lists all keys"))
        }
        [prefix] => Ok(prefix),
        _ => Err(CliError::usage("--prefix takes one prefix, not several")),
    }
}

pub(super) fn get(args: &GetArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    if args.raw {
        return Err(CliError::usage("--prefix can't be combined with --raw"));
    }
    let prefix = single_prefix(&args.keys)?.clone();
    let keys = KeyRangeArgs { prefix, from: OsString::new(), to: OsString::new(), reverse: false };
    let args = ScanArgs { keys, at: args.at, limit: None, keys_only: false, full: args.full };
    scan::run(&args, context, out)
}

pub(super) fn delete(
    args: &DeleteArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let prefix = input::parse_key(single_prefix(&args.keys)?)?;
    if context.global.client_id.is_some() {
        return Err(CliError::usage(
            "--seq applies to a single request, but --prefix sends several",
        ));
    }
    // A stale scan would miss keys.
    let mut context = context.clone();
    context.global.consistency = None;
    let dry_run = context.global.dry_run;
    let mut count = 0;
    let visit_keys = if dry_run { count_deletable } else { delete_pages };
    let result = visit_keys(prefix, &context, &mut count);
    let keys = output::pluralize(count, "key", "keys");
    match result {
        // The usual hint says that nothing was written.
        Err(error) if count > 0 && !dry_run => {
            return Err(error.hint(format!(
                "deleted at least {keys} before that; run the command again for the rest"
            )));
        }
        result => result?,
    }
    if count == 0 {
        input::warn_if_pattern(prefix);
    }
    if out.is_json() {
        out.print_json(&json!({
            "v": JSON_VERSION, "outcome": "ok", "dry_run": dry_run, "prefix": Blob(prefix),
            "keys": count,
        }))?;
    } else {
        out.print_line(format!("{} {keys}", if dry_run { "would delete" } else { "deleted" }))?;
    }
    Ok(Exit::Success)
}

/// Deletes each page of a scan with one transaction. Unlike a range deletion, that gives an exact
/// count, and names the keys in the log.
fn delete_pages(prefix: &[u8], context: &Context, count: &mut u64) -> Result<(), CliError> {
    let mut progress = Progress::counter("keys");
    let scan = Scan { prefix, limit: MAX_STEPS as u32, keys_only: true, ..Scan::ALL };
    for_each_current_page(scan, context, |records| {
        for records in records.chunks(MAX_STEPS) {
            let builder = delete_each(records.iter().map(|record| &record.key[..]));
            let transaction = builder.transaction().expect("a scan returns valid keys");
            let results = context.request(|client| client.transact(&transaction))?.answer.answers;
            let deleted = WriteResult::Deleted { existed: true };
            *count += results.iter().filter(|result| **result == deleted).count() as u64;
        }
        progress.set_position(*count);
        Ok(())
    })
}

/// Counts the keys, and fails if the user may not delete one of them.
fn count_deletable(prefix: &[u8], context: &Context, count: &mut u64) -> Result<(), CliError> {
    let check = |builder: TransactionBuilder| {
        let transaction = builder.transaction().expect("the keys are valid");
        let command = Command::Transact { session: None, transaction };
        dry_run::check_command_permissions(&[command], context)
    };
    let (range, mut builder) = (KeyRange::prefix(prefix), TransactionBuilder::default());
    let (from, to) = (range.start(), range.end().unwrap_or_default());
    builder.then_do(&Action::DeleteRange { from, to, most: 1 });
    // A user with rights to only parts of the prefix may still delete all keys that exist.
    let must_check_keys = check(builder).is_err();
    let mut progress = Progress::counter("keys");
    let scan = Scan { prefix, keys_only: true, ..Scan::ALL };
    KeyScanner::new(context, scan, ScanDetail::MetadataOnly).for_each_page(|page, keys_read| {
        if must_check_keys {
            for records in page.answer.records.chunks(MAX_STEPS) {
                check(delete_each(records.iter().map(|record| &record.key[..])))?;
            }
        }
        *count = keys_read;
        progress.set_position(keys_read);
        Ok(())
    })
}

fn delete_each<'a>(keys: impl Iterator<Item = &'a [u8]>) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    for key in keys {
        builder.then_do(&Action::Change(Operation::Delete { key }));
    }
    builder
}
