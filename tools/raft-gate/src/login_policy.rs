//! Which clients must log in. The others act as the gate's own user.

use std::net::IpAddr;

use raft_model::LoginReason;
use raft_ops::config::GateConfig;

/// The setting `RequireLogin`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoginPolicy {
    Always,
    Never,
    /// The setting is unset: clients on other hosts must log in, and all while the gate is an admin.
    Automatic,
}

impl LoginPolicy {
    pub(crate) fn from_config(config: &GateConfig) -> LoginPolicy {
        match config.login_setting() {
            Some(true) => LoginPolicy::Always,
            Some(false) => LoginPolicy::Never,
            None => LoginPolicy::Automatic,
        }
    }

    /// Why a client must log in, if it must. `is_gate_admin` lags behind the cluster, so the nodes
    /// apply that rule too; see [`AnonymousClients`](raft_model::AnonymousClients).
    pub(crate) const fn reason(
        self,
        is_other_host: bool,
        is_gate_admin: bool,
    ) -> Option<LoginReason> {
        match self {
            LoginPolicy::Always => Some(LoginReason::Configured),
            LoginPolicy::Automatic if is_other_host => Some(LoginReason::OtherHost),
            LoginPolicy::Automatic if is_gate_admin => Some(LoginReason::GateIsAdmin),
            LoginPolicy::Automatic | LoginPolicy::Never => None,
        }
    }
}

/// Whether a client has connected to the address `gate` from another host. The source of a
/// connection to one of the host's own addresses is that address.
pub(crate) fn is_other_host(client: IpAddr, gate: Option<IpAddr>) -> bool {
    let client = client.to_canonical();
    !client.is_loopback() && gate.is_none_or(|gate| gate.to_canonical() != client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_the_dialed_address_belong_to_this_host() {
        for (client, gate, expected) in [
            ("127.0.0.1", "127.8.0.1", false),
            ("::1", "::1", false),
            ("::ffff:127.0.0.1", "::ffff:127.8.0.1", false),
            ("10.0.0.1", "10.0.0.1", false),
            ("::ffff:10.0.0.1", "10.0.0.1", false),
            ("10.0.0.2", "10.0.0.1", true),
            ("::ffff:10.0.0.2", "::ffff:10.0.0.1", true),
            ("fd00::2", "fd00::1", true),
        ] {
            let is_other = is_other_host(client.parse().unwrap(), gate.parse().ok());
            assert_eq!(is_other, expected, "{client} to {gate}");
        }
    }
}
