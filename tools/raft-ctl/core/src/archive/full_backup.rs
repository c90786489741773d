//! Downloads, decrypts and verifies a full backup.

use std::io::{self, Read};
use std::path::PathBuf;

use raft_archive::{
    ArchiveTarget, ClusterHash, FileError, FileErrorKind, FileName, FileReadResult,
};
use raft_storage::{FileFormat, RealDisk, SnapshotFile};

use super::encryption::{Identities, decryption_error};
use crate::error::CliError;
use crate::spool::SpoolFile;

const BUFFER_BYTES: usize = 64 << 10;

/// A verified full backup in a local file.
pub(crate) struct FullBackupFile(SpoolFile);

/// Wraps read errors of the archive target in `ErrorKind::Other`, to distinguish them from
/// decryption errors.
struct TargetReader(Box<dyn Read>);

impl Read for TargetReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(io::Error::other)
    }
}

impl FullBackupFile {
    /// Downloads the named backup, decrypts it with `identities` (the private keys), and verifies
    /// it. Calls `on_progress` with the number of bytes received so far.
    ///
    /// The inner error means that this backup is unusable, and the outer error that the operation
    /// itself failed.
    pub(crate) fn download(
        target: &ArchiveTarget,
        name: &FileName,
        identities: &Identities,
        on_progress: &mut dyn FnMut(u64),
    ) -> FileReadResult<FullBackupFile> {
        identities.require_key_for(name)?;
        let read_error = |error: io::Error| match error.kind() {
            io::ErrorKind::Other => Err(target.read_error(name, error)),
            _ => Ok(Err(decryption_error(name, &error))),
        };
        let mut file = SpoolFile::create()?;
        let Some(input) = target.open(name)? else { return Ok(Err(FileError::deleted(name))) };
        let (mut input, mut prefix) = (TargetReader(input), Vec::new());
        let result = input.by_ref().take(FileFormat::PREFIX_BYTES as u64).read_to_end(&mut prefix);
        if let Err(error) = result {
            return read_error(error);
        }
        if let Some(error) = FileError::packed(name, &prefix) {
            return Ok(Err(error));
        }
        let mut input: Box<dyn Read> = Box::new(io::Cursor::new(prefix).chain(input));
        if name.is_encrypted() {
            input = match identities.decrypt_reader(input) {
                Ok(plaintext) => plaintext,
                Err(error) => return read_error(error),
            };
        }
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut total_bytes = 0;
        loop {
            let length = match input.read(&mut buffer) {
                Ok(0) => return Ok(FullBackupFile(file).verify(name)?),
                Ok(length) => length,
                Err(error) => return read_error(error),
            };
            file.write(&buffer[..length])?;
            total_bytes += length as u64;
            on_progress(total_bytes);
        }
    }

    /// A path through which this process and its children can open the file.
    pub(crate) fn path(&self) -> PathBuf {
        self.0.path()
    }

    /// Verifies every byte, and checks that the content matches the file name.
    fn verify(self, name: &FileName) -> Result<Result<FullBackupFile, FileError>, CliError> {
        let corruption_error = |error| FileError::new(FileErrorKind::Corrupt, name, error);
        let snapshot = match SnapshotFile::open(&RealDisk, &self.path())? {
            Ok(snapshot) => snapshot,
            Err(error) => return Ok(Err(corruption_error(error))),
        };
        let header = snapshot.header();
        if ClusterHash::from_bootstrap_entry(&header.founding.batch().bytes()) != name.cluster_hash
        {
            return Ok(Err(FileError::foreign_cluster(name)));
        }
        if header.last != name.last {
            let message = format!("it has the state after entry {}", header.last.index);
            return Ok(Err(FileError::new(FileErrorKind::Swapped, name, message)));
        }
        let result = snapshot.read(&mut |_| Ok(()))?;
        Ok(result.map(|()| self).map_err(corruption_error))
    }
}
