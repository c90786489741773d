//! The archive of a continuous backup: snapshots, called *bases*, and the committed entries between them,
//! in files that never change. docs/archive-format.md describes them.

mod catalog;
mod keys;
mod log_file;
mod name;
mod reader;
mod target;

use std::io::{self, Write};

pub(crate) use self::catalog::{Catalog, Period, hours, names_in};
pub(crate) use self::keys::{Identities, Recipients};
pub(crate) use self::log_file::{FULL_BYTES, LogFile};
pub(crate) use self::name::{BASES, Kind, Lineage, Moment, Name, WallTime};
pub(crate) use self::reader::{Base, Finding, Flaw, Reader};
pub(crate) use self::target::Target;
use crate::error::CliError;

/// Takes the next bytes of a file.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), CliError>;

/// Stores the bytes that `produce` gives to its sink. The file appears only if all of them are durable.
pub(crate) fn store(
    target: &Target,
    recipients: &Recipients,
    name: &Name,
    produce: impl FnOnce(Sink<'_>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    // Without the file's name, so that a lasting failure isn't printed again for each file.
    let failed = |error: io::Error| target.error("", "written", &error);
    let mut upload = target.storage.create(&name.path()).map_err(failed)?;
    if name.is_encrypted() {
        let mut encrypting = recipients.encrypt(&mut upload).map_err(failed)?;
        produce(&mut |bytes| encrypting.write_all(bytes).map_err(failed))?;
        encrypting.finish().map_err(failed)?;
    } else {
        produce(&mut |bytes| upload.write_all(bytes).map_err(failed))?;
    }
    upload.finish().map_err(failed)
}
