//! The files of a node's latest events. There are two, which bounds their size: when the newer one
//! is full, it replaces the older one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::refusals::thin;

/// The most bytes of a file.
const FILE_BYTES: u64 = 512 << 10;

/// A full file with twice as many bytes of refusals keeps only so many, and goes on.
const KEPT_REFUSAL_BYTES: usize = 64 << 10;

pub(super) struct EventFiles {
    older: PathBuf,
    newer: PathBuf,
    file: File,
    /// The length of its whole lines.
    length: u64,
    /// Whether the names of the files may not be durable yet.
    is_renamed: bool,
}

impl EventFiles {
    /// Opens the files, and returns the lines that they have. A torn last line is cut off.
    pub(super) fn open([older, newer]: [PathBuf; 2]) -> io::Result<(EventFiles, Vec<u8>)> {
        let (mut lines, mut latest) = (read(&older)?, read(&newer)?);
        latest.truncate(latest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        let (file, length) = (append_to(&newer)?, latest.len() as u64);
        file.set_len(length)?;
        lines.append(&mut latest);
        Ok((EventFiles { older, newer, file, length, is_renamed: true }, lines))
    }

    /// Writes whole lines. If that fails, none of them counts.
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.length > 0 && self.length + lines.len() as u64 > FILE_BYTES {
            let all = [&read(&self.newer)?, lines].concat();
            let thinned = thin(&all, KEPT_REFUSAL_BYTES);
            let is_flood = thinned.len() + KEPT_REFUSAL_BYTES <= all.len();
            if is_flood && thinned.len() as u64 <= FILE_BYTES {
                return self.replace_newer(&thinned);
            }
            self.rotate()?;
        }
        if let Err(error) = self.file.write_all(lines) {
            // If this fails as well, the readers skip the torn line.
            let _ = self.file.set_len(self.length);
            return Err(error);
        }
        self.length += lines.len() as u64;
        Ok(())
    }

    /// Makes everything durable that was written.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        if let (true, Some(directory)) = (self.is_renamed, self.newer.parent()) {
            File::open(directory)?.sync_all()?;
            self.is_renamed = false;
        }
        Ok(())
    }

    fn replace_newer(&mut self, lines: &[u8]) -> io::Result<()> {
        let temporary = self.newer.with_extension("new");
        let mut file = append_to(&temporary)?;
        file.set_len(0)?;
        file.write_all(lines)?;
        file.sync_data()?;
        fs::rename(&temporary, &self.newer)?;
        self.file = file;
        self.length = lines.len() as u64;
        self.is_renamed = true;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        match fs::rename(&self.newer, &self.older) {
            // An earlier attempt has got this far.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        self.file = append_to(&self.newer)?;
        (self.length, self.is_renamed) = (0, true);
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

/// The contents of a file, which may be missing. It is never longer than this, unless somebody else
/// has written it.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Ok(file) => file.take(FILE_BYTES).read_to_end(&mut bytes).map(|_| bytes),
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
    fn the_line_that_a_crash_has_torn_is_cut_off() {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("new"), "whole\ntorn").unwrap();
        let (mut files, lines) = open(&directory);
        assert_eq!(lines, "whole\n");
        files.append(b"next\n").unwrap();
        assert_eq!(open(&directory).1, "whole\nnext\n");
    }

    #[test]
    fn two_files_take_turns_so_their_size_is_bounded() {
        let directory = TempDir::new().unwrap();
        let (mut files, _) = open(&directory);
        let line = |number: usize| format!("{number:>9999}\n");
        for number in 0..200 {
            files.append(line(number).as_bytes()).unwrap();
            files.sync().unwrap();
        }
        for name in ["old", "new"] {
            let length = fs::metadata(directory.path().join(name)).unwrap().len();
            assert!(length <= FILE_BYTES, "{name}: {length}");
        }
        let lines = open(&directory).1;
        let kept = lines.lines().count();
        assert!(kept as u64 > FILE_BYTES / 10_000, "{kept}");
        assert_eq!(lines, (200 - kept..200).map(line).collect::<String>());
    }

    #[test]
    fn a_rename_without_a_new_file_is_continued() {
        let directory = TempDir::new().unwrap();
        let (mut files, _) = open(&directory);
        files.append(&[b'x'; FILE_BYTES as usize]).unwrap();
        fs::rename(directory.path().join("new"), directory.path().join("old")).unwrap();
        files.append(b"\nnext\n").unwrap();
        assert!(open(&directory).1.ends_with("x\nnext\n"));
    }
}
