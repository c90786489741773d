//! Tests of the copy that a node keeps before a snapshot replaces a log that it can't verify.

use super::*;

/// Starts the node, and copies its log.
fn copy_log(disk: &FaultyDisk) -> Result<LogReport, StorageError> {
    start(disk)?.writer.perform(LogWork::SaveMetadata(MetadataUpdate::CopyLog(log_id(1, 9))))
}

#[test]
fn interrupted_copy_is_completed_after_a_restart() {
    let (initial, entries) = compacted_disk();
    for (op, crashed, _) in fault_sweep(&initial, DiskFault::PowerLoss, copy_log) {
        for disk in crash_outcomes(&crashed, 0..2) {
            copy_log(&disk).unwrap();
            let disk = disk.after_power_loss(&mut || false);
            let [Quarantine::Unverified(path)] = &Quarantine::list(&disk, &data_dir()).unwrap()[..]
            else {
                panic!("operation {op}: expected one copy");
            };
            let copy = Inspector::open(disk.clone(), path).unwrap().summarize().unwrap();
            let original = inspect(&disk).summarize().unwrap();
            assert_eq!(copy.last, entry_id(entries.last().unwrap()), "operation {op}");
            assert_eq!(copy.snapshots.len(), original.snapshots.len(), "operation {op}");
            assert_eq!(copy.base, original.base, "operation {op}");
        }
    }
}

#[test]
fn copy_that_does_not_fit_stops_the_node() {
    let (disk, mut node) = node_with_commands(9, 10);
    disk.set_free_space(0);
    let work = LogWork::SaveMetadata(MetadataUpdate::CopyLog(log_id(1, 9)));
    assert_eq!(node.writer.perform(work).unwrap_err().class(), ErrorClass::Disk);
}
