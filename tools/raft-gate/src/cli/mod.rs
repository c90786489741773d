//! The gate's entry point: parses the command line, loads the configuration and starts the servers.

mod listeners;
mod sentinel;

use std::env;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{CommandFactory, Parser};
use listeners::{InheritedSockets, Listeners};
use log::{Level, LevelFilter};
use raft_client::tls::ServerCertificate;
use raft_client::{ClientAuth, Options};
use raft_gate_args::GateArgs;
use raft_model::AnonymousClients;
use raft_ops::config::{
    self, CertificateNames, DEFAULT_PATHS, GateConfig, LoadedConfig, Location, NO_FILE,
};
use raft_ops::daemon::exit::{CLEAN, CONFIGURATION};
use raft_ops::daemon::{self, EventSource, LineQueue, LogHandle, LogOptions};
use rustix::process::{Resource, getrlimit};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook_mio::v1_0::Signals;

use crate::cluster::{self, ClusterInfo};
use crate::credentials::{ConfigFile, GateCredentials, SighupReceiver, read_config};
use crate::etcd::{self, EtcdServer};
use crate::exit::ExitReason;
use crate::login_policy::LoginPolicy;
use crate::redis::gate::GateSettings;
use crate::restart::{RestartHandle, inherited_served_index};
use crate::server::{Listener, Server};

/// A generous estimate of the file descriptors that the gate needs in addition to its client
/// sockets: for cluster connections, polling and DNS lookups.
const RESERVED_FDS: u64 = 64;

/// The memory limit for the requests and replies of all clients together.
const MAX_CLIENT_MEMORY_BYTES: usize = 512 << 20;

pub fn run() -> ExitCode {
    let args = GateArgs::try_parse().unwrap_or_else(|error| daemon::exit_with_usage_error(&error));
    let inherited = InheritedSockets::from_env();
    let mut restart = None;
    let exit_code =
        daemon::run(args.log_format, |output| match run_gate(&args, inherited, output) {
            Ok(handle) => {
                restart = Some(handle);
                CLEAN
            }
            Err(exit_code) => exit_code,
        });
    // The restart must wait until here, when the log has been flushed.
    match restart.map(RestartHandle::exec) {
        Some(Err(error)) => {
            daemon::run(args.log_format, |output| report_error(&ExitReason::Restart(error), output))
        }
        _ => exit_code,
    }
}

/// Prints an error while the logger isn't running, and returns its exit code.
fn report_error(reason: &ExitReason, output: &LineQueue) -> u8 {
    output.print_with_level(Level::Error, &format!("error: {reason}\n"));
    reason.code()
}

/// Runs the gate. Returns the restart handle if a restart was requested. Otherwise returns the exit
/// code as `Err`, even after a clean exit.
fn run_gate(
    args: &GateArgs,
    inherited: InheritedSockets,
    output: &LineQueue,
) -> Result<RestartHandle, u8> {
    // Only generate the man pages and shell completions.
    if let Some(directory) = &args.pages {
        return Err(daemon::write_man_and_completions(GateArgs::command(), directory, output));
    }
    let fail = |reason: ExitReason| report_error(&reason, output);
    // Install the handlers first, since a signal without a handler would terminate the process.
    let signals = Signals::new([SIGTERM, SIGINT]).and_then(|stop_signals| {
        Ok((stop_signals, SighupReceiver::install()?, RestartHandle::install()?))
    });
    let signals = signals
        .map_err(|error| fail(ExitReason::System { action: "install signal handlers", error }))?;
    daemon::check_environment(output)?;
    let has_endpoints = !args.endpoints.is_empty();
    let path = match &args.config {
        Some(path) => path.clone(),
        None if has_endpoints => config::find_file_for_endpoints().unwrap_or(NO_FILE.into()),
        None => config::find_default_file().ok_or_else(|| fail(missing_config_error()))?,
    };
    let loaded = load_config(&path, has_endpoints, output)?;
    if args.check_config {
        if has_endpoints && args.config.is_none() && path != Path::new(NO_FILE) {
            let file = path.display();
            output.print(&format!("note: {file} applies too; -c {NO_FILE} reads no file\n"));
        }
        return Err(check_files(args, &loaded, output).map_or_else(fail, |()| CLEAN));
    }
    // SIGHUP reloads the configuration, but only from a regular file: a pipe can't be read twice.
    let config_file = path.is_file().then(|| ConfigFile {
        path,
        has_endpoints,
        loaded: loaded.clone(),
        node_names: args.node_names.clone(),
    });
    let log = LogHandle::start(
        output,
        LogOptions {
            source: EventSource::Process,
            format: args.log_format,
            filter: args.log.as_ref(),
            default_level: LevelFilter::Info,
            is_terse: false,
        },
    );
    let reason = match serve(args, (&loaded, config_file), inherited, signals) {
        Ok(Some(restart)) => return Ok(restart),
        Ok(None) => ExitReason::Clean,
        Err(reason) => reason,
    };
    log.log_exit(reason.code(), &reason);
    Err(reason.code())
}

fn missing_config_error() -> ExitReason {
    let [first, second] = DEFAULT_PATHS;
    ExitReason::InvalidConfig(format!(
        "no configuration found: neither {first} nor {second} exists. Name one with --config FILE, \
         or the nodes with --endpoints HOST:PORT,..."
    ))
}

/// Loads the configuration, and prints its errors and warnings.
fn load_config(path: &Path, has_endpoints: bool, output: &LineQueue) -> Result<LoadedConfig, u8> {
    let loaded = read_config(path, has_endpoints).map_err(|errors| {
        output.print_with_level(Level::Error, &format!("{errors}\n"));
        CONFIGURATION
    })?;
    // The other warnings are about the nodes, which print them.
    let is_relevant = |location: &Location| matches!(location, Location::Environment { .. });
    for warning in loaded.warnings.iter().filter(|warning| is_relevant(&warning.place)) {
        output.print_with_level(Level::Warn, &format!("{warning}\n"));
    }
    Ok(loaded)
}

/// Returns the options for connecting to the cluster. Endpoints on the command line override those
/// in the file.
fn client_options(args: &GateArgs, loaded: &LoadedConfig, gate_config: &GateConfig) -> Options {
    let mut options = Options::from_loaded(loaded);
    if !args.endpoints.is_empty() {
        options.endpoints.clone_from(&args.endpoints);
    }
    Options { timeout: gate_config.timeout, ..options }
}

/// Returns the `[Gate]` section with the command-line overrides applied.
fn effective_gate_config(args: &GateArgs, loaded: &LoadedConfig) -> GateConfig {
    let mut gate_config = loaded.gate().clone();
    args.apply_overrides(&mut gate_config);
    gate_config
}

/// Loads the credentials with which the gate connects to the nodes.
fn load_auth(args: &GateArgs, loaded: &LoadedConfig) -> Result<ClientAuth, ExitReason> {
    // A client may use these variables. Ignoring one would leave the gate with the admin's certificate.
    let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
    let files = args.auth_files();
    if let Some(name) = ["RAFT_TOKEN", "RAFT_GATE_TOKEN"].into_iter().find(is_set)
        && files.token.is_none()
        && files.certificate.is_none()
    {
        return Err(ExitReason::InvalidConfig(format!(
            "{name} isn't a setting: put the token into a file and name that in RAFT_TOKEN_FILE, or \
             unset the variable"
        )));
    }
    if is_set(&"RAFT_GATE_PASSWORD") && !effective_gate_config(args, loaded).require_login {
        let message = "RAFT_GATE_PASSWORD isn't a setting: set RAFT_GATE_REQUIRELOGIN, so that clients \
                       log in with their tokens, or unset the variable";
        return Err(ExitReason::InvalidConfig(message.to_owned()));
    }
    let has_tls_section = !loaded.config.nodes.is_empty() || loaded.is_set("Tls", "Mode");
    let tls = has_tls_section.then(|| loaded.tls());
    let names = CertificateNames::from_config_and_flag(tls, args.node_names.as_deref());
    let auth = args.auth_files().load_with(tls, names.map_err(ExitReason::InvalidConfig)?);
    let auth = auth.map_err(|error| ExitReason::InvalidConfig(error.to_string()))?;
    let cluster_id = loaded.config.cluster.cluster_id;
    // The history id is the hash of the cluster's first log entry.
    Ok(auth.cluster_id(cluster_id).history(daemon::supervisor_history_id()))
}

/// Checks that the files to which the configuration refers can be loaded, and says who must log
/// in by default.
fn check_files(
    args: &GateArgs,
    loaded: &LoadedConfig,
    output: &LineQueue,
) -> Result<(), ExitReason> {
    let gate_config = effective_gate_config(args, loaded);
    load_server_certificate(&gate_config)?;
    sentinel::build_settings(&gate_config, gate_config.redis, gate_config.sentinel)?;
    let may_be_user = load_auth(args, loaded)? != ClientAuth::new();
    gate_config.login_notes(may_be_user).iter().for_each(|note| output.print(note));
    Ok(())
}

/// Serves clients until a signal requests a shutdown or a restart.
fn serve(
    args: &GateArgs,
    (loaded, config_file): (&LoadedConfig, Option<ConfigFile>),
    inherited: InheritedSockets,
    (signals, sighup, mut restart): (Signals, SighupReceiver, RestartHandle),
) -> Result<Option<RestartHandle>, ExitReason> {
    let mut gate_config = effective_gate_config(args, loaded);
    daemon::raise_fd_limit();
    let certificate = load_server_certificate(&gate_config)?;
    let is_etcd_requested = args.etcd.is_some() || loaded.is_set("Gate", "Etcd");
    let sockets = Listeners::open(&gate_config, is_etcd_requested, inherited)?;
    let duplicate_result = restart.duplicate_sockets(&sockets.fds());
    duplicate_result
        .map_err(|error| ExitReason::System { action: "duplicate a file descriptor", error })?;
    let Listeners { redis, etcd, sentinel, unix } = sockets;
    let redis_address = bound_address(redis.as_ref());
    let etcd_address = bound_address(etcd.as_ref());
    let sentinel_listen_address = bound_address(sentinel.as_ref());
    let listeners = redis_listeners(redis, sentinel, unix, certificate.as_ref());
    let reserved_fds = RESERVED_FDS + etcd.as_ref().map_or(0, |_| etcd::REQUIRED_FDS);
    let fd_warning =
        daemon::cap_max_clients("MaxClients", &mut gate_config.max_clients, reserved_fds);
    let options = client_options(args, loaded, &gate_config);
    let auth = load_auth(args, loaded)?;
    if auth != ClientAuth::new() || certificate.is_some() {
        daemon::disable_core_dumps();
    }
    GateCredentials { auth: auth.clone(), certificate: certificate.clone() }
        .spawn_watcher(sighup, config_file)?;
    let cluster = Arc::new(ClusterInfo::default());
    cluster.served_index.raise(inherited_served_index().unwrap_or_default());
    let (prober_auth, auth) = split_auth(auth, &gate_config, [redis_address, etcd_address]);
    let client_setup = (&options, &auth);
    // etcd clients get the file descriptors that neither the gate nor its Redis clients need.
    let used_fds = reserved_fds + if listeners.is_empty() { 0 } else { gate_config.max_clients };
    let spare_fds =
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).saturating_sub(used_fds);
    let start_etcd = |listener| {
        EtcdServer::start(
            (listener, certificate.clone()),
            client_setup,
            (&gate_config, spare_fds),
            Arc::clone(&cluster),
        )
    };
    let etcd = etcd.map(start_etcd).transpose()?;
    let settings = gate_settings(
        &gate_config,
        loaded,
        &auth,
        redis_address,
        sentinel_listen_address,
        etcd.as_ref(),
    )?;
    let max_clients = usize::try_from(gate_config.max_clients).unwrap_or(usize::MAX);
    let signals = (signals, restart);
    let server = Server::new(
        listeners,
        etcd,
        signals,
        client_setup,
        settings,
        max_clients,
        Arc::clone(&cluster),
    );
    let server = server.map_err(|error| ExitReason::System { action: "wait for events", error })?;
    log_start(&options, [redis_address, etcd_address, sentinel_listen_address], &gate_config);
    if let Some(detail) = fd_warning {
        gate_event!(FewDescriptors; detail);
    }
    cluster::spawn_prober(cluster, options, prober_auth, LoginPolicy::from_config(&gate_config))?;
    let result = server.run();
    crate::audit::log_summary();
    result
}

/// Returns the credentials of the prober, and those with which the gate serves clients at
/// `addresses`.
fn split_auth(
    auth: ClientAuth,
    gate_config: &GateConfig,
    addresses: [Option<SocketAddr>; 2],
) -> (ClientAuth, ClientAuth) {
    let [prober, clients] = match LoginPolicy::from_config(gate_config) {
        LoginPolicy::Always => [None, None],
        LoginPolicy::Automatic => [None, Some(AnonymousClients::NeverAdmin)],
        // The prober is always connected to the leader, which reports such a gate.
        LoginPolicy::Never => {
            let addresses = addresses.into_iter().flatten();
            let most_exposed = addresses.min_by_key(|it| !is_externally_reachable(it.ip()));
            let gate = most_exposed.map_or("with a Unix socket".to_owned(), |it| it.to_string());
            [Some(AnonymousClients::Unrestricted { gate }), None]
        }
    };
    // Only the prober talks to a cluster that is too old, in order to report it.
    (auth.clone().anonymous_clients(prober), auth.anonymous_clients(clients).rejecting_old_nodes())
}

/// Collects the listeners that serve the Redis protocol.
fn redis_listeners(
    redis: Option<TcpListener>,
    sentinel: Option<TcpListener>,
    unix: Option<Listener>,
    certificate: Option<&ServerCertificate>,
) -> Vec<Listener> {
    let mut listeners =
        Vec::from_iter(redis.map(|redis| Listener::tcp(redis, certificate.cloned())));
    listeners.extend(sentinel.map(|sentinel| Listener::sentinel(sentinel, certificate.cloned())));
    listeners.extend(unix);
    listeners
}

fn gate_settings(
    gate_config: &GateConfig,
    loaded: &LoadedConfig,
    auth: &ClientAuth,
    redis_address: Option<SocketAddr>,
    sentinel_listen_address: Option<SocketAddr>,
    etcd: Option<&EtcdServer>,
) -> Result<GateSettings, ExitReason> {
    let describes_nodes = !loaded.config.nodes.is_empty();
    Ok(GateSettings {
        timeout: gate_config.timeout,
        max_value_bytes: describes_nodes.then_some(loaded.config.client.max_value_size),
        max_client_memory: MAX_CLIENT_MEMORY_BYTES,
        allows_flush: gate_config.allow_flush,
        login_policy: LoginPolicy::from_config(gate_config),
        auth: auth.clone(),
        port: redis_address.map_or(0, |address| address.port()),
        sentinel: sentinel::build_settings(gate_config, redis_address, sentinel_listen_address)?,
        etcd_metrics: etcd.map(EtcdServer::metrics),
    })
}

fn bound_address(listener: Option<&TcpListener>) -> Option<SocketAddr> {
    listener?.local_addr().ok()
}

/// Loads the certificate that the gate presents to clients, if TLS is configured.
fn load_server_certificate(
    gate_config: &GateConfig,
) -> Result<Option<ServerCertificate>, ExitReason> {
    if gate_config.client_ca.is_none() && gate_config.client_names != CertificateNames::default() {
        let message = "there are ClientNames in [Gate], but no ClientCa that issues them";
        return Err(ExitReason::InvalidConfig(message.to_owned()));
    }
    let Some((certificate, key)) = gate_config.certificate_files() else {
        let message = match (&gate_config.key, &gate_config.client_ca) {
            (None, None) => return Ok(None),
            (Some(_), _) => "there is a Key in [Gate], but no Certificate that it belongs to",
            (None, Some(_)) => "there is a ClientCa in [Gate], but no Certificate, which TLS needs",
        };
        return Err(ExitReason::InvalidConfig(message.to_owned()));
    };
    if !gate_config.etcd_urls.is_empty()
        && gate_config.etcd_urls.iter().all(|url| url.starts_with("http:"))
    {
        let message = "EtcdUrls in [Gate] has only http URLs, and a gate with a Certificate serves only https";
        return Err(ExitReason::InvalidConfig(message.to_owned()));
    }
    let ca = gate_config.client_ca.clone();
    let names = gate_config.client_names.clone();
    let loaded = ServerCertificate::load_with(certificate, key, ca, names);
    loaded.map(Some).map_err(|error| ExitReason::InvalidConfig(error.to_string()))
}

/// Logs the listen addresses, and warns if other hosts can reach one that lacks authentication or
/// encryption.
fn log_start(
    options: &Options,
    [redis, etcd, sentinel]: [Option<SocketAddr>; 3],
    gate_config: &GateConfig,
) {
    let nodes: Vec<String> =
        options.endpoints.iter().map(|node| node.address.to_string()).collect();
    let cluster = options.cluster.as_deref().unwrap_or("-");
    let format_address = |address: Option<SocketAddr>| {
        address.map_or_else(|| "off".to_owned(), |address| address.to_string())
    };
    let redis_label = format_address(redis);
    let etcd_label = format_address(etcd);
    if let Some(sentinel) = sentinel {
        gate_event!(SentinelListens; sentinel:%);
    }
    gate_event!(Serving; redis = redis_label, etcd = etcd_label, cluster, nodes = nodes.join(","));
    let detail = match (LoginPolicy::from_config(gate_config), &gate_config.certificate) {
        (LoginPolicy::Never, _) => {
            "RequireLogin is False: anyone who can reach this address can read and change all keys \
             that the gate's own user may. Use it only on a trusted network"
        }
        (_, None) => {
            "clients send their tokens to this address without encryption. Use it only on a \
             trusted network, or see --server-cert"
        }
        (_, Some(_)) => return,
    };
    let is_exposed = |address: Option<SocketAddr>| {
        address.is_some_and(|address| is_externally_reachable(address.ip()))
    };
    if is_exposed(redis) {
        gate_event!(OpenToOthers; redis = redis_label, detail);
    }
    if is_exposed(etcd) {
        gate_event!(OpenToOthers; etcd = etcd_label, detail);
    }
}

/// Whether other hosts may be able to reach this address.
fn is_externally_reachable(address: IpAddr) -> bool {
    !address.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_not_externally_reachable() {
        for (address, expected) in [
            ("127.0.0.1", false),
            ("127.8.0.1", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("0.0.0.0", true),
            ("::", true),
            ("10.0.0.1", true),
        ] {
            assert_eq!(is_externally_reachable(address.parse().unwrap()), expected, "{address}");
        }
    }
}
