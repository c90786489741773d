//! State shared by the commands of `raft-ctl shell`: a cached client, which avoids reconnecting,
//! and the identity of the cluster.

use std::collections::HashMap;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use raft_client::{Client, ClientAuth, ClientAuthFiles, Options};

use crate::context::Context;

#[derive(Clone, Default)]
pub struct ClientCache {
    client: Arc<Mutex<Option<(CacheKey, Client)>>>,
    /// The auth state of the first command that used each combination of config file and endpoints.
    /// It records which cluster those nodes belong to.
    auth_by_target: Arc<Mutex<HashMap<Vec<String>, ClientAuth>>>,
}

/// The settings that a client was created with.
#[derive(PartialEq, Eq)]
struct CacheKey {
    options: Options,
    config: Option<PathBuf>,
    auth_files: ClientAuthFiles,
    node_names: Option<String>,
}

/// A client that returns to the cache when it is dropped.
pub struct ClientGuard {
    /// This is `None` only during the drop.
    client: Option<(CacheKey, Client)>,
    cache: ClientCache,
}

impl ClientCache {
    /// Attaches this cache to `context`, and pins the context to the cluster that earlier commands
    /// reached.
    pub fn attach(&self, mut context: Context) -> Context {
        context.client_cache = self.clone();
        if context.auth.known_cluster().is_none() {
            let global = &context.global;
            let config_path = global.config.iter().map(|path| path.display().to_string());
            let target = config_path.chain(global.endpoints.iter().cloned()).collect();
            let mut auth_by_target =
                self.auth_by_target.lock().unwrap_or_else(PoisonError::into_inner);
            let first_auth = auth_by_target.entry(target).or_insert_with(|| context.auth.clone());
            context.auth = context.auth.with_binding_from(first_auth);
        }
        context
    }

    /// Takes the cached client if it was created with the same settings, or else creates a new one.
    pub(crate) fn checkout(&self, context: &Context) -> ClientGuard {
        let options = context.client_options();
        let config = context.global.config.clone();
        let auth_files = context.global.auth_files();
        let key =
            CacheKey { options, config, auth_files, node_names: context.global.node_names.clone() };
        let cached = self.client.lock().unwrap_or_else(PoisonError::into_inner).take();
        let client = cached.filter(|(cached_key, _)| *cached_key == key).unwrap_or_else(|| {
            let client = Client::from_setup(key.options.clone().with_auth(&context.auth));
            (key, client)
        });
        ClientGuard { client: Some(client), cache: self.clone() }
    }
}

const CLIENT_PRESENT: &str = "the client is present until the guard is dropped";

impl Deref for ClientGuard {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client.as_ref().expect(CLIENT_PRESENT).1
    }
}

impl DerefMut for ClientGuard {
    fn deref_mut(&mut self) -> &mut Client {
        &mut self.client.as_mut().expect(CLIENT_PRESENT).1
    }
}

impl Drop for ClientGuard {
    fn drop(&mut self) {
        *self.cache.client.lock().unwrap_or_else(PoisonError::into_inner) = self.client.take();
    }
}
