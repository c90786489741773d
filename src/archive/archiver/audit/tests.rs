//! Tests how a repair interleaves with the full backup task.

use std::io::{self, ErrorKind, Read};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use raft_model::{SnapshotId, Time};
use raft_wire::{ArchiverStatus, RetainedSnapshot};

use super::{refresh, run};
use crate::archiver::full_backups::FullBackupScheduler;
use crate::archiver::state::ArchiverState;
use crate::archiver::{
    Archiver, ArchiverConfig, ArchiverEvent, ArchiverIo, ByteSink, LeaderConnection,
};
use crate::{
    ArchiveError, ArchiveTarget, FIRST_TIMELINE, FULL_BACKUP_DIR, FileKind, FileName,
    FileReadResult, ListedObject, ObjectStore, Upload,
};

/// A read-only target that has lost everything but this full backup.
struct BackupOnlyStore(FileName);

/// Runs the full backup task while a repair looks for the leader, and then fails the repair.
struct InterleavingIo {
    archiver: Weak<Archiver>,
    snapshot_count: Arc<AtomicUsize>,
}

#[test]
fn refresh_during_a_repair_starts_no_full_backup() {
    let store = BackupOnlyStore(FileName::example(FileKind::FullBackup, 10, 10, 1000));
    let lost_file = FileName::example(FileKind::Log, 10, 20, 2000);
    let snapshot_count = Arc::new(AtomicUsize::new(0));
    let archiver = Arc::new_cyclic(|archiver: &Weak<Archiver>| Archiver {
        io: Box::new(InterleavingIo {
            archiver: Weak::clone(archiver),
            snapshot_count: Arc::clone(&snapshot_count),
        }),
        archive: ArchiveTarget::new("test", Arc::new(store), |count, job| (0..count).for_each(job)),
        config: ArchiverConfig {
            shipping_interval: Duration::from_secs(1),
            full_backup_interval: Duration::from_secs(1000),
            retention_period: None,
            files_per_merge: 0,
            key_set: None,
            allows_plaintext: true,
            id: 1,
        },
        cluster_hash: lost_file.cluster_hash,
        state: Mutex::new(ArchiverState {
            last_file: Some(lost_file),
            complete_at: Some((Time::ZERO, lost_file.timestamp)),
            ..ArchiverState::for_timeline(FIRST_TIMELINE)
        }),
        sizes: Mutex::default(),
        retention_period: Mutex::default(),
    });
    assert!(matches!(run(&archiver), Err(ArchiveError::NoLeader)));
    assert_eq!(snapshot_count.load(Ordering::Relaxed), 0);

    // Once the repair has failed, a full backup is due.
    FullBackupScheduler::default().store_if_due(&archiver).unwrap_err();
    assert_eq!(snapshot_count.load(Ordering::Relaxed), 1);
}

impl ObjectStore for BackupOnlyStore {
    fn list(&self, directory: &str) -> io::Result<Vec<ListedObject>> {
        let backup = ListedObject { path: self.0.path(), bytes: Some(1) };
        Ok(if directory == FULL_BACKUP_DIR { vec![backup] } else { Vec::new() })
    }

    fn open(&self, _: &str) -> io::Result<Box<dyn Read>> {
        Err(ErrorKind::NotFound.into())
    }

    fn create(&self, _: &str) -> io::Result<Box<dyn Upload + '_>> {
        Err(ErrorKind::PermissionDenied.into())
    }

    fn delete(&self, _: &str) -> io::Result<()> {
        Err(ErrorKind::PermissionDenied.into())
    }
}

impl ArchiverIo for InterleavingIo {
    fn now(&self) -> Time {
        Time::ZERO
    }

    fn sleep(&self, _: Duration) -> Result<(), ArchiveError> {
        unreachable!("nothing is retried")
    }

    fn find_leader(&self) -> Result<Box<dyn LeaderConnection>, ArchiveError> {
        let archiver = self.archiver.upgrade().expect("the archiver is running");
        refresh(&archiver)?;
        FullBackupScheduler::default().store_if_due(&archiver)?;
        Err(ArchiveError::NoLeader)
    }

    fn take_snapshot(&self) -> Result<RetainedSnapshot, ArchiveError> {
        self.snapshot_count.fetch_add(1, Ordering::Relaxed);
        Err(ArchiveError::NoLeader)
    }

    fn copy_snapshot(&self, _: SnapshotId, _: ByteSink<'_>) -> Result<(), ArchiveError> {
        unreachable!("no snapshot succeeds")
    }

    fn verify_full_backup(&self, _: &ArchiveTarget, _: &FileName) -> FileReadResult<()> {
        Ok(Ok(()))
    }

    fn report_status(&self, _: &(dyn Fn() -> ArchiverStatus + Sync)) {}

    fn encrypt<'a>(&self, upload: Box<dyn Upload + 'a>) -> io::Result<Box<dyn Upload + 'a>> {
        Ok(upload)
    }

    fn emit_event(&self, _: ArchiverEvent) {}
}
