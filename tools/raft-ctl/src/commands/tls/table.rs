//! Certificates as a table.

use super::Files;
use super::object::{self, CertificateObject};
use crate::error::CliError;
use crate::output::{Output, Table};

/// Prints the certificates that were written, in the format that was chosen. Returns whether that is
/// for people, so that a text can follow.
pub(super) fn tell(
    certificates: &[CertificateObject],
    files: &Files,
    out: &mut Output,
) -> Result<bool, CliError> {
    if out.is_json() {
        object::print(certificates, files, out)?;
        return Ok(false);
    }
    written(certificates, files, out)?;
    Ok(true)
}

/// Prints the certificates that were written, as a table.
pub(super) fn written(
    certificates: &[CertificateObject],
    files: &Files,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = files.directory.path.display();
    match (certificates.is_empty(), files.is_dry) {
        (true, _) => return Ok(()),
        (false, true) => out.line(format!("would be written to {directory}:"))?,
        (false, false) => out.line(format!("written to {directory}, each with its key:"))?,
    }
    let mut table = Table::new(&["FILE", "FOR", "VALID UNTIL"]);
    for certificate in certificates {
        let holder = certificate.holder();
        let last_day = certificate.last_day().to_owned();
        table.row(vec![certificate.file.clone(), holder, last_day], None);
    }
    out.table(&table)
}
