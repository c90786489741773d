//! Loads the certificate files configured in `[Tls]`, and watches them for changes while the node
//! runs.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use raft_model::{NodeId, Time};
use raft_net::tls::{CertificateName, CertificateSubject, Credentials, FileTimestamps, TlsFiles};
use raft_ops::config::{self, TlsMode};
use raft_ops::daemon::disable_core_dumps;

/// How often the node checks whether the files have changed.
pub(super) const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Loads the TLS credentials of node `local_id` in the named cluster. Returns `None` if TLS is off.
///
/// # Errors
///
/// Returns a message that names the invalid file and how to fix it.
pub(super) fn load_credentials(
    settings: &config::TlsConfig,
    cluster_name: &str,
    local_id: NodeId,
) -> Result<Option<Credentials>, String> {
    if settings.mode == TlsMode::Off {
        return Ok(None);
    }
    disable_core_dumps();
    let name = CertificateName::new(CertificateSubject::Node(local_id), cluster_name)
        .map_err(|error| error.to_string())?;
    let credentials =
        Credentials::load_as(&TlsFiles::for_node(settings, local_id), &settings.names, &name);
    credentials.map(Some).map_err(|error| error.to_string())
}

/// The loaded credentials, or the reason why the files can't be used.
type LoadResult = Result<Option<Credentials>, String>;

/// Receives the outcome of a background check: the updated watcher, and the load result if it is
/// new.
pub(super) type CertificateCheck = Receiver<(CertificateWatcher, Option<LoadResult>)>;

/// Detects changes to the certificate files.
#[derive(Clone, Debug)]
pub(super) struct CertificateWatcher {
    pub(super) settings: config::TlsConfig,
    files: TlsFiles,
    /// The file timestamps at the last successful load.
    loaded_timestamps: FileTimestamps,
    /// The file timestamps at the latest check.
    latest_timestamps: FileTimestamps,
    /// Why the files with the latest timestamps couldn't be loaded.
    pub(super) load_error: Option<String>,
    next_check_at: Time,
}

impl CertificateWatcher {
    /// Creates a watcher. Call this before loading the files, so that no later change is missed.
    pub(super) fn new(
        settings: config::TlsConfig,
        local_id: NodeId,
        now: Time,
    ) -> CertificateWatcher {
        let files = TlsFiles::for_node(&settings, local_id);
        let timestamps = files.timestamps();
        let (loaded_timestamps, latest_timestamps, load_error, next_check_at) =
            (timestamps.clone(), timestamps, None, now + CERTIFICATE_CHECK_INTERVAL);
        CertificateWatcher {
            settings,
            files,
            loaded_timestamps,
            latest_timestamps,
            load_error,
            next_check_at,
        }
    }

    /// Returns whether a check is due, and if so schedules the next one.
    pub(super) fn poll_check_timer(&mut self, now: Time) -> bool {
        let is_due = self.settings.mode != TlsMode::Off && now >= self.next_check_at;
        if is_due {
            self.next_check_at = now + CERTIFICATE_CHECK_INTERVAL;
        }
        is_due
    }

    /// Checks the files on a separate thread, and loads them if they have changed. If the thread
    /// can't be spawned, this check is skipped.
    pub(super) fn spawn_check(
        &self,
        cluster_name: String,
        local_id: NodeId,
    ) -> Option<CertificateCheck> {
        let (sender, receiver) = channel();
        let mut watcher = self.clone();
        let check = move || {
            let has_changed = watcher.poll_changed();
            let result = has_changed.then(|| {
                load_credentials(&watcher.settings, &cluster_name, local_id)
                    .map_err(|error| format!("{error}. The node keeps using the previous files"))
            });
            let new_result = result.filter(|result| watcher.record_load_result(result));
            // A configuration reload drops the receiver.
            let _ = sender.send((watcher, new_result));
        };
        let thread = thread::Builder::new().name("certificates".to_owned()).spawn(check);
        thread.is_ok().then_some(receiver)
    }

    /// Returns whether the files must be reloaded. They may be replaced one at a time, so a change
    /// counts only once the timestamps are the same in two consecutive checks.
    fn poll_changed(&mut self) -> bool {
        let timestamps = self.files.timestamps();
        let is_stable =
            std::mem::replace(&mut self.latest_timestamps, timestamps) == self.latest_timestamps;
        if !is_stable {
            self.load_error = None;
        }
        is_stable && self.latest_timestamps != self.loaded_timestamps
    }

    /// Records the result of loading the files, and returns whether the result is new. After a
    /// failure the next check retries, because an error such as too many open files can clear
    /// without a file change.
    fn record_load_result(&mut self, result: &LoadResult) -> bool {
        let load_error = result.as_ref().err().cloned();
        if load_error.is_none() {
            self.loaded_timestamps = self.latest_timestamps.clone();
        }
        let is_new = load_error.is_none() || load_error != self.load_error;
        self.load_error = load_error;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn change_is_detected_once_after_files_are_stable() {
        let directory = TempDir::new().unwrap();
        let mut settings = config::TlsConfig::default();
        (settings.mode, settings.directory) = (TlsMode::Allow, directory.path().to_owned());
        let mut watcher = CertificateWatcher::new(settings, NodeId::new(1).unwrap(), Time::ZERO);
        assert!(
            !watcher.poll_check_timer(Time::ZERO)
                && watcher.poll_check_timer(Time::ZERO + CERTIFICATE_CHECK_INTERVAL)
        );
        assert!(!watcher.poll_changed());
        fs::write(directory.path().join("node-1.pem"), "new").unwrap();
        assert!(!watcher.poll_changed(), "the key file may not have been replaced yet");
        fs::write(directory.path().join("node-1.key"), "new").unwrap();
        assert!(!watcher.poll_changed());
        assert!(watcher.poll_changed());
        assert!(watcher.record_load_result(&Ok(None)) && !watcher.poll_changed());
    }

    #[test]
    fn failed_load_is_retried_and_reported_once() {
        let directory = TempDir::new().unwrap();
        let mut settings = config::TlsConfig::default();
        (settings.mode, settings.directory) = (TlsMode::Allow, directory.path().to_owned());
        let mut watcher = CertificateWatcher::new(settings, NodeId::new(1).unwrap(), Time::ZERO);
        fs::write(directory.path().join("revoked.pem"), "new").unwrap();
        assert!(!watcher.poll_changed());
        for is_new in [true, false] {
            assert!(watcher.poll_changed());
            assert_eq!(watcher.record_load_result(&Err("too many open files".to_owned())), is_new);
        }
        assert!(watcher.poll_changed() && watcher.record_load_result(&Ok(None)));
        assert!(!watcher.poll_changed());
    }
}
