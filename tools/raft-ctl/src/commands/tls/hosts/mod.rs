//! `init` and `host`: write raft.ini, the certificates, and a directory for each host. They change
//! no node: the settings in raft.ini make the nodes turn permissions on, and join.

mod directory;
mod ini_text;
mod summary;

use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use raft_ctl_args::{GlobalArgs, Host, HostCommand, InitArgs};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{Output, print_note};
use raft_model::NodeId;
use raft_ops::config::{self, DEFAULT_PATHS, LoadedConfig, Overrides};
use raft_ops::daemon::disable_core_dumps;

pub(super) use self::directory::update_directories;
use self::directory::{HostDirectory, is_taken, read_with_mode};
use self::ini_text::{IniText, node_label};
use self::summary::Summary;
use super::{ClusterPki, init, renew, rotation};
use crate::tls::{CA_STEM, IfExists, TlsDirectory};

const CONFIG_MODE: u32 = 0o644;

/// A version of raft.ini.
struct ClusterFile {
    path: PathBuf,
    text: IniText,
    loaded: LoadedConfig,
    pki: ClusterPki,
}

impl ClusterFile {
    /// Ignores the environment, which the hosts won't have.
    fn parse(path: &Path, text: IniText, global: &GlobalArgs) -> Result<ClusterFile, CliError> {
        let (name, environment) = (path.display().to_string(), [("", ""); 0]);
        let loaded = config::parse(&name, text.0.as_bytes(), &Overrides::default(), environment)
            .map_err(|errors| {
                CliError::usage(format!("{name} would be invalid"))
                    .details(errors.format_list().lines().map(str::to_owned))
                    .hint("nothing was written")
            })?;
        let pki = ClusterPki {
            directory: TlsDirectory::new(
                loaded.tls(),
                global.dry_run,
                context::command_prefix(global),
            ),
            config: loaded.config.clone(),
            settings: loaded.tls().clone(),
            gate_files: loaded.gate().certificate_files(),
            global: global.clone(),
            context: OnceCell::new(),
        };
        Ok(ClusterFile { path: path.to_owned(), text, loaded, pki })
    }

    fn read(path: &Path, global: &GlobalArgs) -> Result<ClusterFile, CliError> {
        ClusterFile::parse(path, IniText(read_with_mode(path)?.0), global)
    }

    fn write_to(&self, path: &Path, if_exists: IfExists) -> Result<(), CliError> {
        // An existing file keeps its mode, and a link its target.
        let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let mode = read_with_mode(&target).map_or(CONFIG_MODE, |(_, mode)| mode);
        self.pki.directory.write_file(&target, &self.text.0, mode, if_exists)
    }

    fn print_warnings(&self) {
        self.loaded.warnings.iter().for_each(|warning| print_note(&warning.message));
    }
}

fn config_path(global: &GlobalArgs) -> &Path {
    global.config.as_deref().unwrap_or(Path::new(DEFAULT_PATHS[0]))
}

pub(crate) fn run_init(
    args: &InitArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    disable_core_dumps();
    // Such a name needs no escaping in raft.ini. Its certificates restrict it further.
    if !args.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Err(CliError::usage("--name must be valid in DNS").hint("nothing was written"));
    }
    let mut text = IniText::new(&args.name);
    for (id, host) in (1..=u16::MAX).filter_map(NodeId::new).zip(&args.hosts) {
        text.add_node(id, host);
    }
    let file = ClusterFile::parse(config_path(global), text, global)?;
    let pki = &file.pki;
    let ids: Vec<NodeId> = pki.config.nodes.iter().map(|node| node.id).collect();
    let hosts: Vec<_> = ids.iter().map(|id| HostDirectory::new(pki, *id)).collect();
    let mut subjects = vec![init::admin_subject(pki)?];
    for host in &hosts {
        subjects.extend(host.subjects()?);
    }
    let mut paths =
        [&file.path, &pki.directory.path].into_iter().chain(hosts.iter().map(|host| &host.path));
    if let Some(path) = paths.find(|path| is_taken(path)) {
        let message = format!("{} exists already", path.display());
        return Err(CliError::new(ErrorCode::FileExists, message).hint(
            "nothing was written: run `init` in an empty directory, or add to an existing cluster \
             with `raft-ctl host add`",
        ));
    }
    // Of two concurrent commands, one fails here.
    file.write_to(&file.path, IfExists::Fail)?;
    let write_rest = || {
        pki.directory.create()?;
        pki.issue_certificates(
            &subjects,
            &init::create_authority(args.ca_valid, pki)?,
            args.valid,
        )?;
        hosts.iter().try_for_each(|host| {
            host.write_credentials()?;
            file.write_to(&host.config_path(), IfExists::Fail)
        })
    };
    write_rest().map_err(|error| {
        error.hint("the files are incomplete: remove them, and run the command again")
    })?;
    file.print_warnings();
    Summary::new(&file, &ids).print_for_new_cluster(out)?;
    Ok(Exit::Success)
}

pub(crate) fn run_host(
    command: &HostCommand,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    disable_core_dumps();
    let path = config_path(global);
    let is_elsewhere = |error: CliError| {
        error.hint("run this in the directory where you ran `raft-ctl init`; nothing was written")
    };
    read_with_mode(path).map_err(is_elsewhere)?;
    let _lock = ClusterFile::read(path, global)?.pki.directory.lock().map_err(is_elsewhere)?;
    // Another command may have changed the file while this one waited for the lock.
    let old = ClusterFile::read(path, global)?;
    let ((id, text), validity) = match command {
        HostCommand::Add { host, valid } => (add_node(&old, host)?, *valid),
        HostCommand::Replace { replaced, host, valid } => {
            (move_node(&old, replaced, host.as_ref())?, *valid)
        }
    };
    let new = ClusterFile::parse(path, text, global)?;
    let host = HostDirectory::new(&new.pki, id);
    check_default_paths(&new)?;
    let has_changed = new.text != old.text;
    let is_edited = fs::read_to_string(host.config_path()).is_ok_and(|text| text != old.text.0);
    let renewed = issue_certificates(&host, validity, &new.pki)?;
    host.write_credentials()?;
    if is_edited {
        let (copy, saved) = (host.config_path(), host.config_path().with_extension("ini.old"));
        let (text, mode) = read_with_mode(&copy)?;
        new.pki.directory.write_file(&saved, &text, mode, IfExists::Replace)?;
        print_note(&format!(
            "{} differed from {}, and is kept as {}: repeat the edits that the host needs",
            copy.display(),
            path.display(),
            saved.display()
        ));
    }
    new.write_to(&host.config_path(), IfExists::Replace)?;
    if has_changed {
        new.write_to(path, IfExists::Replace)?;
        update_copies(&old, &new, &host)?;
    }
    new.print_warnings();
    let is_replacement = matches!(command, HostCommand::Replace { .. });
    Summary::new(&new, &[id]).print_for_new_host(is_replacement, &renewed, has_changed, out)?;
    Ok(Exit::Success)
}

/// Fails unless a node with this raft.ini finds the files in its host's directory.
fn check_default_paths(file: &ClusterFile) -> Result<(), CliError> {
    let keys = ["Directory", "Ca", "Certificate", "Key", "Revoked"];
    let Some(key) = keys.into_iter().find(|key| file.loaded.is_set("Tls", key)) else {
        return Ok(());
    };
    Err(CliError::usage(format!(
        "{} sets {key} in [Tls], unlike that of `init`",
        file.path.display()
    ))
    .hint("nothing was written: use `raft-ctl tls issue`, and copy the files yourself"))
}

/// Returns the id of the new node, and a raft.ini that lists it.
fn add_node(file: &ClusterFile, host: &Host) -> Result<(NodeId, IniText), CliError> {
    let config = &file.pki.config;
    let last = config.nodes.iter().map(|node| node.id.number()).max().unwrap_or(0);
    // The files of a removed node may still exist, and its keys must not be used again.
    let is_unused = |id: &NodeId| {
        config.node(&node_label(*id)).is_none() && !HostDirectory::new(&file.pki, *id).has_files()
    };
    let id = (last..=u16::MAX).skip(1).filter_map(NodeId::new).find(is_unused);
    let id = id.ok_or_else(|| CliError::usage("no node id is left; nothing was written"))?;
    let mut text = file.text.clone();
    text.add_node(id, host);
    if config.cluster.node_count.is_some() {
        text.set_node_count(config.nodes.len() + 1);
    }
    Ok((id, text))
}

/// Returns the id of the node `name`, and a raft.ini that has it on `host`.
fn move_node(
    file: &ClusterFile,
    name: &str,
    host: Option<&Host>,
) -> Result<(NodeId, IniText), CliError> {
    let node = file.pki.config.node(name).ok_or_else(|| {
        CliError::usage(format!("{} has no node {name:?}", file.path.display()))
            .hint("name the node by its id or label; nothing was written")
    })?;
    let mut text = file.text.clone();
    let is_new = |host: &&Host| host.name != node.host || host.port.is_some_and(|p| p != node.port);
    if let Some(host) = host.filter(is_new) {
        text.set_host(&node.label, host, node.port);
    }
    Ok((node.id, text))
}

/// Issues the certificates that a host lacks, and gives the others new keys if the CA's key is at
/// hand, so that the old host's can be revoked. Returns the stems of the latter. Fails if a
/// certificate is revoked or expired.
fn issue_certificates(
    host: &HostDirectory<'_>,
    validity: Duration,
    pki: &ClusterPki,
) -> Result<Vec<String>, CliError> {
    let revocations = pki.directory.read_revocations()?.unwrap_or_default();
    let (mut missing, mut unusable, mut renewed) = (Vec::new(), Vec::new(), Vec::new());
    let can_renew = pki.directory.key_path(CA_STEM).exists();
    for (stem, subject) in host.subjects()? {
        match pki.directory.read_certificates(&stem)? {
            None => missing.push((stem, subject)),
            Some(chain) if revocations.contains(&chain[0]) => unusable.push(stem),
            Some(chain) if chain[0].not_after < SystemTime::now() => unusable.push(stem),
            Some(_) => renewed.extend(can_renew.then_some(stem)),
        }
    }
    if !unusable.is_empty() {
        return Err(CliError::usage("the host's certificates are revoked or have expired")
            .hint(format!("run {} first; nothing was written", pki.suggest("renew", &unusable))));
    }
    if !renewed.is_empty() {
        rotation::check_renewal(&renewed, true, pki)?;
        renew::renew_certificates(&renewed, true, Some(validity), pki)?;
    }
    // The CA's key may be kept elsewhere, unless it is needed.
    if !missing.is_empty() {
        let authority = pki.directory.load_unexpired_authority()?;
        pki.directory.require_revocations(&authority)?;
        pki.issue_certificates(&missing, &authority, validity)?;
    }
    Ok(renewed)
}

/// Passes a change of raft.ini on to the other hosts' directories, unless that would lose an edit.
fn update_copies(
    old: &ClusterFile,
    new: &ClusterFile,
    changed: &HostDirectory<'_>,
) -> Result<(), CliError> {
    for host in HostDirectory::list(&new.pki).iter().filter(|host| host.path != changed.path) {
        let copy = host.config_path();
        if fs::read_to_string(&copy).is_ok_and(|text| text == old.text.0) {
            new.write_to(&copy, IfExists::Replace)?;
        } else {
            let (copy, original) = (copy.display(), old.path.display());
            print_note(&format!("{copy} differs from {original}, and is left unchanged"));
        }
    }
    Ok(())
}
