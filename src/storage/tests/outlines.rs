//! Tests that recovery from outlines yields the same log as reading every segment.

use super::*;

/// Writes all outlines, and returns the disk after the process has exited.
fn write_outlines(disk: &FaultyDisk, node: &mut RecoveredStorage<FaultyDisk>) -> FaultyDisk {
    while let FileReport::OutlineWritten { has_more: true } =
        node.file_worker.perform(FileWork::WriteOutline).unwrap()
    {}
    disk.after_process_exit()
}

fn outline_paths(disk: &FaultyDisk) -> Vec<PathBuf> {
    let directory = data_dir().join("outlines");
    disk.list(&directory).unwrap().iter().map(|name| directory.join(name)).collect()
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]

    #[test]
    fn outlines_do_not_change_recovered_log(
        blocks in proptest::collection::vec((0..12_u8, 1..6_u64), 1..40),
    ) {
        let (disk, mut node) = new_node();
        let mut log = vec![log_id(0, 1)];
        let mut term = 1;
        for (choice, count) in blocks {
            // Choice 0 overwrites a suffix in a new term, 1 starts a new term, and 2 appends a
            // configuration.
            term += u64::from(choice < 2);
            if choice == 0 {
                log.truncate(log.len().saturating_sub(4 * count as usize).max(1));
            }
            let prev = log[log.len() - 1];
            let batch = match choice {
                2 => configuration_entry(log_id(term, prev.index.0 + 1), LogTime(5000), "127.0.0.1:1"),
                _ => commands(term, prev.index.0 + 1, count, 1000),
            };
            log.extend(batch.iter().map(|entry| entry.id()));
            append(&mut node.writer, prev, batch);
        }
        let mut expected = start(&disk.after_process_exit()).unwrap();
        let mut actual = start(&write_outlines(&disk, &mut node)).unwrap();
        assert_eq!(format!("{:?}", actual.initial_state), format!("{:?}", expected.initial_state));
        assert_eq!(actual.log_bytes, expected.log_bytes);
        assert_eq!(read_log(&mut actual), read_log(&mut expected));
    }
}

#[test]
fn startup_reads_only_segments_without_valid_outline() {
    let (disk, mut node) = node_with_blocks(12, 5, 1000);
    let log = read_entries(&mut node.file_worker, 1, Index(61));
    let disk = write_outlines(&disk, &mut node);
    let two_segments_bytes = 2 * options().segment_bytes;
    assert!(start(&disk.after_process_exit()).unwrap().report.bytes_read <= two_segments_bytes);

    let path = &outline_paths(&disk)[0];
    for offset in 0..disk.open(path, AccessMode::Read).unwrap().length().unwrap() {
        let corrupted = disk.after_process_exit();
        let file = corrupted.open(path, AccessMode::Write).unwrap();
        let mut byte = [0];
        file.read_at(offset, &mut byte).unwrap();
        file.write_at(offset, &[!byte[0]]).unwrap();
        let mut actual = start(&corrupted).unwrap();
        assert!(actual.report.bytes_read > two_segments_bytes, "{offset}");
        assert_eq!(read_log(&mut actual), log);
    }
}
