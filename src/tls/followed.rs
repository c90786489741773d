//! A value that comes from files, and is loaded again when they change.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::files::{LoadError, Stamp};

/// The least time between two checks of the files. It bounds their cost under load, and is short
/// enough that a new token is in use before its operator has removed the old one.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Files that can't be loaded are tried again after this time, even without a change: the reason may
/// pass, as too many open files do.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

type Load<T> = Box<dyn Fn() -> Result<T, LoadError> + Send>;

/// A value that follows its files. While they can't be used, the earlier value remains. Clones share
/// the value.
pub(crate) struct Followed<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    value: T,
    /// How often the value was replaced.
    revision: u64,
    /// `None` if the value never changes.
    source: Option<Source<T>>,
}

struct Source<T> {
    paths: Vec<PathBuf>,
    load: Load<T>,
    /// The stamp of the files when they were last read.
    stamp: Stamp,
    checked: Instant,
    failed: Option<Failed>,
}

struct Failed {
    error: LoadError,
    at: Instant,
    is_logged: bool,
}

impl<T> Followed<T> {
    /// A value without files.
    pub(crate) fn fixed(value: T) -> Followed<T> {
        Followed::of(value, None)
    }

    /// Loads the value from the files at `paths`.
    pub(crate) fn load(
        paths: Vec<PathBuf>,
        load: impl Fn() -> Result<T, LoadError> + Send + 'static,
    ) -> Result<Followed<T>, LoadError> {
        // A pipe can be read only once, and a second attempt might block.
        let is_pipe = |path: &PathBuf| fs::metadata(path).is_ok_and(|about| !about.is_file());
        if paths.iter().any(is_pipe) {
            return load().map(Followed::fixed);
        }
        let stamp = Stamp::of(&paths);
        let value = load()?;
        let (load, checked) = (Box::new(load), Instant::now());
        Ok(Followed::of(value, Some(Source { paths, load, stamp, checked, failed: None })))
    }

    fn of(value: T, source: Option<Source<T>>) -> Followed<T> {
        Followed(Arc::new(Mutex::new(State { value, revision: 0, source })))
    }

    /// Uses the value that the files have now.
    pub(crate) fn with<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        let mut state = self.lock();
        state.check();
        read(&state.value)
    }

    /// A number that rises when the value is replaced. It is cheap enough for each request.
    pub(crate) fn revision(&self) -> u64 {
        let mut state = self.lock();
        if state.source.as_ref().is_some_and(|source| source.checked.elapsed() >= CHECK_INTERVAL) {
            state.check();
        }
        state.revision
    }

    /// Loads the files, whether they have changed or not.
    pub(crate) fn reload(&self) -> Result<(), LoadError> {
        self.lock().load()
    }

    /// Whether one is a clone of the other.
    pub(crate) fn is(&self, other: &Followed<T>) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // A panic elsewhere has left the value as it was.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Clone for Followed<T> {
    fn clone(&self) -> Followed<T> {
        Followed(Arc::clone(&self.0))
    }
}

impl<T> State<T> {
    /// Loads the files if they have changed.
    fn check(&mut self) {
        let Some(source) = &mut self.source else { return };
        source.checked = Instant::now();
        let is_due = |failed: &Failed| failed.at.elapsed() >= RETRY_INTERVAL;
        if source.failed.as_ref().is_some_and(is_due) || Stamp::of(&source.paths) != source.stamp {
            // A failure that lasts is logged.
            let _ = self.load();
        }
    }

    fn load(&mut self) -> Result<(), LoadError> {
        let Some(source) = &mut self.source else { return Ok(()) };
        let stamp = Stamp::of(&source.paths);
        let is_unchanged = std::mem::replace(&mut source.stamp, stamp) == source.stamp;
        let earlier = source.failed.take().filter(|_| is_unchanged);
        match (source.load)() {
            Ok(value) => {
                self.value = value;
                self.revision += 1;
                Ok(())
            }
            Err(error) => {
                // A file that is being written, or a certificate whose key follows, fails only once.
                let earlier = earlier.filter(|earlier| earlier.error == error);
                if earlier.as_ref().is_some_and(|earlier| !earlier.is_logged) {
                    log::warn!("{error}; what was loaded earlier stays in use");
                }
                let (at, is_logged) = (Instant::now(), earlier.is_some());
                source.failed = Some(Failed { error: error.clone(), at, is_logged });
                Err(error)
            }
        }
    }
}
