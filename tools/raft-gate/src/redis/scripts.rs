//! The scripts that `EVALSHA` finds. Nodes keep none: each batch brings the texts that it needs.

use bytes::Bytes;
use lru::LruCache;
use raft_commands::redis::{Mistake, Script};
use sha1_smol::Sha1;

const MAX_SCRIPT_BYTES: usize = 512 << 10;

/// The length of a SHA-1 digest in hexadecimal.
const DIGEST_BYTES: usize = 40;

/// The most scripts of `SCRIPT LOAD` that are kept, and the most bytes of their texts. As many of `EVAL`
/// are kept besides.
const MAX_SCRIPTS: usize = 10_000;
const MAX_SCRIPTS_BYTES: usize = 32 << 20;

/// The scripts that clients have sent.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    /// Those of `SCRIPT LOAD`. As in Redis, `EVAL` doesn't evict them.
    loaded: Cache,
    /// Those that only `EVAL` has sent.
    evaluated: Cache,
}

impl Scripts {
    /// Keeps a script of `EVAL`.
    pub(crate) fn add(&mut self, text: &[u8]) -> Result<Script, Mistake> {
        let script = self.script_of(text)?;
        if self.loaded.get(&script.digest).is_none() {
            self.evaluated.insert(&script);
        }
        Ok(script)
    }

    /// Keeps a script of `SCRIPT LOAD`.
    pub(crate) fn load(&mut self, text: &[u8]) -> Result<Script, Mistake> {
        let script = self.script_of(text)?;
        self.evaluated.remove(&script.digest);
        self.loaded.insert(&script);
        Ok(script)
    }

    /// Checks the length of a text, and pairs it with its digest. A known script is shared instead of copied.
    fn script_of(&mut self, text: &[u8]) -> Result<Script, Mistake> {
        if text.len() > MAX_SCRIPT_BYTES {
            let text = format!("a script can have at most {MAX_SCRIPT_BYTES} bytes");
            return Err(Mistake::Text(text));
        }
        let digest = Bytes::from(Sha1::from(text).digest().to_string());
        Ok(self.find(&digest).unwrap_or_else(|| Script { digest, text: text.to_vec().into() }))
    }

    /// The script with this digest, in upper or lower case.
    pub(crate) fn find(&mut self, digest: &[u8]) -> Option<Script> {
        let mut digest: [u8; DIGEST_BYTES] = digest.try_into().ok()?;
        digest.make_ascii_lowercase();
        self.loaded.get(&digest).or_else(|| self.evaluated.get(&digest))
    }

    pub(crate) fn remove(&mut self, digest: &[u8]) {
        self.loaded.remove(digest);
        self.evaluated.remove(digest);
    }
}

/// Scripts by their digests. If they are too many, those that weren't used for longest are evicted.
#[derive(Debug)]
struct Cache {
    scripts: LruCache<Bytes, Script>,
    /// The bytes of their texts.
    bytes: usize,
}

impl Default for Cache {
    fn default() -> Cache {
        Cache { scripts: LruCache::unbounded(), bytes: 0 }
    }
}

impl Cache {
    fn get(&mut self, digest: &[u8]) -> Option<Script> {
        self.scripts.get(digest).cloned()
    }

    fn insert(&mut self, script: &Script) {
        self.remove(&script.digest);
        self.bytes += script.text.len();
        self.scripts.put(script.digest.clone(), script.clone());
        while self.scripts.len() > MAX_SCRIPTS || self.bytes > MAX_SCRIPTS_BYTES {
            let Some((_, oldest)) = self.scripts.pop_lru() else { break };
            self.bytes -= oldest.text.len();
        }
    }

    fn remove(&mut self, digest: &[u8]) {
        if let Some(script) = self.scripts.pop(digest) {
            self.bytes -= script.text.len();
        }
    }
}
