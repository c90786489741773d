//! Keeps other web pages and other users of this machine from reading through the page.
//!
//! The printed link has a *ticket*, which a browser exchanges once for the *token*. A terminal that
//! opens a link puts it on the browser's command line, where all users can read it; the token is never
//! there. Nor is it in a cookie, which a browser would also send to the other ports of this host.

use std::net::IpAddr;
use std::sync::mpsc::Sender;
use std::sync::{Mutex, PoisonError};

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use hyper::http::uri::Authority;
use subtle::ConstantTimeEq;

pub(super) struct Guard {
    token: String,
    ticket: Mutex<String>,
    /// Gets each ticket when it becomes valid.
    new_ticket: Sender<String>,
}

impl Guard {
    pub(super) fn new(new_ticket: Sender<String>) -> Guard {
        let ticket = Mutex::new(issue(&new_ticket));
        Guard { token: secret(), ticket, new_ticket }
    }

    /// The token, if the request has the ticket.
    pub(super) fn enter(&self, headers: &HeaderMap) -> Option<&str> {
        let mut ticket = self.ticket.lock().unwrap_or_else(PoisonError::into_inner);
        let has_ticket = bears(headers, &ticket);
        if has_ticket {
            *ticket = issue(&self.new_ticket);
        }
        has_ticket.then_some(&self.token)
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
    use super::*;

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
