//! A value that comes from files, such as certificates or a token, and is loaded again when they change.
//!
//! No thread watches the files. Using the value compares their *stamp*, the times of their last changes,
//! with that of the last load. If the new contents can't be loaded, the earlier value stays in use.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft_model::log_target;

use super::files::{LoadError, Stamp};

/// The least time between two checks of the files by [`Followed::revision`]. It bounds their cost under
/// load, and is short enough that a new token is in use before its operator has removed the old one.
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
    /// What the files' metadata were when they were last read. Another stamp means that they have
    /// changed.
    stamp: Stamp,
    checked_at: Instant,
    /// Set when a load fails. Cleared when one succeeds, or when the files change again.
    failed: Option<Failed>,
}

/// The last failure to load the present contents of the files.
struct Failed {
    error: LoadError,
    /// When it last happened. The next attempt is due [`RETRY_INTERVAL`] later.
    failed_at: Instant,
    /// Whether it has happened twice, and so was logged.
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
        // The stamp is taken first, so that a change during the load is noticed later.
        let stamp = Stamp::of(&paths);
        let value = load()?;
        let source =
            Source { paths, load: Box::new(load), stamp, checked_at: Instant::now(), failed: None };
        Ok(Followed::of(value, Some(source)))
    }

    fn of(value: T, source: Option<Source<T>>) -> Followed<T> {
        Followed(Arc::new(Mutex::new(State { value, revision: 0, source })))
    }

    /// Uses the value that the files have now.
    pub(crate) fn with<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        let mut state = self.lock();
        state.load_if_needed();
        read(&state.value)
    }

    /// Loads the files if they have changed.
    pub(crate) fn refresh(&self) {
        self.lock().load_if_needed();
    }

    /// A number that rises when the value is replaced. It is cheap enough for each request.
    pub(crate) fn revision(&self) -> u64 {
        let mut state = self.lock();
        let is_check_due = |source: &Source<T>| source.checked_at.elapsed() >= CHECK_INTERVAL;
        if state.source.as_ref().is_some_and(is_check_due) {
            state.load_if_needed();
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
    /// Loads the files if they have changed, or if a failed load is due for another attempt.
    fn load_if_needed(&mut self) {
        let Some(source) = &mut self.source else { return };
        source.checked_at = Instant::now();
        let is_retry_due = source
            .failed
            .as_ref()
            .is_some_and(|failed| failed.failed_at.elapsed() >= RETRY_INTERVAL);
        if is_retry_due || Stamp::of(&source.paths) != source.stamp {
            // The earlier value stays, and `load` logs a failure that lasts.
            let _ = self.load();
        }
    }

    fn load(&mut self) -> Result<(), LoadError> {
        let Some(source) = &mut self.source else { return Ok(()) };
        let stamp = Stamp::of(&source.paths);
        if stamp != source.stamp {
            // An earlier failure was about other contents.
            source.failed = None;
            source.stamp = stamp;
        }
        match (source.load)() {
            Ok(value) => {
                source.failed = None;
                self.value = value;
                self.revision += 1;
                Ok(())
            }
            Err(error) => {
                source.note_failure(&error);
                Err(error)
            }
        }
    }
}

impl<T> Source<T> {
    /// Logs a failure when it happens for the second time. A file that is being written, or a
    /// certificate whose key follows, fails only once.
    fn note_failure(&mut self, error: &LoadError) {
        match &mut self.failed {
            Some(earlier) if earlier.error == *error => {
                if !earlier.is_logged {
                    log::warn!(target: log_target::TLS, "{error}; what was loaded earlier stays in use");
                }
                earlier.is_logged = true;
                earlier.failed_at = Instant::now();
            }
            _ => {
                self.failed = Some(Failed {
                    error: error.clone(),
                    failed_at: Instant::now(),
                    is_logged: false,
                })
            }
        }
    }
}
