//! Runs what the command line asks for.

mod listeners;
mod sentinel;

use std::env;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{CommandFactory, Parser};
use listeners::{Inherited, Listeners};
use log::{Level, LevelFilter, info, warn};
use raft_client::tls::ServerCertificate;
use raft_client::{Access, Options};
use raft_gate_args::Arguments;
use raft_ops::config::{self, Gate, Loaded, Overrides, Place, USUAL_FILES};
use raft_ops::daemon::exit::{CLEAN, CONFIGURATION};
use raft_ops::daemon::{self, Lines, Log, LogOptions, Speaker};
use rustix::process::{Resource, getrlimit};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook_mio::v1_0::Signals;

use crate::cluster::{self, Cluster};
use crate::etcd::{self, Etcd};
use crate::exit::Exit;
use crate::files::{ConfigFile, Files, Hangups};
use crate::redis::gate::Settings;
use crate::restart::Restart;
use crate::server::{Listener, Server};

/// The descriptors that the gate needs besides those of its clients: for its connections to the
/// cluster, for polling and for name look-ups. A generous number.
const OWN_DESCRIPTORS: u64 = 64;

/// The most memory that the requests and replies of all clients take together.
const MAX_HELD_BYTES: usize = 512 << 20;

pub fn run() -> ExitCode {
    let arguments = Arguments::parse();
    let inherited = Inherited::from_environment();
    let mut restart = None;
    let code =
        daemon::run(arguments.log_format, |lines| match carry_out(&arguments, inherited, lines) {
            Ok(due) => {
                restart = Some(due);
                CLEAN
            }
            Err(code) => code,
        });
    // Only now is the whole log written.
    match restart.map(Restart::execute) {
        Some(Err(error)) => {
            daemon::run(arguments.log_format, |lines| report(&Exit::Restart(error), lines))
        }
        _ => code,
    }
}

/// Prints an error while the log isn't running, and returns its exit code.
fn report(why: &Exit, lines: &Lines) -> u8 {
    lines.report(Level::Error, &format!("error: {why}\n"));
    why.code()
}

/// Returns the restart that is due, or else the exit code.
fn carry_out(arguments: &Arguments, inherited: Inherited, lines: &Lines) -> Result<Restart, u8> {
    if let Some(directory) = &arguments.pages {
        return Err(daemon::write_pages(Arguments::command(), directory, lines));
    }
    let refuse = |why: Exit| report(&why, lines);
    // This comes first, since a signal would end a process without a handler.
    let signals = Signals::new([SIGTERM, SIGINT])
        .and_then(|stops| Ok((stops, Hangups::catch()?, Restart::on_signal()?)));
    let signals = signals.map_err(|error| refuse(Exit::System { what: "signals", error }))?;
    let path = match (&arguments.config, arguments.endpoints.is_empty()) {
        // The nodes are given, so no file is needed.
        (None, false) => None,
        (Some(path), _) => Some(path.clone()),
        (None, true) => Some(config::usual_file().ok_or_else(|| refuse(no_configuration()))?),
    };
    let loaded = path.as_deref().map(|path| load(path, lines)).transpose()?;
    if arguments.check_config {
        return Err(check_files(arguments, loaded.as_ref()).map_or_else(refuse, |()| CLEAN));
    }
    // SIGHUP reads the configuration again, but only from a regular file: a pipe can't be read twice.
    let file = path.filter(|path| path.is_file()).zip(loaded.clone());
    let node_names = arguments.node_names.clone();
    let file = file.map(|(path, loaded)| ConfigFile { path, loaded, node_names });
    let log = Log::start(
        lines,
        LogOptions {
            speaker: Speaker::Process,
            format: arguments.log_format,
            filter: arguments.log.as_ref(),
            level: LevelFilter::Info,
            is_terse: false,
        },
    );
    let why = match serve(arguments, (loaded.as_ref(), file), inherited, signals) {
        Ok(Some(restart)) => return Ok(restart),
        Ok(None) => Exit::Clean,
        Err(why) => why,
    };
    log.end(why.code(), &why);
    Err(why.code())
}

fn no_configuration() -> Exit {
    let [first, second] = USUAL_FILES;
    Exit::Configuration(format!(
        "no configuration found: neither {first} nor {second} exists. Name one with --config FILE, \
         or the nodes with --endpoints HOST:PORT,..."
    ))
}

/// Reads the configuration, and prints its mistakes.
fn load(path: &Path, lines: &Lines) -> Result<Loaded, u8> {
    let loaded = config::load(path, &Overrides::default(), env::vars_os());
    let loaded = loaded.map_err(|mistakes| {
        lines.report(Level::Error, &format!("{mistakes}\n"));
        CONFIGURATION
    })?;
    // The other warnings are about the nodes, which print them.
    let is_ours = |place: &Place| matches!(place, Place::Environment { .. });
    for warning in loaded.warnings.iter().filter(|warning| is_ours(&warning.place)) {
        lines.report(Level::Warn, &format!("{warning}\n"));
    }
    Ok(loaded)
}

/// How to reach the cluster: by the endpoints of the command line, or else by those of the file.
fn options(arguments: &Arguments, loaded: Option<&Loaded>, gate: &Gate) -> Options {
    let mut options = match loaded {
        Some(loaded) => Options::from_config(&loaded.config),
        None => Options::new(Vec::new()),
    };
    if !arguments.endpoints.is_empty() {
        options.endpoints.clone_from(&arguments.endpoints);
    }
    // The nodes' cluster name is checked only if the file sets one, not against the default.
    let is_named = loaded.is_some_and(|loaded| loaded.is_given("Cluster", "Name"));
    options.cluster = options.cluster.filter(|_| is_named);
    Options { timeout: gate.timeout, ..options }
}

/// `[Gate]`, with the options that override it.
fn settings(arguments: &Arguments, loaded: Option<&Loaded>) -> Gate {
    let mut gate = loaded.map(Loaded::gate).cloned().unwrap_or_default();
    arguments.override_settings(&mut gate);
    gate
}

/// Loads the credentials with which the gate connects to the nodes.
fn access(arguments: &Arguments, loaded: Option<&Loaded>) -> Result<Access, Exit> {
    let tls = loaded.map(Loaded::tls);
    let names = config::Names::of_program(tls, arguments.node_names.as_deref());
    let access = arguments.access_files().load_with(tls, names.map_err(Exit::Configuration)?);
    let access = access.map_err(|error| Exit::Configuration(error.to_string()))?;
    let cluster = loaded.and_then(|loaded| loaded.config.cluster.cluster_id);
    Ok(access.cluster_id(cluster).history(daemon::supervised_history()))
}

/// Loads the files that the configuration names.
fn check_files(arguments: &Arguments, loaded: Option<&Loaded>) -> Result<(), Exit> {
    let gate = settings(arguments, loaded);
    certificate(&gate)?;
    sentinel::settings(&gate, gate.redis, gate.sentinel)?;
    access(arguments, loaded).map(drop)
}

/// Serves clients until a signal says to stop or to restart.
fn serve(
    arguments: &Arguments,
    (loaded, file): (Option<&Loaded>, Option<ConfigFile>),
    inherited: Inherited,
    (signals, hangups, mut restart): (Signals, Hangups, Restart),
) -> Result<Option<Restart>, Exit> {
    let mut gate = settings(arguments, loaded);
    daemon::raise_file_limit();
    let certificate = certificate(&gate)?;
    let wants_etcd =
        arguments.etcd.is_some() || loaded.is_some_and(|loaded| loaded.is_given("Gate", "Etcd"));
    let opened = Listeners::open(&gate, wants_etcd, inherited)?;
    let kept = restart.keep(&opened.descriptors());
    kept.map_err(|error| Exit::System { what: "a file descriptor", error })?;
    let Listeners { redis, etcd, sentinel, unix } = opened;
    let redis_address = bound_address(redis.as_ref());
    let etcd_address = bound_address(etcd.as_ref());
    let sentinel_address = bound_address(sentinel.as_ref());
    let mut listeners =
        Vec::from_iter(redis.map(|redis| Listener::tcp(redis, certificate.clone())));
    listeners.extend(sentinel.map(|sentinel| Listener::sentinel(sentinel, certificate.clone())));
    listeners.extend(unix);
    let own_descriptors = OWN_DESCRIPTORS + etcd.as_ref().map_or(0, |_| etcd::DESCRIPTORS);
    let few_descriptors =
        daemon::bound_clients("MaxClients", &mut gate.max_clients, own_descriptors);
    let options = options(arguments, loaded, &gate);
    let access = access(arguments, loaded)?;
    if access != Access::new() || certificate.is_some() {
        daemon::keep_secrets();
    }
    Files { access: access.clone(), certificate: certificate.clone() }.watch(hangups, file)?;
    let level = if etcd.is_some() { cluster::ETCD_LEVEL } else { cluster::REDIS_LEVEL };
    let cluster = Arc::new(Cluster::new(level));
    let reach = (&options, &access);
    // Clients of etcd get the descriptors that neither the gate nor its Redis clients need.
    let taken = own_descriptors + if listeners.is_empty() { 0 } else { gate.max_clients };
    let spare = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).saturating_sub(taken);
    let start = |listener| {
        Etcd::start((listener, certificate.clone()), reach, (&gate, spare), Arc::clone(&cluster))
    };
    let etcd = etcd.map(start).transpose()?;
    let settings = Settings {
        timeout: gate.timeout,
        max_value_bytes: loaded.map(|loaded| loaded.config.client.max_value_size),
        max_held_bytes: MAX_HELD_BYTES,
        allows_flush: gate.allow_flush,
        requires_login: gate.require_login,
        access: access.clone(),
        port: redis_address.map_or(0, |address| address.port()),
        sentinel: sentinel::settings(&gate, redis_address, sentinel_address)?,
        etcd: etcd.as_ref().map(Etcd::metrics),
    };
    let max_clients = usize::try_from(gate.max_clients).unwrap_or(usize::MAX);
    let signals = (signals, restart);
    let server =
        Server::new(listeners, etcd, signals, reach, settings, max_clients, Arc::clone(&cluster));
    let server = server.map_err(|error| Exit::System { what: "to wait for events", error })?;
    log_start(&options, [redis_address, etcd_address, sentinel_address], &gate);
    if let Some(detail) = few_descriptors {
        warn!(detail; "few_descriptors");
    }
    cluster::spawn_prober(cluster, options, access, gate.require_login)?;
    let result = server.run();
    crate::audit::log_summary();
    result
}

fn bound_address(listener: Option<&TcpListener>) -> Option<SocketAddr> {
    listener?.local_addr().ok()
}

/// The certificate that clients are shown, if they must use TLS.
fn certificate(gate: &Gate) -> Result<Option<ServerCertificate>, Exit> {
    let Some((certificate, key)) = gate.certificate_files() else {
        let text = match (&gate.key, &gate.client_ca) {
            (None, None) => return Ok(None),
            (Some(_), _) => "there is a Key in [Gate], but no Certificate that it belongs to",
            (None, Some(_)) => "there is a ClientCa in [Gate], but no Certificate, which TLS needs",
        };
        return Err(Exit::Configuration(text.to_owned()));
    };
    if !gate.etcd_urls.is_empty() && gate.etcd_urls.iter().all(|url| url.starts_with("http:")) {
        let text = "EtcdUrls in [Gate] has only http URLs, and a gate with a Certificate serves only https";
        return Err(Exit::Configuration(text.to_owned()));
    }
    let ca = gate.client_ca.clone();
    let names = gate.client_names.clone();
    let loaded = ServerCertificate::load_with(certificate, key, ca, names);
    loaded.map(Some).map_err(|error| Exit::Configuration(error.to_string()))
}

/// Logs where the gate serves whom, and warns if others can reach it.
fn log_start(options: &Options, [redis, etcd, sentinel]: [Option<SocketAddr>; 3], gate: &Gate) {
    let nodes: Vec<String> =
        options.endpoints.iter().map(|node| node.address.to_string()).collect();
    let cluster = options.cluster.as_deref().unwrap_or("-");
    let shown = |address: Option<SocketAddr>| {
        address.map_or_else(|| "off".to_owned(), |address| address.to_string())
    };
    let redis_at = shown(redis);
    let etcd_at = shown(etcd);
    if let Some(sentinel) = sentinel {
        info!(sentinel:%; "sentinel_listens");
    }
    info!(redis = redis_at, etcd = etcd_at, cluster, nodes = nodes.join(","); "serving");
    let detail = match (gate.require_login, gate.certificate.is_some()) {
        (true, true) => return,
        (true, false) => {
            "clients send their tokens to this address without encryption. Use it only on a \
             trusted network, or see --server-cert"
        }
        (false, _) => {
            "clients needn't log in: whoever reaches this address can read and change all keys \
             that the gate's own user may. Use it only on a trusted network, or see \
             --require-login"
        }
    };
    let is_exposed =
        |address: Option<SocketAddr>| address.is_some_and(|address| is_open(address.ip()));
    if is_exposed(redis) {
        warn!(redis = redis_at, detail; "open_to_others");
    }
    if is_exposed(etcd) {
        warn!(etcd = etcd_at, detail; "open_to_others");
    }
}

/// Whether other machines may be able to reach this address.
fn is_open(address: IpAddr) -> bool {
    !address.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_address_is_closed_to_others() {
        for (address, expected) in [
            ("127.0.0.1", false),
            ("127.8.0.1", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("0.0.0.0", true),
            ("::", true),
            ("10.0.0.1", true),
        ] {
            assert_eq!(is_open(address.parse().unwrap()), expected, "{address}");
        }
    }
}
