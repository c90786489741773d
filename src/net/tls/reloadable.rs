//! A value that is loaded from files, such as certificates or a token, and reloaded when they
//! change.
//!
//! No thread watches the files. Each use of the value compares their timestamps with those of the
//! last load. If the new contents can't be loaded, the previous value stays in use.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft_model::log_target;

use super::files::{FileTimestamps, LoadError};

/// The minimum interval between two file checks by [`Reloadable::revision`]. It bounds their cost
/// under load, and is short enough that a new token is in use before the operator removes the old
/// one.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A failed load is retried after this time even if the files are unchanged, because the cause may
/// be transient, such as too many open files.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

type Loader<T> = Box<dyn Fn() -> Result<T, LoadError> + Send>;

/// A value that is reloaded when its files change. While the files are unusable, the previous value
/// is kept. Clones share the value.
pub struct Reloadable<T>(Arc<Mutex<ReloadState<T>>>);

struct ReloadState<T> {
    value: T,
    /// The number of times the value was replaced.
    revision: u64,
    /// `None` if the value never changes.
    source: Option<FileSource<T>>,
}

struct FileSource<T> {
    paths: Vec<PathBuf>,
    load: Loader<T>,
    /// The timestamps of the files when they were last read.
    timestamps: FileTimestamps,
    checked_at: Instant,
    /// Set when a load fails. Cleared when one succeeds, or when the files change again.
    last_failure: Option<LoadFailure>,
}

/// The last failure to load the current contents of the files.
struct LoadFailure {
    error: LoadError,
    /// When the load last failed. The next attempt is made [`RETRY_INTERVAL`] later.
    failed_at: Instant,
    /// Whether the failure has occurred twice, and so was logged.
    is_logged: bool,
}

impl<T> Reloadable<T> {
    /// Wraps a constant value that has no files.
    pub fn fixed(value: T) -> Reloadable<T> {
        Reloadable::new(value, None)
    }

    /// Loads the value from the files at `paths`.
    pub fn load(
        paths: Vec<PathBuf>,
        load: impl Fn() -> Result<T, LoadError> + Send + 'static,
    ) -> Result<Reloadable<T>, LoadError> {
        // A pipe can be read only once, and a second attempt might block.
        let is_pipe = |path: &PathBuf| fs::metadata(path).is_ok_and(|metadata| !metadata.is_file());
        if paths.iter().any(is_pipe) {
            return load().map(Reloadable::fixed);
        }
        // Read the timestamps first, so that a change during the load is detected later.
        let timestamps = FileTimestamps::from_paths(&paths);
        let value = load()?;
        let source = FileSource {
            paths,
            load: Box::new(load),
            timestamps,
            checked_at: Instant::now(),
            last_failure: None,
        };
        Ok(Reloadable::new(value, Some(source)))
    }

    fn new(value: T, source: Option<FileSource<T>>) -> Reloadable<T> {
        Reloadable(Arc::new(Mutex::new(ReloadState { value, revision: 0, source })))
    }

    /// Calls `read` with the current value, reloading it first if necessary.
    pub fn with<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        let mut state = self.lock();
        state.load_if_needed();
        read(&state.value)
    }

    /// Loads the files if they have changed.
    pub fn reload_if_changed(&self) {
        self.lock().load_if_needed();
    }

    /// A counter that increases whenever the value is replaced. It is cheap enough to check on
    /// every request.
    pub fn revision(&self) -> u64 {
        let mut state = self.lock();
        let is_check_due = |source: &FileSource<T>| source.checked_at.elapsed() >= CHECK_INTERVAL;
        if state.source.as_ref().is_some_and(is_check_due) {
            state.load_if_needed();
        }
        state.revision
    }

    /// Loads the files, whether they have changed or not.
    pub fn reload(&self) -> Result<(), LoadError> {
        self.lock().load()
    }

    /// Whether both handles share the same value.
    pub fn ptr_eq(&self, other: &Reloadable<T>) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    fn lock(&self) -> MutexGuard<'_, ReloadState<T>> {
        // Ignore poisoning, because a panic leaves the value unchanged.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Clone for Reloadable<T> {
    fn clone(&self) -> Reloadable<T> {
        Reloadable(Arc::clone(&self.0))
    }
}

impl<T> ReloadState<T> {
    /// Loads the files if they have changed, or if a failed load is due for another attempt.
    fn load_if_needed(&mut self) {
        let Some(source) = &mut self.source else { return };
        source.checked_at = Instant::now();
        let is_retry_due = source
            .last_failure
            .as_ref()
            .is_some_and(|failure| failure.failed_at.elapsed() >= RETRY_INTERVAL);
        if is_retry_due || FileTimestamps::from_paths(&source.paths) != source.timestamps {
            // On error the previous value is kept, and `load` logs a persistent failure.
            let _ = self.load();
        }
    }

    fn load(&mut self) -> Result<(), LoadError> {
        let Some(source) = &mut self.source else { return Ok(()) };
        let timestamps = FileTimestamps::from_paths(&source.paths);
        if timestamps != source.timestamps {
            // Any previous failure applied to the old contents.
            source.last_failure = None;
            source.timestamps = timestamps;
        }
        match (source.load)() {
            Ok(value) => {
                source.last_failure = None;
                self.value = value;
                self.revision += 1;
                Ok(())
            }
            Err(error) => {
                source.record_failure(&error);
                Err(error)
            }
        }
    }
}

impl<T> FileSource<T> {
    /// Records a failure, and logs it on its second occurrence. A half-written file, or a
    /// certificate whose key is replaced just after it, fails only once.
    fn record_failure(&mut self, error: &LoadError) {
        match &mut self.last_failure {
            Some(previous) if previous.error == *error => {
                if !previous.is_logged {
                    log::warn!(target: log_target::TLS, "{error}; what was loaded earlier stays in use");
                }
                previous.is_logged = true;
                previous.failed_at = Instant::now();
            }
            _ => {
                self.last_failure = Some(LoadFailure {
                    error: error.clone(),
                    failed_at: Instant::now(),
                    is_logged: false,
                })
            }
        }
    }
}
