//! Keeps other web pages and other users of this machine from reading through the page.
//!
//! The printed link has a *ticket*, which a browser exchanges once for the *token*. A terminal that
//! opens a link puts it on the browser's command line, where all users can read it, so it counts only
//! from a socket of the own user. The token is never there. Nor is it in a cookie,
//! which a browser would also send to the other ports of this host.

use std::net::IpAddr;
use std::sync::mpsc::Sender;
use std::sync::{Mutex, PoisonError};

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use hyper::http::uri::Authority;
use rustix::process::geteuid;
use subtle::ConstantTimeEq;

use super::peer::Peer;

const OTHER_USER: &str = "/proc/net/tcp doesn't show that this connection is of the user who runs \
                          `raft-ctl ui`; run the browser, or log in with ssh, as that user";

pub(super) struct Guard {
    token: String,
    ticket: Mutex<String>,
    /// Gets each ticket when it becomes valid.
    new_ticket: Sender<String>,
    /// The users who may exchange a ticket.
    uids: Vec<u32>,
}

impl Guard {
    pub(super) fn new(new_ticket: Sender<String>) -> Guard {
        let ticket = Mutex::new(issue(&new_ticket));
        let before_sudo = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
        // Root can read the token anyway, and forwards the ports of containers.
        let uids = [geteuid().as_raw(), 0].into_iter().chain(before_sudo).collect();
        Guard { token: secret(), ticket, new_ticket, uids }
    }

    /// The token, if the request has the ticket. Another user is told why not, and leaves the ticket valid.
    pub(super) fn enter(&self, headers: &HeaderMap, peer: Peer) -> Option<Result<&str, &str>> {
        let mut ticket = self.ticket.lock().unwrap_or_else(PoisonError::into_inner);
        if !bears(headers, &ticket) {
            return None;
        }
        if !peer.uid().is_some_and(|uid| self.uids.contains(&uid)) {
            return Some(Err(OTHER_USER));
        }
        *ticket = issue(&self.new_ticket);
        Some(Ok(&self.token))
    }

    pub(super) fn admits(&self, headers: &HeaderMap) -> bool {
        bears(headers, &self.token)
    }
}

/// 128 bits of a cryptographically secure generator.
fn secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn issue(to: &Sender<String>) -> String {
    let ticket = secret();
    // Nobody listens while the command ends.
    let _ = to.send(ticket.clone());
    ticket
}

fn bears(headers: &HeaderMap, secret: &str) -> bool {
    let given = headers.get(AUTHORIZATION).and_then(|it| it.as_bytes().strip_prefix(b"Bearer "));
    given.is_some_and(|given| given.ct_eq(secret.as_bytes()).into())
}

/// Whether a request is addressed to this machine, and comes from no other site. With DNS rebinding,
/// `Host` has the name of the other site. Any port will do, since a tunnel may change it.
pub(super) fn is_local(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else { return false };
    let is_loopback = host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    });
    is_loopback && headers.get(ORIGIN).is_none_or(|origin| *origin == format!("http://{host}"))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn only_an_open_socket_of_the_own_user_gets_the_token() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let socket = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let peer = Peer { client, server };
        let (sender, tickets) = channel();
        let mut guard = Guard::new(sender);
        let next = || {
            let bearer = format!("Bearer {}", tickets.try_recv().unwrap());
            HeaderMap::from_iter([(AUTHORIZATION, bearer.parse().unwrap())])
        };
        let (headers, own) = (next(), guard.uids.clone());
        guard.uids = vec![geteuid().as_raw() + 1];
        assert_eq!(guard.enter(&headers, peer), Some(Err(OTHER_USER)));
        guard.uids = own;
        assert_eq!(guard.enter(&headers, peer), Some(Ok(&*guard.token)));
        assert_eq!(guard.enter(&headers, peer), None);
        drop(socket);
        assert_eq!(guard.enter(&next(), peer), Some(Err(OTHER_USER)));
    }

    #[test]
    fn only_names_of_this_machine_and_the_page_itself_are_local() {
        let local = |host: &str, origin: Option<&str>| {
            let mut headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            headers.extend(origin.map(|origin| (ORIGIN, origin.parse().unwrap())));
            is_local(&headers)
        };
        for host in ["127.0.0.1:80", "localhost:9", "localhost", "[::1]:9", "127.1.2.3:9"] {
            assert!(local(host, None) && local(host, Some(&format!("http://{host}"))), "{host}");
        }
        for host in ["", "a.test", "localhost.a.test:9", "127.0.0.1.a.test", "0.0.0.0:9", "[::]"] {
            assert!(!local(host, None), "{host}");
        }
        for origin in ["null", "http://a.test", "http://localhost:8", "https://localhost:9"] {
            assert!(!local("localhost:9", Some(origin)), "{origin}");
        }
        assert!(!is_local(&HeaderMap::new()));
    }
}
