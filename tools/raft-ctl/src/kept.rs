//! A client that is used again, so that the next command of a shell needn't connect.

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use raft_node::client::{AccessFiles, Client, Options};

use crate::context::Context;

/// The place for one client.
#[derive(Clone, Default)]
pub(crate) struct Kept(Arc<Mutex<Option<(Origin, Client)>>>);

/// What a client was made from.
#[derive(PartialEq, Eq)]
struct Origin {
    options: Options,
    config: Option<PathBuf>,
    access: AccessFiles,
    node_names: Option<String>,
}

/// A client, which is kept when it is dropped.
pub(crate) struct Lent {
    /// There is always one until then.
    client: Option<(Origin, Client)>,
    kept: Kept,
}

impl Kept {
    /// Takes the client if it was made from the same options, or makes one.
    pub(crate) fn lend(&self, context: &Context) -> Lent {
        let options = context.options();
        let (config, access) = (context.global.config.clone(), context.global.access_files());
        let origin =
            Origin { options, config, access, node_names: context.global.node_names.clone() };
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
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
        *self.kept.0.lock().unwrap_or_else(PoisonError::into_inner) = self.client.take();
    }
}
