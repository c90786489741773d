//! The *member record*: a file outside the data directory, by which a host remembers that its node
//! has been a member. Without it, an unmounted volume would look like a first start.
//!
//! The record is kept beside raft.ini, since a node that can start can also read it there. If that
//! is impossible, it goes into the user's state directory. Only its existence matters. If there is
//! no place for it, no start is known to be the first, so an empty node is always on hold.

use std::env;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{self, Path, PathBuf};

use raft_model::events::{LogEvent, log_event};
use raft_model::{Hash128, NodeId};
use raft_ops::config::{Config, NodeConfig, StorageClass};
use raft_storage::FileSystemType;

use super::startup::StartOptions;
use crate::bootstrap::{BootstrapMode, HOLD_ADVICE};
use crate::data::directory::{DataDirectory, absolute_data_path};

const RECORD_TEXT: &str = "This node has been a member of a cluster. If its data directory is \
                           empty, it bootstraps no other until you run `raft-ctl bootstrap`.\n";

/// Records that the node is a member, now or when it becomes one. Puts an empty node on hold if
/// `FormCluster` is off, or unless it is known never to have been a member.
pub(super) fn guard_bootstrap(
    options: &mut StartOptions,
    node: &NodeConfig,
    data_dir: DataDirectory,
) -> DataDirectory {
    let config = options.settings.config();
    let keeps_record = !options.is_disposable && config.cluster.storage_class == StorageClass::File;
    let record = keeps_record
        .then(|| MemberRecord::locate(config, node, &options.config_path, StateHome::from_env()));
    let form_cluster = options.settings.ini.form_cluster;
    let hold = match &data_dir {
        DataDirectory::Bootstrapped(_) => None,
        // A node that restores a backup may always bootstrap.
        DataDirectory::Blank(blank) if blank.restore_info.is_some() => None,
        DataDirectory::Blank(_) if form_cluster => {
            record.as_ref().and_then(MemberRecord::hold_reason)
        }
        DataDirectory::Blank(_) => {
            Some((format!("FormCluster is off at node {}", node.id), "it has no data".to_owned()))
        }
    };
    if let Some((reason, evidence)) = hold {
        // Peers and clients repeat this for each pair of nodes, so only the log gets the evidence.
        options.settings.bootstrap_hold = Some(format!("{reason}. {HOLD_ADVICE}"));
        if !matches!(options.bootstrap_mode, BootstrapMode::Join(_)) {
            let detail = format!("{reason}: {evidence}. {HOLD_ADVICE}");
            log_event!(LogEvent::BootstrapOnHold; detail);
        }
    }
    let Some(record) = record else { return data_dir };
    // With `FormCluster` off, the node needs no record, but the key may be removed later.
    let write = move || record.write_or_warn(form_cluster);
    match data_dir {
        DataDirectory::Blank(blank) => DataDirectory::Blank(blank.on_bootstrap(write)),
        bootstrapped => {
            write();
            bootstrapped
        }
    }
}

/// The directory below which a user's programs keep their state.
enum StateHome {
    /// The value of `XDG_STATE_HOME`.
    Explicit(PathBuf),
    /// The user's home directory.
    Home(PathBuf),
}

impl StateHome {
    fn from_env() -> Option<StateHome> {
        let explicit = env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        let explicit = explicit.filter(|path| path.is_absolute()).map(StateHome::Explicit);
        // A home directory that doesn't exist may be on the missing volume.
        let home = || env::home_dir().filter(|path| path.is_absolute() && path.is_dir());
        explicit.or_else(|| home().map(StateHome::Home))
    }
}

/// A path at which the record may be.
struct Place {
    path: PathBuf,
    /// Why a record there wouldn't outlast the data.
    flaw: Option<&'static str>,
}

impl Place {
    /// Creates a synced file under a temporary name, and passes its path to `finish`.
    fn create_file(&self, finish: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        if let Some(flaw) = self.flaw {
            return Err(io::Error::other(flaw));
        }
        let directory = self.directory();
        let existing = directory.ancestors().position(Path::exists).unwrap_or_default();
        DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
        let temporary = self.path.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(RECORD_TEXT.as_bytes())?;
        file.sync_all()?;
        finish(&temporary)?;
        // An earlier start may have created the directory, so its parent is always synced.
        let mut changed = directory.ancestors().take(existing.max(1) + 1);
        changed.try_for_each(|directory| File::open(directory)?.sync_all())
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }
}

struct MemberRecord {
    id: NodeId,
    data_directory: PathBuf,
    /// In order of preference.
    places: Vec<Place>,
}

impl MemberRecord {
    fn locate(
        config: &Config,
        node: &NodeConfig,
        config_path: &Path,
        state_home: Option<StateHome>,
    ) -> MemberRecord {
        let (id, data_directory) = (node.id, absolute_data_path(config, node));
        // /dev/stdin and the like name no place on the host.
        let is_special = |path: &PathBuf| path.starts_with("/dev") || path.starts_with("/proc");
        let config_file =
            path::absolute(config_path).ok().filter(|path| path.is_file() && !is_special(path));
        let volatility = |path: &Path| {
            (is_in_memory(path) && !is_in_memory(&data_directory))
                .then_some("it doesn't outlast a reboot")
        };
        let mut places = Vec::new();
        if let Some(file) = &config_file {
            let mut directory = file.clone().into_os_string();
            directory.push(".state");
            let path = Path::new(&directory).join(format!("member-{id}"));
            places.push(Place { flaw: volatility(&path), path });
        }
        if let Some(state_home) = state_home {
            let (base, directory) = match &state_home {
                StateHome::Explicit(base) => (base, base.join("raft")),
                StateHome::Home(base) => (base, base.join(".local/state/raft")),
            };
            let key = config_file.as_ref().unwrap_or(&data_directory);
            let hash = Hash128::new().bytes(key.as_os_str().as_bytes()).finish();
            let path = directory.join(format!("member-{id}-{hash:032x}"));
            let configured = node.data_directory.as_ref().unwrap_or(&config.cluster.data_directory);
            let flaw = may_share_volume(base, configured, config_file.as_deref())
                .then_some("it may be on the volume of the data");
            places.push(Place { flaw: flaw.or_else(|| volatility(&path)), path });
        }
        MemberRecord { id, data_directory, places }
    }

    fn find(&self) -> Option<&Path> {
        let mut paths = self.places.iter().map(|place| place.path.as_path());
        paths.find(|path| path.symlink_metadata().is_ok())
    }

    /// Returns why an empty node must not bootstrap a cluster by itself, and the evidence for that.
    fn hold_reason(&self) -> Option<(String, String)> {
        let (id, data_directory) = (self.id, self.data_directory.display());
        if let Some(path) = self.find() {
            let evidence = format!("{} says so, but {data_directory} is empty", path.display());
            return Some((format!("node {id} has been a member before"), evidence));
        }
        let problem = self.in_first_place(|_, temporary| fs::remove_file(temporary)).err()?;
        Some((format!("node {id} can't tell whether this is its first start"), problem))
    }

    fn write(&self) -> Result<(), String> {
        if self.places.iter().any(|place| place.flaw.is_none() && place.path.exists()) {
            return Ok(());
        }
        self.in_first_place(|place, temporary| fs::rename(temporary, &place.path))
    }

    fn write_or_warn(&self, is_needed: bool) {
        if let (Err(problem), true) = (self.write(), is_needed) {
            let detail = format!(
                "the host can't remember that this node is a member: {problem}. The data is \
                 unaffected. Set XDG_STATE_HOME to a writable directory on another volume than the \
                 data, or set FormCluster = False"
            );
            log_event!(LogEvent::MemberNotRecorded; detail);
        }
    }

    /// Calls [`Place::create_file`] until it succeeds. The error lists what is wrong with each place.
    fn in_first_place(
        &self,
        finish: impl Fn(&Place, &Path) -> io::Result<()>,
    ) -> Result<(), String> {
        let mut problems = Vec::new();
        for place in &self.places {
            let Err(error) = place.create_file(|temporary| finish(place, temporary)) else {
                return Ok(());
            };
            problems.push(format!("{} is unusable ({error})", place.directory().display()));
        }
        if problems.is_empty() {
            problems.push("there is neither a raft.ini nor a home directory".to_owned());
        }
        Err(problems.join(", and "))
    }
}

/// Whether one missing volume could take away both `base` and the configured `DataDirectory`, and
/// yet let the node start. This depends only on paths, so the answer is the same without the volume.
fn may_share_volume(base: &Path, data: &Path, config_file: Option<&Path>) -> bool {
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let (base, resolved_data) = (resolve(base), resolve(data));
    let is_needed_to_start = match config_file {
        Some(file) => resolve(file).starts_with(&base),
        None if base.parent().is_none() => true,
        // `base` itself remains as an empty mount point, but a working directory below it doesn't.
        None => {
            let working_directory = resolve(Path::new("."));
            data.is_relative() && working_directory.starts_with(&base) && working_directory != base
        }
    };
    (resolved_data.starts_with(&base) || base.starts_with(&resolved_data)) && !is_needed_to_start
}

/// Whether `path` is, or would be created, on a file system that a reboot clears.
fn is_in_memory(path: &Path) -> bool {
    let file_system = path.ancestors().find_map(|path| FileSystemType::of(path).ok());
    file_system.is_some_and(FileSystemType::is_in_memory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_home_is_unusable_if_the_data_volume_may_hold_it() {
        for (base, data, config_file, is_shared) in [
            ("/x/lib/raft", "/x/lib/raft", Some("/x/etc/raft.ini"), true),
            ("/x/lib/raft", "/x/lib/raft/data", Some("/x/etc/raft.ini"), true),
            ("/x/lib/raft/state", "/x/lib/raft", None, true),
            ("/x/ann", "/x/lib/raft", Some("/x/etc/raft.ini"), false),
            ("/x/ann", "/x/ann/data", Some("/x/ann/raft.ini"), false),
            ("/", "/x/lib/raft", None, false),
        ] {
            let result = may_share_volume(base.as_ref(), data.as_ref(), config_file.map(Path::new));
            assert_eq!(result, is_shared, "{base} {data} {config_file:?}");
        }
        let working_directory = env::current_dir().unwrap();
        assert!(may_share_volume(&working_directory, Path::new("."), None));
        assert!(!may_share_volume(working_directory.parent().unwrap(), Path::new("."), None));
    }
}
