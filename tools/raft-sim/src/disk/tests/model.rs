//! Compares the disk with a simple model under random workloads: synced data survives, writes can
//! be read back, and each crash leaves an allowed state.

use std::collections::{BTreeMap, BTreeSet};

use raft_storage::{AccessMode, Disk, DiskFile};

use super::{DiskFaults, Random, SimulatedDisk, new_disk, path};

const SECTOR_COUNT: usize = 20;
const SECTOR_SIZE: usize = 512;

/// A model of one fixed-length file in which each sector is filled with a single byte value.
struct FileModel {
    /// For each sector, the values that were written and their times, oldest first.
    versions: Vec<Vec<(u64, u8)>>,
    /// For each sector, the index of the last version that is known to be synced.
    synced_versions: Vec<usize>,
}

impl FileModel {
    fn new() -> FileModel {
        FileModel {
            versions: vec![vec![(0, 0)]; SECTOR_COUNT],
            synced_versions: vec![0; SECTOR_COUNT],
        }
    }

    /// Returns the values that a sector may hold after a power loss: the synced version, or any
    /// later one.
    fn allowed_bytes(&self, sector: usize, now: u64) -> BTreeSet<u8> {
        let candidates = self.versions[sector][self.synced_versions[sector]..].iter();
        // A write in progress counts, because it may be partially complete.
        candidates.filter(|(started_at, _)| *started_at <= now).map(|(_, byte)| *byte).collect()
    }

    fn reset(&mut self, bytes: &[u8]) {
        for sector in 0..SECTOR_COUNT {
            self.versions[sector] = vec![(0, bytes[sector * SECTOR_SIZE])];
            self.synced_versions[sector] = 0;
        }
    }
}

fn disk_with_zeroed_file(seed: u64) -> SimulatedDisk {
    let faults = DiskFaults { writeback_ppm: 200_000, ..DiskFaults::default() };
    let disk = new_disk(seed, faults);
    let file = disk.open(&path("a"), AccessMode::Create).unwrap();
    file.allocate((SECTOR_COUNT * SECTOR_SIZE) as u64).unwrap();
    file.sync().unwrap();
    disk.sync_directory(&path("")).unwrap();
    drop(file);
    disk
}

#[test]
fn power_loss_leaves_synced_or_later_data() {
    for seed in 0..400 {
        let mut rng = Random::for_disk(seed);
        let disk = disk_with_zeroed_file(seed);
        let mut model = FileModel::new();
        let mut now = disk.completion_time();
        for _ in 0..6 {
            let file = disk.open(&path("a"), AccessMode::Write).unwrap();
            // The completion time of each sync, and the version of each sector that it covers.
            let mut syncs: Vec<(u64, Vec<usize>)> = Vec::new();
            let started_at = disk.completion_time();
            for _ in 0..1 + rng.below(12) {
                let start = disk.completion_time();
                if rng.below(4) == 0 {
                    file.sync().unwrap();
                    let synced_versions =
                        model.versions.iter().map(|versions| versions.len() - 1).collect();
                    syncs.push((disk.completion_time(), synced_versions));
                } else {
                    let sector = rng.below(SECTOR_COUNT as u64) as usize;
                    let byte = rng.next_u64() as u8;
                    file.write_at((sector * SECTOR_SIZE) as u64, &[byte; SECTOR_SIZE]).unwrap();
                    model.versions[sector].push((start, byte));
                }
                let sector = rng.below(SECTOR_COUNT as u64) as usize;
                let mut buffer = [0; SECTOR_SIZE];
                file.read_at((sector * SECTOR_SIZE) as u64, &mut buffer).unwrap();
                assert_eq!(buffer, [model.versions[sector].last().unwrap().1; SECTOR_SIZE]);
            }
            now = started_at + rng.below(disk.completion_time() - started_at + 50_000);
            for (_, synced_versions) in syncs.into_iter().filter(|(end, _)| *end <= now) {
                model.synced_versions = synced_versions;
            }
            disk.lose_power(now);
            let contents = disk.contents(&path("a"), false);
            assert_eq!(contents, disk.contents(&path("a"), true));
            for sector in 0..SECTOR_COUNT {
                let bytes = &contents[sector * SECTOR_SIZE..][..SECTOR_SIZE];
                let allowed = model.allowed_bytes(sector, now);
                // An interrupted write leaves a mix of two versions in the cache.
                assert!(
                    bytes.iter().all(|byte| allowed.contains(byte)),
                    "seed {seed}, sector {sector}: {:?}, allowed {allowed:?}",
                    bytes[0]
                );
            }
            model.reset(&contents);
            // The model can't represent a torn sector, so this seed ends at one.
            if (0..SECTOR_COUNT).any(|index| {
                contents[index * SECTOR_SIZE..][..SECTOR_SIZE]
                    != [contents[index * SECTOR_SIZE]; SECTOR_SIZE]
            }) {
                break;
            }
            disk.start_work(now);
        }
        assert!(now > 0);
    }
}

#[test]
fn process_crash_loses_only_incomplete_writes() {
    for seed in 0..200 {
        let mut rng = Random::for_disk(seed);
        let disk = disk_with_zeroed_file(seed);
        let file = disk.open(&path("a"), AccessMode::Write).unwrap();
        disk.start_work(disk.completion_time());
        let started_at = disk.completion_time();
        let mut writes = Vec::new();
        for byte in 1..=10 {
            let start = disk.completion_time();
            file.write_at(0, &[byte; SECTOR_SIZE]).unwrap();
            writes.push((start, disk.completion_time(), byte));
            if byte % 3 == 0 {
                file.sync().unwrap();
            }
        }
        let now = started_at + rng.below(disk.completion_time() - started_at + 5000);
        disk.crash_process(now);
        let contents = disk.contents(&path("a"), false);
        let last_completed =
            writes.iter().filter(|(_, end, _)| *end <= now).map(|write| write.2).max();
        let in_progress = writes.iter().find(|(start, end, _)| *start <= now && *end > now);
        let allowed = [last_completed.unwrap_or(0), in_progress.map_or(0, |write| write.2)];
        let is_allowed = |byte: &u8| *byte == allowed[0] || (*byte == allowed[1] && allowed[1] > 0);
        assert!(
            contents[..SECTOR_SIZE].iter().all(is_allowed),
            "seed {seed}: {:?} {allowed:?}",
            contents[0]
        );
        assert!(file.sync().is_err(), "the handle's process has exited");
    }
}

/// Maps each file name to the first byte of its file, which identifies the file.
fn first_bytes_by_name(disk: &SimulatedDisk) -> BTreeMap<String, u8> {
    let files = disk.files().into_iter();
    files
        .map(|(path, _)| {
            let byte = disk.contents(&path, false).first().copied().unwrap_or(0);
            (path.file_name().unwrap().to_str().unwrap().to_owned(), byte)
        })
        .collect()
}

#[test]
fn power_loss_keeps_exactly_the_allowed_subsets_of_directory_changes() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..600 {
        let disk = disk_with_zeroed_file(seed);
        for (name, byte) in [("x", 1), ("y", 2)] {
            let file = disk.open(&path(name), AccessMode::Create).unwrap();
            file.write_at(0, &[byte; SECTOR_SIZE]).unwrap();
            file.sync().unwrap();
        }
        disk.sync_directory(&path("")).unwrap();
        disk.rename(&path("x"), &path("y")).unwrap();
        disk.remove(&path("a")).unwrap();
        disk.rename(&path("y"), &path("z")).unwrap();
        disk.lose_power(disk.completion_time());
        let names = first_bytes_by_name(&disk);
        let names: Vec<String> =
            names.into_iter().map(|(name, byte)| format!("{name}{byte}")).collect();
        outcomes.insert(names.join(" "));
    }
    // Each file is listed as its name and its first byte.
    let allowed = ["a0 x1 y2", "x1 y2", "a0 y1", "y1", "a0 z1", "z1"];
    assert_eq!(outcomes, allowed.iter().map(|names| (*names).to_owned()).collect());
}

#[test]
fn power_loss_can_keep_any_subset_of_unsynced_sectors() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..3000 {
        let disk = disk_with_zeroed_file(seed);
        let file = disk.open(&path("a"), AccessMode::Write).unwrap();
        file.write_at(2 * SECTOR_SIZE as u64, &[7; 2 * SECTOR_SIZE]).unwrap();
        file.write_at(9 * SECTOR_SIZE as u64, &[7; 2 * SECTOR_SIZE]).unwrap();
        disk.lose_power(disk.completion_time());
        let bytes = disk.contents(&path("a"), true);
        outcomes.insert([2, 3, 9, 10].map(|sector| bytes[sector * SECTOR_SIZE] == 7));
    }
    // All subsets of the 4 written sectors.
    assert_eq!(outcomes.len(), 16);
}

#[test]
fn rename_can_become_durable_before_file_data() {
    let saw_rename_without_data = (0..200).any(|seed| {
        let disk = disk_with_zeroed_file(seed);
        let file = disk.open(&path("new.tmp"), AccessMode::Create).unwrap();
        file.write_at(0, &[5; SECTOR_SIZE]).unwrap();
        disk.rename(&path("new.tmp"), &path("new")).unwrap();
        disk.lose_power(disk.completion_time());
        first_bytes_by_name(&disk).get("new") == Some(&0)
    });
    assert!(saw_rename_without_data);
}

#[test]
fn syncs_of_two_files_complete_in_any_order() {
    let mut orders = BTreeSet::new();
    for seed in 0..50 {
        let disk = disk_with_zeroed_file(seed);
        let second_file = disk.open(&path("b"), AccessMode::Create).unwrap();
        let file = disk.open(&path("a"), AccessMode::Write).unwrap();
        let started_at = disk.completion_time();
        let completion_times = [&second_file, &file].map(|file| {
            disk.start_work(started_at);
            file.write_at(0, &[1]).unwrap();
            file.sync().unwrap();
            disk.completion_time()
        });
        orders.insert(completion_times[0] < completion_times[1]);
    }
    assert_eq!(orders.len(), 2);
}

#[test]
fn trace_hash_is_determined_by_seed() {
    let trace = |seed| {
        let disk = disk_with_zeroed_file(seed);
        let file = disk.open(&path("a"), AccessMode::Write).unwrap();
        for byte in 0..50 {
            file.write_at(u64::from(byte) * 90, &[byte; 300]).unwrap();
            file.sync().unwrap();
        }
        disk.lose_power(disk.completion_time() - 90_000);
        (disk.trace_hash(), disk.contents(&path("a"), true))
    };
    assert_eq!(trace(5), trace(5));
    assert_ne!(trace(5).0, trace(6).0);
}
