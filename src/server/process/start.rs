//! Starting a node.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mio::net::TcpListener;
use raft_model::log_target;
use raft_model::{NodeId, Time};
use raft_ops::config::{self, Address, Config, Loaded, Node, Overrides, StorageClass};
use raft_ops::daemon::{self, Recorder, ServiceManager};
use raft_storage::{Directory, EVENT_FILES, RealDisk, end_on_bus_error};
use socket2::Socket;

use super::banner::{Banner, warnings};
use super::certificates::{self, Watched};
use super::descriptors;
use super::directory_watch::DirectoryWatch;
use super::event_loop::{self, EventLoop, Reload};
use super::misplaced::Search;
use super::signals::Signals;
use super::start_monitor::{Activity, monitored};
use crate::bootstrap::Begin;
use crate::connections::sockets::{self, LOOK_UP_FOR, Unbound};
use crate::data::directory::{Opening, Store, open, options, whole_directory};
use crate::data::new_epoch;
use crate::data::repair::Repairing;
use crate::driver::{MachineType, entries_to_replay};
use crate::exit::Exit;
use crate::memory;
use crate::monitoring::http::Http;
use crate::shell::Server;

/// What a node needs to start.
pub struct Start {
    pub machine: MachineType,
    /// The checked configuration.
    pub config: Config,
    /// The settings of encrypted connections.
    pub tls: config::Tls,
    /// The node of the configuration that this process runs.
    pub me: NodeId,
    /// The address at which it answers HTTP, if it does.
    pub http: Option<Address>,
    /// The most memory that it may take, in bytes, if the configuration gives it.
    pub max_memory: Option<u64>,
    /// How long Lua may compute for the scripts of a call.
    pub max_script_time: Duration,
    /// Whether empty nodes become members without an operator.
    pub auto_join: bool,
    /// Whether it may form a cluster if it is empty.
    pub form_cluster: bool,
    /// The feature level at which it holds the cluster, if it does.
    pub max_feature_level: Option<u32>,
    /// When it misses the continuous backup.
    pub max_archive_age: config::MaxArchiveAge,
    /// Its priority as a leader.
    pub priority: u16,
    /// How many nodes, with this one, share the memory of the machine if no limit is given.
    pub nodes_here: u64,
    /// The file of the configuration. It is read again after SIGHUP.
    pub config_path: PathBuf,
    /// The settings that override the file, also when it is read again.
    pub overrides: Overrides,
    /// What the node does if its data directory is empty.
    pub begin: Begin,
    /// The snapshot file that a new cluster is to begin with.
    pub restore: Option<PathBuf>,
    /// Whether the node exits if its log is damaged, although other nodes could repair it.
    pub no_repair: bool,
    /// Whether all clients may do everything, whatever the cluster's permissions are.
    pub ignore_permissions: bool,
    /// Whether standard error is a terminal. Then the node says there that it is shutting down.
    pub terminal: bool,
    /// Keeps the node's events, also in its data directory.
    pub recorder: Recorder,
    /// Called once, when the data directory is open and the address is bound.
    pub banner: Box<dyn FnOnce(&Banner)>,
}

impl Start {
    /// Node `me` of the configuration that was loaded from `config_path` with these overrides, as
    /// `raft` starts it without further flags.
    #[must_use]
    pub fn new(
        machine: MachineType,
        loaded: Loaded,
        me: NodeId,
        config_path: PathBuf,
        overrides: Overrides,
    ) -> Start {
        Start {
            machine,
            tls: loaded.tls().clone(),
            http: loaded.http(me).cloned(),
            max_memory: loaded.max_memory(),
            max_script_time: loaded.max_script_time(),
            auto_join: loaded.auto_join,
            form_cluster: loaded.form_cluster,
            max_feature_level: loaded.max_feature_level,
            max_archive_age: loaded.max_archive_age,
            priority: loaded.priority(me),
            config: loaded.config,
            me,
            nodes_here: 1,
            config_path,
            overrides,
            begin: Begin::Together,
            restore: None,
            no_repair: false,
            ignore_permissions: false,
            terminal: false,
            recorder: Recorder::default(),
            banner: Box::new(|_| ()),
        }
    }
}

/// The node with this number or label. The error lists those that there are.
pub fn find_node<'a>(config: &'a Config, name: &str) -> Result<&'a Node, String> {
    config.node(name).ok_or_else(|| {
        let nodes: Vec<String> =
            config.nodes.iter().map(|node| format!("{} ({})", node.id, node.label)).collect();
        format!("there is no node {name:?}; the nodes are {}", nodes.join(", "))
    })
}

/// Why `--form` needs a random cluster id: two quorums may form at the same time, and only their
/// ids distinguish them.
const FORM_AND_ID: &str = "--form doesn't work with a fixed ClusterId: nothing was started. \
                           Remove ClusterId from raft.ini, or start without --form and let the \
                           cluster form when all nodes are up";

/// With `AutoJoin`, the same command line runs after each loss of a directory.
const FORM_AND_AUTO_JOIN: &str = "--form doesn't work with AutoJoin, because a majority that has lost \
                                  its data would form a second cluster: nothing was started. Start \
                                  without --form, and let the cluster form when all nodes are up";

/// Runs the node until it stops, and returns the reason.
///
/// The caller should then end the process with [`Exit::code`] soon: a thread may still be waiting
/// for a stalled disk.
#[must_use]
pub fn run(start: Start) -> Exit {
    match Signals::keep() {
        Ok(signals) => run_with(start, signals),
        Err(exit) => exit,
    }
}

/// Runs the node like [`run`], with signals that were kept since before the configuration was read.
#[must_use]
pub fn run_with(start: Start, signals: Signals) -> Exit {
    let is_kept = start.config.cluster.storage_class == StorageClass::File;
    let node = start.config.node_by_id(start.me).filter(|_| is_kept);
    let directory = node.map(|node| whole_directory(&start.config, node));
    let is_relative = node.is_some_and(|node| start.config.data_directory(node).is_relative());
    let search = Search::new(&start);
    search.iter().for_each(Search::warn);
    let recorder = start.recorder.clone();
    let machine = start.machine.clone();
    let exit = match prepare(start, signals) {
        Ok(event_loop) => event_loop.run(),
        Err(exit) => exit,
    };
    let exit = match search {
        Some(search) => search.explain(exit),
        None => exit,
    };
    if let (Exit::Corrupt(_), Some(directory)) = (&exit, &directory) {
        // The node may not have got so far as to open it, and has yet to record its end.
        record_in(directory, &recorder);
    }
    match (exit, directory) {
        (Exit::Differs(text), Some(directory)) => forget_state(text, &directory, &machine),
        (Exit::Refused(text), Some(directory)) => {
            Exit::Refused(format!("{text}. {}", whereabouts(&directory, is_relative)))
        }
        (exit, _) => exit,
    }
}

/// Keeps the node's events in its data directory.
fn record_in(directory: &Path, recorder: &Recorder) {
    recorder.keep_in(EVENT_FILES.map(|name| directory.join(name)));
}

/// Says where the data directory is. If a node with a relative `DataDirectory` is started from
/// another working directory, it finds an empty one there.
fn whereabouts(directory: &Path, is_relative: bool) -> String {
    let place = format!("The node's data directory is {}", directory.display());
    match is_relative {
        true => format!(
            "{place}: DataDirectory is relative to the directory in which the node is started"
        ),
        false => place,
    }
}

/// Sets the snapshots and a machine on disk aside, since they contain the state that differs from the other nodes'.
fn forget_state(mut text: String, directory: &Path, machine: &MachineType) -> Exit {
    if let Some(instance) = machine.instance()
        && let Err(failure) = instance.revoke_bookmark()
    {
        text += &format!(". Remove the state machine's files first, because {failure}");
    }
    Exit::Differs(match Directory::set_snapshots_aside(&RealDisk, directory) {
        Ok(count) => format!(
            "{text}. {count} snapshots with that state were renamed to .bad; the next start \
             rebuilds the state from the log, or gets it from the other nodes"
        ),
        Err(error) => format!("{text}. The snapshots with that state couldn't be renamed: {error}"),
    })
}

/// Binds the address, opens the data directory, and creates the event loop.
fn prepare(mut start: Start, mut signals: Signals) -> Result<EventLoop, Exit> {
    let Some(node) = start.config.node_by_id(start.me).cloned() else {
        let message = format!("there is no node {} in {}", start.me, start.config_path.display());
        return Err(Exit::Configuration(message));
    };
    let refused = |what| move |error| Exit::System { what, error };
    let owns_process = signals.owns_process();
    let mut manager =
        if owns_process { ServiceManager::find() } else { ServiceManager::at(None, None) };
    manager.status("reading its data");
    if owns_process {
        daemon::raise_file_limit();
    }
    let few_descriptors = descriptors::bound_clients(&mut start.config.client);
    if owns_process && start.config.cluster.storage_class == StorageClass::File {
        end_on_bus_error().map_err(refused("to handle a signal"))?;
    }
    let watched = Watched::new(start.tls.clone(), start.me, Time::ZERO);
    let credentials = certificates::load(&start.tls, &start.config.cluster.name, start.me)
        .map_err(|text| Exit::Configuration(format!("{text}. Nothing was started")))?;
    // First what may fail without a trace: opening a data directory creates or changes it.
    let own = node.listen_address();
    let bound = bind(&own, &mut signals)?;
    let (opening, http) = open_with_http(&start, &node, &mut signals, &mut manager)?;
    let directory = opening.directory.as_deref().map(DirectoryWatch::start).transpose()?;
    let (listeners, addresses) = listen(&own, bound)?;
    let listening = *addresses.first().expect("at least one address is bound");
    let (boot, cluster_id, replay_entries) = match &opening.store {
        Store::Unformed(blank) => (blank.boot, None, 0),
        Store::Formed(formed) => {
            let entries = entries_to_replay(formed.restored.applied, formed.restored.last);
            (formed.restored.boot, Some(formed.cluster), entries)
        }
    };
    let banner = Banner {
        node: format!("{} ({})", node.id, node.label),
        configuration: start.config_path.display().to_string(),
        cluster: start.config.cluster.name.clone(),
        cluster_id,
        incarnation: opening.store.member().incarnation,
        boot,
        directory: opening.directory,
        disk_need: config::disk_need(&start.config),
        listening,
        tls: start.tls.mode,
        recovery: opening.recovery,
        took: opening.took,
        replay_entries,
        warnings: warnings(&start.config),
    };
    let reload = Reload {
        path: start.config_path,
        overrides: start.overrides,
        me: start.me,
        http: start.http,
        nodes_here: start.nodes_here,
        tls: watched,
        file_check: None,
    };
    let listeners = (listeners, http);
    let (parts, system) =
        event_loop::parts(listeners, signals, reload, manager, start.terminal, start.recorder)?;
    let mut server = Server::new(system, start.config, start.me, &opening.store, &start.begin);
    (start.banner)(&banner);
    addresses.into_iter().for_each(|address| server.journal.listening(address));
    server.note_descriptors(few_descriptors.as_deref());
    server.set_max_memory(memory::limit(start.max_memory, start.nodes_here));
    server.set_max_script_time(start.max_script_time);
    server.set_auto_join(start.auto_join);
    server.set_form_cluster(start.form_cluster);
    server.set_max_feature_level(start.max_feature_level);
    server.set_max_archive_age(start.max_archive_age);
    server.set_priority(start.priority);
    if start.ignore_permissions {
        server.ignore_permissions();
    }
    server.set_tls(start.tls.mode, credentials);
    server.start(opening.store)?;
    Ok(EventLoop { parts, server, directory })
}

/// Opens the data directory, and answers HTTP from before that.
fn open_with_http(
    start: &Start,
    node: &Node,
    signals: &mut Signals,
    manager: &mut ServiceManager,
) -> Result<(Opening, Http), Exit> {
    let listeners = listen_for_http(start.http.as_ref(), signals)?;
    let open = |activity: &Activity| open_or_repair(start, node, signals, manager, activity);
    let (opening, http) = monitored(listeners, open)
        .map_err(|error| Exit::System { what: "to start a thread", error })?;
    let opening = opening?;
    if let Some(directory) = &opening.directory {
        record_in(directory, &start.recorder);
    }
    Ok((opening, http))
}

/// Binds the addresses of a host and port. It doesn't listen yet, since it couldn't answer.
fn bind(wanted: &Address, signals: &mut Signals) -> Result<Vec<Socket>, Exit> {
    let host = wanted.host.as_str();
    let tell = |error: &io::Error| {
        let seconds = LOOK_UP_FOR.as_secs();
        log::warn!(target: log_target::NODE, host, reason:% = error, tries_for_seconds = seconds; "host_not_found");
    };
    let addresses = sockets::look_up(wanted, || signals.has_stop_signal(), tell)
        .map_err(|error| Exit::Unresolved { host: host.to_owned(), error })?
        .ok_or(Exit::Clean)?;
    let (bound, taken) = sockets::bind(&addresses).map_err(|Unbound { address, error }| {
        let place = match address.ip().to_string() == host {
            true => address.to_string(),
            false => format!("{address} ({host})"),
        };
        Exit::Listen { place, error }
    })?;
    for Unbound { address, error } in taken {
        log::warn!(target: log_target::NODE, address:%, reason:% = error; "not_listening");
    }
    Ok(bound)
}

/// Starts to listen on the sockets of a host and port.
fn listen(
    wanted: &Address,
    bound: Vec<Socket>,
) -> Result<(Vec<TcpListener>, Vec<SocketAddr>), Exit> {
    let refused = |error| Exit::Listen { place: wanted.to_string(), error };
    Ok(sockets::listen(bound).map_err(refused)?.into_iter().unzip())
}

/// Listens for monitoring, if it has an address. If that fails, the node runs without it, since
/// clients need the data more than monitoring.
fn listen_for_http(
    wanted: Option<&Address>,
    signals: &mut Signals,
) -> Result<Vec<TcpListener>, Exit> {
    let Some(wanted) = wanted else { return Ok(Vec::new()) };
    match bind(wanted, signals).and_then(|bound| listen(wanted, bound)) {
        Ok((listeners, _)) => Ok(listeners),
        Err(Exit::Listen { error, .. } | Exit::Unresolved { error, .. }) => {
            let detail = "the node runs, but answers no HTTP. Free the port, or correct Http in \
                          raft.ini; then restart the node";
            log::warn!(target: log_target::NODE, address:% = wanted, reason:% = error, detail; "http_off");
            Ok(Vec::new())
        }
        Err(other) => Err(other),
    }
}

/// How many segments one start repairs at most.
const MAX_REPAIRS: usize = 64;

/// Opens the data directory. Repairs a damaged log with the help of the other nodes, unless
/// `--no-repair` was given, as long as each repair makes progress.
fn open_or_repair(
    start: &Start,
    node: &Node,
    signals: &mut Signals,
    manager: &mut ServiceManager,
    activity: &Activity,
) -> Result<Opening, Exit> {
    let (mut repaired, mut refused_before) = (Vec::new(), String::new());
    loop {
        activity.reads();
        let refused = match open_directory(start, node) {
            Ok(mut opening) => {
                opening.recovery.append(&mut repaired);
                return Ok(opening);
            }
            Err(Exit::Corrupt(refused)) => refused,
            Err(other) => return Err(other),
        };
        let is_kept = start.config.cluster.storage_class == StorageClass::File;
        if start.no_repair || !is_kept || repaired.len() == MAX_REPAIRS {
            return Err(Exit::Corrupt(refused));
        }
        if refused == refused_before {
            return Err(Exit::Corrupt(format!("{refused}. The repair didn't help")));
        }
        activity.repairs();
        manager.status("repairing its data with the help of the other nodes");
        // The repair may wait for the other nodes without limit, and the host's boot must not.
        manager.watch(false);
        manager.ready();
        let repairing = Repairing {
            config: &start.config,
            access: certificates::access(&start.tls, start.me)?,
            node,
            machine: start.machine.clone(),
            directory: whole_directory(&start.config, node),
            options: options(&start.config, node, (rand::random(), rand::random())),
            is_stop_requested: &mut || {
                // Sends again what the service manager had no room for.
                manager.feed();
                signals.has_stop_signal()
            },
        };
        repaired.push(repairing.repair(&refused)?);
        refused_before = refused;
    }
}

fn open_directory(start: &Start, node: &Node) -> Result<Opening, Exit> {
    let random = (rand::random(), rand::random());
    let opening =
        open(&start.config, node, start.machine.clone(), random, start.restore.as_deref())?;
    let is_fixed = start.config.cluster.cluster_id.is_some();
    match opening.store {
        Store::Unformed(_) if start.begin == Begin::Quorum && is_fixed => {
            Err(Exit::Configuration(FORM_AND_ID.to_owned()))
        }
        Store::Unformed(_) if start.begin == Begin::Quorum && start.auto_join => {
            Err(Exit::Configuration(FORM_AND_AUTO_JOIN.to_owned()))
        }
        Store::Formed(formed) if new_epoch::has_just_begun(&formed.restored) => {
            let skipped = new_epoch::skip_lost_indexes(*formed, event_loop::wall_time())?;
            let mut reopened = open_directory(start, node)?;
            reopened.recovery = [opening.recovery, vec![skipped], reopened.recovery].concat();
            Ok(reopened)
        }
        _ => Ok(opening),
    }
}
