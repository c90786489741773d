//! The files of a running node's `[Tls]`: loading them, and noticing when they change.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use raft_client::Access;
use raft_client::tls::{CertificateName, Credentials, Files, Holder, Stamp};
use raft_model::{NodeId, Time};
use raft_ops::config::{self, TlsMode};
use raft_ops::daemon::keep_secrets;

use crate::exit::Exit;

/// How often the node checks whether the files have changed.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Loads the files of node `me` of the cluster `name`. `None` if it doesn't use TLS.
///
/// # Errors
///
/// Says which file is wrong, and what to do.
pub(super) fn load(
    settings: &config::Tls,
    name: &str,
    me: NodeId,
) -> Result<Option<Credentials>, String> {
    if settings.mode == TlsMode::Off {
        return Ok(None);
    }
    keep_secrets();
    let name = CertificateName::new(Holder::Node(me), name).map_err(|error| error.to_string())?;
    let credentials = Credentials::load_as(&Files::of_node(settings, me), &settings.names, &name);
    credentials.map(Some).map_err(|error| error.to_string())
}

/// How node `me` connects to others as a client, before it can be a member.
///
/// # Errors
///
/// Says which file is wrong, and what to do.
pub(super) fn access(settings: &config::Tls, me: NodeId) -> Result<Access, Exit> {
    match settings.mode {
        TlsMode::Off | TlsMode::Allow => Ok(Access::new()),
        TlsMode::Prefer | TlsMode::Require => Access::new()
            .tls_files_with(Files::of_node(settings, me), settings.names.clone())
            .map_err(|error| Exit::Configuration(error.to_string())),
    }
}

/// The credentials in the files, or why they can't be used.
type Loaded = Result<Option<Credentials>, String>;

/// What a look at the files has found, if that is new.
pub(super) type FileCheck = Receiver<(Watched, Option<Loaded>)>;

/// Notices when the files change.
#[derive(Clone, Debug)]
pub(super) struct Watched {
    pub(super) settings: config::Tls,
    files: Files,
    /// The stamp of the files that were loaded last.
    loaded: Stamp,
    /// The stamp at the latest look.
    seen: Stamp,
    /// Why the files with that stamp couldn't be loaded.
    pub(super) problem: Option<String>,
    next_check: Time,
}

impl Watched {
    /// Call this before the files are loaded, so that no later change is missed.
    pub(super) fn new(settings: config::Tls, me: NodeId, now: Time) -> Watched {
        let files = Files::of_node(&settings, me);
        let stamp = files.stamp();
        let (loaded, seen, problem, next_check) =
            (stamp.clone(), stamp, None, now + CHECK_INTERVAL);
        Watched { settings, files, loaded, seen, problem, next_check }
    }

    /// Whether it is time for the next look.
    pub(super) fn is_due(&mut self, now: Time) -> bool {
        let is_due = self.settings.mode != TlsMode::Off && now >= self.next_check;
        if is_due {
            self.next_check = now + CHECK_INTERVAL;
        }
        is_due
    }

    /// Looks at the files on a thread of its own, and loads them if they have changed. If no thread
    /// can be started, the next look follows later.
    pub(super) fn spawn_check(&self, name: String, me: NodeId) -> Option<FileCheck> {
        let (sender, found) = channel();
        let mut watched = self.clone();
        let check = move || {
            let is_changed = watched.has_changed();
            let loaded = is_changed.then(|| {
                load(&watched.settings, &name, me)
                    .map_err(|error| format!("{error}. The node keeps using the previous files"))
            });
            let news = loaded.filter(|loaded| watched.note(loaded));
            // After a reload, nobody waits for this any more.
            let _ = sender.send((watched, news));
        };
        let thread = thread::Builder::new().name("certificates".to_owned()).spawn(check);
        thread.is_ok().then_some(found)
    }

    /// Whether the files must be loaded again. They may be replaced one after the other, so a change
    /// counts when nothing has changed since the look before.
    fn has_changed(&mut self) -> bool {
        let stamp = self.files.stamp();
        let is_settled = std::mem::replace(&mut self.seen, stamp) == self.seen;
        if !is_settled {
            self.problem = None;
        }
        is_settled && self.seen != self.loaded
    }

    /// Notes the result of loading the files. Returns whether it is new. After a failure, the next
    /// look loads them again: the reason may pass without a change, as too many open files do.
    fn note(&mut self, loaded: &Loaded) -> bool {
        let problem = loaded.as_ref().err().cloned();
        if problem.is_none() {
            self.loaded = self.seen.clone();
        }
        let is_new = problem.is_none() || problem != self.problem;
        self.problem = problem;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn a_change_counts_once_and_only_when_it_is_complete() {
        let directory = TempDir::new().unwrap();
        let mut settings = config::Tls::default();
        (settings.mode, settings.directory) = (TlsMode::Allow, directory.path().to_owned());
        let mut watched = Watched::new(settings, NodeId::new(1).unwrap(), Time::ZERO);
        assert!(!watched.is_due(Time::ZERO) && watched.is_due(Time::ZERO + CHECK_INTERVAL));
        assert!(!watched.has_changed());
        fs::write(directory.path().join("node-1.pem"), "new").unwrap();
        assert!(!watched.has_changed(), "the key may follow");
        fs::write(directory.path().join("node-1.key"), "new").unwrap();
        assert!(!watched.has_changed());
        assert!(watched.has_changed());
        assert!(watched.note(&Ok(None)) && !watched.has_changed());
    }

    #[test]
    fn files_that_cannot_be_loaded_are_tried_again_and_reported_once() {
        let directory = TempDir::new().unwrap();
        let mut settings = config::Tls::default();
        (settings.mode, settings.directory) = (TlsMode::Allow, directory.path().to_owned());
        let mut watched = Watched::new(settings, NodeId::new(1).unwrap(), Time::ZERO);
        fs::write(directory.path().join("revoked.pem"), "new").unwrap();
        assert!(!watched.has_changed());
        for is_new in [true, false] {
            assert!(watched.has_changed());
            assert_eq!(watched.note(&Err("too many open files".to_owned())), is_new);
        }
        assert!(watched.has_changed() && watched.note(&Ok(None)));
        assert!(!watched.has_changed());
    }
}
