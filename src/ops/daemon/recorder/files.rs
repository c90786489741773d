//! The two files that persist a node's recent events. Rotation bounds their size: when the newer
//! file is full, it replaces the older one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::quota::trim_to_quota;

const MAX_FILE_BYTES: u64 = 512 << 10;

/// How long a line may wait for a sync.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The size to which each quota class (events that clients can cause at will, such as rejections;
/// see `quota.rs`) is trimmed in a full file. If trimming frees at least this much, the file is
/// rewritten instead of rotated.
const TRIMMED_CLASS_BYTES: usize = 64 << 10;

pub(super) struct EventFiles {
    older_path: PathBuf,
    newer_path: PathBuf,
    newer_file: File,
    /// The length of `newer_file` up to its last complete line.
    newer_len: u64,
    /// Whether the files' directory entries may not be durable yet.
    needs_dir_sync: bool,
    /// When the first line since the last attempt to sync was appended.
    unsynced_since: Option<Instant>,
}

impl EventFiles {
    /// Opens the files and returns their lines. A torn last line is truncated.
    pub(super) fn open(
        [older_path, newer_path]: [PathBuf; 2],
    ) -> io::Result<(EventFiles, Vec<u8>)> {
        let (mut lines, mut newer_lines) =
            (read_or_empty(&older_path)?, read_or_empty(&newer_path)?);
        newer_lines
            .truncate(newer_lines.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        let (newer_file, newer_len) = (open_for_append(&newer_path)?, newer_lines.len() as u64);
        newer_file.set_len(newer_len)?;
        lines.append(&mut newer_lines);
        let files = EventFiles {
            older_path,
            newer_path,
            newer_file,
            newer_len,
            needs_dir_sync: true,
            unsynced_since: None,
        };
        Ok((files, lines))
    }

    /// Appends complete lines. On failure, none of them counts as written.
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        // Another program may have deleted the file.
        if self.newer_file.metadata()?.nlink() == 0 {
            self.newer_file = open_for_append(&self.newer_path)?;
            (self.newer_len, self.needs_dir_sync) = (self.newer_file.metadata()?.len(), true);
        }
        if self.newer_len > 0 && self.newer_len + lines.len() as u64 > MAX_FILE_BYTES {
            // During a flood of client-caused events, rotation would quickly discard all other
            // events, so try trimming first.
            let combined = [&read_or_empty(&self.newer_path)?, lines].concat();
            let trimmed = trim_to_quota(&combined, TRIMMED_CLASS_BYTES);
            let is_flood = trimmed.len() + TRIMMED_CLASS_BYTES <= combined.len();
            if is_flood && trimmed.len() as u64 <= MAX_FILE_BYTES {
                return self.replace_newer(&trimmed);
            }
            self.rotate()?;
        }
        if let Err(error) = self.newer_file.write_all(lines) {
            // If this fails as well, the readers skip the torn line.
            let _ = self.newer_file.set_len(self.newer_len);
            return Err(error);
        }
        self.newer_len += lines.len() as u64;
        self.unsynced_since.get_or_insert_with(Instant::now);
        Ok(())
    }

    /// `None` if no line waits for a sync.
    pub(super) fn time_until_sync(&self) -> Option<Duration> {
        self.unsynced_since.map(|since| SYNC_INTERVAL.saturating_sub(since.elapsed()))
    }

    /// Makes all written lines durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.unsynced_since = None;
        self.newer_file.sync_data()?;
        if let (true, Some(directory)) = (self.needs_dir_sync, self.newer_path.parent()) {
            File::open(directory)?.sync_all()?;
            self.needs_dir_sync = false;
        }
        Ok(())
    }

    /// Atomically replaces the contents of the newer file.
    fn replace_newer(&mut self, lines: &[u8]) -> io::Result<()> {
        let temp_path = self.newer_path.with_extension("new");
        let mut file = open_for_append(&temp_path)?;
        file.set_len(0)?;
        file.write_all(lines)?;
        file.sync_data()?;
        fs::rename(&temp_path, &self.newer_path)?;
        self.newer_file = file;
        self.newer_len = lines.len() as u64;
        self.needs_dir_sync = true;
        self.unsynced_since.get_or_insert_with(Instant::now);
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.newer_file.sync_data()?;
        match fs::rename(&self.newer_path, &self.older_path) {
            // An earlier attempt has already renamed the file.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => result?,
        }
        self.newer_file = open_for_append(&self.newer_path)?;
        (self.newer_len, self.needs_dir_sync) = (0, true);
        Ok(())
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// Reads up to `MAX_FILE_BYTES` of a file, which is only longer if another program wrote it. A
/// missing file reads as empty.
fn read_or_empty(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Ok(file) => file.take(MAX_FILE_BYTES).read_to_end(&mut bytes).map(|_| bytes),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(bytes),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn open(directory: &TempDir) -> (EventFiles, String) {
        let paths = ["old", "new"].map(|name| directory.path().join(name));
        let (files, lines) = EventFiles::open(paths).unwrap();
        (files, String::from_utf8(lines).unwrap())
    }

    #[test]
    fn torn_last_line_is_truncated() {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("new"), "whole\ntorn").unwrap();
        let (mut files, lines) = open(&directory);
        assert_eq!(lines, "whole\n");
        files.append(b"next\n").unwrap();
        assert_eq!(open(&directory).1, "whole\nnext\n");
    }

    #[test]
    fn rotation_bounds_file_size() {
        let directory = TempDir::new().unwrap();
        let (mut files, _) = open(&directory);
        // Each line has 10,000 bytes.
        let line = |number: usize| format!("{number:>9999}\n");
        for number in 0..200 {
            files.append(line(number).as_bytes()).unwrap();
            files.sync().unwrap();
        }
        for name in ["old", "new"] {
            let length = fs::metadata(directory.path().join(name)).unwrap().len();
            assert!(length <= MAX_FILE_BYTES, "{name}: {length}");
        }
        let lines = open(&directory).1;
        let line_count = lines.lines().count();
        assert!(line_count as u64 > MAX_FILE_BYTES / 10_000, "{line_count}");
        assert_eq!(lines, (200 - line_count..200).map(line).collect::<String>());
    }

    #[test]
    fn interrupted_rotation_is_resumed() {
        let directory = TempDir::new().unwrap();
        let (mut files, _) = open(&directory);
        files.append(&[b'x'; MAX_FILE_BYTES as usize]).unwrap();
        fs::rename(directory.path().join("new"), directory.path().join("old")).unwrap();
        files.append(b"\nnext\n").unwrap();
        assert!(open(&directory).1.ends_with("x\nnext\n"));
    }
}
