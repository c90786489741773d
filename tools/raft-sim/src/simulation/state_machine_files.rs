//! The files of a program's machine on disk. It uses the real file system, so each host gets a temporary directory.
//!
//! The simulator can't see the machine's syncs, and assumes that there are none. It copies the files at random
//! moments, also within a batch or a restore, and a power cut sets them back to the last copy.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use super::process::CrashKind;
use super::random::Random;
use super::recorder;

/// At how many of a thousand moments the files reach the disk.
const WRITE_BACK_PERMILLE: u64 = 80;

const EXPECT_TEMP_DIR: &str = "the temporary directory is usable";

/// The content of each file, and `None` for a directory. A directory sorts before what it contains.
type FileTree = BTreeMap<PathBuf, Option<Vec<u8>>>;

pub(super) struct StateMachineFiles {
    root: TempDir,
    /// What the disk of each host holds.
    durable: BTreeMap<usize, FileTree>,
    rng: Random,
}

impl StateMachineFiles {
    pub(super) fn new(seed: u64) -> StateMachineFiles {
        let rng = Random::stream(seed, "machine files");
        StateMachineFiles {
            root: TempDir::new().expect(EXPECT_TEMP_DIR),
            durable: BTreeMap::new(),
            rng,
        }
    }

    /// The directory of a host, which this creates if it is missing.
    pub(super) fn directory(&self, host_id: usize) -> PathBuf {
        let path = self.root.path().join(host_id.to_string());
        fs::create_dir_all(&path).expect(EXPECT_TEMP_DIR);
        path
    }

    /// The system may write a host's cache back now.
    pub(super) fn maybe_write_back(&mut self, host_id: usize) {
        if self.rng.permille(WRITE_BACK_PERMILLE) {
            self.durable.insert(host_id, self.read_tree(host_id));
        }
    }

    /// Calls `drop_process`, and undoes what the machine does when it is dropped: a real crash gives it no time.
    pub(super) fn crash(&self, host_id: usize, crash_kind: CrashKind, drop_process: impl FnOnce()) {
        let written = self.read_tree(host_id);
        drop_process();
        let empty = FileTree::new();
        let surviving = match crash_kind {
            CrashKind::ProcessKill => &written,
            CrashKind::PowerLoss => self.durable.get(&host_id).unwrap_or(&empty),
        };
        if *surviving != written {
            recorder::mark("world", "a machine lost writes");
        }
        fs::remove_dir_all(self.directory(host_id)).expect(EXPECT_TEMP_DIR);
        for (path, content) in surviving {
            match content {
                Some(bytes) => fs::write(path, bytes).expect(EXPECT_TEMP_DIR),
                None => fs::create_dir(path).expect(EXPECT_TEMP_DIR),
            }
        }
    }

    fn read_tree(&self, host_id: usize) -> FileTree {
        let mut tree = FileTree::new();
        read_into(&mut tree, &self.directory(host_id)).expect(EXPECT_TEMP_DIR);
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
