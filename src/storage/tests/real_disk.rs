//! Tests against the host's real file system.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

fn open_real(path: &Path) -> RecoveredStorage<RealDisk> {
    match StorageDirectory::open(RealDisk, path, options(), &mut new_sink).unwrap() {
        OpenOutcome::Recovered(recovered) => *recovered,
        OpenOutcome::Empty(empty) => empty.bootstrap(&bootstrap_entry(5)).unwrap(),
    }
}

#[test]
fn log_survives_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("some/where/1");
    let mut node = open_real(&path);
    append(&mut node.writer, log_id(0, 1), commands(1, 2, 20, 300));
    prepare_spares(&mut node.file_worker);
    append(&mut node.writer, log_id(1, 21), commands(1, 22, 3, 4000));
    append(&mut node.writer, log_id(1, 24), commands(1, 25, 2, 30_000));
    append(&mut node.writer, log_id(1, 20), commands(2, 21, 1, 17));
    drop(node);
    let mut node = open_real(&path);
    assert_eq!(node.initial_state.last, Index(21));
    let read = FileWork::ReadEntries {
        request_id: 1,
        first: Index(2),
        last: Index(21),
        max_bytes: 1 << 20,
    };
    let FileReport::Entries { batch, .. } = node.file_worker.perform(read).unwrap() else {
        panic!()
    };
    let mut expected = commands(1, 2, 19, 300).bytes().to_vec();
    expected.extend_from_slice(&commands(2, 21, 1, 17).bytes());
    assert_eq!(batch.bytes(), expected);
    node.writer.perform(LogWork::Stop).unwrap();
    drop(node);
    let inspector = Inspector::open(RealDisk, &path).unwrap();
    assert_eq!(inspector.verify().unwrap().verdict, Integrity::Ok);
    assert!(!inspector.is_live());
}

#[test]
fn directory_cannot_be_opened_twice() {
    let dir = tempfile::tempdir().unwrap();
    let node = open_real(dir.path());
    let error = StorageDirectory::open(RealDisk, dir.path(), options(), &mut new_sink).unwrap_err();
    assert_eq!(error.class(), ErrorClass::InUse);
    assert!(Inspector::open(RealDisk, dir.path()).unwrap().is_live());
    drop(node);
    drop(open_real(dir.path()));
}

#[test]
fn workers_are_send() {
    fn assert_send<T: Send + 'static>(_: &T) {}
    let dir = tempfile::tempdir().unwrap();
    let node = open_real(dir.path());
    assert_send(&node.writer);
    assert_send(&node.file_worker);
}

#[test]
fn concurrent_writes_are_not_reported_as_corruption() {
    raft_test_support::deadline::start();
    let dir = tempfile::tempdir().unwrap();
    let RecoveredStorage { mut writer, mut file_worker, .. } = open_real(dir.path());
    let path = dir.path().to_owned();
    let is_finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut prev = log_id(0, 1);
            for round in 0..400 {
                let batch = commands(1, prev.index.0 + 1, 1 + round % 7, 90);
                let last = batch.last();
                append(&mut writer, prev, batch);
                if round % 50 == 7 {
                    file_worker.perform(FileWork::PrepareSpares).unwrap();
                    writer.perform(LogWork::Mark).unwrap();
                }
                prev = last;
            }
            is_finished.store(true, Ordering::Release);
        });
        let mut max_index = 0;
        while !is_finished.load(Ordering::Acquire) {
            let inspector = Inspector::open(RealDisk, &path).unwrap();
            assert!(inspector.is_live());
            let report = inspector.verify().unwrap();
            assert_eq!(report.verdict, Integrity::Ok, "{:?}", report.findings);
            let (_, last) = report.entries.unwrap();
            assert!(last.0 >= max_index, "{last} after {max_index}");
            max_index = last.0;
        }
    });
    let inspector = Inspector::open(RealDisk, &path).unwrap();
    assert_eq!(inspector.view().unwrap().range(), Some((Index(1), Index(1598))));
}

#[test]
fn mapped_and_written_data_is_visible_to_direct_reads() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let file = RealDisk.open(&path, AccessMode::Create).unwrap();
    file.allocate(65_536).unwrap();
    let mut region = file.map(65_536).unwrap();
    region.store(700, &[7; 100]).unwrap();
    region.store(1000, &[8; 40_000]).unwrap();
    region.store(41_000, &[9; 10]).unwrap();
    region.sync(700, 40_310).unwrap();
    for access in [AccessMode::Read, AccessMode::ReadDirect] {
        let mut bytes = vec![0; 41_000];
        let file = RealDisk.open(&path, access).unwrap();
        file.read_at(600, &mut bytes).unwrap();
        let mut expected = vec![0; 41_000];
        expected[100..200].fill(7);
        expected[400..40_400].fill(8);
        expected[40_400..40_410].fill(9);
        assert!(bytes == expected, "{access:?}");
        let mut bytes = [1; 20];
        file.read_at(40_995, &mut bytes).unwrap();
        let expected = [[8; 5].as_slice(), &[9; 10], &[0; 5]].concat();
        assert_eq!(bytes, *expected, "short read at another offset, {access:?}");
    }
    let result =
        RealDisk.open(&path, AccessMode::ReadDirect).unwrap().read_at(65_530, &mut [0; 10]);
    assert_eq!(result.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
}

/// How many bytes of the file are in the page cache.
fn cached_bytes(path: &Path) -> u64 {
    raft_test_support::deadline::start();
    let args = ["--bytes", "--noheadings", "--output", "RES"];
    let output = Command::new("fincore").args(args).arg(path).output();
    let output =
        output.expect("this test needs fincore; tools/setup/install-test-tools installs it");
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim().parse().unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// If a store brings other pages into the cache, they can share a folio with its own page, and a
/// sync writes the whole folio. See `docs/specs/file-formats.md`, "Preallocation, alignment and how
/// blocks are stored".
#[test]
#[ignore = "needs fincore"]
fn mapped_store_caches_only_one_page() {
    const FILE_BYTES: usize = 16 << 20;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let file = RealDisk.open(&path, AccessMode::Create).unwrap();
    file.allocate(FILE_BYTES as u64).unwrap();
    let mut region = file.map(FILE_BYTES).unwrap();
    region.store(5 << 20, &[7; 100]).unwrap();
    region.sync(5 << 20, 100).unwrap();
    let cached = cached_bytes(&path);
    // Exactly one page, which is larger than 4 KiB on some hosts.
    assert!((4096..=65_536).contains(&cached), "{cached} bytes are in the cache");
}

/// One of this thread's counters: `wchar` has the bytes of system calls, and `write_bytes` those that
/// it has dirtied in the page cache.
fn io_counter(name: &str) -> usize {
    let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let value = counters.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    value.unwrap().parse().unwrap()
}

/// Maps a file of 16 MiB for reuse. None of it is in the page cache.
fn map_old_file(path: &Path) -> impl MappedRegion + use<> {
    std::fs::write(path, vec![1; 16 << 20]).unwrap();
    let file = RealDisk.open(path, AccessMode::Write).unwrap();
    file.sync().unwrap();
    file.drop_cache().unwrap();
    file.map_for_reuse(16 << 20, true).unwrap()
}

#[test]
fn small_stores_dirty_a_page_or_two_after_another_program_has_read_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let mut region = map_old_file(&path);
    std::fs::read(&path).unwrap();
    let mut append = |number: usize| {
        let (offset, before) = ((9 << 20) + 1536 * number, io_counter("write_bytes"));
        region.store_all(offset, [&[7; 1500][..]].into_iter(), true).unwrap();
        region.sync(offset, 1500).unwrap();
        io_counter("write_bytes") - before
    };
    // Only a store reveals a large folio.
    append(0);
    let dirtied = Vec::from_iter((1..50).map(append));
    assert!(dirtied.iter().all(|bytes| *bytes <= 2 * rustix::param::page_size()), "{dirtied:?}");
    let bytes = std::fs::read(&path).unwrap();
    assert_eq!(bytes.iter().filter(|byte| **byte == 7).count(), 50 * 1500);
}

#[test]
#[ignore = "needs fincore"]
fn old_pages_are_read_before_a_store_needs_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    map_old_file(&path).store_all(5 << 20, [&[7; 100][..]].into_iter(), true).unwrap();
    // The disk reads the file's start and the pages after the store in the background.
    while cached_bytes(&path) < (512 + 128) << 10 {
        std::thread::yield_now();
    }
}

#[test]
fn small_blocks_in_a_new_segment_are_followed_by_zeros_and_large_ones_are_not() {
    for (payload_bytes, fill_count) in [(1000, 2), (100_000, 0)] {
        let dir = tempfile::tempdir().unwrap();
        let options = OpenOptions { segment_bytes: 16 << 20, maps_all_appends: true, ..options() };
        let open = || StorageDirectory::open(RealDisk, dir.path(), options.clone(), &mut new_sink);
        let OpenOutcome::Empty(empty) = open().unwrap() else { panic!() };
        let mut node = empty.bootstrap(&bootstrap_entry(5)).unwrap();
        prepare_spares(&mut node.file_worker);
        append(&mut node.writer, log_id(0, 1), commands(1, 2, 1, 200_000));
        let last = 2 + 200_000 / payload_bytes as u64 * 3 / 4;
        let fills = (2..last).filter(|prev| {
            let (batch, before) = (commands(1, prev + 1, 1, payload_bytes), io_counter("wchar"));
            append(&mut node.writer, log_id(1, *prev), batch);
            io_counter("wchar") > before
        });
        assert_eq!(fills.count(), fill_count);
        drop(node);
        assert_eq!(open_real(dir.path()).initial_state.last, Index(last));
    }
}

/// Set for the child process that will get a bus error.
const CHILD_ENV_VAR: &str = "RAFT_TEST_BUS_ERROR_FILE";

#[test]
fn sigbus_prints_one_line_and_exits_with_74() {
    if let Some(path) = std::env::var_os(CHILD_ENV_VAR) {
        exit_on_sigbus().unwrap();
        let file = RealDisk.open(path.as_ref(), AccessMode::Create).unwrap();
        file.allocate(8192).unwrap();
        let mut region = file.map(8192).unwrap();
        // Truncate the file while it is mapped, which the storage layer never does.
        file.cut(0).unwrap();
        region.store(5000, &[1; 10]).unwrap();
        unreachable!("the store must raise a bus error");
    }
    let dir = tempfile::tempdir().unwrap();
    raft_test_support::deadline::start();
    let name = "tests::real_disk::sigbus_prints_one_line_and_exits_with_74";
    // qemu-user doesn't emulate the programs that its guest starts.
    let output = Command::new("env")
        .args(std::env::var_os("TEST_EMULATOR"))
        .arg(std::env::current_exe().unwrap())
        .args([name, "--exact", "--nocapture", "--test-threads=1"])
        .env(CHILD_ENV_VAR, dir.path().join("file"))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!((output.status.code(), output.status.signal()), (Some(74), None), "{stderr}");
    assert_eq!(stderr.matches("SIGBUS").count(), 1, "{stderr}");
}

#[test]
fn large_block_with_many_parts_bypasses_the_mapping_unless_it_must_not() {
    for (must_map, expected) in [(false, 30_000), (true, 0)] {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("segment"), AccessMode::Create).unwrap();
        file.allocate(1 << 16).unwrap();
        let bytes: Vec<u8> = (0..30_000_u32).map(|offset| (offset % 251) as u8).collect();
        let before = io_counter("wchar");
        // That is more parts than one system call takes.
        file.map(1 << 16).unwrap().store_all(512, bytes.chunks(11), must_map).unwrap();
        assert_eq!(io_counter("wchar") - before, expected);
        let mut stored = vec![0; bytes.len()];
        file.read_at(512, &mut stored).unwrap();
        assert!(stored == bytes);
    }
}

#[test]
fn direct_read_returns_the_same_bytes_at_any_alignment() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let bytes: Vec<u8> = (0..10_000_u32).map(|offset| (offset % 251) as u8).collect();
    std::fs::write(&path, &bytes).unwrap();
    let file = RealDisk.open(&path, AccessMode::ReadDirect).unwrap();
    let mut memory = vec![0; 3 * 4096];
    let aligned = memory.as_ptr().align_offset(4096);
    for start in [aligned, aligned + 1] {
        let buffer = &mut memory[start..start + 4096];
        file.read_at(4096, buffer).unwrap();
        assert!(buffer == &bytes[4096..8192]);
        assert_eq!(
            file.read_at(8192, buffer).unwrap_err().kind(),
            std::io::ErrorKind::UnexpectedEof
        );
    }
}
