//! Tests of the data directory, and of the disks under it.

pub(crate) mod corruption;
mod disk_full;
mod disks;
mod file_systems;
mod lost_directory;
mod lost_files;
mod reuse;
pub(crate) mod snapshots;
mod stops;
mod syncs;
