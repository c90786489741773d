//! `ui`: show the cluster and its keys in a browser.
//!
//! `live` watches the nodes, `keys` reads keys on request, `server` serves both and the files of `page/`,
//! and `guard` decides who gets them, with the help of `peer`.

mod guard;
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
use raft_ctl_core::output::{self, Output, VERSION};
use raft_ctl_core::signals;
use serde_json::json;
use tokio::sync::watch;

use self::guard::Guard;
use self::live::Live;
use self::server::Server;

pub(super) fn run(args: &UiArgs, context: Context, out: &mut Output) -> Result<Exit, CliError> {
    let cannot_listen = |error| {
        CliError::local(format!("can't listen at {}", args.listen), error)
            .hint("choose another port, or leave out --listen for a free one")
    };
    let listener = TcpListener::bind(args.listen).map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    signals::end_is_success()?;

    let (ticket_sender, tickets) = channel();
    let (publisher, live) = watch::channel(Live::default());
    let server = Server::new(Guard::new(ticket_sender), live, context.clone());
    server.start(listener).map_err(cannot_listen)?;
    thread::spawn(move || live::watch(&context, &publisher));

    // The guard issues a ticket at the start, and another whenever one is used. Only a signal ends this.
    let links = tickets.iter().map(|ticket| format!("http://{address}/#{ticket}"));
    for (number, link) in links.enumerate() {
        if number == 0 {
            let hint = "Open this link in a browser. It works once. Ctrl-C ends the page.";
            print_link(&link, hint, out)?;
        } else {
            // A script may have closed the output after the first link. The page must stay up.
            let _ = print_link(&link, "A browser has used the link. For another one:", out);
        }
    }
    Ok(Exit::Done)
}

fn print_link(url: &str, hint: &str, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        out.json(&json!({ "v": VERSION, "url": url }))?;
    } else {
        output::note(hint);
        out.line(url)?;
    }
    out.flush()
}
