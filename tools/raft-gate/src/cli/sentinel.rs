//! Turns the keys of `[Gate]` about Sentinel into the gate's settings.

use std::fs::{self, File};
use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;

use raft_ops::config::{Address, Gate};
use raft_state::kv::TokenHash;
use raft_wire::{Announcement, GatePort, ListedGate};
use sha2::{Digest, Sha256};

use crate::exit::Exit;
use crate::redis::gate::SentinelSettings;

const MAX_PASSWORD_FILE_BYTES: usize = 1024;

/// `redis` and `sentinel` are the addresses at which the gate listens.
pub(super) fn settings(
    gate: &Gate,
    redis: Option<SocketAddr>,
    sentinel: Option<SocketAddr>,
) -> Result<SentinelSettings, Exit> {
    if sentinel.is_some() && redis.is_none() {
        let text = "Sentinel in [Gate] sends clients to the Redis port, which is off";
        return Err(Exit::Configuration(text.to_owned()));
    }
    let is_public = |address: SocketAddr| !address.ip().is_loopback();
    if sentinel.is_some_and(is_public) && redis.is_some_and(|redis| is_local(gate, redis)) {
        let text = "Sentinel in [Gate] would send clients of other hosts to a loopback address: change Redis, or set SentinelAddress";
        return Err(Exit::Configuration(text.to_owned()));
    }
    Ok(SentinelSettings {
        names: gate.sentinel_names.clone(),
        address: gate.sentinel_address.clone(),
        is_off_on_data_port: !gate.sentinel_on_redis_port,
        password: gate.sentinel_password_file.as_deref().map(read_password).transpose()?,
        announcement: redis
            .zip(sentinel)
            .map(|(redis, sentinel)| announcement(gate, redis, sentinel)),
    })
}

fn announcement(gate: &Gate, redis: SocketAddr, sentinel: SocketAddr) -> Announcement {
    let public_data = gate.sentinel_address.clone();
    let on_same_host = public_data.clone().map(|data| Address { port: sentinel.port(), ..data });
    let listed = ListedGate {
        id: rand::random(),
        data: announced_port(public_data, redis),
        sentinel: announced_port(gate.sentinel_announce.clone().or(on_same_host), sentinel),
    };
    let mut name = gate.sentinel_names[0].clone();
    if is_local(gate, redis) {
        // As the master of other hosts' gates, it would send their clients to whatever listens there.
        name += "@";
        name += &fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    }
    let hash = Sha256::digest(name);
    let group = u64::from_le_bytes(*hash.first_chunk().expect("the hash is longer"));
    Announcement { group, rank: Announcement::NEWCOMER, gate: listed }
}

/// Whether only clients on the gate's own host can reach its Redis port.
const fn is_local(gate: &Gate, redis: SocketAddr) -> bool {
    redis.ip().is_loopback() && gate.sentinel_address.is_none()
}

fn announced_port(public: Option<Address>, bound: SocketAddr) -> GatePort {
    match public {
        Some(Address { host, port }) => GatePort { host, port },
        None if bound.ip().is_unspecified() => GatePort { host: String::new(), port: bound.port() },
        None => GatePort { host: bound.ip().to_string(), port: bound.port() },
    }
}

fn read_password(path: &Path) -> Result<TokenHash, Exit> {
    let mistake =
        |what| Exit::Configuration(format!("SentinelPasswordFile {} {what}", path.display()));
    let mut text = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_PASSWORD_FILE_BYTES as u64 + 1).read_to_end(&mut text))
        .map_err(|error| mistake(format!("can't be read: {error}")))?;
    let password = text.trim_ascii();
    if password.is_empty() || text.len() > MAX_PASSWORD_FILE_BYTES {
        return Err(mistake(format!("must have 1 to {MAX_PASSWORD_FILE_BYTES} bytes")));
    }
    Ok(TokenHash::of(password))
}
