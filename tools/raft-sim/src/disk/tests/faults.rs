//! Tests the effect of each disk fault. A sector has 512 bytes and a page 4096, and times are in
//! nanoseconds. `contents(path, true)` reads the device, and `contents(path, false)` the cache.

use std::io::ErrorKind;

use raft_storage::{AccessMode, Disk, DiskFile, MappedRegion};

use super::super::DiskMarker;
use super::{DiskFaults, SimulatedDisk, new_disk, path};

const ALWAYS_PPM: u32 = 1_000_000;

fn no_faults() -> DiskFaults {
    DiskFaults { writeback_ppm: 0, ..DiskFaults::default() }
}

/// Creates a disk with a durable file `a` of two pages, filled with ones.
fn disk_with_file(seed: u64) -> SimulatedDisk {
    let disk = new_disk(seed, no_faults());
    let file = disk.open(&path("a"), AccessMode::Create).unwrap();
    file.write_at(0, &[1; 8192]).unwrap();
    file.sync().unwrap();
    disk.sync_directory(&path("")).unwrap();
    drop(file);
    disk
}

fn first_byte(disk: &SimulatedDisk, access: AccessMode) -> u8 {
    let mut byte = [0];
    disk.open(&path("a"), access).unwrap().read_at(0, &mut byte).unwrap();
    byte[0]
}

/// Returns the mask of corrupt sectors for each page of the file.
fn corrupt_sector_masks(disk: &SimulatedDisk) -> Vec<u8> {
    disk.lock_state().files[0].pages.iter().map(|page| page.corrupt_mask).collect()
}

#[test]
fn failed_sync_can_keep_new_bytes_in_cache_until_eviction() {
    let saw_stale_cache = (0..20).any(|seed| {
        let disk = disk_with_file(seed);
        let file = disk.open(&path("a"), AccessMode::Write).unwrap();
        file.write_at(0, &[2; 512]).unwrap();
        disk.set_faults(DiskFaults { sync_error_keeps_cache_ppm: ALWAYS_PPM, ..no_faults() });
        // 5 is EIO.
        assert_eq!(file.sync().unwrap_err().raw_os_error(), Some(5));
        disk.set_faults(no_faults());
        file.sync().unwrap();
        assert_eq!(first_byte(&disk, AccessMode::Read), 2);
        let device_byte = first_byte(&disk, AccessMode::ReadDirect);
        file.drop_cache().unwrap();
        assert_eq!(first_byte(&disk, AccessMode::Read), device_byte);
        device_byte == 1
    });
    assert!(saw_stale_cache);
}

#[test]
fn failed_sync_can_revert_cached_bytes() {
    let saw_revert = (0..20).any(|seed| {
        let disk = disk_with_file(seed);
        let file = disk.open(&path("a"), AccessMode::Write).unwrap();
        file.write_at(0, &[2; 512]).unwrap();
        disk.set_faults(DiskFaults { sync_error_reverts_cache_ppm: ALWAYS_PPM, ..no_faults() });
        assert!(file.sync().is_err());
        first_byte(&disk, AccessMode::Read) == 1
    });
    assert!(saw_revert);
}

#[test]
fn failed_writeback_is_reported_once_by_next_sync() {
    let disk = disk_with_file(1);
    let file = disk.open(&path("a"), AccessMode::Write).unwrap();
    disk.set_faults(DiskFaults { writeback_error_ppm: ALWAYS_PPM, ..no_faults() });
    file.write_at(0, &[2; 512]).unwrap();
    assert!(file.sync().is_err());
    file.sync().unwrap();
    assert_eq!(first_byte(&disk, AccessMode::Read), 2);
    drop(file);
    disk.lose_power(disk.completion_time());
    assert_eq!(first_byte(&disk, AccessMode::Read), 1);
}

#[test]
fn allocation_is_limited_by_capacity() {
    let disk = new_disk(1, DiskFaults { capacity_bytes: 20_000, ..no_faults() });
    let file = disk.open(&path("a"), AccessMode::Create).unwrap();
    file.allocate(16_384).unwrap();
    assert_eq!(disk.free_bytes(&path("")).unwrap(), 20_000 - 16_384);
    let second_file = disk.open(&path("b"), AccessMode::Create).unwrap();
    assert_eq!(second_file.allocate(8192).unwrap_err().kind(), ErrorKind::StorageFull);
    file.write_at(0, &[1; 16_384]).unwrap();
    file.sync().unwrap();
    drop(file);
    disk.remove(&path("a")).unwrap();
    disk.sync_directory(&path("")).unwrap();
    disk.start_work(disk.completion_time());
    second_file.allocate(8192).unwrap();
}

#[test]
fn stall_delays_operations() {
    let disk = disk_with_file(1);
    let file = disk.open(&path("a"), AccessMode::Write).unwrap();
    let started_at = disk.completion_time();
    disk.stall_until(started_at + 30_000_000_000);
    file.sync().unwrap();
    assert!(disk.completion_time() > started_at + 30_000_000_000);
    disk.set_faults(DiskFaults { stall_ppm: ALWAYS_PPM, ..no_faults() });
    let started_at = disk.completion_time();
    file.sync().unwrap();
    assert!((100_000_000..60_100_000_000).contains(&(disk.completion_time() - started_at)));
}

#[test]
fn cache_hides_bit_rot_until_eviction() {
    let disk = disk_with_file(1);
    assert_eq!(corrupt_sector_masks(&disk), [0, 0]);
    disk.flip_bit(&path("a"), disk.completion_time(), 4196, 1).unwrap();
    assert_eq!(corrupt_sector_masks(&disk), [0, 1]);
    assert_eq!(disk.contents(&path("a"), false), [1; 8192]);
    disk.lose_power(disk.completion_time());
    assert_eq!(disk.contents(&path("a"), false)[4196], 3);
    let file = disk.open(&path("a"), AccessMode::Write).unwrap();
    file.write_at(4096, &[1; 512]).unwrap();
    file.sync().unwrap();
    assert_eq!(corrupt_sector_masks(&disk), [0, 0]);
    assert_eq!(disk.markers().0[&DiskMarker::RotHidden], 1);
}

#[test]
fn device_can_lose_synced_writes() {
    let disk = disk_with_file(1);
    disk.lose_range(&path("a"), disk.completion_time(), 3584..8192).unwrap();
    assert_eq!(corrupt_sector_masks(&disk), [0x80, 0xff]);
    assert_eq!(disk.contents(&path("a"), false), [1; 8192], "the cache still has the data");
    disk.lose_power(disk.completion_time());
    let bytes = disk.contents(&path("a"), false);
    assert_eq!((&bytes[..3584], &bytes[3584..]), (&[1; 3584][..], &[0; 4608][..]));
    assert_eq!(disk.markers().0[&DiskMarker::WriteLost], 1);
}

#[test]
fn misdirected_write_corrupts_two_pages() {
    let saw_misdirection = (0..20).any(|seed| {
        let disk = disk_with_file(seed);
        let file = disk.open(&path("a"), AccessMode::Write).unwrap();
        disk.misdirect_next_sync(&path("a")).unwrap();
        file.write_at(0, &[2; 512]).unwrap();
        file.sync().unwrap();
        drop(file);
        let affected_files = disk.take_misdirected_files();
        disk.lose_power(disk.completion_time());
        let bytes = disk.contents(&path("a"), false);
        if affected_files.is_empty() {
            assert_eq!((bytes[0], bytes[4096]), (2, 1));
            return false;
        }
        assert_eq!((bytes[0], bytes[4096]), (1, 2));
        assert_eq!(
            (corrupt_sector_masks(&disk), affected_files),
            (vec![1, 1], vec![Some(path("a"))])
        );
        true
    });
    assert!(saw_misdirection);
}

#[test]
fn mapped_file_stays_cached_and_syncs_only_given_range() {
    let disk = disk_with_file(1);
    let file = disk.open(&path("a"), AccessMode::Write).unwrap();
    let mut region = file.map(8192).unwrap();
    region.store(0, &[2; 512]).unwrap();
    region.store(4096, &[2; 512]).unwrap();
    region.sync(4096, 10).unwrap();
    let device = disk.contents(&path("a"), true);
    assert_eq!((device[0], device[4096]), (1, 2));
    disk.flip_bit(&path("a"), disk.completion_time(), 4096, 0).unwrap();
    file.drop_cache().unwrap();
    assert_eq!(disk.contents(&path("a"), false)[4096], 2);
}

#[test]
fn copied_files_are_durable_and_a_wiped_disk_is_empty() {
    let disk = disk_with_file(1);
    let file = disk.open(&path("a"), AccessMode::Write).unwrap();
    file.write_at(0, &[9; 512]).unwrap();
    let copy = disk.clone_files(disk.completion_time(), 7);
    disk.wipe();
    assert!(disk.files().is_empty());
    copy.lose_power(copy.completion_time());
    assert_eq!(copy.contents(&path("a"), false)[0], 9);
}

#[test]
fn restore_from_reverts_disk_to_time_of_copy() {
    let disk = disk_with_file(3);
    let file = disk.open(&path("a"), AccessMode::Write).unwrap();
    file.write_at(0, &[2; 512]).unwrap();
    let copy = disk.clone_files(disk.completion_time(), 1);
    file.write_at(0, &[3; 512]).unwrap();
    file.sync().unwrap();
    let new_file = disk.open(&path("b"), AccessMode::Create).unwrap();
    drop((file, new_file));
    disk.crash_process(disk.completion_time());
    disk.restore_from(&copy);
    disk.lose_power(disk.completion_time());
    assert_eq!(first_byte(&disk, AccessMode::Read), 2);
    assert_eq!(disk.open(&path("b"), AccessMode::Read).unwrap_err().kind(), ErrorKind::NotFound);
}

#[test]
fn durably_deleted_file_stays_deleted_after_power_loss() {
    let disk = disk_with_file(4);
    disk.crash_process(disk.completion_time());
    disk.delete_durably(&path("a")).unwrap();
    assert_eq!(disk.delete_durably(&path("a")).unwrap_err().kind(), ErrorKind::NotFound);
    disk.lose_power(disk.completion_time());
    assert_eq!(disk.open(&path("a"), AccessMode::Read).unwrap_err().kind(), ErrorKind::NotFound);
}

#[test]
fn find_unsynced_file_reports_dirty_files() {
    let disk = disk_with_file(5);
    let file = disk.open(&path("a"), AccessMode::Write).unwrap();
    assert_eq!(disk.find_unsynced_file(|_| true), None);
    file.write_at(0, &[2; 512]).unwrap();
    assert_eq!(disk.find_unsynced_file(|_| true), Some(path("a")));
    assert_eq!(disk.find_unsynced_file(|name| name != "a"), None);
    file.sync().unwrap();
    assert_eq!(disk.find_unsynced_file(|_| true), None);
}

#[test]
fn read_device_file_ignores_operations_that_complete_later() {
    let disk = disk_with_file(1);
    let before_write = disk.completion_time();
    let file = disk.open(&path("a"), AccessMode::Write).unwrap();
    file.write_at(0, &[2; 512]).unwrap();
    let after_write = disk.completion_time();
    file.sync().unwrap();
    let first_byte_at = |now| disk.read_device_file(&path("a"), now).unwrap()[0];
    assert_eq!([before_write, after_write, disk.completion_time()].map(first_byte_at), [1, 1, 2]);
    assert_eq!(
        first_byte(&disk, AccessMode::ReadDirect),
        2,
        "inspecting the device must not change it"
    );
}

#[test]
fn flip_bit_requires_durable_directory_entry() {
    let disk = disk_with_file(1);
    let before_create = disk.completion_time();
    let new_file = disk.open(&path("b"), AccessMode::Create).unwrap();
    new_file.write_at(0, &[1; 512]).unwrap();
    new_file.sync().unwrap();
    let before_dir_sync = disk.completion_time();
    disk.sync_directory(&path("")).unwrap();
    let after_dir_sync = disk.completion_time();
    let files_at =
        |now| disk.device_files(now).into_iter().map(|(path, _)| path).collect::<Vec<_>>();
    assert_eq!(
        [before_create, before_dir_sync, after_dir_sync].map(files_at),
        [vec![path("a")], vec![path("a")], vec![path("a"), path("b")]]
    );
    let flip_bit_at = |now| disk.flip_bit(&path("b"), now, 0, 0).map_err(|error| error.kind());
    assert_eq!(
        [before_dir_sync, after_dir_sync].map(flip_bit_at),
        [Err(ErrorKind::NotFound), Ok(())]
    );
}
