//! Tests of the simulated disk's guarantees, and their shared helpers.

mod faults;
mod model;
mod storage;

use std::path::{Path, PathBuf};

use raft_storage::Disk;

use super::{DiskFaults, SimulatedDisk};
use crate::Random;

impl SimulatedDisk {
    /// The bytes of a file, as programs see them or as the device holds them.
    fn contents(&self, path: &Path, from_device: bool) -> Vec<u8> {
        let state = self.lock_state();
        let file = &state.files[state.find_file(path).unwrap() as usize];
        let mut bytes = vec![0; if from_device { file.device_len } else { file.len } as usize];
        file.read_at(0, &mut bytes, from_device);
        bytes
    }
}

fn path(name: &str) -> PathBuf {
    PathBuf::from("/d").join(name)
}

/// Creates a disk with the durable directory `/d`.
fn new_disk(seed: u64, faults: DiskFaults) -> SimulatedDisk {
    let disk = SimulatedDisk::new(seed, faults);
    disk.create_directory(&PathBuf::from("/d")).unwrap();
    disk
}
