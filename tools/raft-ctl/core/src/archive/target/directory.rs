//! An archive in a directory. A file is written in a folder of its own, synced, and then moved to its place.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{self, Path, PathBuf};
use std::sync::Once;

use raft_archive::BASES;
use tempfile::NamedTempFile;

use super::{Storage, Upload};

/// The folder of the files that are being written, and the start of their names. Their writers lock them.
const UNFINISHED: &str = "unfinished";
const UNFINISHED_PREFIX: &str = "raft-archive-";

/// Only owner and group may read, as with the files of a node.
const FILE_MODE: u32 = 0o640;
const FOLDER_MODE: u32 = 0o750;

pub(super) struct Directory {
    root: PathBuf,
    /// Completed by the first write.
    cleanup: Once,
}

struct Unfinished {
    file: NamedTempFile,
    destination: PathBuf,
}

impl Directory {
    pub(super) const fn new(root: PathBuf) -> Directory {
        Directory { root, cleanup: Once::new() }
    }
}

impl Storage for Directory {
    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(self.root.join(folder)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut paths = Vec::new();
        for entry in entries {
            let entry = entry?;
            let slash = if entry.file_type().is_ok_and(|kind| kind.is_dir()) { "/" } else { "" };
            paths.push(format!("{folder}{}{slash}", entry.file_name().display()));
        }
        Ok(paths)
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(File::open(self.root.join(path))?))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn Upload + '_>> {
        let root = path::absolute(&self.root)?;
        let folder = root.join(UNFINISHED);
        if self.cleanup.is_completed() {
            check_is_present(&root)?;
        }
        create_folder(&folder)?;
        self.cleanup.call_once(|| remove_abandoned(&folder));
        let file = tempfile::Builder::new()
            .prefix(UNFINISHED_PREFIX)
            .permissions(Permissions::from_mode(FILE_MODE))
            .tempfile_in(folder)
            // The error has the random name, so a lasting failure would look new each time.
            .map_err(|error| error.kind())?;
        // On a file system without locks, `remove_abandoned` gets none either.
        let _ = file.as_file().try_lock();
        Ok(Box::new(Unfinished { file, destination: root.join(path) }))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
        // This fails until the last file of a folder is gone.
        let mut folders = path.ancestors().skip(1).take_while(|folder| *folder != self.root);
        let _ = folders.try_for_each(fs::remove_dir);
        Ok(())
    }
}

impl Write for Unfinished {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.as_file_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Unfinished {
    fn finish(self: Box<Self>) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        // If the archive has vanished meanwhile, this must not create its folders again.
        self.file.path().metadata()?;
        let folder = folder_of(&self.destination);
        create_folder(folder)?;
        self.file.persist(&self.destination)?;
        File::open(folder)?.sync_all()
    }
}

/// Files that were written while a mount is away would be hidden when it returns.
fn check_is_present(root: &Path) -> io::Result<()> {
    if root.join(UNFINISHED).try_exists()? || root.join(BASES).try_exists()? {
        return Ok(());
    }
    Err(io::Error::other(
        "the archive has vanished: mount it again, or restart the archiver to begin a new one",
    ))
}

fn folder_of(path: &Path) -> &Path {
    path.parent().expect("it isn't the root of the file system")
}

/// Creates a folder and those above it, durably. Its path is absolute.
fn create_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let above = folder_of(folder);
    create_folder(above)?;
    // With `recursive` it is no error if another thread is faster.
    DirBuilder::new().mode(FOLDER_MODE).recursive(true).create(folder)?;
    File::open(above)?.sync_all()
}

/// Removes what killed archivers have left. A failure only costs space.
fn remove_abandoned(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        // NFS locks only a file that is open for writing.
        if entry.file_name().to_string_lossy().starts_with(UNFINISHED_PREFIX)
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
    fn a_file_appears_only_as_a_whole_and_a_second_archiver_leaves_it_alone() {
        let root = tempfile::tempdir().unwrap();
        let [first, second] = [0, 1].map(|_| Directory::new(root.path().join("new/archive")));
        let mut upload = first.create("log/hour/kept").unwrap();
        upload.write_all(b"entries").unwrap();
        drop(second.create("log/hour/dropped").unwrap());
        assert_eq!(second.list("log/").unwrap(), [""; 0]);

        upload.finish().unwrap();
        assert_eq!(second.list("log/").unwrap(), ["log/hour/"]);
        assert_eq!(second.list("log/hour/").unwrap(), ["log/hour/kept"]);
        assert_eq!(second.list("unfinished/").unwrap(), [""; 0]);
        assert_eq!(io::read_to_string(second.open("log/hour/kept").unwrap()).unwrap(), "entries");

        first.delete("log/hour/kept").unwrap();
        second.delete("log/hour/kept").unwrap();
        assert_eq!(second.list("log/").unwrap(), [""; 0]);
    }
}
