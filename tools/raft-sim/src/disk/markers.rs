//! Rare states of a disk, and how often each was reached.

use std::collections::BTreeMap;

macro_rules! marks {
    ($($(#[$doc:meta])* $mark:ident,)*) => {
        /// A rare state that a disk reached.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum DiskMarker {
            $($(#[$doc])* $mark,)*
        }

        impl DiskMarker {
            pub(crate) const ALL: &[DiskMarker] = &[$(DiskMarker::$mark,)*];

            pub(crate) const fn name(self) -> &'static str {
                match self {
                    $(DiskMarker::$mark => stringify!($mark),)*
                }
            }
        }
    };
}

marks! {
    /// A process ended with bytes in the cache that the device didn't have.
    CacheSurvivedProcess,
    /// A crash interrupted a sync.
    CrashInSync,
    /// A crash interrupted a store that was partly done.
    CrashInWrite,
    /// A crash undid operations that would have ended later.
    OperationsUndone,
    /// A power cut lost a whole page.
    PageLost,
    /// A power cut kept some sectors of a page and lost others.
    PageTorn,
    /// A power cut left a sector neither old nor new.
    SectorGarbled,
    /// A power cut kept a page that wasn't synced.
    PageKept,
    /// A power cut lost a change of a name.
    NameLost,
    /// A power cut kept a change of a name that wasn't synced.
    NameKept,
    /// A power cut kept a new name but lost bytes of its file.
    NameBeforeData,
    /// A power cut lost a change of a file's length.
    LengthLost,
    /// A dirty page reached the device before it was synced.
    Writeback,
    /// A sync failed and left clean pages that aren't on the device.
    SyncKeptCache,
    /// A sync failed and removed the new bytes from the cache.
    SyncRevertedCache,
    /// A writeback failed, and nobody was told yet.
    WritebackFailed,
    /// A sync reported the failure of an earlier writeback.
    LateErrorReported,
    /// A sync of a directory failed.
    DirectorySyncFailed,
    /// The file system became read-only.
    BecameReadOnly,
    /// A read failed.
    ReadFailed,
    /// A write failed.
    WriteFailed,
    /// An operation on names or lengths failed.
    NameFailed,
    /// There was no space left.
    NoSpace,
    /// An operation stalled.
    Stalled,
    /// An operation waited for the other thread's operation on the same file or directory.
    Waited,
    /// A clean page that isn't on the device left the cache.
    StalePageDropped,
    /// A bit flipped.
    Rotted,
    /// A bit flipped on the device while the cache had a good copy.
    RotHidden,
    /// A write went to a wrong place.
    Misdirected,
    /// The device lost data that it had written.
    WriteLost,
    /// Damaged sectors were read from the device.
    DamageRead,
    /// Damaged sectors were overwritten.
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
