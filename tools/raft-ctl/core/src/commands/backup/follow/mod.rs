//! `backup follow` and `backup base`: run the tasks of the [archiver](raft_archive::archiver) on threads.

mod cluster;
mod events;
mod followers;
mod leader;
mod reports;

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_archive::archiver::{Archiver, Event, Settings};
use raft_archive::{BASES, Error, Timeline};
use raft_ctl_args::{FollowArgs, WriteArgs};

use self::cluster::Cluster;
use self::events::Printer;
use self::leader::Leader;
pub use self::reports::archive_age;
use crate::archive::{Recipients, target_at};
use crate::commands::nodes::Nodes;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Output};
use crate::signals;

/// `backup base` stores entries only so that none is missing before its base.
const ONE_BASE: Settings = Settings {
    interval: Duration::from_secs(1),
    base_interval: Duration::MAX,
    keep: Duration::MAX,
    merged_files: 0,
    keys: None,
    allows_plaintext: false,
    id: 0,
};

/// An archiver, and the channel to the main thread, which prints events and exits at an error.
struct Running {
    archiver: Arc<Archiver>,
    sender: Sender<Result<Event, Error>>,
    receiver: Receiver<Result<Event, Error>>,
}

pub(super) fn run(args: &FollowArgs, context: Context, out: &mut Output) -> Result<Exit, CliError> {
    let settings = Settings {
        interval: args.interval,
        base_interval: args.base_interval,
        keep: args.keep.time,
        merged_files: args.merge.into(),
        id: rand::random(),
        ..ONE_BASE
    };
    warn_of_retention(args);
    // The process may end at any moment, since a file appears only when it is whole.
    signals::end_is_success()?;
    let running = Running::start(&args.archive, settings, &context)?;
    let first = running.next_event()?;
    if first == (Event::Following { after: None })
        && archive_age(&Nodes::ask(&context), &context).is_some()
    {
        running.archiver.expect_base();
        log::warn!(
            "the nodes know of an archive, but TARGET is empty: if it was there, check its mount"
        );
    }
    for task in Archiver::TASKS {
        running.spawn(move |archiver| Err(task(archiver)));
    }
    let mut event = first;
    loop {
        // A backup must not end because nobody reads its output.
        let _ = Printer(&settings).print(event, out);
        event = running.next_event()?;
    }
}

pub(super) fn store_base(
    args: &WriteArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    // A mistyped TARGET must not look like a mended archive.
    Timeline::read_all(&target_at(&args.place.target)?)?;
    // The archiver would wait for a cluster that is down.
    Leader::find(context)?;
    let running = Running::start(args, ONE_BASE, context)?;
    running.spawn(|archiver| Err(archiver.store_entries()));
    let storing = running.spawn(Archiver::store_base);
    let printer = Printer(&ONE_BASE);
    let base = loop {
        match running.next_event()? {
            Event::Following { .. } => {}
            base @ Event::Base { .. } => break base,
            other => printer.print(other, out)?,
        }
    };
    // After that event, the task still checks that the target lists the base.
    storing.join().expect("a task doesn't panic");
    for event in running.receiver.try_iter() {
        printer.print(event?, out)?;
    }
    printer.print(base, out)?;
    Ok(Exit::Done)
}

fn warn_of_retention(args: &FollowArgs) {
    let keep = output::duration(args.keep.time);
    if args.keep.is_ambiguous {
        log::warn!(
            "the M of --keep may mean minutes or months, so the archive keeps {keep}: write m or d"
        );
    }
    if args.keep.time < args.base_interval {
        let interval = output::duration(args.base_interval);
        log::warn!(
            "--keep is {keep}, less than the --base-interval of {interval}: soon after each base, \
             nothing before it can be restored"
        );
    }
}

impl Running {
    fn start(args: &WriteArgs, settings: Settings, context: &Context) -> Result<Running, CliError> {
        if context.global.dry_run || context.fixed {
            return Err(CliError::usage(
                "this command works neither with --dry-run nor with --node",
            ));
        }
        let recipients = Recipients::parse(&args.recipient)?;
        let settings =
            Settings { keys: recipients.id, allows_plaintext: args.allow_plaintext, ..settings };
        let target = target_at(&args.place.target)?;
        // A target that fails from the start is probably a mistake, so that ends the command.
        target.names_in(BASES)?;
        let (sender, receiver) = channel();
        let cluster = Cluster::new(context.clone(), recipients, sender.clone());
        let archiver = Arc::new(Archiver::start(Box::new(cluster), target, settings)?);
        Ok(Running { archiver, sender, receiver })
    }

    fn spawn(
        &self,
        task: impl FnOnce(&Archiver) -> Result<(), Error> + Send + 'static,
    ) -> JoinHandle<()> {
        let archiver = Arc::clone(&self.archiver);
        let sender = self.sender.clone();
        thread::spawn(move || {
            if let Err(error) = task(&archiver) {
                // Without a receiver, the command is ending anyway.
                let _ = sender.send(Err(error));
            }
        })
    }

    fn next_event(&self) -> Result<Event, Error> {
        self.receiver.recv().expect("it has a sender itself")
    }
}
