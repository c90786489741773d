//! The files of a program's machine on disk. It uses the real file system, so each host gets a temporary directory.
//!
//! The simulator can't see the machine's syncs, and assumes that there are none. It copies the files at random
//! moments, also within a batch or a restore, and a power cut sets them back to the last copy.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use super::journal;
use super::process::Death;
use super::random::Random;

/// At how many of a thousand moments the files reach the disk.
const WRITE_BACK_PERMILLE: u64 = 80;

const USABLE: &str = "the temporary directory is usable";

/// The content of each file, and `None` for a directory. A directory sorts before what it contains.
type FileTree = BTreeMap<PathBuf, Option<Vec<u8>>>;

pub(super) struct MachineFiles {
    root: TempDir,
    /// What the disk of each host holds.
    durable: BTreeMap<usize, FileTree>,
    random: Random,
}

impl MachineFiles {
    pub(super) fn new(seed: u64) -> MachineFiles {
        let random = Random::stream(seed, "machine files");
        MachineFiles { root: TempDir::new().expect(USABLE), durable: BTreeMap::new(), random }
    }

    /// The directory of a host, which this creates if it is missing.
    pub(super) fn directory(&self, host: usize) -> PathBuf {
        let path = self.root.path().join(host.to_string());
        fs::create_dir_all(&path).expect(USABLE);
        path
    }

    /// The system may write a host's cache back now.
    pub(super) fn maybe_write_back(&mut self, host: usize) {
        if self.random.permille(WRITE_BACK_PERMILLE) {
            self.durable.insert(host, self.read(host));
        }
    }

    /// Calls `end_process`, and undoes what the machine does when it is dropped: a real crash gives it no time.
    pub(super) fn crash(&self, host: usize, death: Death, end_process: impl FnOnce()) {
        let written = self.read(host);
        end_process();
        let nothing = FileTree::new();
        let left = match death {
            Death::Killed => &written,
            Death::PowerCut => self.durable.get(&host).unwrap_or(&nothing),
        };
        if *left != written {
            journal::mark("world", "a machine lost writes");
        }
        fs::remove_dir_all(self.directory(host)).expect(USABLE);
        for (path, content) in left {
            match content {
                Some(bytes) => fs::write(path, bytes).expect(USABLE),
                None => fs::create_dir(path).expect(USABLE),
            }
        }
    }

    fn read(&self, host: usize) -> FileTree {
        let mut tree = FileTree::new();
        read_into(&mut tree, &self.directory(host)).expect(USABLE);
        tree
    }
}

fn read_into(tree: &mut FileTree, path: &Path) -> io::Result<()> {
    if !path.is_dir() {
        tree.insert(path.to_owned(), Some(fs::read(path)?));
        return Ok(());
    }
    tree.insert(path.to_owned(), None);
    fs::read_dir(path)?.try_for_each(|entry| read_into(tree, &entry?.path()))
}
