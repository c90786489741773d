//! Formats certificates for the output of the `tls` commands, as JSON or as a table.

use std::time::{SystemTime, UNIX_EPOCH};

use raft_client::tls::{CertificateName, CertificateSubject};
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{JSON_VERSION, Output, Table, format_wall_time};
use serde::Serialize;

use crate::tls::{CA_STEM, Certificate, Subject, TlsDirectory};

#[derive(Clone, Debug, Serialize)]
pub(super) struct CertificateJson {
    pub(super) file: String,
    node: Option<u16>,
    user: Option<String>,
    host: Option<String>,
    /// The expiry time.
    ends: Option<String>,
    #[serde(skip)]
    is_ca: bool,
}

/// The `--json` output of a command that writes files.
#[derive(Serialize)]
struct OutcomeJson<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    directory: String,
    #[serde(flatten)]
    written: WrittenFilesJson<'a>,
}

/// The command-specific part of the output. `revoked` is the total number of revoked certificates.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum WrittenFilesJson<'a> {
    Certificates { certificates: &'a [CertificateJson] },
    Revocations { names: &'a [String], revoked: u64 },
}

impl CertificateJson {
    /// Describes `STEM.pem`. `certificate` is `None` if the file couldn't be read.
    pub(super) fn new(
        stem: &str,
        certificate: Option<&Certificate>,
        directory: &TlsDirectory,
    ) -> CertificateJson {
        let file = directory.display_path(&directory.pem_path(stem));
        let is_ca = stem == CA_STEM;
        let gate_host = Subject::parse_gate_host(stem).map(str::to_owned);
        let name = certificate.and_then(|certificate| certificate.name.as_ref());
        let subject = certificate
            .and_then(|certificate| certificate.resolve_subject(&directory.certificate_names));
        let (node, user) = match subject {
            Some(CertificateSubject::Node(id)) => (Some(id.number()), None),
            Some(CertificateSubject::User(name)) => (None, Some(name)),
            None => (None, None),
        };
        CertificateJson {
            file,
            node,
            user,
            host: name.map(ToString::to_string).or(gate_host),
            ends: certificate.map(|certificate| format_timestamp(certificate.not_after)),
            is_ca,
        }
    }

    /// Returns a table row: the file, the subject and the expiry date.
    pub(super) fn cells(&self) -> Vec<String> {
        let subject = match (self.node, &self.user, &self.host) {
            (Some(id), ..) => format!("node {id}"),
            (_, Some(user), _) => format!("user {user}"),
            _ if self.is_ca => "CA".to_owned(),
            // A name that doesn't follow the cluster's naming scheme is the host of a gate.
            (.., Some(host)) if host.parse::<CertificateName>().is_err() => format!("gate {host}"),
            _ => "-".to_owned(),
        };
        let expiry_date = self.ends.as_deref().and_then(|expiry| expiry.split('T').next());
        vec![self.file.clone(), subject, expiry_date.unwrap_or("-").to_owned()]
    }
}

impl WrittenFilesJson<'_> {
    pub(super) fn print_json(
        self,
        directory: &TlsDirectory,
        out: &mut Output,
    ) -> Result<(), CliError> {
        let dry_run = directory.dry_run;
        let path = directory.path.display().to_string();
        out.print_json(&OutcomeJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run,
            directory: path,
            written: self,
        })
    }
}

/// Prints the certificates that were written. Returns whether the output is human-readable, so that
/// more text may follow.
pub(super) fn print_certificates(
    certificates: &[CertificateJson],
    directory: &TlsDirectory,
    out: &mut Output,
) -> Result<bool, CliError> {
    if out.is_json() {
        WrittenFilesJson::Certificates { certificates }.print_json(directory, out)?;
        return Ok(false);
    }
    if certificates.is_empty() {
        return Ok(true);
    }
    let path = directory.path.display();
    if directory.dry_run {
        out.print_line(format!("would be written to {path}:"))?;
    } else {
        out.print_line(format!("written to {path}, each with its key:"))?;
    }
    let mut table = Table::new(&["FILE", "FOR", "VALID UNTIL"]);
    for certificate in certificates {
        table.add_row(certificate.cells(), None);
    }
    out.print_table(&table)?;
    Ok(true)
}

pub(super) fn format_timestamp(time: SystemTime) -> String {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    format_wall_time(u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX))
}
