//! Certificates in the output.

use std::time::{SystemTime, UNIX_EPOCH};

use raft_client::tls::{CertificateName, Holder};
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{Output, Table, VERSION, wall_time};
use serde::Serialize;

use crate::tls::{AUTHORITY, Certificate, Directory, Subject};

#[derive(Clone, Debug, Serialize)]
pub(super) struct CertificateObject {
    pub(super) file: String,
    node: Option<u16>,
    user: Option<String>,
    host: Option<String>,
    ends: Option<String>,
    #[serde(skip)]
    is_ca: bool,
}

/// What a command has written.
#[derive(Serialize)]
struct WrittenObject<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    directory: String,
    #[serde(flatten)]
    written: Written<'a>,
}

/// `revoked` is how many certificates the list has now.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Written<'a> {
    Certificates { certificates: &'a [CertificateObject] },
    Revocations { names: &'a [String], revoked: u64 },
}

impl CertificateObject {
    /// The certificate in `NAME.pem`, if it could be read.
    pub(super) fn new(
        name: &str,
        certificate: Option<&Certificate>,
        directory: &Directory,
    ) -> CertificateObject {
        let file = directory.named(&directory.pem_path(name));
        let is_ca = name == AUTHORITY;
        let gate = Subject::gate_of(name).map(str::to_owned);
        let name = certificate.and_then(|certificate| certificate.name.as_ref());
        let holder =
            certificate.and_then(|certificate| certificate.holder(&directory.certificate_names));
        let (node, user) = match holder {
            Some(Holder::Node(id)) => (Some(id.number()), None),
            Some(Holder::User(name)) => (None, Some(name)),
            None => (None, None),
        };
        CertificateObject {
            file,
            node,
            user,
            host: name.map(ToString::to_string).or(gate),
            ends: certificate.map(|certificate| timestamp(certificate.ends)),
            is_ca,
        }
    }

    /// A row of the table: the file, the holder, and the day on which it ends.
    pub(super) fn cells(&self) -> Vec<String> {
        let holder = match (self.node, &self.user, &self.host) {
            (Some(id), ..) => format!("node {id}"),
            (_, Some(user), _) => format!("user {user}"),
            _ if self.is_ca => "CA".to_owned(),
            // A name that isn't of the cluster's form is the host of a gate.
            (.., Some(host)) if host.parse::<CertificateName>().is_err() => format!("gate {host}"),
            _ => "-".to_owned(),
        };
        let day = self.ends.as_deref().and_then(|ends| ends.split('T').next());
        vec![self.file.clone(), holder, day.unwrap_or("-").to_owned()]
    }
}

impl Written<'_> {
    pub(super) fn print_json(self, to: &Directory, out: &mut Output) -> Result<(), CliError> {
        let dry_run = to.is_dry;
        let directory = to.path.display().to_string();
        out.json(&WrittenObject { v: VERSION, outcome: "ok", dry_run, directory, written: self })
    }
}

/// Prints the certificates that were written. Returns whether that was for people, so that a text can
/// follow.
pub(super) fn print(
    certificates: &[CertificateObject],
    directory: &Directory,
    out: &mut Output,
) -> Result<bool, CliError> {
    if out.is_json() {
        Written::Certificates { certificates }.print_json(directory, out)?;
        return Ok(false);
    }
    if certificates.is_empty() {
        return Ok(true);
    }
    let path = directory.path.display();
    if directory.is_dry {
        out.line(format!("would be written to {path}:"))?;
    } else {
        out.line(format!("written to {path}, each with its key:"))?;
    }
    let mut table = Table::new(&["FILE", "FOR", "VALID UNTIL"]);
    for certificate in certificates {
        table.row(certificate.cells(), None);
    }
    out.table(&table)?;
    Ok(true)
}

fn timestamp(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    wall_time(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}
