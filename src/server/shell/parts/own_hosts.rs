//! Decides whether an IP address belongs to one of the cluster's hosts, which are given as names or
//! as IP addresses.

use std::collections::BTreeMap;
use std::mem;
use std::net::IpAddr;
use std::time::Duration;

use raft_model::{MAX_MEMBERS, Time};

/// How long a lookup is valid for new connections. This also limits how many lookups they cause.
const MAX_ANSWER_AGE: Duration = Duration::from_secs(1);

/// One for each direction and address family of each member.
const MAX_DEFAULT_SOURCES: usize = 4 * MAX_MEMBERS as usize;

/// What the node knows about the IP addresses of hosts.
#[derive(Debug, Default)]
pub(crate) struct OwnHosts {
    names: BTreeMap<String, NameState>,
    /// The address from which clients on a peer's host connect, by the address of the peer and by
    /// whether this node dialed it. It outlives the peer, since that host may need to repair or
    /// replace its node.
    default_sources: BTreeMap<(IpAddr, bool), IpAddr>,
}

#[derive(Debug, Default)]
struct NameState {
    ips: Vec<IpAddr>,
    answered_at: Option<Time>,
    is_pending: bool,
}

impl OwnHosts {
    /// Whether `ip` belongs to one of `hosts`, going by the last lookups.
    pub(crate) fn contains(&self, hosts: &[String], ip: IpAddr) -> bool {
        hosts.iter().any(|host| self.has_address(host, ip))
    }

    fn has_address(&self, host: &str, ip: IpAddr) -> bool {
        let matches = |own: &IpAddr| {
            let own = own.to_canonical();
            let mut sources = self.default_sources.range((own, false)..=(own, true));
            own == ip || sources.any(|(_, source)| *source == ip)
        };
        match host.parse() {
            Ok(own) => matches(&own),
            Err(_) => self.names.get(host).is_some_and(|name| name.ips.iter().any(matches)),
        }
    }

    /// Returns the names to look up before judging a connection from `ip` that was opened at
    /// `opened_at`. If a name has led to `ip` before, the others aren't waited for.
    pub(crate) fn outdated_names<'a>(
        &self,
        hosts: &'a [String],
        ip: IpAddr,
        opened_at: Time,
    ) -> Vec<&'a str> {
        let is_current = |host: &&str| {
            let answered_at = self.names.get(*host).and_then(|name| name.answered_at);
            host.parse::<IpAddr>().is_ok()
                || answered_at.is_some_and(|time| time + MAX_ANSWER_AGE >= opened_at)
        };
        let hosts = hosts.iter().map(String::as_str);
        let matching: Vec<&str> = hosts.clone().filter(|host| self.has_address(host, ip)).collect();
        match &matching[..] {
            [] => hosts.filter(|host| !is_current(host)).collect(),
            _ if matching.iter().any(is_current) => Vec::new(),
            _ => matching,
        }
    }

    /// Whether a lookup of `name` has ever been started.
    pub(crate) fn was_looked_up(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    /// Records the start of a lookup. Returns false if one is pending already.
    pub(crate) fn start_lookup(&mut self, hosts: &[String], name: &str) -> bool {
        self.names.retain(|known, state| state.is_pending || hosts.contains(known));
        !mem::replace(&mut self.names.entry(name.to_owned()).or_default().is_pending, true)
    }

    /// Records the end of a lookup. Without `ips`, it has failed, and the previous answer stays.
    pub(crate) fn finish_lookup(&mut self, name: &str, ips: Option<Vec<IpAddr>>, now: Time) {
        let Some(state) = self.names.get_mut(name) else { return };
        (state.answered_at, state.is_pending) = (Some(now), false);
        if let Some(ips) = ips {
            state.ips = ips;
        }
    }

    /// Records that clients on the host of the peer at `peer_ip` connect from `source`.
    pub(crate) fn set_default_source(
        &mut self,
        hosts: &[String],
        (peer_ip, is_outbound): (IpAddr, bool),
        source: IpAddr,
    ) {
        if self.default_sources.len() >= MAX_DEFAULT_SOURCES {
            let all = mem::take(&mut self.default_sources).into_iter();
            let in_use = all.filter(|((ip, _), _)| self.contains(hosts, *ip));
            self.default_sources = in_use.take(MAX_DEFAULT_SOURCES - 1).collect();
        }
        self.default_sources.insert((peer_ip, is_outbound), source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(host: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, host])
    }

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn names_are_looked_up_only_if_their_answers_matter_and_are_old() {
        let (mut own, hosts) = (OwnHosts::default(), ["10.0.0.1", "a", "b"].map(str::to_owned));
        assert!(own.outdated_names(&hosts, ip(1), at(0)).is_empty());
        assert_eq!(own.outdated_names(&hosts, ip(2), at(0)), ["a", "b"]);
        assert!(own.start_lookup(&hosts, "a") && !own.start_lookup(&hosts, "a"));
        own.finish_lookup("a", Some(vec![ip(3), ip(2)]), at(0));
        assert!(own.contains(&hosts, ip(2)) && own.outdated_names(&hosts, ip(2), at(1)).is_empty());
        assert_eq!(own.outdated_names(&hosts, ip(2), at(2)), ["a"]);
        assert_eq!(own.outdated_names(&hosts, ip(9), at(1)), ["b"]);
        own.finish_lookup("a", None, at(2));
        assert!(own.contains(&hosts, ip(2)));
        own.finish_lookup("a", Some(vec![ip(9)]), at(4));
        assert!(own.contains(&hosts, ip(9)) && !own.contains(&hosts, ip(2)));
    }

    #[test]
    fn default_source_counts_only_while_its_peer_is_on_an_own_host() {
        let (mut own, hosts) = (OwnHosts::default(), ["10.0.0.1".to_owned()]);
        own.set_default_source(&hosts, (ip(1), true), ip(11));
        for other in 0..1000 {
            own.set_default_source(&hosts, (IpAddr::from([other; 8]), false), ip(12));
        }
        assert!(own.default_sources.len() <= MAX_DEFAULT_SOURCES);
        assert!(own.contains(&hosts, ip(11)));
        assert!(!own.contains(&hosts, ip(12)) && !own.contains(&[], ip(11)));
        own.set_default_source(&hosts, (ip(1), true), ip(21));
        assert!(own.contains(&hosts, ip(21)) && !own.contains(&hosts, ip(11)));
    }
}
