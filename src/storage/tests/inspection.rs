//! Tests read-only inspection of a data directory.

use super::*;

fn collect_entries(inspector: &Inspector<FaultyDisk>, first: u64, last: u64) -> Vec<StoredEntry> {
    let mut entries = Vec::new();
    inspector
        .for_each_entry(Index(first), Index(last), &mut |entry| {
            entries.push(entry);
            true
        })
        .unwrap();
    entries
}

#[test]
fn entries_report_their_location() {
    let (disk, mut node) = node_with_commands(3, 100);
    append(&mut node.writer, log_id(1, 3), commands(2, 4, 2, 4000));
    append(&mut node.writer, log_id(2, 5), commands(2, 6, 2, 4000));
    let expected = read_entries(&mut node.file_worker, 1, Index(7));
    let disk = disk.after_process_exit();
    let inspector = inspect(&disk);
    assert!(!inspector.is_live());
    assert_eq!(inspector.view().unwrap().range(), Some((Index(1), Index(7))));
    let entries = collect_entries(&inspector, 0, u64::MAX);
    assert_eq!(entries.len(), 7);
    for (entry, bytes) in entries.iter().zip(&expected) {
        let path = data_dir().join("log").join(&entry.segment);
        let offset = entry.offset as usize;
        let stored = &disk.device_bytes(&path)[offset..offset + entry.encoded_bytes as usize];
        assert_eq!(stored, bytes);
        // The entry header is 36 bytes long.
        assert_eq!(entry.payload, bytes[36..]);
    }
    assert_eq!(entries[0].header.kind, EntryKind::BOOTSTRAP);
    let ends: Vec<bool> = entries.iter().map(|entry| entry.ends_block).collect();
    assert_eq!(ends, [true, false, false, false, true, false, true]);
    let middle = collect_entries(&inspector, 3, 4);
    assert_eq!(
        middle.iter().map(|entry| entry.header.id).collect::<Vec<_>>(),
        [log_id(1, 3), log_id(2, 4)]
    );
    assert!(collect_entries(&inspector, 8, 20).is_empty());
}

#[test]
fn live_directory_is_read_up_to_last_complete_block() {
    let (disk, mut node) = node_with_commands(3, 100);
    let inspector = inspect(&disk);
    assert!(inspector.is_live());
    assert_eq!(collect_entries(&inspector, 1, 100).len(), 4);
    append(&mut node.writer, log_id(1, 4), commands(1, 5, 3, 100));
    assert_eq!(collect_entries(&inspector, 1, 100).len(), 7);
    let report = inspector.verify().unwrap();
    assert_eq!((report.verdict, report.findings), (Integrity::Ok, Vec::new()));
}

#[test]
fn read_is_retried_if_segment_is_truncated_concurrently() {
    let (disk, _node) = node_with_commands(3, 100);
    let inspector = inspect(&disk);
    disk.truncate_during_read(&disk.files_with_extension("seg")[0], 4096);
    assert_eq!(collect_entries(&inspector, 1, 100).len(), 4);
}

#[test]
fn inspection_is_read_only() {
    let disk = node_with_commands(3, 100).0.after_process_exit();
    let operation_count = disk.operation_count();
    let inspector = inspect(&disk);
    inspector.metadata().unwrap();
    inspector.verify().unwrap();
    collect_entries(&inspector, 1, 100);
    assert_eq!(disk.operation_count(), operation_count);
}

#[test]
fn metadata_reports_identity_hard_state_and_floor() {
    let (disk, mut node) = new_node();
    node.writer.perform(hard_state_work(vote(3, 2), log_id(0, 1))).unwrap();
    let metadata = inspect(&disk).metadata().unwrap();
    assert_eq!(
        (metadata.hard_state, metadata.boot, metadata.clean),
        (vote(3, 2), node.initial_state.boot, false)
    );
    assert_eq!(metadata.identity, node.identity);
    // The block header is 64 bytes long, and the segment header 4096.
    let block_bytes = 64 + collect_entries(&inspect(&disk), 1, 1)[0].encoded_bytes as u64;
    assert_eq!(metadata.floor, DurableFloor { ordinal: 1, offset: 4096 + block_bytes });
    assert_eq!(
        (metadata.hard_state_copies, metadata.identity_copies),
        ([true, true], [true, true])
    );
    disk.corrupt(&data_dir().join("hardstate"), |bytes| bytes[50] ^= 1);
    let metadata = inspect(&disk).metadata().unwrap();
    assert_eq!((metadata.hard_state, metadata.hard_state_copies), (vote(3, 2), [false, true]));
}

#[test]
fn torn_tail_is_distinguished_from_corruption() {
    let (disk, mut node) = node_with_commands(3, 100);
    // Lose power after the block header and the batch are stored, but before the sync.
    disk.inject_fault(DiskFault::PowerLoss(3));
    node.writer.perform(write_work(None, log_id(1, 4), vec![commands(1, 5, 3, 1000)])).unwrap_err();
    drop(node);
    let mut sector_count = 0;
    let torn = disk.after_power_loss(&mut || {
        sector_count += 1;
        sector_count < 4
    });
    let report = inspect(&torn).verify().unwrap();
    assert_eq!(report.verdict, Integrity::Torn);
    assert_eq!(report.entries, Some((Index(1), Index(4))));
    let [VerifyIssue::Torn(tail)] = &report.findings[..] else { panic!("{report:?}") };
    assert_eq!(tail.entries, Some((Index(5), Index(7))));
    let segment = data_dir().join("log").join(&tail.segment);
    torn.corrupt(&segment, |bytes| bytes[4096 + 80] ^= 1);
    let report = inspect(&torn).verify().unwrap();
    assert_eq!(report.verdict, Integrity::Corrupt);
    let [VerifyIssue::Torn(_), VerifyIssue::Damage(corruption)] = &report.findings[..] else {
        panic!("{report:?}")
    };
    assert_eq!(corruption.entries.map(|(first, _)| first), Some(Index(1)));
    assert!(start(&torn).is_err());
}

#[test]
fn entries_before_corruption_are_visited_before_error() {
    let (disk, _node) = node_with_blocks(3, 3, 100);
    let target = collect_entries(&inspect(&disk), 5, 5)[0].clone();
    let disk = disk.after_process_exit();
    let path = data_dir().join("log").join(&target.segment);
    disk.corrupt(&path, |bytes| bytes[target.offset as usize + 40] ^= 1);
    let mut visited = Vec::new();
    let error = inspect(&disk)
        .for_each_entry(Index(2), Index(100), &mut |entry| {
            visited.push(entry.header.id.index.0);
            true
        })
        .unwrap_err();
    assert_eq!(visited, [2, 3, 4]);
    let StorageError::Corrupt(corruption) = error else { panic!("{error}") };
    assert_eq!(corruption.offset, target.offset);
    assert_eq!(corruption.entries, Some((Index(5), Some(Index(7)))));
}

#[test]
fn log_is_readable_without_hard_state() {
    let disk = node_with_commands(3, 100).0.after_process_exit();
    disk.delete_file(&data_dir().join("hardstate"));
    let report = inspect(&disk).verify().unwrap();
    assert_eq!(report.verdict, Integrity::Corrupt);
    assert_eq!(report.entries, Some((Index(1), Index(4))));
    assert_eq!(collect_entries(&inspect(&disk), 1, 9).len(), 4);
}

#[test]
fn missing_directory_is_configuration_error() {
    let error = Inspector::open(FaultyDisk::new(), &data_dir()).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Configuration, "{error}");
}

#[test]
fn gap_in_segment_ordinals_is_single_issue() {
    let (mut disk, mut node) = new_node();
    for term in 1..=3 {
        append(&mut node.writer, log_id(term - 1, term), commands(term, term + 1, 1, 100));
        disk = disk.after_process_exit();
        node = start(&disk).unwrap();
    }
    drop(node);
    let segments = disk.files_with_extension("seg");
    assert_eq!(segments.len(), 4);
    // One corrupt digit in each of two names.
    for (path, digit) in [(&segments[1], 5), (&segments[2], 7)] {
        let name = path.file_name().unwrap().to_str().unwrap();
        disk.rename(path, &path.with_file_name(format!("{digit}{}", &name[1..]))).unwrap();
    }
    disk.delete_file(&segments[3]);
    let report = inspect(&disk).verify().unwrap();
    assert_eq!(report.verdict, Integrity::Corrupt);
    let messages: Vec<&str> = report
        .findings
        .iter()
        .filter_map(|issue| match issue {
            VerifyIssue::Damage(corruption) => Some(&*corruption.what),
            _ => None,
        })
        .collect();
    let prefix = "the segment header is invalid: it belongs to segment";
    assert_eq!(
        messages,
        [
            "segments 0000000000000002 to 5000000000000001 are missing",
            &format!("{prefix} 0000000000000002"),
            "segments 5000000000000003 to 7000000000000002 are missing",
            &format!("{prefix} 0000000000000003"),
        ]
    );
}
