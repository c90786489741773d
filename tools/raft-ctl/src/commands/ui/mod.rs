//! `ui`: show the cluster and its keys in a browser.
//!
//! `live` monitors the nodes, `keys` reads keys on request, and `server` serves both, along with
//! the static files in `page/`. `auth` decides who has access, with the help of `peer`.

mod auth;
mod keys;
mod live;
mod peer;
mod server;

use std::net::TcpListener;
use std::sync::mpsc::channel;
use std::thread;

use raft_ctl_args::UiArgs;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{self, JSON_VERSION, Output};
use raft_ctl_core::signals;
use serde_json::json;
use tokio::sync::watch;

use self::auth::UiAuthenticator;
use self::live::LiveState;
use self::server::UiServer;

pub(super) fn run(args: &UiArgs, context: Context, out: &mut Output) -> Result<Exit, CliError> {
    let listen_error = |error| {
        CliError::local_io(format!("can't listen at {}", args.listen), error)
            .hint("choose another port, or leave out --listen for a free one")
    };
    let listener = TcpListener::bind(args.listen).map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    signals::exit_successfully_on_signal()?;

    let (ticket_sender, tickets) = channel();
    let (publisher, live_state) = watch::channel(LiveState::default());
    let server = UiServer::new(UiAuthenticator::new(ticket_sender), live_state, context.clone());
    server.start(listener).map_err(listen_error)?;
    thread::spawn(move || live::monitor_cluster(&context, &publisher));

    // A ticket is the one-time secret in a link. The authenticator issues one at startup, and
    // another whenever one is used. Only a signal ends this loop.
    let links = tickets.iter().map(|ticket| format!("http://{address}/#{ticket}"));
    for (index, link) in links.enumerate() {
        if index == 0 {
            let hint = "Open this link in a browser. It works once. Ctrl-C stops the server.";
            print_link(&link, hint, out)?;
        } else {
            // A script may have closed the output after the first link. The server must keep
            // running.
            let _ = print_link(&link, "A browser has used the link. For another one:", out);
        }
    }
    Ok(Exit::Success)
}

fn print_link(url: &str, hint: &str, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        out.print_json(&json!({ "v": JSON_VERSION, "url": url }))?;
    } else {
        output::print_note(hint);
        out.print_line(url)?;
    }
    out.flush()
}
