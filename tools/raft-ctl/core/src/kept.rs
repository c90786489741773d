//! What the commands of a shell share: a client, so that the next one needn't connect, and their cluster.

use std::collections::HashMap;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use raft_client::{Access, AccessFiles, Client, Options};

use crate::context::Context;

#[derive(Clone, Default)]
pub struct Kept {
    client: Arc<Mutex<Option<(Origin, Client)>>>,
    /// The access of the first command that has used these nodes. It knows their cluster.
    first_accesses: Arc<Mutex<HashMap<Vec<String>, Access>>>,
}

/// What a client was made from.
#[derive(PartialEq, Eq)]
struct Origin {
    options: Options,
    config: Option<PathBuf>,
    access: AccessFiles,
    node_names: Option<String>,
}

/// A client, which is kept when it is dropped.
pub struct Lent {
    /// This is `None` only during the drop.
    client: Option<(Origin, Client)>,
    kept: Kept,
}

impl Kept {
    /// Lets a command use the kept client, and keeps it with the cluster of the commands before it.
    pub fn share_with(&self, mut context: Context) -> Context {
        context.kept = self.clone();
        if context.access.known_cluster().is_none() {
            let global = &context.global;
            let file = global.config.iter().map(|path| path.display().to_string());
            let nodes = file.chain(global.endpoints.iter().cloned()).collect();
            let mut accesses = self.first_accesses.lock().unwrap_or_else(PoisonError::into_inner);
            let first = accesses.entry(nodes).or_insert_with(|| context.access.clone());
            context.access = context.access.same_cluster_as(first);
        }
        context
    }

    /// Takes the client if it was made from the same options, or makes one.
    pub(crate) fn lend(&self, context: &Context) -> Lent {
        let options = context.options();
        let config = context.global.config.clone();
        let access = context.global.access_files();
        let origin =
            Origin { options, config, access, node_names: context.global.node_names.clone() };
        let kept = self.client.lock().unwrap_or_else(PoisonError::into_inner).take();
        let client = kept.filter(|(other, _)| *other == origin).unwrap_or_else(|| {
            let client = Client::with(origin.options.clone().with(&context.access));
            (origin, client)
        });
        Lent { client: Some(client), kept: self.clone() }
    }
}

const LENT: &str = "a client is there until the end";

impl Deref for Lent {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client.as_ref().expect(LENT).1
    }
}

impl DerefMut for Lent {
    fn deref_mut(&mut self) -> &mut Client {
        &mut self.client.as_mut().expect(LENT).1
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        *self.kept.client.lock().unwrap_or_else(PoisonError::into_inner) = self.client.take();
    }
}
