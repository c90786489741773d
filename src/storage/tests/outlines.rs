//! A start with outlines finds the same log as one that reads every segment.

use super::*;

/// Writes all outlines, and returns what a crash then leaves.
fn outlined(disk: &LosableDisk, node: &mut Recovered<LosableDisk>) -> LosableDisk {
    while let FileReport::Outlined { more: true } = node.files.perform(FileWork::Outline).unwrap() {
    }
    disk.after_process_end()
}

fn outlines(disk: &LosableDisk) -> Vec<PathBuf> {
    let directory = root().join("outlines");
    disk.list(&directory).unwrap().iter().map(|name| directory.join(name)).collect()
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]

    #[test]
    fn outlines_change_nothing_in_a_log_with_replaced_entries_and_configurations(
        blocks in proptest::collection::vec((0..12_u8, 1..6_u64), 1..40),
    ) {
        let (disk, mut node) = fresh();
        let mut log = vec![id(0, 1)];
        let mut term = 1;
        for (chance, count) in blocks {
            term += u64::from(chance < 2);
            if chance == 0 {
                log.truncate(log.len().saturating_sub(4 * count as usize).max(1));
            }
            let keep = log[log.len() - 1];
            let batch = match chance {
                2 => configured(id(term, keep.index.0 + 1), LogTime(5000), "127.0.0.1:1"),
                _ => commands(term, keep.index.0 + 1, count, 1000),
            };
            log.extend(batch.iter().map(|entry| entry.id()));
            append(&mut node.writer, keep, batch);
        }
        let mut expected = start(&disk.after_process_end()).unwrap();
        let mut found = start(&outlined(&disk, &mut node)).unwrap();
        assert_eq!(format!("{:?}", found.restored), format!("{:?}", expected.restored));
        assert_eq!(found.log_bytes, expected.log_bytes);
        assert_eq!(whole_log(&mut found), whole_log(&mut expected));
    }
}

#[test]
fn a_start_reads_only_the_segments_without_a_good_outline() {
    let (disk, mut node) = with_blocks(12, 5, 1000);
    let log = all_entries(&mut node.files, 1, Index(61));
    let disk = outlined(&disk, &mut node);
    let first_and_last = 2 * options().segment_bytes;
    assert!(start(&disk.after_process_end()).unwrap().report.bytes_read <= first_and_last);

    let path = &outlines(&disk)[0];
    for offset in 0..disk.open(path, Access::Read).unwrap().length().unwrap() {
        let damaged = disk.after_process_end();
        let file = damaged.open(path, Access::Write).unwrap();
        let mut byte = [0];
        file.read_at(offset, &mut byte).unwrap();
        file.write_at(offset, &[!byte[0]]).unwrap();
        let mut found = start(&damaged).unwrap();
        assert!(found.report.bytes_read > first_and_last, "{offset}");
        assert_eq!(whole_log(&mut found), log);
    }
}
