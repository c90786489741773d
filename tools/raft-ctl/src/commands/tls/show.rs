//! `tls show`: lists the subject, expiry date and problems of each certificate, and what the
//! running nodes use and trust.

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{
    ERROR_STYLE, JSON_VERSION, Output, Table, WARNING_STYLE, or_dash, styled,
};
use serde::Serialize;

use super::ClusterPki;
use super::check::{CertificateStatusJson, check_certificates};
use super::nodes::{NodeStatusJson, check_nodes};
use crate::tls::format_cas;

#[derive(Serialize)]
struct CertificateListJson<'a> {
    v: u32,
    directory: String,
    certificates: &'a [CertificateStatusJson],
    nodes: &'a [NodeStatusJson],
}

pub(super) fn run(pki: &ClusterPki, out: &mut Output) -> Result<Exit, CliError> {
    let directory = &pki.directory;
    let rows = check_certificates(pki)?;
    if rows.is_empty() {
        let message = format!("there are no certificates in {}", directory.path.display());
        return Err(CliError::new(ErrorCode::Configuration, message)
            .hint("`raft-ctl -c raft.ini tls init` creates them"));
    }
    let nodes = check_nodes(pki);
    let all_valid = rows.iter().all(|row| row.problems.is_empty())
        && nodes.iter().all(|node| node.problems.is_empty());
    if out.is_json() {
        let directory = directory.path.display().to_string();
        out.print_json(&CertificateListJson {
            v: JSON_VERSION,
            directory,
            certificates: &rows,
            nodes: &nodes,
        })?;
    } else {
        print_table(&rows, out)?;
        print_nodes(&nodes, out)?;
    }
    Ok(if all_valid { Exit::Success } else { Exit::NegativeResult })
}

fn print_table(rows: &[CertificateStatusJson], out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["FILE", "FOR", "VALID UNTIL", "CA", "PROBLEMS"]);
    for CertificateStatusJson { certificate, ca, problems } in rows {
        let mut cells = certificate.cells();
        cells.push(or_dash(ca.as_ref(), String::clone));
        cells.push(if problems.is_empty() { "-".to_owned() } else { problems.join("; ") });
        table.add_row(cells, (!problems.is_empty()).then_some(ERROR_STYLE));
    }
    out.print_table(&table)
}

/// Prints a table of the nodes that have reported, and below it a line for each remark.
fn print_nodes(nodes: &[NodeStatusJson], out: &mut Output) -> Result<(), CliError> {
    out.print_line("")?;
    let mut table = Table::new(&["RUNNING", "VALID UNTIL", "CA", "TRUSTS"]);
    for node in nodes {
        let (Some(ca), Some(ends)) = (&node.ca, &node.ends) else { continue };
        let date = ends.split('T').next().unwrap_or_default().to_owned();
        let cells = vec![node.name.clone(), date, ca.clone(), format_cas(&node.trusts)];
        table.add_row(cells, (!node.problems.is_empty()).then_some(ERROR_STYLE));
    }
    if nodes.iter().any(|node| node.ca.is_some()) {
        out.print_table(&table)?;
    }
    for node in nodes {
        for problem in &node.problems {
            out.print_wrapped(&styled(ERROR_STYLE, format!("{} {problem}", node.name)), 2)?;
        }
        if node.differs {
            let text = format!("{} uses another certificate than its file here", node.name);
            out.print_wrapped(&styled(WARNING_STYLE, text), 2)?;
        }
        if let Some(reason) = node.unknown.as_ref().filter(|_| node.problems.is_empty()) {
            out.print_wrapped(&format!("{} {reason}", node.name), 2)?;
        }
    }
    Ok(())
}
