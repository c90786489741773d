//! Finds what is wrong with certificates, by loading them with the code of nodes, clients and gates.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use raft_node::model::NodeId;
use raft_node::tls::{
    self, CertificateName, Credentials, Holder, LoadError, ServerCertificate, Validity,
};
use serde::Serialize;

use super::Files;
use super::object::CertificateObject;
use crate::error::CliError;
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
    let holders: Vec<Checked> = pairs(files)?.iter().map(|pair| check.holder(pair)).collect();
    if holders.is_empty() && !check.shared.ca.exists() {
        return Ok(Vec::new());
    }
    Ok(check.authorities().into_iter().chain(holders).chain(check.revocations()).collect())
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
    /// Without a number, the node that the certificate names.
    Node(Option<NodeId>),
    Client,
    Gate,
}

impl Loader {
    fn of_file(name: &str) -> Loader {
        match name.strip_prefix("node-").and_then(|id| NodeId::new(id.parse().ok()?)) {
            Some(id) => Loader::Node(Some(id)),
            None if Subject::gate_of(name).is_some() => Loader::Gate,
            None => Loader::Client,
        }
    }
}

/// The certificates in the directory but those of the CAs, and those that raft.ini names, if they are on
/// this machine.
fn pairs(files: &Files) -> Result<Vec<Pair>, CliError> {
    let Files { directory, settings, .. } = files;
    let mut pairs = Vec::new();
    for name in directory.names()?.into_iter().filter(|name| name != AUTHORITY) {
        let certificate = directory.pem_path(&name);
        let mut key = directory.key_path(&name);
        let loader = Loader::of_file(&name);
        if let (Loader::Node(Some(id)), false) = (loader, key.exists()) {
            key = settings.node_files(id).1;
        }
        pairs.push(Pair { name, certificate, key, loader });
    }
    let node = settings.certificate.clone().map(|certificate| {
        let usual = match first(&certificate).and_then(|first| first.holder(&settings.names)) {
            Some(Holder::Node(id)) => settings.node_files(id).1,
            _ => certificate.with_extension("key"),
        };
        (certificate, settings.key.clone().unwrap_or(usual))
    });
    for (named, loader) in [(node, Loader::Node(None)), (files.gate.clone(), Loader::Gate)] {
        let Some((certificate, key)) = named.filter(|(path, _)| path.exists()) else { continue };
        let real = |path: &Path| fs::canonicalize(path).ok();
        pairs.retain(|pair| real(&pair.certificate) != real(&certificate));
        let name = certificate.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        pairs.push(Pair { name, certificate, key, loader });
    }
    Ok(pairs)
}

fn all(path: &Path) -> Vec<Certificate> {
    let text = fs::read(path).unwrap_or_default();
    Certificate::read_all(&text).unwrap_or_default()
}

fn first(path: &Path) -> Option<Certificate> {
    all(path).into_iter().next()
}

/// Loads certificates, and collects what is wrong with the files that they share.
struct Check<'a> {
    files: &'a Files,
    /// ca.pem and revoked.pem.
    shared: tls::Files,
    shared_errors: Vec<LoadError>,
}

impl<'a> Check<'a> {
    fn new(files: &'a Files) -> Check<'a> {
        let shared = tls::Files { own: None, ..tls::Files::of_client(&files.settings) };
        let shared_errors = Credentials::load(&shared).err().into_iter().collect();
        Check { files, shared, shared_errors }
    }

    /// The certificate of a node, a user or a gate.
    fn holder(&mut self, pair: &Pair) -> Checked {
        let directory = &self.files.directory;
        let chain = all(&pair.certificate);
        let mut problems = match self.load(pair, chain.first()) {
            Ok(validity) => validity.problem(SystemTime::now()).into_iter().collect(),
            Err(Unusable::Name(text)) => vec![text],
            Err(Unusable::File(error)) => self.own_problem(error, pair).into_iter().collect(),
        };
        if let [certificate] = &chain[..] {
            // A gate has no revocation list.
            let is_revoked = || {
                directory.revocations().ok().flatten().is_some_and(|it| it.contains(certificate))
            };
            if pair.loader == Loader::Gate && is_revoked() {
                problems.push("its certificate was revoked: issue another one".to_owned());
            }
            self.advise(&mut problems, pair, certificate);
        }
        let mut certificate = CertificateObject::new(&pair.name, chain.first(), directory);
        certificate.file = directory.named(&pair.certificate);
        Checked { certificate, problems }
    }

    fn load(&self, pair: &Pair, first: Option<&Certificate>) -> Result<Validity, Unusable> {
        let own = (pair.certificate.clone(), pair.key.clone());
        let names = &self.files.settings.names;
        let named = first.and_then(|first| first.holder(names));
        let holder = match pair.loader {
            Loader::Gate => return Ok(ServerCertificate::load(own.0, own.1)?.validity()),
            Loader::Node(Some(id)) => Some(Holder::Node(id)),
            Loader::Node(None) => named.filter(|holder| matches!(holder, Holder::Node(_))),
            Loader::Client => named,
        };
        let files = tls::Files { own: Some(own), ..self.shared.clone() };
        let Some(holder) = holder else {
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

    /// The text of an error, unless it belongs in the row of a shared file.
    fn own_problem(&mut self, error: LoadError, pair: &Pair) -> Option<String> {
        if error.file() == pair.certificate {
            return Some(error.problem().to_owned());
        }
        if error.file() == pair.key {
            return Some(format!("{}: {}", self.files.directory.named(&pair.key), error.problem()));
        }
        if !self.shared_errors.contains(&error) {
            self.shared_errors.push(error);
        }
        None
    }

    /// Adds the command that renews a certificate, if this tool has made it and that is the remedy.
    fn advise(&self, problems: &mut [String], pair: &Pair, certificate: &Certificate) {
        let is_ours = certificate.name.is_some() || pair.loader == Loader::Gate;
        let authority = first(&self.shared.ca).filter(|it| is_ours && certificate.is_signed_by(it));
        let Some(authority) = authority else { return };
        for problem in problems {
            // A certificate can't last longer than its CA.
            let is_by_ca = problem.ends_with("renew it") && authority.ends <= certificate.ends;
            if problem.ends_with("renew it") || problem.contains("revoked") {
                let renewed = if is_by_ca { AUTHORITY } else { &pair.name };
                *problem += &format!(" (`raft-ctl tls renew {renewed}`)");
            }
        }
    }

    /// The CAs. The problems are in the first row: an earlier CA is trusted until it is removed, also
    /// without its key.
    fn authorities(&self) -> Vec<Checked> {
        let (directory, path) = (&self.files.directory, &self.shared.ca);
        let mut problems = self.shared_problems(path);
        if let Ok(credentials) =
            Credentials::load(&tls::Files { revoked: None, ..self.shared.clone() })
        {
            let end = credentials.validity().problem(SystemTime::now());
            problems.extend(end.map(|end| match self.files.settings.names.are_given() {
                true => end,
                false => format!("{end} (`raft-ctl tls renew {AUTHORITY}`)"),
            }));
            // The key belongs in a safer place, so it may be missing.
            let key = directory.key_path(AUTHORITY);
            let loaded = key.exists().then(|| ServerCertificate::load(path.clone(), key));
            if let Some(Err(error)) = loaded {
                problems.push(format!("{}: {}", directory.named(error.file()), error.problem()));
            }
        }
        let object = |certificate| CertificateObject::new(AUTHORITY, certificate, directory);
        let all = all(path);
        let mut rows = vec![Checked { certificate: object(all.first()), problems }];
        let earlier = all.iter().skip(1).map(|it| object(Some(it)));
        rows.extend(earlier.map(|certificate| Checked { certificate, problems: Vec::new() }));
        rows
    }

    /// The revocation lists, if something is wrong with them.
    fn revocations(&self) -> Option<Checked> {
        let mut problems = self.shared_problems(self.shared.revoked.as_ref()?);
        // `tls revoke` must be able to read them, too.
        if let (true, Err(error)) = (problems.is_empty(), self.files.directory.revocations()) {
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
    /// It is for nobody of the cluster.
    Name(String),
}

impl From<LoadError> for Unusable {
    fn from(error: LoadError) -> Unusable {
        Unusable::File(error)
    }
}
