//! Checks each step of a CA rotation against what the running nodes have loaded, and performs the
//! last one.
//!
//! The nodes must trust a CA before it signs their certificates or those of their clients. A CA may
//! be removed once no node and no connected client has a certificate from it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, mem, thread};

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{Output, pluralize, print_note};

use super::ClusterPki;
use super::display::WrittenFilesJson;
use super::nodes::query_nodes;
use super::renew::is_foreign_gate_certificate;
use crate::tls::{
    CA_STEM, Certificate, Clients, IfExists, LoadedCertificates, Subject, describe_ca, find_ca,
};

/// How long to wait for nodes and clients without `--timeout`. A node loads changed files within
/// ten seconds.
const DEFAULT_WAIT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A client that has reloaded its certificate replaces each connection only when it next uses it.
/// A connection counts as such a leftover if it has been idle for this long, and its holder has
/// another with a new certificate. A gate sends a request every second.
const LEFTOVER_IDLE_TIME: Duration = Duration::from_secs(5);

/// The name of a node, and what it has reported.
type NamedNode = (String, LoadedCertificates);

/// What speaks against a step.
struct Obstacles {
    /// What the nodes have reported.
    reported: Vec<String>,
    /// The nodes that haven't reported, each with the reason.
    unknown: Vec<String>,
}

impl Obstacles {
    /// Applies `check` to the nodes, and repeats that while there is hope that files which were just
    /// copied will be loaded.
    fn find(
        clients: Clients,
        pki: &ClusterPki,
        check: impl Fn(&[NamedNode]) -> Vec<String>,
    ) -> Obstacles {
        let start = Instant::now();
        let mut is_wait_announced = false;
        loop {
            let (mut nodes, mut unknown) = (Vec::new(), Vec::new());
            for node in query_nodes(clients, pki) {
                match node.loaded {
                    Ok(Some(loaded)) => nodes.push((node.name, loaded)),
                    // It would load its files, whichever they are, when TLS is turned on again.
                    Ok(None) => unknown.push(format!("{} has TLS turned off", node.name)),
                    Err(error) => unknown.push(format!("{} {error}", node.name)),
                }
            }
            let obstacles = Obstacles { reported: check(&nodes), unknown };
            let is_time_up = start.elapsed() >= pki.global.timeout.unwrap_or(DEFAULT_WAIT);
            if obstacles.reported.is_empty() || pki.global.dry_run || is_time_up {
                return obstacles;
            }
            if !mem::replace(&mut is_wait_announced, true) {
                print_note(&format!("waiting for files to be loaded: {}", obstacles.reported[0]));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails if there is any obstacle. `risk` says what would break, and `remedy` how to remove the
    /// reported obstacles.
    fn require_none(self, risk: &str, remedy: &str) -> Result<(), CliError> {
        let hint = match (self.reported.is_empty(), self.unknown.is_empty()) {
            (true, true) => return Ok(()),
            (false, true) => remedy.to_owned(),
            (true, false) => {
                format!("{ASK_REMEDY}, or check their hosts yourself and add --offline")
            }
            (false, false) => format!("{remedy}. Also {ASK_REMEDY}"),
        };
        Err(CliError::new(ErrorCode::RotationUnsafe, risk)
            .details(self.reported.into_iter().chain(self.unknown))
            .hint(format!("{hint}; nothing was written")))
    }
}

const ASK_REMEDY: &str = "make sure that every node runs this release and responds to you";

/// Adds the reason why the node hasn't loaded its files, if it has tried.
fn with_load_error(obstacle: String, node: &LoadedCertificates) -> String {
    match &node.load_error {
        Some(error) => format!("{obstacle}, and can't load its files: {error}"),
        None => obstacle,
    }
}

/// Finds the nodes that don't trust `ca`.
fn find_distrust(ca: &Certificate, pki: &ClusterPki) -> Obstacles {
    Obstacles::find(Clients::Omit, pki, |nodes| {
        let distrusting = nodes.iter().filter(|(_, node)| !ca.is_among(&node.cas));
        distrusting
            .map(|(name, node)| with_load_error(format!("{name} doesn't trust the new CA"), node))
            .collect()
    })
}

fn require_trust(ca: &Certificate, obstacles: Obstacles) -> Result<(), CliError> {
    let risk = format!("nodes may reject certificates from the CA {:?}", ca.ca_name());
    obstacles.require_none(&risk, "copy ca.pem to every host first")
}

/// Returns the CA that signs, if ca.pem has others too.
fn rotating_ca(pki: &ClusterPki) -> Result<Option<Certificate>, CliError> {
    if pki.directory.read_certificates(CA_STEM)?.is_none_or(|cas| cas.len() == 1) {
        return Ok(None);
    }
    Ok(Some(pki.directory.load_unexpired_authority()?.certificate))
}

/// Fails if a node would reject new certificates for `subjects`. They replace nothing that works,
/// so a node that is down, perhaps the one to be replaced, is no obstacle.
pub(super) fn check_issue(
    subjects: &[(String, Subject)],
    pki: &ClusterPki,
) -> Result<(), CliError> {
    // Nodes never see the certificate with which a gate serves its clients.
    if subjects.iter().all(|(_, subject)| matches!(subject, Subject::Gate(_))) {
        return Ok(());
    }
    let Some(ca) = rotating_ca(pki)? else { return Ok(()) };
    require_trust(&ca, Obstacles { unknown: Vec::new(), ..find_distrust(&ca, pki) })
}

/// Fails if `tls renew` with these `names` would move a node or user to a CA that some node may not
/// trust. With `is_offline`, only the nodes that respond count.
pub(super) fn check_renewal(
    names: &[String],
    is_offline: bool,
    pki: &ClusterPki,
) -> Result<(), CliError> {
    if names.iter().any(|name| name == CA_STEM) {
        return Ok(());
    }
    let Some(ca) = rotating_ca(pki)? else { return Ok(()) };
    let mut moving = Vec::new();
    for stem in if names.is_empty() { pki.directory.list_stems()? } else { names.to_vec() } {
        let certificate = pki.require_certificates(&stem)?.remove(0);
        let is_skipped = names.is_empty() && is_revoked(&certificate, pki)?;
        if !is_skipped && certificate.name.is_some() && !certificate.is_signed_by(&ca) {
            moving.push(certificate);
        }
    }
    if moving.is_empty() {
        return Ok(());
    }
    let mut obstacles = find_distrust(&ca, pki);
    // Expired certificates keep the nodes from being asked, and nothing that works is replaced.
    if is_offline || moving.iter().all(|certificate| certificate.not_after < SystemTime::now()) {
        obstacles.unknown.clear();
    }
    require_trust(&ca, obstacles)
}

fn is_revoked(certificate: &Certificate, pki: &ClusterPki) -> Result<bool, CliError> {
    Ok(pki.directory.read_revocations()?.is_some_and(|lists| lists.contains(certificate)))
}

/// `tls revoke ca`: removes all CAs from ca.pem except those in the file `keep`, by default the one
/// that signs.
pub(super) fn remove_previous_cas(
    keep: Option<&Path>,
    is_offline: bool,
    pki: &ClusterPki,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = &pki.directory;
    let cas = pki.require_certificates(CA_STEM)?;
    let wanted = match keep {
        Some(path) => read_kept_cas(path, &cas)?,
        None if !directory.key_path(CA_STEM).exists() => {
            return Err(CliError::usage("without ca.key, it isn't known which CA is the new one")
                .hint("restore ca.key, or name a file with the new CA, with --keep; nothing was written"));
        }
        None => vec![directory.load_authority()?.certificate],
    };
    let (kept, removed): (Vec<_>, Vec<_>) = cas.into_iter().partition(|ca| ca.is_among(&wanted));
    if removed.is_empty() {
        let hint = match keep {
            Some(_) => "--keep names all of them".to_owned(),
            None => format!("{} creates the next one", pki.suggest("renew", &[CA_STEM])),
        };
        let count = pluralize(kept.len() as u64, "CA", "CAs");
        return Err(CliError::usage(format!("ca.pem has only {count}"))
            .hint(format!("{hint}; nothing was written")));
    }
    check_local_certificates(&kept, keep.is_some(), pki)?;
    check_dependents(&kept, is_offline, pki)?;
    directory.write_certificates(CA_STEM, &kept, IfExists::Replace)?;
    if out.is_json() {
        let names = &[CA_STEM.to_owned()];
        let revoked = directory.read_revocations()?.unwrap_or_default().revoked_count();
        WrittenFilesJson::Revocations { names, revoked }.print_json(directory, out)
    } else if directory.dry_run {
        out.print_line("ca.pem would keep only the current CA")
    } else {
        out.print_wrapped(
            "ca.pem has only the current CA. Copy it to every host, once the gates and the clients \
             that aren't connected now have their new certificates too.",
            0,
        )
    }
}

/// Fails if a node or client needs a CA that isn't `kept`. `is_offline` waives the clients and the
/// nodes that don't respond, but never a node that says that it would be locked out.
fn check_dependents(
    kept: &[Certificate],
    is_offline: bool,
    pki: &ClusterPki,
) -> Result<(), CliError> {
    let clients = if is_offline { Clients::Omit } else { Clients::Include };
    let mut obstacles = Obstacles::find(clients, pki, |nodes| find_dependents(nodes, kept));
    let mut remedy = "copy the new certificates to those hosts".to_owned();
    if is_offline {
        obstacles.unknown.clear();
    } else {
        remedy += ", and restart the clients that keep old ones; --offline locks out such clients";
    }
    obstacles.require_none("the previous CA may still be needed", &remedy)
}

/// Reads the CAs that `--keep` names, which must be among `cas`.
fn read_kept_cas(path: &Path, cas: &[Certificate]) -> Result<Vec<Certificate>, CliError> {
    let text = fs::read(path).map_err(|error| CliError::file_io(path, "read", &error))?;
    let kept = Certificate::parse_pem(&text).map_err(|reason| {
        CliError::usage(format!("{} can't be used: {reason}", path.display()))
            .hint("--keep needs the certificate of the new CA; nothing was written")
    })?;
    match kept.iter().find(|ca| !ca.is_among(cas)) {
        Some(ca) => Err(CliError::usage(format!("{:?} isn't in ca.pem", ca.ca_name()))
            .hint("append the new CA to ca.pem on every host first; nothing was written")),
        None => Ok(kept),
    }
}

/// Fails if a certificate in the directory is still accepted, but doesn't come from a `kept` CA.
fn check_local_certificates(
    kept: &[Certificate],
    is_external: bool,
    pki: &ClusterPki,
) -> Result<(), CliError> {
    let mut stems = Vec::new();
    for stem in pki.directory.list_stems()?.into_iter().filter(|stem| stem != CA_STEM) {
        let chain = pki.require_certificates(&stem)?;
        if find_ca(&chain, kept).is_none()
            && !is_foreign_gate_certificate(&stem, &chain[0])
            && !is_revoked(&chain[0], pki)?
        {
            stems.push(stem);
        }
    }
    if stems.is_empty() {
        return check_own_certificate(kept, pki);
    }
    let renew = format!("run {} and copy the new certificates first", pki.suggest("renew", &stems));
    let remedy = if is_external {
        "replace these files with certificates from the new CA, or delete them".to_owned()
    } else if pki.settings.names.has_rules() {
        format!("to keep your company's CA, name its file with --keep; otherwise {renew}")
    } else {
        renew
    };
    Err(CliError::usage(format!("{} would no longer be accepted", stems.join(", ")))
        .hint(format!("{remedy}; nothing was written")))
}

/// Fails if `--cert` doesn't come from a `kept` CA. The nodes don't list the client that asks them.
fn check_own_certificate(kept: &[Certificate], pki: &ClusterPki) -> Result<(), CliError> {
    let Some(path) = &pki.global.cert else { return Ok(()) };
    let chain = fs::read(path).ok().and_then(|text| Certificate::parse_pem(&text).ok());
    if chain.is_none_or(|chain| find_ca(&chain, kept).is_some()) {
        return Ok(());
    }
    Err(CliError::usage(format!("your own {} would no longer be accepted", path.display()))
        .hint("replace it with a certificate from the new CA first; nothing was written"))
}

/// Describes the nodes and clients whose certificates don't come from a `kept` CA.
fn find_dependents(nodes: &[NamedNode], kept: &[Certificate]) -> Vec<String> {
    let is_kept = |chain: &[Certificate]| find_ca(chain, kept).is_some();
    let groups = nodes.iter().flat_map(|(_, node)| &node.clients);
    let renewed_holders: BTreeSet<&String> = groups
        .filter(|(chain, _)| is_kept(chain))
        .flat_map(|(_, group)| group.holders.keys())
        .collect();
    let mut obstacles = Vec::new();
    for (name, node) in nodes.iter().filter(|(_, node)| !is_kept(&node.chain)) {
        let obstacle = format!("{name} uses a certificate from {:?}", node.ca_name());
        obstacles.push(with_load_error(obstacle, node));
    }
    for (name, node) in nodes {
        for (chain, group) in node.clients.iter().filter(|(chain, _)| !is_kept(chain)) {
            let ca = describe_ca(chain, &node.cas).unwrap_or_default();
            for (holder, idle) in &group.holders {
                if *idle < LEFTOVER_IDLE_TIME || !renewed_holders.contains(holder) {
                    obstacles
                        .push(format!("{holder} reaches {name} with a certificate from {ca:?}"));
                }
            }
            if group.has_more {
                obstacles.push(format!("{name} has more clients from {ca:?} than it can list"));
            }
        }
        if node.has_more_clients {
            obstacles.push(format!("{name} has clients from more CAs than it can list"));
        }
    }
    obstacles
}
