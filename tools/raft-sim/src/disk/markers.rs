//! Coverage markers, which count how often a simulated disk reached each rare state.

use std::collections::BTreeMap;

macro_rules! disk_markers {
    ($($(#[$doc:meta])* $marker:ident,)*) => {
        /// A rare state that a disk reached.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum DiskMarker {
            $($(#[$doc])* $marker,)*
        }

        impl DiskMarker {
            pub(crate) const ALL: &[DiskMarker] = &[$(DiskMarker::$marker,)*];

            pub(crate) const fn name(self) -> &'static str {
                match self {
                    $(DiskMarker::$marker => stringify!($marker),)*
                }
            }
        }
    };
}

disk_markers! {
    /// A process exited with bytes in the cache that hadn't reached the device.
    CacheSurvivedProcess,
    /// A crash interrupted a sync.
    CrashInSync,
    /// A crash interrupted a partially completed write.
    CrashInWrite,
    /// A crash undid operations that would have completed later.
    OperationsUndone,
    /// A power loss lost a whole page.
    PageLost,
    /// A power loss kept some sectors of a page and lost others.
    PageTorn,
    /// A power loss left a sector with neither the old nor the new content.
    SectorGarbled,
    /// An unsynced page survived a power loss.
    PageKept,
    /// A power loss lost a directory entry change.
    NameLost,
    /// An unsynced directory entry change survived a power loss.
    NameKept,
    /// A power loss kept a new directory entry but lost data of its file.
    NameBeforeData,
    /// A power loss lost a change to a file's length.
    LengthLost,
    /// A dirty page reached the device before it was synced.
    Writeback,
    /// A sync failed and left clean pages that aren't on the device.
    SyncKeptCache,
    /// A sync failed and removed the new bytes from the cache.
    SyncRevertedCache,
    /// A writeback failed, and the error hasn't been reported yet.
    WritebackFailed,
    /// A sync reported the failure of an earlier writeback.
    LateErrorReported,
    /// A directory sync failed.
    DirectorySyncFailed,
    /// The file system became read-only.
    BecameReadOnly,
    /// A read failed.
    ReadFailed,
    /// A write failed.
    WriteFailed,
    /// A metadata operation, on directory entries or a file length, failed.
    NameFailed,
    /// There was no space left.
    NoSpace,
    /// An operation stalled.
    Stalled,
    /// An operation waited for the other thread's operation on the same file or directory.
    Waited,
    /// A page that was marked as clean but differed from the device was evicted from the cache.
    StalePageDropped,
    /// Bit rot flipped a bit on the device.
    Rotted,
    /// A bit flipped on the device while the cache had a good copy.
    RotHidden,
    /// A write went to the wrong location.
    Misdirected,
    /// The device lost data that it had written.
    WriteLost,
    /// Corrupt sectors were read from the device.
    DamageRead,
    /// Corrupt sectors were overwritten.
    DamageHealed,
}

/// How often each rare state was reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskMarkerCounts(pub(crate) BTreeMap<DiskMarker, u64>);

impl DiskMarkerCounts {
    pub(super) fn hit(&mut self, marker: DiskMarker) {
        *self.0.entry(marker).or_default() += 1;
    }
}
