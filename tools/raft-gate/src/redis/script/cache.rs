//! The scripts that `EVALSHA` finds.

use std::rc::Rc;

use lru::LruCache;

use super::Script;
use super::limits::{MAX_SCRIPTS, MAX_SCRIPTS_BYTES};

/// Scripts by their digests. If they are too many, those that weren't used for longest are evicted.
#[derive(Debug)]
pub(super) struct Cache {
    scripts: LruCache<String, Rc<Script>>,
    /// The bytes of their texts.
    bytes: usize,
}

impl Default for Cache {
    fn default() -> Cache {
        Cache { scripts: LruCache::unbounded(), bytes: 0 }
    }
}

impl Cache {
    pub(super) fn get(&mut self, digest: &str) -> Option<Rc<Script>> {
        self.scripts.get(digest).cloned()
    }

    pub(super) fn insert(&mut self, script: &Rc<Script>) {
        self.remove(&script.digest);
        self.bytes += script.text.len();
        self.scripts.put(script.digest.clone(), Rc::clone(script));
        while self.scripts.len() > MAX_SCRIPTS || self.bytes > MAX_SCRIPTS_BYTES {
            let Some((_, oldest)) = self.scripts.pop_lru() else { break };
            self.bytes -= oldest.text.len();
        }
    }

    pub(super) fn remove(&mut self, digest: &str) {
        self.bytes -= self.scripts.pop(digest).map_or(0, |script| script.text.len());
    }
}
