//! Migrates a source (a server, or a file that can be reread) into the cluster. The steps are:
//!
//! 1. *Check*: read the source, and find what can't be imported. Nothing is written yet.
//! 2. With `--replace`, delete the cluster's keys in the range that the operator has named.
//! 3. *Write*: read the source again, and write its keys. A conflict ends the import after this step.
//! 4. *Compare*: read it a third time, and look up each key in the cluster.
//! 5. With `--follow`, apply the server's changes until the operator presses Ctrl-C.
//! 6. *Cut over*: prompt the operator to point the clients at the cluster, and compare again.
//!
//! `--dry-run` only looks for conflicts after step 1, and `--compare` has only steps 1 and 4.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raft_client::{Client, ClientError};
use raft_ctl_args::ImportArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, JSON_VERSION, Output, SUCCESS_STYLE, Seconds, styled};
use raft_ctl_core::progress::Progress;
use raft_ctl_core::{diagnose, input};
use raft_model::Index;
use raft_state::kv::{Inspection, KeyRange, MAX_RANGE_KEYS, TransactionBuilder};
use serde::Serialize;
use serde_json::json;

use super::check::{CheckReport, ReportDetail};
use super::compare::SourceComparator;
use super::conflicts::{ConflictFinder, describe_equal_keys};
use super::follow_console::{FollowConsole, print_status};
use super::guard::WriteGuard;
use super::probe::{Permission, RecordValidator, first_key_scan, range_delete_action};
use super::source::ImportSource;
use super::writer::RecordWriter;
use super::{lookup, session};

/// The last line of `--json`.
#[derive(Serialize, Default)]
struct SummaryJson {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    keys: u64,
    value_bytes: u64,
    expired: u64,
    unsupported: u64,
    /// Keys that `--replace` has deleted.
    deleted: u64,
    imported: u64,
    /// Changes that `--follow` has applied.
    changes: u64,
    compared: u64,
    /// Keys that exist only in the cluster, or `None` if the user isn't permitted to count them.
    other_keys: Option<u64>,
    seconds: Option<Seconds>,
    /// Keys that the cluster had already. `imported` includes them.
    equal: u64,
}

/// One run of the command.
struct Migration<'a> {
    source: &'a mut dyn ImportSource,
    args: &'a ImportArgs,
    context: &'a Context,
    guard: Arc<WriteGuard>,
    out: &'a mut Output,
    started_at: Instant,
    summary: SummaryJson,
}

pub fn run(
    source: &mut dyn ImportSource,
    args: &ImportArgs,
    context: &Context,
    out: &mut Output,
) -> Result<(), CliError> {
    let started_at = Instant::now();
    let dry_run = context.global.dry_run;
    let summary = SummaryJson { v: JSON_VERSION, outcome: "ok", dry_run, ..SummaryJson::default() };
    let guard = Arc::new(WriteGuard::new(args.overwrite, source.postpones_ttls()));
    let mut migration = Migration { source, args, context, guard, out, started_at, summary };
    if args.replace || args.follow {
        migration.check_existing_keys()?;
    }
    let check_report = migration.check_source()?;
    if args.compare {
        migration.compare_keys(&check_report, None)?;
    } else if dry_run {
        migration.print_step("would import", &migration.describe_totals(&check_report));
        migration.find_conflicts(&check_report)?;
    } else {
        migration.import(&check_report)?;
    }
    migration.print_summary()
}

impl Migration<'_> {
    /// Counts the keys that the cluster already has in the source's ranges. If there are any, the
    /// import requires `--replace` and the operator's confirmation.
    fn check_existing_keys(&mut self) -> Result<(), CliError> {
        let ranges = self.source.ranges();
        let probe = RecordValidator::new(self.context);
        for range in &ranges {
            probe
                .check_permission(range, Permission::ReadWrite)
                .map_err(|error| diagnose::to_cli_error(&error, self.context))?;
        }
        let existing_count = self.context.request(|client| lookup::count_keys(client, &ranges))?;
        self.summary.deleted = existing_count;
        if existing_count == 0 {
            return Ok(());
        }
        let keys = format_key_count(existing_count);
        if !self.args.replace {
            let message = format!("the cluster has {keys} already in the source's key range");
            return Err(CliError::new(ErrorCode::NotImportable, message)
                .detail("--follow would keep keys that were deleted from the source earlier")
                .hint("nothing was written; --replace deletes them first"));
        }
        if self.context.global.dry_run {
            self.print_step("would delete", &format!("{keys} of the cluster"));
            return Ok(());
        }
        input::confirm(&format!("--replace deletes {keys} of the cluster"), self.context)
    }

    /// The first pass. It fails if something can't be imported, unless the operator allows that.
    fn check_source(&mut self) -> Result<CheckReport, CliError> {
        // A comparison writes nothing, so the cluster's limits and write permissions don't matter.
        let probe = if self.args.compare { None } else { Some(RecordValidator::new(self.context)) };
        let detail =
            if self.context.global.dry_run { ReportDetail::Full } else { ReportDetail::Truncated };
        let check_report = CheckReport::from_source(self.source, probe, detail)?;
        self.summary.keys = check_report.key_count;
        self.summary.value_bytes = check_report.value_bytes;
        self.summary.expired = check_report.expired_count;
        self.summary.unsupported = check_report.unsupported_count;
        if check_report.unsupported_count == 0 {
            return Ok(check_report);
        }

        // If nothing is importable, the file probably isn't an export at all, which skipping would
        // hide. A followed server, however, may still receive keys.
        let has_importable_keys =
            check_report.key_count + check_report.expired_count > 0 || self.args.follow;
        if self.args.skip_unsupported && has_importable_keys {
            return Ok(check_report);
        }
        let participle = if self.args.compare { "compared" } else { "imported" };
        let verb = if self.args.compare { "compares" } else { "imports" };
        let items = output::pluralize(check_report.unsupported_count, "item", "items");
        let message = format!("{items} of {} can't be {participle}", self.source.name());
        let hint = if has_importable_keys {
            format!("nothing was written; --skip-unsupported {verb} the rest")
        } else {
            "nothing was written; the source has no other keys".to_owned()
        };
        Err(CliError::new(ErrorCode::NotImportable, message).hint(hint))
    }

    /// Fails if the import would find existing keys that differ from the source.
    fn find_conflicts(&mut self, check_report: &CheckReport) -> Result<(), CliError> {
        if self.args.replace || self.args.overwrite {
            return Ok(());
        }
        let to_cli_error = |error| diagnose::to_cli_error(&error, self.context);
        let mut finder = ConflictFinder::new(self.context.client_setup(), &self.guard);
        check_report.for_each_record(self.source, "comparing", |record| {
            finder.add(record).map_err(to_cli_error)
        })?;
        finder.finish().map_err(to_cli_error)?.ensure_no_conflicts(true)
    }

    /// Steps 2 to 6.
    fn import(&mut self, check_report: &CheckReport) -> Result<(), CliError> {
        if self.args.replace {
            self.delete_existing_keys()?;
        }
        // `cut_over` sets this flag. Until then, a second Ctrl-C warns that the migration is
        // unfinished.
        let is_switched = Arc::new(AtomicBool::new(false));
        let copy_result = self.copy_and_follow(check_report, &is_switched);
        // This must also run after a failure, since it restores the real TTLs of keys and leases.
        let finish_result = self.source.finish(self.context, &self.guard);
        copy_result.and(finish_result)?;
        if self.args.follow {
            self.cut_over(check_report, &is_switched)?;
        }
        Ok(())
    }

    /// Steps 3 to 5. The caller must call the source's `finish` afterwards, whatever the result.
    fn copy_and_follow(
        &mut self,
        check_report: &CheckReport,
        is_switched: &Arc<AtomicBool>,
    ) -> Result<(), CliError> {
        self.source.prepare(self.context)?;
        self.write_keys(check_report)?;
        self.compare_keys(check_report, None)?;
        if self.args.follow {
            let mut console = FollowConsole::new(self.out, Arc::clone(is_switched))?;
            self.source.follow(self.context, &self.guard, &mut console)?;
            self.summary.changes = console.change_count;
        }
        Ok(())
    }

    /// Prompts the operator to start the clients, and meanwhile compares a new snapshot with the
    /// cluster.
    fn cut_over(
        &mut self,
        check_report: &CheckReport,
        is_switched: &AtomicBool,
    ) -> Result<(), CliError> {
        // An empty read returns the cluster's last index. It precedes the prompt, so that all
        // client writes have later indexes.
        let response = self.context.request(|client| client.inspect(&Inspection::default()))?;
        let cutover_index = response.read_index;
        is_switched.store(true, Ordering::Relaxed);
        let step = styled(SUCCESS_STYLE, "start the clients now:");
        let text = format!("{step} the source is no longer followed, only compared once more");
        let object = json!({ "v": JSON_VERSION, "state": "switched", "index": cutover_index.0 });
        print_status(self.out, &text, Some(object));

        self.source.refresh()?;
        let fresh_report = check_report.recount(self.source)?;
        self.compare_keys(&fresh_report, Some(cutover_index))
    }

    fn delete_existing_keys(&mut self) -> Result<(), CliError> {
        let mut progress = Progress::spinner("deleting");
        let mut client = Client::from_setup(self.context.client_setup());
        let result = delete_ranges(&mut client, &self.source.ranges());
        progress.clear();
        result.map_err(|error| diagnose::to_cli_error(&error, self.context))?;
        self.print_step("deleted", &format_key_count(self.summary.deleted));
        Ok(())
    }

    /// The second pass.
    fn write_keys(&mut self, check_report: &CheckReport) -> Result<(), CliError> {
        let mut writer = RecordWriter::start(self.context, self.args.clients, &self.guard)?;
        let write_result =
            check_report.for_each_record(self.source, "writing", |record| writer.write(record));
        let finish_result = writer.finish();
        write_result.and(finish_result)?;
        writer.stats().conflicts().ensure_no_conflicts(false)?;
        self.summary.imported = check_report.key_count;
        self.summary.equal = writer.stats().keys_equal();

        // Avoid dividing by zero.
        let elapsed = self.started_at.elapsed().max(Duration::from_millis(1));
        let rate =
            output::format_count((check_report.key_count as f64 / elapsed.as_secs_f64()) as u64);
        let totals = self.describe_totals(check_report);
        let equal = describe_equal_keys(self.summary.equal);
        let text = format!("{totals}, in {} ({rate}/s){equal}", output::format_duration(elapsed));
        self.print_step("imported", &text);
        Ok(())
    }

    /// The third pass. Keys that clients have written after `cutover_index` aren't compared.
    fn compare_keys(
        &mut self,
        check_report: &CheckReport,
        cutover_index: Option<Index>,
    ) -> Result<(), CliError> {
        let comparator = SourceComparator {
            context: self.context,
            guard: &self.guard,
            connection_count: self.args.clients,
            cutover_index,
        };
        let report = comparator.run(self.source, check_report)?;
        report.differences.ensure_equal(&self.source.name())?;
        // This may fail: a user can be allowed to read the source's keys, but not their whole range.
        let cluster_key_count =
            lookup::count_keys(&mut self.context.client(), &self.source.ranges()).ok();
        self.summary.compared = check_report.key_count;
        self.summary.other_keys =
            cluster_key_count.map(|total| total.saturating_sub(report.found_key_count));

        let mut text = format!("{}: no difference", format_key_count(check_report.key_count));
        if let Some(count @ 1..) = self.summary.other_keys {
            let other_keys = output::pluralize(count, "other key", "other keys");
            text += &format!("; the cluster also has {other_keys}");
        }
        self.print_step("compared", &text);
        Ok(())
    }

    /// For example: "3 keys, 12 B of values, from dump.rdb, without 1 expired".
    fn describe_totals(&self, check_report: &CheckReport) -> String {
        let keys = format_key_count(check_report.key_count);
        let bytes = output::format_bytes(check_report.value_bytes);
        let mut text = format!("{keys}, {bytes} of values, from {}", self.source.name());
        for (count, kind) in [
            (check_report.expired_count, "expired"),
            (check_report.unsupported_count, "unsupported"),
        ] {
            if count > 0 {
                text += &format!(", without {} {kind}", output::format_count(count));
            }
        }
        text
    }

    /// Prints a completed step in text mode. With `--json`, only the summary is printed.
    fn print_step(&mut self, step: &str, text: &str) {
        print_status(self.out, &format!("{} {text}", styled(SUCCESS_STYLE, step)), None);
    }

    fn print_summary(mut self) -> Result<(), CliError> {
        self.summary.seconds = Some(Seconds(self.started_at.elapsed()));
        if self.out.is_json() { self.out.print_json(&self.summary) } else { Ok(()) }
    }
}

fn format_key_count(count: u64) -> String {
    output::pluralize(count, "key", "keys")
}

/// Deletes all keys of these ranges, with as many transactions as that takes.
fn delete_ranges(client: &mut Client, ranges: &[KeyRange]) -> Result<(), ClientError> {
    // In a session, the client retries a write at the next leader.
    client.open_session(session::random_name().as_bytes())?;
    for range in ranges {
        let mut builder = TransactionBuilder::default();
        builder.then_do(&range_delete_action(range, MAX_RANGE_KEYS as u32));
        let delete_page =
            builder.transaction().expect("a single action is within the transaction limits");
        loop {
            let remaining = client.scan(&first_key_scan(range))?;
            if remaining.answer.records.is_empty() {
                break;
            }
            client.transact(&delete_page)?;
        }
    }
    client.close_session()
}
