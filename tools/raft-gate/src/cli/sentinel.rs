//! Builds the gate's Redis Sentinel settings from the `[Gate]` section of the configuration.

use std::fs::{self, File};
use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;

use raft_ops::config::{Address, GateConfig};
use raft_ops::secrets::check_file_mode;
use raft_state::kv::TokenHash;
use raft_wire::{GateAnnouncement, GateEndpoint, GateInfo};
use sha2::{Digest, Sha256};

use crate::exit::ExitReason;
use crate::redis::gate::SentinelSettings;
use crate::restart::inherited_master_id;

const MAX_PASSWORD_FILE_BYTES: usize = 1024;

/// Validates and builds the settings. `redis_addr` and `sentinel_addr` are the gate's listen addresses.
pub(super) fn build_settings(
    config: &GateConfig,
    redis_addr: Option<SocketAddr>,
    sentinel_addr: Option<SocketAddr>,
) -> Result<SentinelSettings, ExitReason> {
    if sentinel_addr.is_some() && redis_addr.is_none() {
        let message = "Sentinel in [Gate] sends clients to the Redis port, which is off";
        return Err(ExitReason::InvalidConfig(message.to_owned()));
    }
    let is_public = |address: SocketAddr| !address.ip().is_loopback();
    if sentinel_addr.is_some_and(is_public)
        && redis_addr.is_some_and(|redis_addr| is_loopback_only(config, redis_addr))
    {
        let message = "Sentinel in [Gate] would send clients of other hosts to a loopback address: change Redis, or set SentinelAddress";
        return Err(ExitReason::InvalidConfig(message.to_owned()));
    }
    Ok(SentinelSettings {
        master_names: config.sentinel_names.clone(),
        address: config.sentinel_address.clone(),
        is_disabled_on_data_port: !config.sentinel_on_redis_port,
        password: config.sentinel_password_file.as_deref().map(read_password_hash).transpose()?,
        announcement: redis_addr.zip(sentinel_addr).map(|(redis_addr, sentinel_addr)| {
            build_announcement(config, redis_addr, sentinel_addr)
        }),
    })
}

/// Builds the announcement with which this gate registers with the Raft leader, so that the gates
/// of one group can discover each other.
fn build_announcement(
    config: &GateConfig,
    redis_addr: SocketAddr,
    sentinel_addr: SocketAddr,
) -> GateAnnouncement {
    // `SentinelAddress` is the Redis address that Sentinel gives to clients, and `SentinelAnnounce`
    // is the public address of the Sentinel port itself.
    let data_address = config.sentinel_address.clone();
    let default_sentinel_address =
        data_address.clone().map(|data| Address { port: sentinel_addr.port(), ..data });
    let master_id = inherited_master_id();
    let local_gate = GateInfo {
        id: master_id.unwrap_or_else(rand::random),
        data: announced_endpoint(data_address, redis_addr),
        sentinel: announced_endpoint(
            config.sentinel_announce.clone().or(default_sentinel_address),
            sentinel_addr,
        ),
    };
    let mut group_name = config.sentinel_names[0].clone();
    if is_loopback_only(config, redis_addr) {
        // Form a separate group per host. If this gate became the master for gates on other hosts,
        // their clients would be sent to whatever listens on their own loopback address.
        group_name += "@";
        group_name += &fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    }
    let hash = Sha256::digest(group_name);
    let group = u64::from_le_bytes(*hash.first_chunk().expect("a SHA-256 hash has 32 bytes"));
    let rank = if master_id.is_some() { 0 } else { GateAnnouncement::UNRANKED };
    GateAnnouncement { group, rank, gate: local_gate }
}

/// Whether only clients on the gate's own host can reach its Redis port.
const fn is_loopback_only(config: &GateConfig, redis_addr: SocketAddr) -> bool {
    redis_addr.ip().is_loopback() && config.sentinel_address.is_none()
}

/// Returns the configured public address, or else the bound one. For a wildcard address the host is
/// unknown, and stays empty.
fn announced_endpoint(public_addr: Option<Address>, bound_addr: SocketAddr) -> GateEndpoint {
    match public_addr {
        Some(Address { host, port }) => GateEndpoint { host, port },
        None if bound_addr.ip().is_unspecified() => {
            GateEndpoint { host: String::new(), port: bound_addr.port() }
        }
        None => GateEndpoint { host: bound_addr.ip().to_string(), port: bound_addr.port() },
    }
}

fn read_password_hash(path: &Path) -> Result<TokenHash, ExitReason> {
    let config_error = |reason| {
        ExitReason::InvalidConfig(format!("SentinelPasswordFile {} {reason}", path.display()))
    };
    // The password may have been given in place of the path, so this error doesn't quote that.
    let read_error =
        |error| ExitReason::InvalidConfig(format!("SentinelPasswordFile can't be read: {error}"));
    let file = File::open(path).map_err(read_error)?;
    check_file_mode(path, &file.metadata().map_err(read_error)?, "password")
        .map_err(|problem| config_error(format!("can't be used: {problem}")))?;
    let mut contents = Vec::new();
    file.take(MAX_PASSWORD_FILE_BYTES as u64 + 1).read_to_end(&mut contents).map_err(read_error)?;
    let password = contents.trim_ascii();
    if password.is_empty() || contents.len() > MAX_PASSWORD_FILE_BYTES {
        return Err(config_error(format!("must have 1 to {MAX_PASSWORD_FILE_BYTES} bytes")));
    }
    Ok(TokenHash::from_token(password))
}
