//! Prevents other websites and other local users from reading the cluster through the web UI.
//!
//! There are two secrets:
//!
//! - The *token* authorizes each request for data. It is never printed. Nor is it in a cookie, which a
//!   browser would also send to the other ports of this host.
//! - The *ticket* is in the printed link, and a browser exchanges it once for the token. A terminal that
//!   opens the link puts it on the browser's command line, where all users can read it. So a ticket is
//!   accepted only from a socket of the user who runs this command.

use std::sync::mpsc::Sender;
use std::sync::{Mutex, PoisonError};

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use hyper::http::uri::Authority;
use raft_ops::config::is_loopback_host;
use rustix::process::geteuid;
use subtle::ConstantTimeEq;

use super::peer::LoopbackPeer;

const ROOT_UID: u32 = 0;

pub(super) struct UiAuthenticator {
    token: String,
    /// The only ticket that is currently valid.
    ticket: Mutex<String>,
    /// Each new ticket is sent here to be printed.
    ticket_sender: Sender<String>,
    /// The users who may exchange a ticket.
    allowed_uids: Vec<u32>,
}

/// The result of [`UiAuthenticator::exchange_ticket`].
#[derive(PartialEq, Debug)]
pub(super) enum TicketExchange<'a> {
    /// The ticket was consumed, and a new one was issued.
    Token(&'a str),
    /// The request has the ticket, but comes from another user. The ticket stays valid.
    OtherUser,
    InvalidTicket,
}

impl UiAuthenticator {
    pub(super) fn new(ticket_sender: Sender<String>) -> UiAuthenticator {
        let ticket = Mutex::new(issue_ticket(&ticket_sender));
        // Root can read the token anyway, and forwards the ports of containers.
        let mut allowed_uids = vec![geteuid().as_raw(), ROOT_UID];
        // Under sudo, the browser belongs to the invoking user.
        let sudo_uid = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse::<u32>().ok());
        allowed_uids.extend(sudo_uid);
        UiAuthenticator { token: random_secret(), ticket, ticket_sender, allowed_uids }
    }

    pub(super) fn exchange_ticket(
        &self,
        headers: &HeaderMap,
        peer: LoopbackPeer,
    ) -> TicketExchange<'_> {
        let mut ticket = self.ticket.lock().unwrap_or_else(PoisonError::into_inner);
        if !has_bearer_secret(headers, &ticket) {
            return TicketExchange::InvalidTicket;
        }
        let is_allowed_user = peer.uid().is_some_and(|uid| self.allowed_uids.contains(&uid));
        if !is_allowed_user {
            return TicketExchange::OtherUser;
        }
        *ticket = issue_ticket(&self.ticket_sender);
        TicketExchange::Token(&self.token)
    }

    pub(super) fn has_token(&self, headers: &HeaderMap) -> bool {
        has_bearer_secret(headers, &self.token)
    }
}

/// 128 bits from a cryptographically secure generator.
fn random_secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn issue_ticket(sender: &Sender<String>) -> String {
    let ticket = random_secret();
    // The receiver is gone while the command is exiting.
    let _ = sender.send(ticket.clone());
    ticket
}

/// Whether the request has the header `Authorization: Bearer SECRET`.
fn has_bearer_secret(headers: &HeaderMap, secret: &str) -> bool {
    let Some(authorization) = headers.get(AUTHORIZATION) else { return false };
    let Some(presented) = authorization.as_bytes().strip_prefix(b"Bearer ") else { return false };
    // The comparison takes constant time, so its duration reveals nothing of the secret.
    presented.ct_eq(secret.as_bytes()).into()
}

/// Whether a request is addressed to a loopback host and isn't cross-origin.
pub(super) fn is_local_request(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else { return false };
    // With DNS rebinding, `Host` has the name of the other site. Any port is accepted, since a
    // tunnel may change it.
    let is_loopback = host
        .parse::<Authority>()
        .is_ok_and(|authority| is_loopback_host(authority.host().trim_matches(['[', ']'])));
    let is_same_origin =
        headers.get(ORIGIN).is_none_or(|origin| *origin == format!("http://{host}"));
    is_loopback && is_same_origin
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn ticket_exchange_requires_open_socket_of_same_user() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let socket = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let peer = LoopbackPeer { client, server };
        let (sender, tickets) = channel();
        let mut auth = UiAuthenticator::new(sender);
        let next_ticket = || {
            let bearer = format!("Bearer {}", tickets.try_recv().unwrap());
            HeaderMap::from_iter([(AUTHORIZATION, bearer.parse().unwrap())])
        };
        let headers = next_ticket();
        let original_uids = auth.allowed_uids.clone();
        auth.allowed_uids = vec![geteuid().as_raw() + 1];
        assert_eq!(auth.exchange_ticket(&headers, peer), TicketExchange::OtherUser);
        auth.allowed_uids = original_uids;
        assert_eq!(auth.exchange_ticket(&headers, peer), TicketExchange::Token(&auth.token));
        assert_eq!(auth.exchange_ticket(&headers, peer), TicketExchange::InvalidTicket);
        drop(socket);
        assert_eq!(auth.exchange_ticket(&next_ticket(), peer), TicketExchange::OtherUser);
    }

    #[test]
    fn only_same_origin_loopback_requests_are_local() {
        let is_local = |host: &str, origin: Option<&str>| {
            let mut headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            headers.extend(origin.map(|origin| (ORIGIN, origin.parse().unwrap())));
            is_local_request(&headers)
        };
        for host in ["127.0.0.1:80", "localhost:9", "localhost", "[::1]:9", "127.1.2.3:9"] {
            assert!(
                is_local(host, None) && is_local(host, Some(&format!("http://{host}"))),
                "{host}"
            );
        }
        for host in ["", "a.test", "localhost.a.test:9", "127.0.0.1.a.test", "0.0.0.0:9", "[::]"] {
            assert!(!is_local(host, None), "{host}");
        }
        for origin in ["null", "http://a.test", "http://localhost:8", "https://localhost:9"] {
            assert!(!is_local("localhost:9", Some(origin)), "{origin}");
        }
        assert!(!is_local_request(&HeaderMap::new()));
    }
}
