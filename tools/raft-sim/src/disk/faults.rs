//! The faults of a simulated disk, and the duration of its operations.

/// The frequency of each fault, per million operations of its kind. The default is a disk without
/// faults, which loses unsynced data in a power cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DiskFaults {
    /// The shortest and the longest duration of a sync.
    pub(crate) sync_latency_us: (u64, u64),
    /// How many operations take longer, by a tenth of a second up to
    /// [`DiskFaults::max_stall_us`].
    pub(crate) stall_ppm: u32,
    /// The longest stall.
    pub(crate) max_stall_us: u64,
    /// After how many writes a dirty page of the file reaches the device without a sync.
    pub(crate) writeback_ppm: u32,
    /// How many syncs fail and leave clean pages with the new bytes in the cache and the old ones
    /// on the device.
    pub(crate) sync_error_keeps_cache_ppm: u32,
    /// How many syncs fail and leave clean pages with the old bytes in cache and device.
    pub(crate) sync_error_reverts_cache_ppm: u32,
    /// After how many writes the writeback of a page fails. Only the next sync of the file reports
    /// that, once.
    pub(crate) writeback_error_ppm: u32,
    /// After how many failed syncs the file system becomes read-only until the machine restarts.
    pub(crate) read_only_after_error_ppm: u32,
    /// How many reads fail.
    pub(crate) read_error_ppm: u32,
    /// How many writes fail after writing a part of the data.
    pub(crate) write_error_ppm: u32,
    /// How many operations on names and lengths fail.
    pub(crate) metadata_error_ppm: u32,
    /// How often there is no space to create or extend a file.
    pub(crate) no_space_ppm: u32,
    /// The size of the file system in bytes.
    pub(crate) capacity_bytes: u64,
    /// In how many partly written pages a power cut leaves a sector with neither the old nor the
    /// new content.
    pub(crate) garble_ppm: u32,
    /// Whether reads can bypass the cache.
    pub(crate) direct_reads: bool,
}

impl Default for DiskFaults {
    fn default() -> DiskFaults {
        DiskFaults {
            sync_latency_us: (60, 400),
            stall_ppm: 0,
            max_stall_us: 60_000_000,
            writeback_ppm: 50_000,
            sync_error_keeps_cache_ppm: 0,
            sync_error_reverts_cache_ppm: 0,
            writeback_error_ppm: 0,
            read_only_after_error_ppm: 0,
            read_error_ppm: 0,
            write_error_ppm: 0,
            metadata_error_ppm: 0,
            no_space_ppm: 0,
            capacity_bytes: u64::MAX,
            garble_ppm: 0,
            direct_reads: true,
        }
    }
}
