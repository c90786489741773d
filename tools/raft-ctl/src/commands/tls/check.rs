//! Finds what is wrong with certificates, by loading them with the code of nodes, clients and gates.
//!
//! A *holder* is a node, a user or a gate with a certificate and a key of its own. All holders use
//! the *shared* files: ca.pem with the certificate authorities (CAs), and revoked.pem. The result
//! has a row for each CA and each holder. An error of a shared file is reported once, in the row of
//! that file.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use raft_client::tls::{
    self, CertificateName, Credentials, Holder, LoadError, ServerCertificate, Validity,
};
use raft_ctl_core::error::CliError;
use raft_model::NodeId;
use serde::Serialize;

use super::Files;
use super::object::CertificateObject;
use crate::tls::{AUTHORITY, Certificate, REVOKED, Subject};

/// A certificate, and what is wrong with it.
#[derive(Serialize)]
pub(super) struct Checked {
    #[serde(flatten)]
    pub(super) certificate: CertificateObject,
    pub(super) problems: Vec<String>,
}

/// Checks all certificates. The result is empty if there are none.
pub(super) fn check(files: &Files) -> Result<Vec<Checked>, CliError> {
    let mut check = Check::new(files);
    // The holders come first: loading them also finds errors of the shared files.
    let holders: Vec<Checked> = pairs(files)?.iter().map(|pair| check.holder(pair)).collect();
    if holders.is_empty() && !check.shared.ca.exists() {
        return Ok(Vec::new());
    }
    let mut rows = check.authorities();
    rows.extend(holders);
    rows.extend(check.revocations());
    Ok(rows)
}

/// A certificate with its key.
struct Pair {
    /// The name of the certificate's file, without its ending.
    name: String,
    certificate: PathBuf,
    key: PathBuf,
    loader: Loader,
}

/// The program that loads a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loader {
    /// The node that the name of the file gives, as in node-2.pem.
    Node(NodeId),
    /// The node of this host, whose certificate raft.ini names. The certificate says which node it
    /// is.
    ConfiguredNode,
    Client,
    Gate,
}

impl Loader {
    fn of_file(name: &str) -> Loader {
        match name.strip_prefix("node-").and_then(|id| NodeId::new(id.parse().ok()?)) {
            Some(id) => Loader::Node(id),
            None if Subject::gate_of(name).is_some() => Loader::Gate,
            None => Loader::Client,
        }
    }
}

/// The certificates to check: those in the directory, except for the CAs', and those that raft.ini names.
fn pairs(files: &Files) -> Result<Vec<Pair>, CliError> {
    let mut pairs = Vec::new();
    for name in files.directory.names()? {
        if name != AUTHORITY {
            pairs.push(pair_in_directory(name, files));
        }
    }
    let configured = [
        (configured_node_files(files), Loader::ConfiguredNode),
        (files.gate.clone(), Loader::Gate),
    ];
    for (paths, loader) in configured {
        let Some((certificate, key)) = paths else { continue };
        // The same raft.ini may be used on all hosts, so the file may be on another one.
        if !certificate.exists() {
            continue;
        }
        // If it lies in the directory, it is checked only once, as raft.ini uses it.
        let real_path = |path: &Path| fs::canonicalize(path).ok();
        pairs.retain(|pair| real_path(&pair.certificate) != real_path(&certificate));
        let name = certificate.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        pairs.push(Pair { name, certificate, key, loader });
    }
    Ok(pairs)
}

fn pair_in_directory(name: String, files: &Files) -> Pair {
    let certificate = files.directory.pem_path(&name);
    let mut key = files.directory.key_path(&name);
    let loader = Loader::of_file(&name);
    // raft.ini may keep a node's key elsewhere.
    if let Loader::Node(id) = loader
        && !key.exists()
    {
        key = configured_key_of_node(id, files);
    }
    Pair { name, certificate, key, loader }
}

/// The paths of the certificate and the key that `[Tls]` names for the node of this host.
fn configured_node_files(files: &Files) -> Option<(PathBuf, PathBuf)> {
    let settings = &files.settings;
    let certificate = settings.certificate.clone()?;
    let holder = first_certificate(&certificate).and_then(|first| first.holder(&settings.names));
    let default_key = match holder {
        Some(Holder::Node(id)) => configured_key_of_node(id, files),
        _ => certificate.with_extension("key"),
    };
    Some((certificate, settings.key.clone().unwrap_or(default_key)))
}

fn configured_key_of_node(id: NodeId, files: &Files) -> PathBuf {
    let (_certificate, key) = files.settings.node_files(id);
    key
}

/// Empty if the file can't be read. Loading it reports why.
fn read_certificates(path: &Path) -> Vec<Certificate> {
    let text = fs::read(path).unwrap_or_default();
    Certificate::read_all(&text).unwrap_or_default()
}

fn first_certificate(path: &Path) -> Option<Certificate> {
    read_certificates(path).into_iter().next()
}

/// Something that is wrong with a holder's certificate or key.
struct Problem {
    cause: Cause,
    text: String,
}

/// The cause of a problem, as far as it decides whether renewing the certificate helps.
#[derive(Clone, Copy)]
enum Cause {
    /// The certificate or its CA has expired, or does so soon.
    Expiry,
    Revocation,
    Other,
}

impl Problem {
    fn of_validity(validity: &Validity) -> Option<Problem> {
        let now = SystemTime::now();
        let text = validity.problem(now)?;
        let cause = if validity.has_begun(now) { Cause::Expiry } else { Cause::Other };
        Some(Problem { cause, text })
    }
}

/// Loads certificates, and collects what is wrong with the files that they share.
struct Check<'a> {
    files: &'a Files,
    /// ca.pem and revoked.pem.
    shared: tls::Files,
    /// Each error of a shared file once. Loading a holder's certificate may add one.
    shared_errors: Vec<LoadError>,
}

impl<'a> Check<'a> {
    fn new(files: &'a Files) -> Check<'a> {
        let shared = tls::Files { own: None, ..tls::Files::of_client(&files.settings) };
        let shared_errors = Credentials::load(&shared).err().into_iter().collect();
        Check { files, shared, shared_errors }
    }

    /// Checks the certificate of a node, a user or a gate.
    fn holder(&mut self, pair: &Pair) -> Checked {
        let directory = &self.files.directory;
        let chain = read_certificates(&pair.certificate);
        let mut problems: Vec<Problem> = match self.load(pair, chain.first()) {
            Ok(validity) => Problem::of_validity(&validity).into_iter().collect(),
            Err(Unusable::Name(text)) => vec![Problem { cause: Cause::Other, text }],
            Err(Unusable::File(error)) => self.own_problem(error, pair).into_iter().collect(),
        };
        // A longer chain is from another CA, so this tool can neither revoke nor renew it.
        if let [certificate] = &chain[..] {
            // A gate loads no revocation list, so `load` hasn't checked that.
            if pair.loader == Loader::Gate && self.is_revoked(certificate) {
                let text = "its certificate was revoked: issue another one".to_owned();
                problems.push(Problem { cause: Cause::Revocation, text });
            }
            self.add_renew_command(&mut problems, pair, certificate);
        }
        let mut certificate = CertificateObject::new(&pair.name, chain.first(), directory);
        certificate.file = directory.named(&pair.certificate);
        let problems = problems.into_iter().map(|problem| problem.text).collect();
        Checked { certificate, problems }
    }

    fn is_revoked(&self, certificate: &Certificate) -> bool {
        match self.files.directory.revocations() {
            Ok(Some(revocations)) => revocations.contains(certificate),
            Ok(None) | Err(_) => false,
        }
    }

    /// Loads a pair as its program would. `first` is the first certificate in its file.
    fn load(&self, pair: &Pair, first: Option<&Certificate>) -> Result<Validity, Unusable> {
        let certificate = pair.certificate.clone();
        let key = pair.key.clone();
        let names = &self.files.settings.names;
        let named_holder = first.and_then(|first| first.holder(names));
        let holder = match pair.loader {
            Loader::Gate => return Ok(ServerCertificate::load(certificate, key)?.validity()),
            Loader::Node(id) => Some(Holder::Node(id)),
            Loader::ConfiguredNode => {
                named_holder.filter(|holder| matches!(holder, Holder::Node(_)))
            }
            Loader::Client => named_holder,
        };
        let files = tls::Files { own: Some((certificate, key)), ..self.shared.clone() };
        let Some(holder) = holder else {
            // The certificate names no suitable holder. It is loaded all the same: an error of the
            // files takes precedence, and the message quotes the names that the certificate does
            // have.
            let loaded = Credentials::load_with(&files, names)?;
            let own = loaded.certificate().map(ToString::to_string).unwrap_or_default();
            let remedy = match names.are_given() {
                true => "compare its names with NodeNames and UserNames in [Tls]",
                false => {
                    "it needs a subject alternative name such as DNS:node-1.NAME.raft.internal or \
                     DNS:user-alice.NAME.raft.internal, or see NodeNames and UserNames in [Tls]"
                }
            };
            return Err(Unusable::Name(format!("its certificate names {own}: {remedy}")));
        };
        let name = CertificateName::new(holder, &self.files.config.cluster.name);
        let name = name.map_err(|error| Unusable::Name(error.to_string()))?;
        Ok(Credentials::load_as(&files, names, &name)?.validity().clone())
    }

    /// The problem, if the error is in the pair's own files. Any other is added to `shared_errors`.
    fn own_problem(&mut self, error: LoadError, pair: &Pair) -> Option<Problem> {
        if error.file() == pair.certificate {
            let cause = if error.is_revoked() { Cause::Revocation } else { Cause::Other };
            return Some(Problem { cause, text: error.problem().to_owned() });
        }
        if error.file() == pair.key {
            let text = format!("{}: {}", self.files.directory.named(&pair.key), error.problem());
            return Some(Problem { cause: Cause::Other, text });
        }
        if !self.shared_errors.contains(&error) {
            self.shared_errors.push(error);
        }
        None
    }

    /// Adds the command that renews a certificate to each problem that this would solve.
    fn add_renew_command(&self, problems: &mut [Problem], pair: &Pair, certificate: &Certificate) {
        // This tool can renew only what it has issued.
        let is_named_by_this_tool = certificate.name.is_some() || pair.loader == Loader::Gate;
        let Some(authority) = first_certificate(&self.shared.ca) else { return };
        if !is_named_by_this_tool || !certificate.is_signed_by(&authority) {
            return;
        }
        // A certificate can't last longer than its CA, so that may have to be renewed instead.
        let is_limited_by_ca = authority.ends <= certificate.ends;
        for problem in problems {
            let name = match problem.cause {
                Cause::Expiry if is_limited_by_ca => AUTHORITY,
                Cause::Expiry | Cause::Revocation => pair.name.as_str(),
                Cause::Other => continue,
            };
            problem.text += &format!(" (`raft-ctl tls renew {name}`)");
        }
    }

    /// A row for each CA in ca.pem. All problems go into the first, that of the current CA: an earlier
    /// one is trusted until it is removed, also without its key.
    fn authorities(&self) -> Vec<Checked> {
        let row = |certificate, problems| Checked {
            certificate: CertificateObject::new(AUTHORITY, certificate, &self.files.directory),
            problems,
        };
        let problems = self.problems_of_authority();
        let certificates = read_certificates(&self.shared.ca);
        let mut rows = vec![row(certificates.first(), problems)];
        for earlier in certificates.iter().skip(1) {
            rows.push(row(Some(earlier), Vec::new()));
        }
        rows
    }

    fn problems_of_authority(&self) -> Vec<String> {
        let directory = &self.files.directory;
        let mut problems = self.shared_problems(&self.shared.ca);
        let only_ca = tls::Files { revoked: None, ..self.shared.clone() };
        let Ok(credentials) = Credentials::load(&only_ca) else { return problems };
        if let Some(mut expiry) = credentials.validity().problem(SystemTime::now()) {
            // With names in raft.ini, the CA is another tool's.
            if !self.files.settings.names.are_given() {
                expiry += &format!(" (`raft-ctl tls renew {AUTHORITY}`)");
            }
            problems.push(expiry);
        }
        // The key belongs in a safer place, so it may be missing. If it is here, it must fit.
        let key = directory.key_path(AUTHORITY);
        if key.exists()
            && let Err(error) = ServerCertificate::load(self.shared.ca.clone(), key)
        {
            problems.push(format!("{}: {}", directory.named(error.file()), error.problem()));
        }
        problems
    }

    /// A row for the revocation lists, if something is wrong with them.
    fn revocations(&self) -> Option<Checked> {
        let mut problems = self.shared_problems(self.shared.revoked.as_ref()?);
        // `tls revoke` must be able to read them, too.
        if problems.is_empty()
            && let Err(error) = self.files.directory.revocations()
        {
            problems.push(error.message().to_owned());
        }
        let certificate = CertificateObject::new(REVOKED, None, &self.files.directory);
        (!problems.is_empty()).then_some(Checked { certificate, problems })
    }

    fn shared_problems(&self, path: &Path) -> Vec<String> {
        let errors = self.shared_errors.iter().filter(|error| error.file() == path);
        errors.map(|error| error.problem().to_owned()).collect()
    }
}

/// Why a certificate can't be used.
enum Unusable {
    File(LoadError),
    /// It names no node or user of the cluster.
    Name(String),
}

impl From<LoadError> for Unusable {
    fn from(error: LoadError) -> Unusable {
        Unusable::File(error)
    }
}
