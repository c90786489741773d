//! `CLIENT TRACKING`, which turns client-side caching on or off.
//!
//! A tracking client subscribes to key changes in the same way that other clients subscribe to
//! channels (`registry/pubsub.rs`). So it receives `OK` only once the leader has confirmed the subscription.
//! `clients/invalidations.rs` then sends it the keys to drop from its cache.

use bytes::Bytes;
use raft_commands::redis::{ArgError, Args, Reply};

use super::LocalContext;
use crate::redis::gate::clients::{Clients, SubscriptionAction, SubscriptionPurpose};
use crate::redis::gate::types::{
    ClientId, Disposition, HandlerResult, TrackingMode, TrackingOptions,
};

impl LocalContext<'_> {
    /// Starts `CLIENT TRACKING ON|OFF [option ...]`. The client's earlier commands have completed.
    pub(crate) fn handle_client_tracking(
        &mut self,
        slot: usize,
        args: &mut Args<'_>,
    ) -> HandlerResult {
        if args.consume_option("OFF") {
            self.caches.stop_tracking(slot, self.clients, self.registries);
            return Ok(Reply::OK.into());
        }
        if !args.consume_option("ON") {
            return Err(ArgError::Syntax);
        }
        let (options, prefixes) = parse_tracking_options(slot, args, self.clients)?;
        let client = &self.clients[slot];
        client.check_mode_change(options.mode)?;
        let topics = client.tracking_topics(options.mode, prefixes)?;
        let action = SubscriptionAction::Subscribe;
        let purpose = SubscriptionPurpose::Tracking(options);
        self.registries.change_topics(slot, action, topics, purpose, self.clients, self.env);
        Ok(Disposition::Started)
    }
}

/// Reads the options after `ON`, and returns them with the prefixes.
fn parse_tracking_options(
    slot: usize,
    args: &mut Args<'_>,
    clients: &Clients,
) -> Result<(TrackingOptions, Vec<Bytes>), ArgError> {
    let mut options = TrackingOptions::default();
    let mut prefixes = Vec::new();
    while !args.is_empty() {
        match &args.next()?.to_ascii_lowercase()[..] {
            b"bcast" => options.set_mode(TrackingMode::Broadcast)?,
            b"optin" => options.set_mode(TrackingMode::OptIn)?,
            b"optout" => options.set_mode(TrackingMode::OptOut)?,
            b"noloop" => options.skips_own_writes = true,
            // The argument is copied, because the original would keep the whole input buffer
            // alive.
            b"prefix" => prefixes.push(Bytes::copy_from_slice(&args.next()?)),
            b"redirect" if options.redirect.is_some() => {
                return Err(ArgError::Other("A client can only redirect to a single other client"));
            }
            b"redirect" => {
                options.redirect = Some(find_redirect_target(slot, args.next_integer()?, clients)?)
            }
            _ => return Err(ArgError::Syntax),
        }
    }
    Ok((options, prefixes))
}

/// Finds the connection with this client id. It must belong to the same user, since it will
/// learn key names.
fn find_redirect_target(slot: usize, serial: i64, clients: &Clients) -> Result<ClientId, ArgError> {
    let mut others = clients.iter().map(|(_, client)| client);
    let target = others.find(|client| client.id.serial == serial.cast_unsigned());
    match target.filter(|other| !other.is_on_sentinel_port) {
        Some(other) if clients.have_same_user(&clients[slot], other) => Ok(other.id),
        _ => Err(ArgError::Other("The client ID you want redirect to does not exist")),
    }
}
