//! The gate's certificates and token. A background thread warns before a certificate expires. On
//! SIGHUP it reloads their files, as well as `NodeNames` from raft.ini, which maps certificate
//! names to nodes.

use std::env;
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_client::ClientAuth;
use raft_client::tls::{ServerCertificate, Validity};
use raft_ops::config::{self, CertificateNames, Diagnostics, LoadedConfig, Overrides};
use raft_ops::metrics::Metric;
use signal_hook::consts::SIGHUP;

use crate::exit::ExitReason;

const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The credentials of this process. They are global because both the Redis and the etcd metrics
/// report their expiry.
static CREDENTIALS: OnceLock<GateCredentials> = OnceLock::new();

/// The credentials that the gate has loaded from files. Each reloads itself when its files change.
pub(crate) struct GateCredentials {
    /// The certificate and token with which the gate connects to the nodes.
    pub(crate) auth: ClientAuth,
    /// The certificate that the gate presents to its clients, if they use TLS.
    pub(crate) certificate: Option<ServerCertificate>,
}

/// A socket that receives a byte for each SIGHUP.
pub(crate) struct SighupReceiver(UnixStream);

impl SighupReceiver {
    /// Installs the handler for SIGHUP, which would otherwise terminate the process.
    pub(crate) fn install() -> io::Result<SighupReceiver> {
        let (receiver, sender) = UnixStream::pair()?;
        receiver.set_read_timeout(Some(EXPIRY_CHECK_INTERVAL))?;
        signal_hook::low_level::pipe::register(SIGHUP, sender)?;
        Ok(SighupReceiver(receiver))
    }
}

/// The raft.ini with which the gate was started.
pub(crate) struct ConfigFile {
    pub(crate) path: PathBuf,
    /// Whether `--endpoints` replaces its nodes.
    pub(crate) has_endpoints: bool,
    pub(crate) loaded: LoadedConfig,
    /// The value of `--node-names`, which overrides `NodeNames`.
    pub(crate) node_names: Option<String>,
}

/// Reads raft.ini and the environment. With `--endpoints`, they needn't list the nodes.
pub(crate) fn read_config(path: &Path, has_endpoints: bool) -> Result<LoadedConfig, Diagnostics> {
    if has_endpoints {
        config::load_for_endpoints(path, env::vars_os())
    } else {
        config::load(path, &Overrides::default(), env::vars_os())
    }
}

impl ConfigFile {
    /// Reloads raft.ini and applies its `NodeNames` to `auth`. Returns whether any other setting
    /// has changed, which requires a restart.
    fn reload_node_names(&self, auth: &ClientAuth) -> Result<bool, String> {
        let loaded = read_config(&self.path, self.has_endpoints);
        let new = loaded.map_err(|errors| errors.format_list())?;
        let old = &self.loaded;
        let names =
            CertificateNames::from_config_and_flag(Some(new.tls()), self.node_names.as_deref())?;
        auth.set_names(names);
        // The names have just been applied, so they are left out of the comparison.
        let mut new_tls = new.tls().clone();
        new_tls.names = old.tls().names.clone();
        let new_settings = (&new.config, new.gate(), &new_tls);
        let old_settings = (&old.config, old.gate(), old.tls());
        Ok(new_settings != old_settings)
    }
}

impl GateCredentials {
    /// Spawns the thread that warns about expiring certificates and reloads the files on SIGHUP.
    pub(crate) fn spawn_watcher(
        self,
        mut sighup: SighupReceiver,
        config: Option<ConfigFile>,
    ) -> Result<(), ExitReason> {
        let credentials = CREDENTIALS.get_or_init(|| self);
        let run = move || {
            // The warnings of the last check. Each is logged only when it first appears.
            let mut logged_warnings = Vec::new();
            loop {
                let warnings = credentials.expiry_warnings();
                for detail in warnings.iter().filter(|warning| !logged_warnings.contains(*warning))
                {
                    gate_event!(CertificateEnds; detail);
                }
                logged_warnings = warnings;
                // The read times out when the next check is due. Several signals cause one reload.
                let has_signal = sighup.0.read(&mut [0; 64]).is_ok();
                if has_signal {
                    credentials.reload(config.as_ref());
                }
            }
        };
        let spawned = thread::Builder::new().name("files".to_owned()).spawn(run);
        spawned.map(drop).map_err(|error| ExitReason::System { action: "spawn a thread", error })
    }

    /// The validity periods of the certificates that the gate presents to nodes and to clients, in
    /// that order.
    fn validity_periods(&self) -> [Option<Validity>; 2] {
        [self.auth.validity(), self.certificate.as_ref().map(ServerCertificate::validity)]
    }

    fn expiry_warnings(&self) -> Vec<String> {
        let validities = self.validity_periods().into_iter().flatten();
        validities.filter_map(|validity| validity.warning(SystemTime::now())).collect()
    }

    /// Reloads all files and logs the result. An error in one file doesn't prevent the others from
    /// loading.
    fn reload(&self, config: Option<&ConfigFile>) {
        let needs_restart = config.map_or(Ok(false), |config| config.reload_node_names(&self.auth));
        let auth_error = self.auth.reload().err().map(|error| error.to_string());
        let certificate_error =
            self.certificate.as_ref().and_then(|certificate| certificate.reload().err());
        let errors = [
            needs_restart.clone().err(),
            auth_error,
            certificate_error.map(|error| error.to_string()),
        ];
        if errors.iter().all(Option::is_none) {
            gate_event!(Reloaded; detail = "the certificates and the token were read again");
        }
        for error in errors.into_iter().flatten() {
            gate_event!(NotReloaded;
                reason = format!("{error}; what was loaded earlier stays in use"));
        }
        if needs_restart == Ok(true) {
            let reason =
                "raft.ini has changed, but only NodeNames can be reloaded: restart the gate";
            gate_event!(NotReloaded, level: log::Level::Warn; reason);
        }
    }
}

/// Returns metrics about the expiry of the gate's certificates. There are none without TLS.
pub(crate) fn certificate_metrics() -> Vec<(Metric, u64)> {
    let Some(credentials) = CREDENTIALS.get() else { return Vec::new() };
    let expiries = [Metric::GATE_CLIENT_CERTIFICATE_EXPIRY, Metric::GATE_SERVER_CERTIFICATE_EXPIRY];
    let expiries = expiries.into_iter().zip(credentials.validity_periods());
    let mut metrics = Vec::from_iter(expiries.filter_map(|(metric, validity)| {
        Some((metric, validity?.expires_at().duration_since(UNIX_EPOCH).ok()?.as_secs()))
    }));
    if !metrics.is_empty() {
        metrics
            .push((Metric::GATE_ENDING_CERTIFICATES, credentials.expiry_warnings().len() as u64));
    }
    metrics
}
