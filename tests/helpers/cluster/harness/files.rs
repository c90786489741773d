//! Finds, copies and corrupts files.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Cluster, run};

/// An offset in the header of a segment's first entry: after the segment's first page, the block's
/// header, and the entry's length and checksum. A later offset might miss the entry, whose length
/// depends on the addresses in it, and hit the padding between two blocks, which is never read.
pub const FIRST_ENTRY_OFFSET: u64 = 4096 + 64 + 20;

/// Returns the files with the given extension in a subdirectory of a node's data directory, oldest
/// first.
pub fn data_files(cluster: &Cluster, id: u16, subdirectory: &str, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.data_directory(id).join(subdirectory))
        .expect("failed to list the directory");
    let paths = entries.flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|ext| ext == extension)).collect();
    files.sort();
    files
}

/// Returns the offset of the first occurrence of `text` in a file.
pub fn find_in_file(path: &Path, text: &str) -> u64 {
    let bytes = fs::read(path).expect("failed to read the file");
    let offset = bytes.windows(text.len()).position(|window| window == text.as_bytes());
    offset.expect("the file doesn't contain the text") as u64
}

/// Flips a bit of a file. A second call repairs it.
pub fn flip_file_bit(path: impl AsRef<Path>, offset: u64) {
    let file =
        OpenOptions::new().read(true).write(true).open(path).expect("failed to open the file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("failed to read the byte");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("failed to write the byte");
}

/// Copies a directory to a path that doesn't exist yet.
pub fn copy_directory(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").args([from, to])).expect_code(0);
}
