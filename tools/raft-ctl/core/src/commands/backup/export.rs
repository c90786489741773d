//! `backup export`: print the keys as of an archived point in time, in the format that `import`
//! reads.

use raft_archive::RestoreOutcome;
use raft_commands::redis::typed_scan::ScanDetail;
use raft_commands::redis::{DATABASE_COUNT, Database};
use raft_ctl_args::{BackupExportArgs, ExportFormat};
use raft_state::kv::Scan;

use super::Archive;
use super::restore::replay_archive;
use crate::commands::export::{ExportSelector, ExportWriter, ExportedState};
use crate::commands::scan::{RecordObject, scan_from_args};
use crate::commands::snapshot::state::for_each_record;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Output};

pub(super) fn run(args: &BackupExportArgs, out: &mut Output) -> Result<Exit, CliError> {
    let scan = scan_from_args(&args.keys)?;
    let mut writer = ExportWriter::new(ExportFormat::Json, out);
    let result = export_archive(args, scan, &mut writer);
    let (selector, omitted_count) = writer.finish(result)?;
    output::print_note(&selector.summary());
    selector.print_omissions();
    if omitted_count > 0 {
        let keys = output::pluralize(omitted_count, "key", "keys");
        log::warn!("left out {keys} in other databases of Redis: see --all-databases");
    }
    Ok(Exit::Success)
}

/// Returns the selector with its counts, and the number of keys that were omitted because they are
/// in other databases.
fn export_archive(
    args: &BackupExportArgs,
    scan: Scan<'_>,
    writer: &mut ExportWriter<'_>,
) -> Result<(ExportSelector, u64), CliError> {
    let archive = Archive::open_for_restore(&args.archive, args.end.until)?;
    let (replayer, RestoreOutcome { timestamp: restore_time, .. }) =
        replay_archive(&archive, args.end.until, None)?;
    let state =
        replayer.machine.store().expect("a replay without a program uses the built-in store");
    let mut selector =
        ExportSelector::new(ExportedState::Past { new_expiry: args.expired }, restore_time);
    let mut export_keys = |scan: Scan<'_>| {
        for_each_record(state, scan, ScanDetail::WithExpiry, |record| {
            let Some(expiry) = selector.select(record) else { return Ok(()) };
            writer.write_json(&RecordObject::for_export(record, expiry))
        })
    };
    export_keys(scan)?;
    let mut omitted_count = 0;
    for prefix in prefixes_in_other_databases(scan) {
        let key_count =
            state.range(&prefix).take_while(|(key, _item)| key.starts_with(&prefix)).count();
        if args.all_databases && key_count > 0 {
            export_keys(Scan { prefix: &prefix, ..scan })?;
        } else {
            omitted_count += key_count as u64;
        }
    }
    Ok((selector, omitted_count))
}

/// Returns the equivalent of the scan's prefix in each of the other Redis databases.
///
/// The result is empty unless the scan covers a whole prefix in database 0. A scan without a prefix
/// already covers all databases.
fn prefixes_in_other_databases(scan: Scan<'_>) -> Vec<Vec<u8>> {
    let is_range = !scan.from.is_empty() || !scan.to.is_empty();
    if is_range || Database::from_key(scan.prefix) != Some(Database::default()) {
        return Vec::new();
    }
    let other_databases =
        (1..DATABASE_COUNT).filter_map(|number| Database::new(number.into()).ok());
    other_databases.map(|database| [&database.prefix(), scan.prefix].concat()).collect()
}
