//! Builds the gate's Redis Sentinel settings from the `[Gate]` section of the configuration.

use std::fs::{self, File};
use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;

use raft_ops::config::{Address, GateConfig};
use raft_state::kv::TokenHash;
use raft_wire::{GateAnnouncement, GateEndpoint, GateInfo};
use sha2::{Digest, Sha256};

use crate::exit::ExitReason;
use crate::redis::gate::SentinelSettings;

const MAX_PASSWORD_FILE_BYTES: usize = 1024;

/// Validates and builds the settings. `redis` and `sentinel` are the gate's listen addresses.
pub(super) fn build_settings(
    config: &GateConfig,
    redis: Option<SocketAddr>,
    sentinel: Option<SocketAddr>,
) -> Result<SentinelSettings, ExitReason> {
    if sentinel.is_some() && redis.is_none() {
        let text = "Sentinel in [Gate] sends clients to the Redis port, which is off";
        return Err(ExitReason::InvalidConfig(text.to_owned()));
    }
    let is_public = |address: SocketAddr| !address.ip().is_loopback();
    if sentinel.is_some_and(is_public) && redis.is_some_and(|redis| is_loopback_only(config, redis))
    {
        let text = "Sentinel in [Gate] would send clients of other hosts to a loopback address: change Redis, or set SentinelAddress";
        return Err(ExitReason::InvalidConfig(text.to_owned()));
    }
    Ok(SentinelSettings {
        master_names: config.sentinel_names.clone(),
        address: config.sentinel_address.clone(),
        is_disabled_on_data_port: !config.sentinel_on_redis_port,
        password: config.sentinel_password_file.as_deref().map(read_password).transpose()?,
        announcement: redis
            .zip(sentinel)
            .map(|(redis, sentinel)| build_announcement(config, redis, sentinel)),
    })
}

fn build_announcement(
    config: &GateConfig,
    redis: SocketAddr,
    sentinel: SocketAddr,
) -> GateAnnouncement {
    let data_address = config.sentinel_address.clone();
    let default_sentinel_address =
        data_address.clone().map(|data| Address { port: sentinel.port(), ..data });
    let local_gate = GateInfo {
        id: rand::random(),
        data: announced_port(data_address, redis),
        sentinel: announced_port(
            config.sentinel_announce.clone().or(default_sentinel_address),
            sentinel,
        ),
    };
    let mut name = config.sentinel_names[0].clone();
    if is_loopback_only(config, redis) {
        // Form a separate group per host. If this gate became the master for gates on other hosts,
        // their clients would be sent to whatever listens on their own loopback address.
        name += "@";
        name += &fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    }
    let hash = Sha256::digest(name);
    let group = u64::from_le_bytes(*hash.first_chunk().expect("a SHA-256 hash has 32 bytes"));
    GateAnnouncement { group, rank: GateAnnouncement::UNRANKED, gate: local_gate }
}

/// Whether only clients on the gate's own host can reach its Redis port.
const fn is_loopback_only(config: &GateConfig, redis: SocketAddr) -> bool {
    redis.ip().is_loopback() && config.sentinel_address.is_none()
}

fn announced_port(public: Option<Address>, bound: SocketAddr) -> GateEndpoint {
    match public {
        Some(Address { host, port }) => GateEndpoint { host, port },
        None if bound.ip().is_unspecified() => {
            GateEndpoint { host: String::new(), port: bound.port() }
        }
        None => GateEndpoint { host: bound.ip().to_string(), port: bound.port() },
    }
}

fn read_password(path: &Path) -> Result<TokenHash, ExitReason> {
    let config_error = |reason| {
        ExitReason::InvalidConfig(format!("SentinelPasswordFile {} {reason}", path.display()))
    };
    let mut text = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_PASSWORD_FILE_BYTES as u64 + 1).read_to_end(&mut text))
        .map_err(|error| config_error(format!("can't be read: {error}")))?;
    let password = text.trim_ascii();
    if password.is_empty() || text.len() > MAX_PASSWORD_FILE_BYTES {
        return Err(config_error(format!("must have 1 to {MAX_PASSWORD_FILE_BYTES} bytes")));
    }
    Ok(TokenHash::from_token(password))
}
