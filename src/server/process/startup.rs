//! Node startup: binds the ports, opens or repairs the data directory, and runs the event loop.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mio::net::TcpListener;
use raft_model::events::{LogEvent, log_event};
use raft_model::{NodeId, Time};
use raft_ops::config::{self, Address, Config, LoadedConfig, NodeConfig, Overrides, StorageClass};
use raft_ops::daemon::{self, EventRecorder, ServiceManager};
use raft_storage::{EVENT_FILES, FileSystemType, RealDisk, StorageDirectory, exit_on_sigbus};
use signal_hook::consts::SIGXFSZ;
use socket2::Socket;

use super::banner::{StartupBanner, durability_warnings};
use super::certificates::{self, CertificateWatcher};
use super::directory_watcher::DirectoryWatcher;
use super::event_loop::{self, EventLoop, ReloadState};
use super::member_record;
use super::memory_rlimit::MemoryRlimit;
use super::misplaced_data::MisplacedDataSearch;
use super::signals::Signals;
use super::startup_monitor::{StartupActivity, run_monitored};
use crate::bootstrap::BootstrapMode;
use crate::connections::sockets::{self, BindError, RESOLVE_TIMEOUT};
use crate::data::directory::{
    DataDirectory, OpenedDirectory, absolute_data_path, open, open_options,
};
use crate::data::new_epoch;
use crate::data::repair::{RepairFn, StartupRepair};
use crate::driver::{MachineType, entries_to_replay};
use crate::exit::ExitReason;
use crate::monitoring::event_log::EventLogger;
use crate::monitoring::http::HttpServer;
use crate::shell::{NodeSettings, Server};

/// Everything needed to start a node.
pub struct StartOptions {
    pub machine_type: MachineType,
    pub settings: NodeSettings,
    /// The id of the configured node that this process runs.
    pub local_id: NodeId,
    /// The number of nodes, including this one, that share the host's memory if no limit is
    /// configured.
    pub nodes_on_host: u64,
    /// The configuration file, which is reloaded on SIGHUP.
    pub config_path: PathBuf,
    /// Settings that override the file, including on reload.
    pub overrides: Overrides,
    /// What the node does if its data directory is empty.
    pub bootstrap_mode: BootstrapMode,
    /// The snapshot file from which a new cluster is restored.
    pub restore_path: Option<PathBuf>,
    /// Whether the whole cluster is an experiment on this host, so that deleting its data starts a
    /// new one. Otherwise the host remembers that the node has been a member.
    pub is_disposable: bool,
    /// Repairs a corrupt log from the peers. Without it, the node exits instead.
    pub repair: Option<RepairFn>,
    /// Whether standard error is a terminal. If so, the node prints a shutdown notice there.
    pub is_terminal: bool,
    /// Retains the node's events, in memory and in the data directory.
    pub recorder: EventRecorder,
    /// Called once, when the data directory is open and the address is bound.
    pub on_started: Box<dyn FnOnce(&StartupBanner)>,
}

impl StartOptions {
    /// Returns the options with which `raft` starts node `local_id` when given only `--no-repair`.
    /// `loaded` must come from `config_path` with `overrides` applied.
    #[must_use]
    pub fn new(
        machine_type: MachineType,
        loaded: LoadedConfig,
        local_id: NodeId,
        config_path: PathBuf,
        overrides: Overrides,
    ) -> StartOptions {
        StartOptions {
            machine_type,
            settings: NodeSettings::new(loaded.node_settings(local_id)),
            local_id,
            nodes_on_host: 1,
            config_path,
            overrides,
            bootstrap_mode: BootstrapMode::AllNodes,
            restore_path: None,
            is_disposable: false,
            repair: None,
            is_terminal: false,
            recorder: EventRecorder::default(),
            on_started: Box::new(|_| ()),
        }
    }
}

/// Finds a node by id or label. The error lists all configured nodes.
pub fn find_node<'a>(config: &'a Config, name: &str) -> Result<&'a NodeConfig, String> {
    config.node(name).ok_or_else(|| {
        let nodes: Vec<String> =
            config.nodes.iter().map(|node| format!("{} ({})", node.id, node.label)).collect();
        format!("there is no node {name:?}; the nodes are {}", nodes.join(", "))
    })
}

/// `--form` (`BootstrapMode::Quorum`) needs a random cluster id: two quorums may bootstrap
/// concurrently, and only their cluster ids distinguish them.
const FORM_WITH_CLUSTER_ID_ERROR: &str = "--form doesn't work with a fixed ClusterId: nothing was \
                                          started. Remove ClusterId from raft.ini, or start \
                                          without --form and let the cluster form when all nodes \
                                          are up";

/// With `AutoJoin`, the same command line runs again whenever a data directory is lost.
const FORM_WITH_AUTO_JOIN_ERROR: &str = "--form doesn't work with AutoJoin, because a majority \
                                         that has lost its data would form a second cluster: \
                                         nothing was started. Start without --form, and let the \
                                         cluster form when all nodes are up";

/// Runs the node until it stops, and returns the reason.
///
/// The caller should then promptly exit the process with [`ExitReason::code`], because a thread may
/// still be blocked on a stalled disk.
#[must_use]
pub fn run(options: StartOptions) -> ExitReason {
    match Signals::install() {
        Ok(signals) => run_with_signals(options, signals),
        Err(exit) => exit,
    }
}

/// Like [`run`], but with signal handlers that were installed before the configuration was loaded.
#[must_use]
pub fn run_with_signals(mut options: StartOptions, signals: Signals) -> ExitReason {
    let config = options.settings.config();
    let is_persistent = config.cluster.storage_class == StorageClass::File;
    let node = config.node_by_id(options.local_id).filter(|_| is_persistent);
    let directory = node.map(|node| absolute_data_path(config, node));
    let is_relative = node.is_some_and(|node| config.data_directory(node).is_relative());
    let misplaced_data_search = MisplacedDataSearch::new(&options);
    misplaced_data_search.iter().for_each(MisplacedDataSearch::warn_if_found);
    options.settings.previous_id =
        misplaced_data_search.as_ref().and_then(MisplacedDataSearch::previous_id);
    let recorder = options.recorder.clone();
    let machine_type = options.machine_type.clone();
    let notify_stopping = signals.stopping_notifier();
    let exit = match build_event_loop(options, signals).inspect_err(&*notify_stopping) {
        Ok(event_loop) => event_loop.run(),
        Err(exit) => exit,
    };
    let exit = match misplaced_data_search {
        Some(misplaced_data_search) => misplaced_data_search.annotate_exit(exit),
        None => exit,
    };
    if let (ExitReason::Corrupt(_) | ExitReason::LostWrites(_), Some(directory)) =
        (&exit, &directory)
    {
        // The node may have failed before opening the directory, and has yet to record its exit.
        persist_events_in(directory, &recorder);
    }
    match (exit, directory) {
        (ExitReason::StateDiverged(text), Some(directory)) => {
            quarantine_diverged_state(text, &directory, &machine_type)
        }
        (ExitReason::Rejected(text), Some(directory)) => ExitReason::Rejected(format!(
            "{text}. {}",
            describe_data_directory(&directory, is_relative)
        )),
        (exit, _) => exit,
    }
}

/// Makes the recorder persist the node's events in the data directory.
fn persist_events_in(directory: &Path, recorder: &EventRecorder) {
    recorder.persist_to(EVENT_FILES.map(|name| directory.join(name)));
}

/// Describes the location of the data directory. A node with a relative `DataDirectory` finds an
/// empty directory if it is started from a different working directory.
fn describe_data_directory(directory: &Path, is_relative: bool) -> String {
    let description = format!("The node's data directory is {}", directory.display());
    if is_relative {
        format!(
            "{description}: DataDirectory is relative to the directory in which the node is \
             started"
        )
    } else {
        description
    }
}

/// Quarantines the snapshots and invalidates an on-disk state machine, since they contain state
/// that has diverged from the other nodes.
fn quarantine_diverged_state(
    mut text: String,
    directory: &Path,
    machine_type: &MachineType,
) -> ExitReason {
    // Without its bookmark, a custom state machine is rebuilt at the next start.
    if let Some(custom_machine) = machine_type.custom_machine()
        && let Err(revoke_error) = custom_machine.revoke_bookmark()
    {
        text += &format!(". Remove the state machine's files first, because {revoke_error}");
    }
    ExitReason::StateDiverged(match StorageDirectory::quarantine_snapshots(&RealDisk, directory) {
        Ok(count) => format!(
            "{text}. {count} snapshots with that state were renamed to .bad; the next start \
             rebuilds the state from the log, or gets it from the other nodes"
        ),
        Err(error) => format!("{text}. The snapshots with that state couldn't be renamed: {error}"),
    })
}

/// Binds the address, opens the data directory, and creates the event loop.
fn build_event_loop(
    mut options: StartOptions,
    mut signals: Signals,
) -> Result<EventLoop, ExitReason> {
    let Some(node) = options.settings.config().node_by_id(options.local_id).cloned() else {
        let message =
            format!("there is no node {} in {}", options.local_id, options.config_path.display());
        return Err(ExitReason::Configuration(message));
    };
    let mut service_manager = prepare_process(options.settings.config(), &signals)?;
    fit_settings(&mut options)?;
    let certificate_watcher =
        CertificateWatcher::new(options.settings.ini.tls.clone(), options.local_id, Time::ZERO);
    let credentials = certificates::load_credentials(
        &options.settings.ini.tls,
        &options.settings.config().cluster.name,
        options.local_id,
    )
    .map_err(|text| ExitReason::Configuration(format!("{text}. Nothing was started")))?;
    // Run the steps without side effects first: opening a data directory creates or modifies it.
    let bind_address = node.listen_address();
    let bound_sockets = bind(&bind_address, &mut signals)?;
    let (opened, http) = open_with_http(&options, &node, &mut signals, &mut service_manager)?;
    let watch = |path| DirectoryWatcher::start(path, opened.data_dir.member().incarnation);
    let directory_watcher = opened.path.as_deref().map(watch).transpose()?;
    let (listeners, addresses) = listen(&bind_address, bound_sockets)?;
    let listen_address = *addresses.first().expect("at least one address is bound");
    let banner = build_banner(&options, &node, &opened, listen_address);
    let data_dir = member_record::guard_bootstrap(&mut options, &node, opened.data_dir);
    let reload = ReloadState {
        config_path: options.config_path,
        overrides: options.overrides,
        local_id: options.local_id,
        nodes_on_host: options.nodes_on_host,
        certificate_watcher,
        certificate_check: None,
    };
    let listeners = (listeners, http);
    let (resources, system_io) = event_loop::create_resources(
        listeners,
        signals,
        reload,
        service_manager,
        options.is_terminal,
        options.recorder,
    )?;
    (options.on_started)(&banner);
    addresses.into_iter().for_each(|address| EventLogger::new().log_listening(address));
    options.settings.unsupported_file_system = opened.unsupported_file_system;
    let mut server = Server::new(
        system_io,
        options.settings,
        credentials,
        options.local_id,
        &data_dir,
        &options.bootstrap_mode,
    );
    server.start(data_dir)?;
    Ok(EventLoop { resources, server, directory_watcher })
}

/// Adapts the settings to the host. A warning comes before the data is loaded, which may be too large
/// for the limit.
fn fit_settings(options: &mut StartOptions) -> Result<(), ExitReason> {
    let memory_rlimit = MemoryRlimit::find(options.settings.config().storage.segment_size);
    memory_rlimit.map_or(Ok(()), MemoryRlimit::check).map_err(ExitReason::Configuration)?;
    let warning =
        event_loop::fit_to_host(&mut options.settings, options.nodes_on_host, memory_rlimit);
    if let Some(detail) = warning {
        log_event!(LogEvent::MaxMemoryLowered; detail);
    }
    Ok(())
}

/// Sets up the service manager, the file descriptor limit and two signal handlers.
fn prepare_process(config: &Config, signals: &Signals) -> Result<ServiceManager, ExitReason> {
    let system_error = |resource| move |error| ExitReason::System { resource, error };
    let owns_process = signals.owns_process();
    let mut service_manager =
        if owns_process { ServiceManager::from_env() } else { ServiceManager::new(None, None) };
    service_manager.set_status("reading its data");
    if owns_process {
        daemon::raise_fd_limit();
        // By default, this signal kills the process silently. With a handler, the write that exceeds
        // `ulimit -f` returns an error instead.
        signal_hook::flag::register(SIGXFSZ, Arc::default())
            .map_err(system_error("to handle a signal"))?;
    }
    if owns_process && config.cluster.storage_class == StorageClass::File {
        exit_on_sigbus().map_err(system_error("to handle a signal"))?;
    }
    Ok(service_manager)
}

fn build_banner(
    options: &StartOptions,
    node: &NodeConfig,
    opened: &OpenedDirectory,
    listen_address: SocketAddr,
) -> StartupBanner {
    let config = options.settings.config();
    let (boot, cluster_id, replay_entries) = match &opened.data_dir {
        DataDirectory::Blank(empty) => (empty.boot, None, 0),
        DataDirectory::Bootstrapped(bootstrapped) => {
            let entries = entries_to_replay(
                bootstrapped.initial_state.applied,
                bootstrapped.initial_state.last,
            );
            (bootstrapped.initial_state.boot, Some(bootstrapped.cluster), entries)
        }
    };
    let setting_warnings = durability_warnings(config).into_iter().map(str::to_owned);
    let file_system_warning = opened.unsupported_file_system.and_then(FileSystemType::warning);
    StartupBanner {
        node: format!("{} ({})", node.id, node.label),
        configuration: options.config_path.display().to_string(),
        cluster: config.cluster.name.clone(),
        cluster_id,
        incarnation: opened.data_dir.member().incarnation,
        boot,
        directory: opened.path.clone(),
        disk_requirement: config::describe_disk_requirement(config),
        listen_address,
        tls: options.settings.ini.tls.clone(),
        recovery_notes: opened.recovery_notes.clone(),
        recovery_time: opened.elapsed,
        replay_entries,
        warnings: setting_warnings.chain(file_system_warning).collect(),
    }
}

/// Runs `open_or_repair` while already serving the HTTP monitoring endpoints.
fn open_with_http(
    options: &StartOptions,
    node: &NodeConfig,
    signals: &mut Signals,
    service_manager: &mut ServiceManager,
) -> Result<(OpenedDirectory, HttpServer), ExitReason> {
    let listeners = listen_for_http(options.settings.ini.http_address.as_ref(), signals)?;
    let open = |activity: &StartupActivity| {
        open_or_repair(options, node, signals, service_manager, activity)
    };
    let (opened, http) = run_monitored(listeners, open)
        .map_err(|error| ExitReason::System { resource: "to start a thread", error })?;
    let opened = opened?;
    if let Some(directory) = &opened.path {
        persist_events_in(directory, &options.recorder);
    }
    Ok((opened, http))
}

/// Binds the socket addresses of a host and port. Doesn't listen yet, since the node couldn't
/// respond.
fn bind(configured_address: &Address, signals: &mut Signals) -> Result<Vec<Socket>, ExitReason> {
    let host = configured_address.host.as_str();
    let log_lookup_error = |error: &io::Error| {
        let seconds = RESOLVE_TIMEOUT.as_secs();
        log_event!(LogEvent::HostNotFound; host, reason:% = error, tries_for_seconds = seconds);
    };
    let addresses = sockets::resolve_with_retry(
        configured_address,
        || signals.has_stop_signal(),
        log_lookup_error,
    )
    .map_err(|error| ExitReason::UnresolvedHost { host: host.to_owned(), error })?
    .ok_or(ExitReason::Clean)?;
    let (bound_sockets, bind_errors) =
        sockets::bind(&addresses).map_err(|BindError { address, error }| {
            let address_text = if address.ip().to_string() == host {
                address.to_string()
            } else {
                format!("{address} ({host})")
            };
            ExitReason::Listen { address: address_text, error }
        })?;
    for BindError { address, error } in bind_errors {
        log_event!(LogEvent::NotListening; address:%, reason:% = error);
    }
    Ok(bound_sockets)
}

/// Starts listening on the bound sockets.
fn listen(
    configured_address: &Address,
    bound_sockets: Vec<Socket>,
) -> Result<(Vec<TcpListener>, Vec<SocketAddr>), ExitReason> {
    let listen_error =
        |error| ExitReason::Listen { address: configured_address.to_string(), error };
    Ok(sockets::listen(bound_sockets).map_err(listen_error)?.into_iter().unzip())
}

/// Listens on the monitoring address, if one is configured. On failure the node runs without HTTP,
/// since serving clients matters more than monitoring.
fn listen_for_http(
    configured_address: Option<&Address>,
    signals: &mut Signals,
) -> Result<Vec<TcpListener>, ExitReason> {
    let Some(configured_address) = configured_address else { return Ok(Vec::new()) };
    match bind(configured_address, signals)
        .and_then(|bound_sockets| listen(configured_address, bound_sockets))
    {
        Ok((listeners, _)) => Ok(listeners),
        Err(ExitReason::Listen { error, .. } | ExitReason::UnresolvedHost { error, .. }) => {
            let detail = "the node is running without its HTTP server. Free the port, or correct \
                          Http in raft.ini; then restart the node";
            log_event!(LogEvent::HttpOff; address:% = configured_address, reason:% = error, detail);
            Ok(Vec::new())
        }
        Err(other) => Err(other),
    }
}

/// The maximum number of segments repaired during one startup.
const MAX_REPAIRS: usize = 64;

/// Opens the data directory. Unless `--no-repair` was given, repairs a corrupt log from the other
/// nodes for as long as each repair makes progress.
fn open_or_repair(
    options: &StartOptions,
    node: &NodeConfig,
    signals: &mut Signals,
    service_manager: &mut ServiceManager,
    activity: &StartupActivity,
) -> Result<OpenedDirectory, ExitReason> {
    let config = options.settings.config();
    let (mut repair_notes, mut previous_corruption) = (Vec::new(), String::new());
    loop {
        activity.set_reading();
        let corruption = match open_directory(options, node) {
            Ok(mut opened) => {
                opened.recovery_notes.append(&mut repair_notes);
                return Ok(opened);
            }
            Err(ExitReason::Corrupt(corruption)) => corruption,
            Err(other) => return Err(other),
        };
        let is_persistent = config.cluster.storage_class == StorageClass::File;
        let may_repair = is_persistent && repair_notes.len() < MAX_REPAIRS;
        let Some(repair) = options.repair.filter(|_| may_repair) else {
            return Err(ExitReason::Corrupt(corruption));
        };
        if corruption == previous_corruption {
            return Err(ExitReason::Corrupt(format!("{corruption}. The repair didn't help")));
        }
        activity.set_repairing();
        service_manager.set_status("repairing its data with the help of the other nodes");
        // The repair may wait for the other nodes indefinitely, which must not block the host's
        // boot.
        service_manager.set_watchdog_enabled(false);
        service_manager.notify_ready();
        let repairer = StartupRepair {
            config,
            tls: &options.settings.ini.tls,
            node,
            machine_type: options.machine_type.clone(),
            directory: absolute_data_path(config, node),
            // The random values are an incarnation and a seed.
            options: open_options(config, node, (rand::random(), rand::random())),
            is_stop_requested: &mut || {
                // Retry notifications that the service manager had no buffer space for.
                service_manager.feed_watchdog();
                signals.has_stop_signal()
            },
        };
        repair_notes.push(repair(repairer, &corruption)?);
        previous_corruption = corruption;
    }
}

/// Makes one attempt to open the data directory, without repairing it.
fn open_directory(
    options: &StartOptions,
    node: &NodeConfig,
) -> Result<OpenedDirectory, ExitReason> {
    let config = options.settings.config();
    let incarnation_and_seed = (rand::random(), rand::random());
    let opened = open(
        &options.settings.ini,
        node,
        options.machine_type.clone(),
        incarnation_and_seed,
        options.restore_path.as_deref(),
    )?;
    let has_fixed_cluster_id = config.cluster.cluster_id.is_some();
    match opened.data_dir {
        DataDirectory::Blank(_)
            if options.bootstrap_mode == BootstrapMode::Quorum && has_fixed_cluster_id =>
        {
            Err(ExitReason::Configuration(FORM_WITH_CLUSTER_ID_ERROR.to_owned()))
        }
        DataDirectory::Blank(_)
            if options.bootstrap_mode == BootstrapMode::Quorum
                && options.settings.ini.auto_join =>
        {
            Err(ExitReason::Configuration(FORM_WITH_AUTO_JOIN_ERROR.to_owned()))
        }
        DataDirectory::Bootstrapped(bootstrapped)
            if new_epoch::is_at_epoch_start(&bootstrapped.initial_state) =>
        {
            // This is the first start after `raft-ctl recover`. Skipping the indexes that the lost
            // majority may have used writes a snapshot and closes the directory, so it must be
            // reopened.
            let skip_note = new_epoch::skip_lost_indexes(*bootstrapped, event_loop::wall_time())?;
            let mut reopened = open_directory(options, node)?;
            reopened.recovery_notes =
                [opened.recovery_notes, vec![skip_note], reopened.recovery_notes].concat();
            Ok(reopened)
        }
        _ => Ok(opened),
    }
}
