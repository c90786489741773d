//! `export`: prints the keys of one state as JSON lines for `import`, or as Redis commands.

use raft_commands::redis::typed_scan::ScanDetail;
use raft_ctl_args::{ExportArgs, ExportFormat};
use raft_ctl_core::commands::export::{ExportSelector, ExportWriter, ExportedState};
use raft_ctl_core::commands::scan::{RecordObject, scan_from_args};
use raft_ctl_core::commands::scanner::KeyScanner;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::Output;
use raft_ctl_core::progress::Progress;
use raft_model::Index;

use crate::redis::PipeEncoder;

pub fn run(args: &ExportArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let mut redis_encoder = (args.format == ExportFormat::Redis).then(PipeEncoder::default);
    if redis_encoder.is_some() && out.is_terminal() {
        return Err(CliError::usage(
            "Redis commands are binary and can't be printed to a terminal",
        )
        .hint("send them to a file, or to `redis-cli --pipe`"));
    }
    let mut scanner = KeyScanner::new(context, scan_from_args(&args.keys)?, ScanDetail::WithExpiry);
    scanner.at = args.at.map(Index);
    let state = match args.at {
        Some(_) => ExportedState::Past { new_expiry: args.expired },
        None => ExportedState::Current,
    };
    // On a terminal, the progress line would interleave with the keys.
    let mut progress =
        if out.is_terminal() { Progress::hidden() } else { Progress::counter("exported") };
    let mut writer = ExportWriter::new(args.format, out);
    let mut selector = None;
    let result = scanner.for_each_page(|page, keys_read| {
        let selector = selector
            .get_or_insert_with(|| ExportSelector::for_cluster(state, page.log_time, !args.no_ttl));
        for record in &page.answer.records {
            let Some(expiry) = selector.select(record) else { continue };
            match &mut redis_encoder {
                Some(encoder) => {
                    writer.write_record(&encoder.encode_record(record, expiry.expires_at_ms))?;
                }
                None => writer.write_json(&RecordObject::for_export(record, expiry))?,
            }
        }
        progress.set_position(keys_read);
        Ok(())
    });
    writer.finish(result).inspect_err(|_| progress.clear())?;
    let selector = selector.expect("a complete scan has a page");
    progress.finish(&selector.summary());
    selector.print_omissions();
    scanner.print_notes();
    if let Some(staleness) = scanner.staleness {
        staleness.print();
    }
    Ok(Exit::Success)
}
