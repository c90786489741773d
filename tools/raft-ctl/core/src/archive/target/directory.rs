//! Stores an archive in a directory. Each file is written to a staging directory, synced, and then
//! renamed into place.

use std::ffi::OsStr;
use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{self, Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_archive::FULL_BACKUP_DIR;
use raft_storage::sync_all;
use rustix::fs::{Access, CWD, Mode, OFlags, access, mkdirat, openat, renameat};
use rustix::io::Errno;
use tempfile::NamedTempFile;

use super::owner::ArchiveOwner;
use super::{ListedObject, ObjectStore, Upload};

/// The directory and name prefix of files that are still being written. Each writer locks its file.
const STAGING_DIR: &str = "unfinished";
const STAGING_PREFIX: &str = "raft-archive-";

/// Only the owner may read, as with the files of a node.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

pub(super) struct DirectoryStore {
    root: PathBuf,
    /// Removes abandoned staging files on the first write.
    cleanup: Once,
    /// Whether this store has found or created the archive. From then on, it doesn't create one.
    has_seen_archive: AtomicBool,
}

struct StagedFile {
    file: NamedTempFile,
    root: PathBuf,
    destination: PathBuf,
    owner: Option<ArchiveOwner>,
}

impl DirectoryStore {
    pub(super) const fn new(root: PathBuf) -> DirectoryStore {
        DirectoryStore { root, cleanup: Once::new(), has_seen_archive: AtomicBool::new(false) }
    }

    /// Creates the staging file for `path`.
    fn stage_file(&self, path: &str) -> io::Result<StagedFile> {
        let root = path::absolute(&self.root)?;
        let staging_dir = root.join(STAGING_DIR);
        // A trailing slash or dot follows a link, which is safe only for the root.
        let backup_dir = root.join(FULL_BACKUP_DIR.trim_end_matches('/'));
        let owner = ArchiveOwner::find(&[backup_dir, staging_dir.clone(), root.join(".")]);
        let required_archive = self.has_seen_archive.load(Ordering::Relaxed).then_some(&*root);
        let staging = open_or_create_dir(&staging_dir, owner, required_archive)?;
        self.has_seen_archive.store(true, Ordering::Relaxed);
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        self.cleanup.call_once(|| remove_abandoned(&staging_dir));
        let file = tempfile::Builder::new()
            .prefix(STAGING_PREFIX)
            .make_in(staging_dir, |path| {
                Ok(File::from(openat(
                    &staging,
                    file_name(path),
                    flags,
                    Mode::from_raw_mode(FILE_MODE),
                )?))
            })
            // Keep only the kind: the message contains the random file name, so a persistent error
            // would look new each time.
            .map_err(|error| error.kind())?;
        if let Some(owner) = owner {
            owner.adopt_file(file.as_file(), FILE_MODE);
        }
        // Failure is harmless: on a file system without locks, `remove_abandoned` can't lock the
        // file either.
        let _ = file.as_file().try_lock();
        Ok(StagedFile { file, destination: root.join(path), root, owner })
    }
}

impl ObjectStore for DirectoryStore {
    fn list(&self, dir: &str) -> io::Result<Vec<ListedObject>> {
        if !self.has_seen_archive.load(Ordering::Relaxed)
            && check_archive_exists(&self.root).is_ok()
        {
            self.has_seen_archive.store(true, Ordering::Relaxed);
        }
        let entries = match fs::read_dir(self.root.join(dir)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut objects = Vec::new();
        for entry in entries {
            match describe_entry(dir, &entry?) {
                // The file has just been deleted.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                object => objects.push(object?),
            }
        }
        Ok(objects)
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(File::open(self.root.join(path))?))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>> {
        Ok(Box::new(self.stage_file(path)?))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
        // Remove empty parent directories. This fails while a directory still contains files.
        let mut dirs = path.ancestors().skip(1).take_while(|dir| *dir != self.root);
        let _ = dirs.try_for_each(fs::remove_dir);
        Ok(())
    }
}

impl Write for StagedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.as_file_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for StagedFile {
    fn finish(self: Box<Self>) -> io::Result<u64> {
        sync_all(self.file.as_file())?;
        // If the archive has vanished in the meantime, don't recreate its directories.
        let bytes = self.file.path().metadata()?.len();
        let dir = open_or_create_dir(
            parent_dir(&self.destination),
            self.owner,
            Some(self.root.as_path()),
        )?;
        renameat(CWD, self.file.path(), &dir, file_name(&self.destination))?;
        self.file.keep()?;
        sync_all(&dir)?;
        Ok(bytes)
    }
}

fn describe_entry(dir: &str, entry: &DirEntry) -> io::Result<ListedObject> {
    let path = format!("{dir}{}", entry.file_name().display());
    if entry.file_type()?.is_dir() {
        return Ok(ListedObject { path: path + "/", bytes: None });
    }
    let is_readable = access(entry.path(), Access::READ_OK) != Err(Errno::ACCESS);
    let metadata = is_readable.then(|| entry.path().metadata()).transpose()?;
    Ok(ListedObject { path, bytes: metadata.map(|metadata| metadata.len()) })
}

/// Fails if the archive has vanished. Files written while its volume is unmounted would be hidden
/// once it is mounted again.
fn check_archive_exists(root: &Path) -> io::Result<()> {
    if root.join(STAGING_DIR).try_exists()? || root.join(FULL_BACKUP_DIR).try_exists()? {
        return Ok(());
    }
    Err(io::Error::other(
        "the archive has vanished: mount it again, or restart the archiver to begin a new one",
    ))
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().expect("the path is not the file system root")
}

fn file_name(path: &Path) -> &OsStr {
    path.iter().next_back().unwrap_or_default()
}

/// Opens a directory in which `owner` may write. If it is missing, durably creates it and its
/// ancestors. The path must be absolute. Creates nothing if `required_archive` has vanished.
fn open_or_create_dir(
    path: &Path,
    owner: Option<ArchiveOwner>,
    required_archive: Option<&Path>,
) -> io::Result<File> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let dir = match openat(CWD, path, flags, Mode::empty()) {
        Err(Errno::NOENT) => {
            let parent = open_or_create_dir(parent_dir(path), owner, required_archive)?;
            // Check after opening `parent`: if the archive vanishes later, `parent` goes with it.
            if let Some(root) = required_archive {
                check_archive_exists(root)?;
            }
            let name = file_name(path);
            let is_new = match mkdirat(&parent, name, Mode::from_raw_mode(DIR_MODE)) {
                // Another thread has created it first.
                Err(Errno::EXIST) => false,
                result => result.map(|()| true)?,
            };
            let dir = File::from(openat(&parent, name, flags | OFlags::NOFOLLOW, Mode::empty())?);
            if let Some(owner) = owner.filter(|_| is_new) {
                owner.adopt_dir(&dir)?;
            }
            sync_all(&parent)?;
            dir
        }
        result => File::from(result?),
    };
    if let Some(owner) = owner
        && owner.check_may_write(&dir, path).is_err()
    {
        if let Some(parent) = path.parent() {
            owner.complete_handover(parent, file_name(path))?;
        }
        owner.check_may_write(&dir, path)?;
    }
    Ok(dir)
}

/// Removes the staging files left by killed archivers. Errors are ignored, since they only waste
/// space.
fn remove_abandoned(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        // NFS locks only a file that is open for writing.
        if entry.file_name().to_string_lossy().starts_with(STAGING_PREFIX)
            && let Ok(file) = File::options().write(true).open(entry.path())
            && file.try_lock().is_ok()
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_that_vanishes_during_a_write_is_not_recreated() {
        for has_mount_point in [false, true] {
            let parent = tempfile::tempdir().unwrap();
            let root = parent.path().join("archive");
            let store = DirectoryStore::new(root.clone());
            let mut upload = store.stage_file("bases/first").unwrap();
            fs::rename(&root, parent.path().join("away")).unwrap();
            if has_mount_point {
                fs::create_dir(&root).unwrap();
            }

            assert!(store.create("bases/second").is_err());
            // As if the archive had vanished just after `finish` has found its staging file.
            upload.file = NamedTempFile::new_in(parent.path()).unwrap();
            assert!(Box::new(upload).finish().is_err());
            assert_eq!(root.exists(), has_mount_point);
            assert_eq!(store.list("").unwrap(), []);
        }
    }

    #[test]
    fn archive_that_vanishes_before_the_first_write_is_not_recreated() {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("archive");
        let [earlier, restarted] = [0, 1].map(|_| DirectoryStore::new(root.clone()));
        // Finding no archive doesn't prevent creating one.
        assert_eq!(earlier.list("bases/").unwrap(), []);
        earlier.create("bases/first").unwrap().finish().unwrap();
        assert_eq!(restarted.list("bases/").unwrap().len(), 1);
        fs::rename(&root, parent.path().join("away")).unwrap();

        assert!(restarted.create("log/hour/second").is_err());
        assert!(!root.exists());
    }

    #[test]
    fn upload_is_atomic_and_survives_cleanup_by_another_archiver() {
        let root = tempfile::tempdir().unwrap();
        let [first, second] = [0, 1].map(|_| DirectoryStore::new(root.path().join("new/archive")));
        let mut upload = first.create("log/hour/kept").unwrap();
        upload.write_all(b"entries").unwrap();
        drop(second.create("log/hour/dropped").unwrap());
        assert_eq!(second.list("log/").unwrap(), []);

        let object = |path: &str, bytes| ListedObject { path: path.to_owned(), bytes };
        assert_eq!(upload.finish().unwrap(), 7);
        assert_eq!(second.list("log/").unwrap(), [object("log/hour/", None)]);
        assert_eq!(second.list("log/hour/").unwrap(), [object("log/hour/kept", Some(7))]);
        assert_eq!(second.list("unfinished/").unwrap(), []);
        assert_eq!(io::read_to_string(second.open("log/hour/kept").unwrap()).unwrap(), "entries");

        first.delete("log/hour/kept").unwrap();
        second.delete("log/hour/kept").unwrap();
        assert_eq!(second.list("log/").unwrap(), []);
    }
}
