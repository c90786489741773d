//! The fault rates and latencies of a simulated disk.

/// The fault configuration of a disk. Each `_ppm` field is a rate per million operations of the
/// relevant kind. The default disk has no faults, but still loses unsynced data in a power loss.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DiskFaults {
    /// The minimum and maximum duration of a sync.
    pub(crate) sync_latency_us: (u64, u64),
    pub(crate) first_sync: Option<FirstSync>,
    /// The time that the device takes for each written byte. Zero means no limit.
    pub(crate) write_nanos_per_byte: u64,
    /// The rate of operations that stall, for between 100 ms and [`DiskFaults::max_stall_us`].
    pub(crate) stall_ppm: u32,
    /// The maximum duration of a stall.
    pub(crate) max_stall_us: u64,
    /// The rate of writes after which a dirty page of the file reaches the device without a sync.
    pub(crate) writeback_ppm: u32,
    /// The rate of syncs that fail and leave clean pages with the new bytes in the cache and the
    /// old bytes on the device.
    pub(crate) sync_error_keeps_cache_ppm: u32,
    /// The rate of syncs that fail and leave clean pages with the old bytes both in the cache and
    /// on the device.
    pub(crate) sync_error_reverts_cache_ppm: u32,
    /// The rate of writes after which the writeback of a page fails. Only the file's next sync
    /// reports the error.
    pub(crate) writeback_error_ppm: u32,
    /// The rate of failed syncs after which the file system is read-only until the host restarts.
    pub(crate) read_only_after_error_ppm: u32,
    /// The rate of reads that fail.
    pub(crate) read_error_ppm: u32,
    /// The rate of writes that fail after writing part of their data.
    pub(crate) write_error_ppm: u32,
    /// The rate of failures of operations on directory entries and file lengths.
    pub(crate) metadata_error_ppm: u32,
    /// The rate at which creating or extending a file fails for lack of space.
    pub(crate) no_space_ppm: u32,
    /// The size of the file system in bytes.
    pub(crate) capacity_bytes: u64,
    /// The rate of partially written pages in which a power loss leaves a sector with neither the
    /// old nor the new content.
    pub(crate) garble_ppm: u32,
    /// Whether reads can bypass the cache.
    pub(crate) supports_direct_reads: bool,
}

/// The duration of the first sync in each sequence of operations. The others keep theirs, since a
/// new segment takes several syncs, and would delay the writes whatever the flow control does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FirstSync {
    pub(crate) latency_us: (u64, u64),
    /// How many of every ten take `slow_us` instead, in random order.
    pub(crate) slow_per_ten: u64,
    pub(crate) slow_us: u64,
}

impl Default for DiskFaults {
    fn default() -> DiskFaults {
        DiskFaults {
            sync_latency_us: (60, 400),
            first_sync: None,
            write_nanos_per_byte: 0,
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
            supports_direct_reads: true,
        }
    }
}
