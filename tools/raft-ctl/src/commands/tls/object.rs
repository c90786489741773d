//! A certificate in the output.

use std::time::{SystemTime, UNIX_EPOCH};

use raft_node::tls::{CertificateName, Holder};
use serde::Serialize;

use super::Files;
use crate::error::CliError;
use crate::output::{Output, VERSION, wall_time};
use crate::tls::{AUTHORITY, Certificate, Directory, Subject};

#[derive(Clone, Debug, Serialize)]
pub(super) struct CertificateObject {
    pub(super) file: String,
    pub(super) node: Option<u16>,
    pub(super) user: Option<String>,
    pub(super) host: Option<String>,
    pub(super) ends: Option<String>,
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
    certificates: &'a [CertificateObject],
}

impl CertificateObject {
    /// The certificate in `NAME.pem`, if it could be read.
    pub(super) fn new(
        name: &str,
        certificate: Option<&Certificate>,
        directory: &Directory,
    ) -> CertificateObject {
        let file = directory.named(&Directory::certificate_file(name));
        let is_ca = name == AUTHORITY;
        let gate = Subject::gate_of(name).map(str::to_owned);
        let name = certificate.and_then(|certificate| certificate.name.as_ref());
        let (node, user) = match name.map(CertificateName::holder) {
            Some(Holder::Node(id)) => (Some(id.number()), None),
            Some(Holder::User(name)) => (None, Some(name.clone())),
            None => (None, None),
        };
        CertificateObject {
            file,
            node,
            user,
            host: name.map(ToString::to_string).or(gate),
            ends: certificate.map(|certificate| moment(certificate.ends)),
            is_ca,
        }
    }

    /// For whom the certificate is, in words.
    pub(super) fn holder(&self) -> String {
        match (self.node, &self.user) {
            (Some(id), _) => format!("node {id}"),
            (None, Some(user)) => format!("user {user}"),
            (None, None) if self.is_ca => "CA".to_owned(),
            (None, None) => match &self.host {
                Some(host) => format!("gate {host}"),
                None => "-".to_owned(),
            },
        }
    }

    /// The day on which the certificate ends.
    pub(super) fn last_day(&self) -> &str {
        self.ends.as_deref().and_then(|ends| ends.split('T').next()).unwrap_or("-")
    }
}

/// Prints the certificates that were written as a JSON object.
pub(super) fn print(
    certificates: &[CertificateObject],
    files: &Files,
    out: &mut Output,
) -> Result<(), CliError> {
    out.json(&WrittenObject {
        v: VERSION,
        outcome: "ok",
        dry_run: files.is_dry,
        directory: files.directory.path.display().to_string(),
        certificates,
    })
}

fn moment(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    wall_time(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}
