//! What a simulated disk guarantees to its users.

mod faults;
mod model;
mod storage;

use std::path::{Path, PathBuf};

use raft_storage::Disk;

use super::{DiskFaults, SimulatedDisk};
use crate::Random;

impl SimulatedDisk {
    /// The bytes of a file, as programs see them or as the device holds them.
    fn contents(&self, path: &Path, of_device: bool) -> Vec<u8> {
        let state = self.state();
        let file = &state.files[state.find(path).unwrap() as usize];
        let mut bytes = vec![0; if of_device { file.device_length } else { file.length } as usize];
        file.load(0, &mut bytes, of_device);
        bytes
    }
}

fn path(name: &str) -> PathBuf {
    PathBuf::from("/d").join(name)
}

/// A disk with a durable directory.
fn disk(seed: u64, faults: DiskFaults) -> SimulatedDisk {
    let disk = SimulatedDisk::new(seed, faults);
    disk.create_directory(&PathBuf::from("/d")).unwrap();
    disk
}
