//! Validates certificates by loading them with the same code as nodes, clients and gates.
//!
//! Each node, user and gate has a *leaf* certificate with its own key. All of them use the *shared*
//! files: ca.pem with the certificate authorities (CAs), and revoked.pem. The result has a row for
//! each CA and each leaf. An error in a shared file is reported once, in that file's row.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use raft_client::tls::{
    self, CertificateName, CertificateSubject, Credentials, LoadError, ServerCertificate, Validity,
};
use raft_ctl_core::error::CliError;
use raft_model::NodeId;
use serde::Serialize;

use super::ClusterPki;
use super::display::CertificateJson;
use crate::tls::{CA_STEM, Certificate, REVOKED_STEM, Subject, describe_ca};

/// A certificate and the problems found with it.
#[derive(Serialize)]
pub(super) struct CertificateStatusJson {
    #[serde(flatten)]
    pub(super) certificate: CertificateJson,
    /// The name of the CA that the certificate comes from, or that it belongs to.
    pub(super) ca: Option<String>,
    pub(super) problems: Vec<String>,
}

/// Checks all certificates. The result is empty if there are none.
pub(super) fn check_certificates(pki: &ClusterPki) -> Result<Vec<CertificateStatusJson>, CliError> {
    let mut checker = CertificateChecker::new(pki);
    // Check the leaves first, since loading them also finds errors in the shared files.
    let leaves: Vec<CertificateStatusJson> =
        find_leaves(pki)?.iter().map(|leaf| checker.check_leaf(leaf)).collect();
    if leaves.is_empty() && !checker.shared_files.ca.exists() {
        return Ok(Vec::new());
    }
    let mut rows = checker.check_authorities();
    rows.extend(leaves);
    rows.extend(checker.check_revocation_lists());
    Ok(rows)
}

/// The paths of a leaf certificate and its key.
struct LeafFiles {
    /// The stem of the certificate's file name.
    stem: String,
    certificate: PathBuf,
    key: PathBuf,
    kind: LeafKind,
}

/// The kind of program that loads a leaf certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeafKind {
    /// The node whose id is in the file name, as in node-2.pem.
    Node(NodeId),
    /// The local node, whose certificate is configured in raft.ini. The node id comes from the
    /// certificate.
    ConfiguredNode,
    Client,
    Gate,
}

impl LeafKind {
    fn from_file_stem(stem: &str) -> LeafKind {
        match stem.strip_prefix("node-").and_then(|id| NodeId::new(id.parse().ok()?)) {
            Some(id) => LeafKind::Node(id),
            None if Subject::parse_gate_host(stem).is_some() => LeafKind::Gate,
            None => LeafKind::Client,
        }
    }
}

/// Lists the leaf certificates in the directory, and those configured in raft.ini.
fn find_leaves(pki: &ClusterPki) -> Result<Vec<LeafFiles>, CliError> {
    let mut leaves = Vec::new();
    for stem in pki.directory.list_stems()? {
        if stem != CA_STEM {
            leaves.push(leaf_in_directory(stem, pki));
        }
    }
    let configured = [
        (configured_node_files(pki), LeafKind::ConfiguredNode),
        (pki.gate_files.clone(), LeafKind::Gate),
    ];
    for (paths, kind) in configured {
        let Some((certificate, key)) = paths else { continue };
        // The same raft.ini may be used on all hosts, so the file may exist only on another host.
        if !certificate.exists() {
            continue;
        }
        // A configured certificate that is also in the directory is checked only once, the way
        // raft.ini uses it.
        let real_path = |path: &Path| fs::canonicalize(path).ok();
        leaves.retain(|leaf| real_path(&leaf.certificate) != real_path(&certificate));
        let stem = certificate.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        leaves.push(LeafFiles { stem, certificate, key, kind });
    }
    Ok(leaves)
}

fn leaf_in_directory(stem: String, pki: &ClusterPki) -> LeafFiles {
    let certificate = pki.directory.pem_path(&stem);
    let mut key = pki.directory.key_path(&stem);
    let kind = LeafKind::from_file_stem(&stem);
    // raft.ini may keep a node's key elsewhere.
    if let LeafKind::Node(id) = kind
        && !key.exists()
    {
        key = configured_node_key(id, pki);
    }
    LeafFiles { stem, certificate, key, kind }
}

/// Returns the paths of the certificate and the key that `[Tls]` configures for the local node.
fn configured_node_files(pki: &ClusterPki) -> Option<(PathBuf, PathBuf)> {
    let settings = &pki.settings;
    let certificate = settings.certificate.clone()?;
    let subject =
        first_certificate(&certificate).and_then(|first| first.resolve_subject(&settings.names));
    let default_key = match subject {
        Some(CertificateSubject::Node(id)) => configured_node_key(id, pki),
        _ => certificate.with_extension("key"),
    };
    Some((certificate, settings.key.clone().unwrap_or(default_key)))
}

fn configured_node_key(id: NodeId, pki: &ClusterPki) -> PathBuf {
    let (_certificate, key) = pki.settings.node_files(id);
    key
}

/// Returns an empty list if the file can't be read. The error is reported when the file is loaded.
fn read_certificates(path: &Path) -> Vec<Certificate> {
    let text = fs::read(path).unwrap_or_default();
    Certificate::parse_pem(&text).unwrap_or_default()
}

fn first_certificate(path: &Path) -> Option<Certificate> {
    read_certificates(path).into_iter().next()
}

/// A problem with a leaf certificate or its key.
struct LeafProblem {
    cause: ProblemCause,
    message: String,
}

/// The cause of a problem, which determines whether renewing the certificate helps.
#[derive(Clone, Copy)]
enum ProblemCause {
    /// The certificate or its CA has expired, or expires soon.
    Expiry,
    Revocation,
    Other,
}

impl LeafProblem {
    fn from_validity(validity: &Validity) -> Option<LeafProblem> {
        let now = SystemTime::now();
        let message = validity.problem(now)?;
        let cause =
            if validity.has_started(now) { ProblemCause::Expiry } else { ProblemCause::Other };
        Some(LeafProblem { cause, message })
    }
}

/// Loads certificates, and collects the errors in their shared files.
struct CertificateChecker<'a> {
    pki: &'a ClusterPki,
    /// ca.pem and revoked.pem.
    shared_files: tls::TlsFiles,
    /// The certificates in ca.pem.
    cas: Vec<Certificate>,
    /// The distinct errors in the shared files. Loading a leaf certificate may add one.
    shared_errors: Vec<LoadError>,
}

impl<'a> CertificateChecker<'a> {
    fn new(pki: &'a ClusterPki) -> CertificateChecker<'a> {
        let shared_files = tls::TlsFiles { own: None, ..tls::TlsFiles::for_client(&pki.settings) };
        let shared_errors = Credentials::load(&shared_files).err().into_iter().collect();
        let cas = read_certificates(&shared_files.ca);
        CertificateChecker { pki, shared_files, cas, shared_errors }
    }

    /// Checks the certificate of a node, a user or a gate.
    fn check_leaf(&mut self, leaf: &LeafFiles) -> CertificateStatusJson {
        let directory = &self.pki.directory;
        let chain = read_certificates(&leaf.certificate);
        let mut problems: Vec<LeafProblem> = match self.load_leaf(leaf, chain.first()) {
            Ok(validity) => LeafProblem::from_validity(&validity).into_iter().collect(),
            Err(LeafError::Name(message)) => {
                vec![LeafProblem { cause: ProblemCause::Other, message }]
            }
            Err(LeafError::File(error)) => self.classify_error(error, leaf).into_iter().collect(),
        };
        // A longer chain is from another CA, so this tool can neither revoke nor renew it.
        if let [certificate] = &chain[..] {
            // A gate loads no revocation list, so `load_leaf` hasn't checked for revocation.
            if leaf.kind == LeafKind::Gate && self.is_revoked(certificate) {
                let message = "its certificate was revoked: issue another one".to_owned();
                problems.push(LeafProblem { cause: ProblemCause::Revocation, message });
            }
            self.add_renew_hint(&mut problems, leaf, certificate);
        }
        let mut certificate = CertificateJson::new(&leaf.stem, chain.first(), directory);
        certificate.file = directory.display_path(&leaf.certificate);
        let problems = problems.into_iter().map(|problem| problem.message).collect();
        let ca = describe_ca(&chain, &self.cas);
        CertificateStatusJson { certificate, ca, problems }
    }

    fn is_revoked(&self, certificate: &Certificate) -> bool {
        match self.pki.directory.read_revocations() {
            Ok(Some(revocations)) => revocations.contains(certificate),
            Ok(None) | Err(_) => false,
        }
    }

    /// Loads a certificate and its key as their program would. `first` is the first certificate in
    /// the file.
    fn load_leaf(
        &self,
        leaf: &LeafFiles,
        first: Option<&Certificate>,
    ) -> Result<Validity, LeafError> {
        let certificate = leaf.certificate.clone();
        let key = leaf.key.clone();
        let names = &self.pki.settings.names;
        let named_subject = first.and_then(|first| first.resolve_subject(names));
        let subject = match leaf.kind {
            LeafKind::Gate => return Ok(ServerCertificate::load(certificate, key)?.validity()),
            LeafKind::Node(id) => Some(CertificateSubject::Node(id)),
            LeafKind::ConfiguredNode => {
                named_subject.filter(|subject| matches!(subject, CertificateSubject::Node(_)))
            }
            LeafKind::Client => named_subject,
        };
        let files = tls::TlsFiles { own: Some((certificate, key)), ..self.shared_files.clone() };
        let Some(subject) = subject else {
            // The certificate has no suitable subject. Load it anyway: a file error takes
            // precedence, and the message quotes the names that the certificate does have.
            let credentials = Credentials::load_with(&files, names)?;
            let actual_names =
                credentials.certificate().map(ToString::to_string).unwrap_or_default();
            let hint = if names.has_rules() {
                "compare its names with NodeNames and UserNames in [Tls]"
            } else {
                "it needs a subject alternative name such as DNS:node-1.NAME.raft.internal or \
                 DNS:user-alice.NAME.raft.internal, or see NodeNames and UserNames in [Tls]"
            };
            return Err(LeafError::Name(format!("its certificate names {actual_names}: {hint}")));
        };
        let name = CertificateName::new(subject, &self.pki.config.cluster.name);
        let name = name.map_err(|error| LeafError::Name(error.to_string()))?;
        Ok(Credentials::load_as(&files, names, &name)?.validity().clone())
    }

    /// Returns a problem if the error is in the leaf's own files. Any other error is added to
    /// `shared_errors`.
    fn classify_error(&mut self, error: LoadError, leaf: &LeafFiles) -> Option<LeafProblem> {
        if error.file() == leaf.certificate {
            let cause =
                if error.is_revoked() { ProblemCause::Revocation } else { ProblemCause::Other };
            return Some(LeafProblem { cause, message: error.problem().to_owned() });
        }
        if error.file() == leaf.key {
            let message =
                format!("{}: {}", self.pki.directory.display_path(&leaf.key), error.problem());
            return Some(LeafProblem { cause: ProblemCause::Other, message });
        }
        if !self.shared_errors.contains(&error) {
            self.shared_errors.push(error);
        }
        None
    }

    /// Appends the `tls renew` command to each problem that a renewal would fix.
    fn add_renew_hint(
        &self,
        problems: &mut [LeafProblem],
        leaf: &LeafFiles,
        certificate: &Certificate,
    ) {
        // This tool can renew only what it has issued.
        let is_named_by_this_tool = certificate.name.is_some() || leaf.kind == LeafKind::Gate;
        let Some(authority) = self.cas.first() else { return };
        if !is_named_by_this_tool || !certificate.is_signed_by(authority) {
            return;
        }
        // A certificate can't outlive its CA, so the CA may have to be renewed instead.
        let is_limited_by_ca = authority.not_after <= certificate.not_after;
        for problem in problems {
            let stem = match problem.cause {
                ProblemCause::Expiry if is_limited_by_ca => CA_STEM,
                ProblemCause::Expiry | ProblemCause::Revocation => leaf.stem.as_str(),
                ProblemCause::Other => continue,
            };
            problem.message += &format!(" ({})", self.pki.suggest("renew", &[stem]));
        }
    }

    /// Returns a row for each CA in ca.pem. All problems go into the first row, which is the
    /// current CA's: a previous CA is trusted until it is removed, even without its key.
    fn check_authorities(&self) -> Vec<CertificateStatusJson> {
        let row = |certificate: Option<&Certificate>, problems| CertificateStatusJson {
            certificate: CertificateJson::new(CA_STEM, certificate, &self.pki.directory),
            ca: certificate.map(Certificate::ca_name),
            problems,
        };
        let problems = self.authority_problems();
        let mut rows = vec![row(self.cas.first(), problems)];
        for previous in self.cas.iter().skip(1) {
            rows.push(row(Some(previous), Vec::new()));
        }
        rows
    }

    fn authority_problems(&self) -> Vec<String> {
        let directory = &self.pki.directory;
        let mut problems = self.shared_problems(&self.shared_files.ca);
        let ca_only_files = tls::TlsFiles { revoked: None, ..self.shared_files.clone() };
        let Ok(credentials) = Credentials::load(&ca_only_files) else { return problems };
        if let Some(mut expiry_problem) = credentials.validity().problem(SystemTime::now()) {
            // If raft.ini lists certificate names, the CA is managed by another tool.
            if !self.pki.settings.names.has_rules() {
                expiry_problem += &format!(" ({})", self.pki.suggest("renew", &[CA_STEM]));
            }
            problems.push(expiry_problem);
        }
        // The CA key belongs in a safer place, so it may be missing. If present, it must match the
        // certificate.
        let key = directory.key_path(CA_STEM);
        if key.exists()
            && let Err(error) = ServerCertificate::load(self.shared_files.ca.clone(), key)
        {
            problems.push(format!("{}: {}", directory.display_path(error.file()), error.problem()));
        }
        problems
    }

    /// Returns a row for the revocation lists if they have a problem.
    fn check_revocation_lists(&self) -> Option<CertificateStatusJson> {
        let mut problems = self.shared_problems(self.shared_files.revoked.as_ref()?);
        // `tls revoke` must be able to read them, too.
        if problems.is_empty()
            && let Err(error) = self.pki.directory.read_revocations()
        {
            problems.push(error.message().to_owned());
        }
        let certificate = CertificateJson::new(REVOKED_STEM, None, &self.pki.directory);
        (!problems.is_empty()).then_some(CertificateStatusJson { certificate, ca: None, problems })
    }

    fn shared_problems(&self, path: &Path) -> Vec<String> {
        let errors = self.shared_errors.iter().filter(|error| error.file() == path);
        errors.map(|error| error.problem().to_owned()).collect()
    }
}

/// Why a certificate can't be used.
enum LeafError {
    File(LoadError),
    /// The certificate names no node or user of the cluster.
    Name(String),
}

impl From<LoadError> for LeafError {
    fn from(error: LoadError) -> LeafError {
        LeafError::File(error)
    }
}
