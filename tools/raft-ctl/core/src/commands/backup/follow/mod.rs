//! `backup follow` (continuous backup) and `backup base` (a single full backup): run the tasks of
//! the [archiver](raft_archive::archiver) on threads.

mod cluster_io;
mod events;
mod followers;
mod leader;
mod queued_output;
mod status;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_archive::archiver::{Archiver, ArchiverConfig, ArchiverEvent};
use raft_archive::{ArchiveError, FULL_BACKUP_DIR, Timeline};
use raft_ctl_args::{ArchiveWriteArgs, FollowArgs};

use self::cluster_io::ClusterIo;
use self::events::EventPrinter;
use self::leader::LeaderClient;
use self::queued_output::QueuedOutput;
pub use self::status::archive_age;
use crate::archive::{Recipients, open_target};
use crate::commands::cluster_status::ClusterStatus;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Output};
use crate::signals;

/// The configuration for `backup base`, which takes a single full backup. It archives log entries
/// only to avoid a gap before that backup.
const ONE_SHOT_CONFIG: ArchiverConfig = ArchiverConfig {
    shipping_interval: Duration::from_secs(1),
    full_backup_interval: Duration::MAX,
    retention_period: None,
    files_per_merge: 0,
    key_set: None,
    allows_plaintext: false,
    id: 0,
};

/// A running archiver, and its channel to the main thread, which prints events and exits on an
/// error.
struct ArchiverHandle {
    archiver: Arc<Archiver>,
    event_tx: Sender<Result<ArchiverEvent, ArchiveError>>,
    event_rx: Receiver<Result<ArchiverEvent, ArchiveError>>,
}

pub(super) fn run(args: &FollowArgs, context: Context, out: &mut Output) -> Result<Exit, CliError> {
    let queued_output = QueuedOutput::start(out)?;
    let Err(error) = run_archiver(args, context, out);
    queued_output.exit_with(error)
}

fn run_archiver(
    args: &FollowArgs,
    context: Context,
    out: &mut Output,
) -> Result<Infallible, CliError> {
    let config = ArchiverConfig {
        shipping_interval: args.interval,
        full_backup_interval: args.base_interval,
        retention_period: args.keep.map(|keep| keep.duration),
        files_per_merge: args.merge.into(),
        id: rand::random(),
        ..ONE_SHOT_CONFIG
    };
    warn_about_retention(args);
    // It is safe to exit at any time, since a file becomes visible only once it is complete.
    signals::exit_successfully_on_signal()?;
    signals::ignore_hangup_without_terminal()?;
    let handle = ArchiverHandle::start(&args.archive, config, &context)?;
    let first_event = handle.next_event()?;
    // The archive looks new (`after: None`), although the nodes know of one. It is then reported as
    // broken until it has a full backup.
    if first_event == (ArchiverEvent::Started { after: None })
        && archive_age(&ClusterStatus::query(&context), &context).is_some()
    {
        handle.archiver.expect_full_backup();
        log::warn!(
            "the nodes know of an archive, but TARGET is empty: if it was there, check its mount"
        );
    }
    // The retention task repeats this, and reports a failure.
    let (retention_period, result) = handle.archiver.sync_retention_period();
    if retention_period.is_none() && result.is_ok() {
        log::warn!(
            "the archive doesn't record its retention period, so nothing expires until you pass \
             --keep once"
        );
    }
    let config = ArchiverConfig { retention_period, ..config };
    for task in Archiver::TASKS {
        // These tasks run until they fail, so they return only an error.
        handle.spawn_task(move |archiver| Err(task(archiver)));
    }
    let mut event = first_event;
    loop {
        EventPrinter(&config).print(event, out)?;
        event = handle.next_event()?;
    }
}

pub(super) fn run_full_backup(
    args: &ArchiveWriteArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    // Require an existing archive, so that a mistyped TARGET doesn't look like a successful repair.
    Timeline::read_all(&open_target(&args.location.target)?)?;
    // Fail now if the cluster is down, since the archiver would wait for it.
    LeaderClient::find(context)?;
    let handle = ArchiverHandle::start(args, ONE_SHOT_CONFIG, context)?;
    handle.spawn_task(|archiver| Err(archiver.ship_log()));
    let backup_thread = handle.spawn_task(Archiver::store_full_backup);
    let printer = EventPrinter(&ONE_SHOT_CONFIG);
    let backup_event = loop {
        match handle.next_event()? {
            ArchiverEvent::Started { .. } => {}
            backup_event @ ArchiverEvent::FullBackupStored { .. } => break backup_event,
            other => printer.print(other, out)?,
        }
    };
    // After emitting the event, the task still checks that the target lists the new backup.
    backup_thread.join().expect("archiver tasks don't panic");
    for event in handle.event_rx.try_iter() {
        printer.print(event?, out)?;
    }
    printer.print(backup_event, out)?;
    Ok(Exit::Success)
}

fn warn_about_retention(args: &FollowArgs) {
    let Some(keep) = args.keep else { return };
    let retention = output::format_duration(keep.duration);
    if keep.is_ambiguous {
        log::warn!(
            "the M of --keep may mean minutes or months, so the archive keeps {retention}: \
             write m or d"
        );
    }
    if keep.duration < args.base_interval {
        let interval = output::format_duration(args.base_interval);
        log::warn!(
            "--keep is {retention}, less than the --base-interval of {interval}: soon after \
             each full backup, nothing before it can be restored"
        );
    }
}

impl ArchiverHandle {
    fn start(
        args: &ArchiveWriteArgs,
        config: ArchiverConfig,
        context: &Context,
    ) -> Result<ArchiverHandle, CliError> {
        if context.global.dry_run || context.fixed_endpoints {
            return Err(CliError::usage("this command doesn't support --dry-run or --node"));
        }
        let recipients = Recipients::parse(&args.recipient)?;
        let config = ArchiverConfig {
            key_set: recipients.key_set_id,
            allows_plaintext: args.allow_plaintext,
            ..config
        };
        let target = open_target(&args.location.target)?;
        // A target that fails at startup is probably misconfigured, so exit instead of retrying.
        target.list_files(FULL_BACKUP_DIR)?;
        let (event_tx, event_rx) = channel();
        let io = ClusterIo::new(context.clone(), recipients, event_tx.clone());
        let archiver = Arc::new(Archiver::start(Box::new(io), target, config)?);
        Ok(ArchiverHandle { archiver, event_tx, event_rx })
    }

    fn spawn_task(
        &self,
        task: impl FnOnce(&Archiver) -> Result<(), ArchiveError> + Send + 'static,
    ) -> JoinHandle<()> {
        let archiver = Arc::clone(&self.archiver);
        let event_tx = self.event_tx.clone();
        thread::spawn(move || {
            if let Err(error) = task(&archiver) {
                // If the receiver is gone, the command is exiting anyway.
                let _ = event_tx.send(Err(error));
            }
        })
    }

    fn next_event(&self) -> Result<ArchiverEvent, ArchiveError> {
        self.event_rx.recv().expect("the handle holds a sender")
    }
}
