//! The archiver. It has no state of its own: the names in the archive say where to go on.
//!
//! Each task has a thread, so that none of them delays the newest entries:
//!
//! - `entries` stores what the leader has committed;
//! - `bases` stores snapshots;
//! - `audit` checks that the target still has all files that a restore of the present needs;
//! - `merge` joins small files;
//! - `retention` deletes what has expired;
//! - the last one reports the `state`, which they share, to the nodes.

mod audit;
mod bases;
mod copier;
mod entries;
mod merge;
mod outside;
mod retention;
mod source;
mod state;
mod tail;

use std::io::Write;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use raft_model::log_target;
use raft_model::{Index, LogId};

use self::bases::Bases;
use self::entries::Entries;
use self::merge::Merger;
pub use self::outside::{Event, Front, Leader, Outside, Sink};
use self::state::State;
use super::name::{Tag, folder_of_hour};
use super::{BASES, Catalog, Error, KeysId, Kind, Lineage, Moment, Name, Target, WallTime};

/// The first pause after a failure, and the longest. It doubles with each further failure.
type Backoff = (Duration, Duration);

/// For a task that is cheap to try.
const SHORT_BACKOFF: Backoff = (Duration::from_millis(100), Duration::from_secs(1));

/// For one that isn't: each attempt at a base makes all nodes take a snapshot.
const LONG_BACKOFF: Backoff = (Duration::from_secs(2), Duration::from_secs(300));

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How often the new entries are stored.
    pub interval: Duration,
    pub base_interval: Duration,
    pub keep: Duration,
    /// How many small files are merged into one; below 2, none are.
    pub merged_files: usize,
    /// `None` without encryption.
    pub keys: Option<KeysId>,
    /// Whether an encrypted archive may be continued without encryption.
    pub allows_plaintext: bool,
    /// Random for each start.
    pub id: u32,
}

/// Runs until it fails in a way that ends the archiver.
pub type Task = fn(&Archiver) -> Error;

pub struct Archiver {
    outside: Box<dyn Outside>,
    archive: Target,
    settings: Settings,
    lineage: Lineage,
    state: Mutex<State>,
}

impl Archiver {
    pub const TASKS: [Task; 6] = [
        Archiver::store_entries,
        |archiver| archiver.repeat(LONG_BACKOFF, Bases::store_if_due),
        |archiver| archiver.repeat(SHORT_BACKOFF, |(), archiver| audit::run(archiver)),
        |archiver| archiver.repeat(LONG_BACKOFF, Merger::merge_next),
        |archiver| archiver.repeat(LONG_BACKOFF, |(), archiver| retention::run(archiver)),
        |archiver| archiver.repeat(SHORT_BACKOFF, |(), archiver| Ok(archiver.report())),
    ];

    /// Waits for the cluster, and checks that it may continue the archive.
    pub fn start(
        outside: Box<dyn Outside>,
        archive: Target,
        settings: Settings,
    ) -> Result<Archiver, Error> {
        let lineage = with_retries(&*outside, SHORT_BACKOFF, || outside.find_leader())?.lineage();
        let archiver = Archiver { outside, archive, settings, lineage, state: Mutex::default() };
        let end =
            with_retries(&*archiver.outside, SHORT_BACKOFF, || tail::check_archive(&archiver))?;
        archiver.outside.tell(Event::Following { after: end });
        Ok(archiver)
    }

    /// Has it raise the alarm until there is a base, although the archive looks new.
    pub fn expect_base(&self) {
        self.lock().had_base = true;
    }

    pub fn store_entries(&self) -> Error {
        self.repeat(SHORT_BACKOFF, |entries: &mut Entries, archiver| {
            let pause = entries.store_next(archiver);
            pause.inspect_err(|_| archiver.lock().troubled_at = Some(archiver.outside.now()))
        })
    }

    /// Stores one base, whether it is due or not. [`Archiver::store_entries`] must run meanwhile.
    pub fn store_base(&self) -> Result<(), Error> {
        bases::wait_until(self, |state| state.complete_at.is_some())?;
        bases::store(self, || audit::refresh(self)).map(drop)
    }

    /// Runs a step again and again. It returns the pause until its next run.
    fn repeat<T: Default>(
        &self,
        backoff: Backoff,
        step: fn(&mut T, &Archiver) -> Result<Duration, Error>,
    ) -> Error {
        let mut task = T::default();
        loop {
            let pause = with_retries(&*self.outside, backoff, || step(&mut task, self));
            if let Err(error) = pause.and_then(|pause| self.outside.sleep(pause)) {
                return error;
            }
        }
    }

    /// A node that misses a report gets the next one.
    fn report(&self) -> Duration {
        self.outside.report(&|| self.state().status(&self.settings, self.outside.now()));
        if self.lock().has_caught_up(&self.settings, self.outside.now()) {
            self.outside.tell(Event::CaughtUp);
        }
        REPORT_INTERVAL.min(2 * self.settings.interval)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding it")
    }

    fn state(&self) -> State {
        *self.lock()
    }

    /// Records what a task has done in a timeline, unless the archiver has left that meanwhile.
    fn update(&self, target: &Target, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        if state.timeline == target.timeline() {
            change(&mut state);
        }
    }

    /// The present timeline, and what is known of it.
    fn timeline(&self) -> (Target, State) {
        let state = self.state();
        (self.archive.of_timeline(state.timeline), state)
    }

    fn leader(&self) -> Result<Box<dyn Leader>, Error> {
        let leader = self.outside.find_leader()?;
        self.check_lineage(leader.lineage())?;
        Ok(leader)
    }

    /// An empty cluster must never make the archive of the lost one expire.
    fn check_lineage(&self, found: Lineage) -> Result<(), Error> {
        if found == self.lineage {
            Ok(())
        } else {
            Err(Error::OtherCluster(self.archive.to_string()))
        }
    }

    fn name(&self, kind: Kind, after: Index, last: LogId, moment: Moment, tag: Tag) -> Name {
        let keys = self.settings.keys.filter(|_| kind.has_content());
        Name { kind, after, last, moment, lineage: self.lineage, tag, keys }
    }

    /// Stores the bytes that `produce` gives to its sink. The file appears only if all of them are durable.
    fn store(
        &self,
        target: &Target,
        name: &Name,
        produce: impl FnOnce(Sink<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let failed = |error| target.unwritable(name, error);
        let mut upload = target.create(name).map_err(failed)?;
        // The originals in a merged file are encrypted already.
        if name.is_encrypted() && !name.tag.is_merged() {
            upload = self.outside.encrypt(upload).map_err(failed)?;
        }
        produce(&mut |bytes| upload.write_all(bytes).map_err(failed))?;
        upload.finish().map_err(failed)
    }

    /// Stores an empty file that says something about a base.
    fn mark_base(&self, target: &Target, kind: Kind, base: &Name) -> Result<(), Error> {
        let marker = self.name(kind, base.after, base.last, base.moment, Tag::NONE);
        self.store(target, &marker, |_| Ok(()))
    }

    /// The files of this cluster in a folder.
    fn names_in(&self, target: &Target, folder: &str) -> Result<Vec<Name>, Error> {
        let mut names = target.names_in(folder)?;
        names.retain(|name| name.lineage == self.lineage);
        Ok(names)
    }

    /// Lists only the folder of the bases. Fails if they are those of another cluster.
    fn list_bases(&self, target: &Target) -> Result<Catalog, Error> {
        let catalog = Catalog::of(target.names_in(BASES)?);
        catalog.bases.iter().try_for_each(|base| self.check_lineage(base.lineage))?;
        Ok(catalog)
    }

    /// The log files and gaps from the hour of this time on. If that has none, an earlier one stands in.
    fn list_logs(&self, target: &Target, since: WallTime) -> Result<Vec<Name>, Error> {
        let first_hour = folder_of_hour(since);
        let mut names = Vec::new();
        for hour in target.hours()?.iter().rev() {
            let listed = self.names_in(target, hour)?;
            let is_enough = *hour <= first_hour && !listed.is_empty();
            names.extend(listed);
            if is_enough {
                break;
            }
        }
        Ok(names)
    }
}

/// Repeats an attempt until it succeeds, or fails in a way that needs an operator.
fn with_retries<T>(
    outside: &dyn Outside,
    (mut backoff, max_backoff): Backoff,
    mut attempt: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    loop {
        match attempt() {
            Err(error) if !error.is_fatal() => {
                log::warn!(target: log_target::ARCHIVE, "{error}; trying again")
            }
            result => return result,
        }
        outside.sleep(backoff)?;
        backoff = (2 * backoff).min(max_backoff);
    }
}
