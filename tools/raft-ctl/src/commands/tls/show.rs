//! `tls show`: lists the subject, expiry date and problems of each certificate.

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{ERROR_STYLE, JSON_VERSION, Output, Table};
use serde::Serialize;

use super::ClusterPki;
use super::check::{CertificateStatusJson, check_certificates};

#[derive(Serialize)]
struct CertificateListJson<'a> {
    v: u32,
    directory: String,
    certificates: &'a [CertificateStatusJson],
}

pub(super) fn run(pki: &ClusterPki, out: &mut Output) -> Result<Exit, CliError> {
    let directory = &pki.directory;
    let rows = check_certificates(pki)?;
    if rows.is_empty() {
        let message = format!("there are no certificates in {}", directory.path.display());
        return Err(CliError::new(ErrorCode::Configuration, message)
            .hint("`raft-ctl -c raft.ini tls init` creates them"));
    }
    let all_valid = rows.iter().all(|row| row.problems.is_empty());
    if out.is_json() {
        let directory = directory.path.display().to_string();
        out.print_json(&CertificateListJson { v: JSON_VERSION, directory, certificates: &rows })?;
    } else {
        print_table(&rows, out)?;
    }
    Ok(if all_valid { Exit::Success } else { Exit::NegativeResult })
}

fn print_table(rows: &[CertificateStatusJson], out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["FILE", "FOR", "VALID UNTIL", "PROBLEMS"]);
    for CertificateStatusJson { certificate, problems } in rows {
        let mut cells = certificate.cells();
        cells.push(if problems.is_empty() { "-".to_owned() } else { problems.join("; ") });
        table.add_row(cells, (!problems.is_empty()).then_some(ERROR_STYLE));
    }
    out.print_table(&table)
}
