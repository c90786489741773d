//! The files of a custom on-disk state machine. It uses the real file system, so each host gets a
//! temporary directory.
//!
//! The simulator can't see the state machine's syncs, and assumes that there are none. It copies
//! the files at random moments, even during a batch or a restore, and a power loss reverts them to
//! the latest copy.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use super::process::CrashKind;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;

/// The probability, in permille, that the files reach the disk at each opportunity.
const WRITE_BACK_PERMILLE: u64 = 80;

const EXPECT_TEMP_DIR: &str = "the temporary directory is usable";

/// The content of each file, and `None` for a directory. A directory sorts before what it contains.
type FileTree = BTreeMap<PathBuf, Option<Vec<u8>>>;

pub(crate) struct StateMachineFiles {
    root: TempDir,
    /// The durable files of each host.
    durable_trees: BTreeMap<usize, FileTree>,
    rng: Random,
}

impl StateMachineFiles {
    pub(crate) fn new(seed: u64) -> StateMachineFiles {
        let rng = Random::stream(seed, "machine files");
        StateMachineFiles {
            root: TempDir::new().expect(EXPECT_TEMP_DIR),
            durable_trees: BTreeMap::new(),
            rng,
        }
    }

    /// Returns the directory of a host, creating it if necessary.
    pub(crate) fn directory(&self, host_id: usize) -> PathBuf {
        let path = self.root.path().join(host_id.to_string());
        fs::create_dir_all(&path).expect(EXPECT_TEMP_DIR);
        path
    }

    /// Occasionally makes the host's current files durable, like a writeback of the page cache.
    pub(crate) fn maybe_persist(&mut self, host_id: usize) {
        if self.rng.permille(WRITE_BACK_PERMILLE) {
            self.durable_trees.insert(host_id, self.read_tree(host_id));
        }
    }

    /// Calls `drop_process`, and undoes any writes that the state machine makes when dropped, since
    /// a real crash leaves no time for them.
    pub(crate) fn crash(&self, host_id: usize, crash_kind: CrashKind, drop_process: impl FnOnce()) {
        let written = self.read_tree(host_id);
        drop_process();
        let empty = FileTree::new();
        let surviving = match crash_kind {
            CrashKind::ProcessKill => &written,
            CrashKind::PowerLoss => self.durable_trees.get(&host_id).unwrap_or(&empty),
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
        read_recursively(&mut tree, &self.directory(host_id)).expect(EXPECT_TEMP_DIR);
        tree
    }
}

fn read_recursively(tree: &mut FileTree, path: &Path) -> io::Result<()> {
    if !path.is_dir() {
        tree.insert(path.to_owned(), Some(fs::read(path)?));
        return Ok(());
    }
    tree.insert(path.to_owned(), None);
    fs::read_dir(path)?.try_for_each(|entry| read_recursively(tree, &entry?.path()))
}
