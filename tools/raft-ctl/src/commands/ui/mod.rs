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

use serde_json::json;
use tokio::sync::watch;

use self::guard::Guard;
use self::live::Live;
use self::server::Server;
use crate::cli::UiArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Output, VERSION};
use crate::signals;

pub(super) fn run(args: &UiArgs, context: Context, out: &mut Output) -> Result<Exit, CliError> {
    let cannot_listen = |error| {
        CliError::local(format!("can't listen at {}", args.listen), error)
            .hint("choose another port, or leave out --listen for a free one")
    };
    let listener = TcpListener::bind(args.listen).map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    signals::end_is_success()?;
    let (new_ticket, tickets) = channel();
    let (publisher, live) = watch::channel(Live::default());
    let server = Server::new(Guard::new(new_ticket), live, context.clone());
    server.start(listener).map_err(cannot_listen)?;
    thread::spawn(move || live::watch(&context, &publisher));
    for (number, ticket) in tickets.iter().enumerate() {
        let hint = match number {
            0 => "Open this link in a browser. It works once. Ctrl-C ends the page.",
            _ => "A browser has used the link. For another one:",
        };
        let printed = print_link(&format!("http://{address}/#{ticket}"), hint, out);
        // A script may read only the first link.
        if number == 0 {
            printed?;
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
