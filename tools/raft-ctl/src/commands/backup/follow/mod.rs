//! `backup follow`: the archiver. It has no state of its own: the names in the archive say where to go on.
//!
//! Four threads share the work, so that none of it delays the newest entries:
//!
//! - [`entries`] stores what the leader has committed;
//! - [`bases`] stores snapshots;
//! - [`retention`] deletes what has expired;
//! - [`reports`] tells the nodes how old the archive is.

mod bases;
mod entries;
mod events;
mod followers;
mod leader;
mod reports;
mod retention;

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use raft_node::client::Endpoint;
use raft_node::model::{Index, LogId};

use self::bases::Bases;
use self::entries::Entries;
use self::events::Event;
use self::leader::Leader;
pub(in crate::commands) use self::reports::archive_age;
use crate::archive::{self, BASES, Catalog, Kind, Lineage, Moment, Name, Recipients, Sink, Target};
use crate::cli::FollowArgs;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use crate::signals;

/// The pause after a failure. It doubles with each further one, up to the limit of the task.
const FIRST_RETRY: Duration = Duration::from_millis(100);

/// The limit for a task that is cheap to try.
const QUICK_RETRY: Duration = Duration::from_secs(1);

/// The limit for one that isn't: each attempt at a base makes all nodes take a snapshot.
const SLOW_RETRY: Duration = Duration::from_secs(300);

/// What the threads share.
struct Archiver {
    /// Its endpoints follow the members.
    context: Mutex<Context>,
    target: Target,
    recipients: Recipients,
    lineage: Lineage,
    writer: u32,
    tail: Mutex<Tail>,
    /// To the main thread, which prints events, and exits at an error.
    events: Sender<Result<Event, CliError>>,
}

/// The end of the archive.
#[derive(Clone, Copy, Default)]
struct Tail {
    /// The file with the newest entry.
    end: Option<Name>,
    /// All entries after this one are archived, up to `end`.
    unbroken_after: Index,
    /// Only a base for the keys of this archiver counts: earlier keys may be lost.
    newest_base: Option<Name>,
    /// How many bytes of entries this process has stored since that base.
    bytes_since_base: u64,
    /// When the archive last had all committed entries, by the monotonic clock and by the others.
    complete_at: Option<(Instant, Moment)>,
}

pub(super) fn run(args: &FollowArgs, context: Context, out: &mut Output) -> Result<Exit, CliError> {
    if context.global.dry_run || context.fixed {
        return Err(CliError::usage("backup follow works neither with --dry-run nor with --node"));
    }
    let recipients = Recipients::parse(&args.recipient)?;
    let target = Target::new(&args.place.target)?;
    // A target that fails from the start is probably a mistake, so that ends the command.
    target.list(BASES)?;
    // The process may end at any moment, since a file appears only when it is whole.
    signals::end_is_success()?;
    let lineage = with_retries(QUICK_RETRY, || Leader::find(&context))?.lineage;
    let (events, received) = channel();
    let archiver = Arc::new(Archiver {
        context: Mutex::new(context),
        target,
        recipients,
        lineage,
        writer: rand::random(),
        tail: Mutex::default(),
        events,
    });
    let tail = with_retries(QUICK_RETRY, || Tail::find(&archiver))?;
    *archiver.tail() = tail;
    archiver.tell(Event::Following { after_index: tail.end.map(|end| end.last.index.0) });

    let mut entries = Entries::default();
    let mut bases = Bases::new(args.base_interval);
    let keep = args.keep;
    archiver.repeat(QUICK_RETRY, move |archiver| entries.store_next(archiver));
    archiver.repeat(SLOW_RETRY, move |archiver| bases.store_if_due(archiver));
    archiver.repeat(SLOW_RETRY, move |archiver| retention::delete_expired(archiver, keep));
    let mut reports = reports::Reports::default();
    archiver.repeat(QUICK_RETRY, move |archiver| Ok(reports.send(archiver)));
    loop {
        let event = received.recv().expect("the archiver has a sender")?;
        // A backup must not end because nobody reads its output.
        let _ = event.print(out);
    }
}

impl Archiver {
    /// Runs a task again and again on a thread of its own. The task returns the pause until its next run.
    fn repeat(
        self: &Arc<Archiver>,
        max_retry: Duration,
        mut task: impl FnMut(&Archiver) -> Result<Duration, CliError> + Send + 'static,
    ) {
        let archiver = Arc::clone(self);
        thread::spawn(move || {
            loop {
                match with_retries(max_retry, || task(&archiver)) {
                    Ok(pause) => thread::sleep(pause),
                    Err(error) => return archiver.events.send(Err(error)),
                }
            }
        });
    }

    fn context(&self) -> Context {
        self.context.lock().expect("nobody panics while holding it").clone()
    }

    fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.context.lock().expect("nobody panics while holding it").endpoints = endpoints;
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock().expect("nobody panics while holding it")
    }

    fn tell(&self, event: Event) {
        // The receiver is gone only while the process exits.
        let _ = self.events.send(Ok(event));
    }

    fn name(&self, kind: Kind, after: Index, last: LogId, moment: Moment) -> Name {
        let keys = self.recipients.id.filter(|_| kind.has_content());
        Name { kind, after, last, moment, lineage: self.lineage, writer: self.writer, keys }
    }

    fn store(
        &self,
        name: &Name,
        produce: impl FnOnce(Sink<'_>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        archive::store(&self.target, &self.recipients, name, produce)
    }

    fn names_in(&self, folder: &str) -> Result<Vec<Name>, CliError> {
        archive::names_in(&self.target, folder, self.lineage)
    }

    /// The oldest comes first. Fails if they are those of another cluster.
    fn list_bases(&self) -> Result<Vec<Name>, CliError> {
        let paths = self.target.list(BASES)?;
        let bases = Catalog::of(paths.iter().filter_map(|path| Name::parse(path)).collect()).bases;
        bases.iter().try_for_each(|base| self.check_lineage(base.lineage))?;
        Ok(bases)
    }

    fn newest_own(&self, bases: &[Name]) -> Option<Name> {
        bases.iter().copied().rfind(|base| base.keys == self.recipients.id)
    }

    /// Fails if the nodes or the archive belong to another cluster than at the start.
    fn check_lineage(&self, found: Lineage) -> Result<(), CliError> {
        if found == self.lineage { Ok(()) } else { Err(other_cluster(&self.target)) }
    }
}

impl Tail {
    /// Finds the last entry that can be restored.
    fn find(archiver: &Archiver) -> Result<Tail, CliError> {
        let bases = archiver.list_bases()?;
        let Some(base) = bases.last() else { return Ok(Tail::default()) };
        let first_hour = base.moment.wall.hour();
        let mut logs = Vec::new();
        for hour in archive::hours(&archiver.target)?.iter().filter(|hour| **hour >= first_hour) {
            logs.extend(archiver.names_in(hour)?);
        }
        Ok(Tail {
            end: Some(Catalog::of(logs).period_from(base).end),
            unbroken_after: base.last.index,
            newest_base: archiver.newest_own(&bases),
            ..Tail::default()
        })
    }

    /// Whether the newest entries follow a base without a break.
    fn is_restorable(&self) -> bool {
        self.newest_base.is_some_and(|base| base.last.index >= self.unbroken_after)
    }
}

/// An empty cluster must never make the archive of the lost one expire.
fn other_cluster(target: &Target) -> CliError {
    CliError::new(Code::WrongCluster, format!("{target} is the archive of another cluster"))
        .hint("it is unchanged; a new or restored cluster needs a TARGET of its own")
}

/// Repeats an attempt until it succeeds, or fails in a way that needs an operator.
fn with_retries<T>(
    max_pause: Duration,
    mut attempt: impl FnMut() -> Result<T, CliError>,
) -> Result<T, CliError> {
    let mut pause = FIRST_RETRY;
    loop {
        match attempt() {
            Err(error) if !matches!(error.exit(), Exit::Usage | Exit::Guard) => {
                log::warn!("{}; trying again", error.summary());
            }
            result => return result,
        }
        thread::sleep(pause);
        pause = (2 * pause).min(max_pause);
    }
}
