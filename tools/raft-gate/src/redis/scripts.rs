//! The Lua script cache for `EVALSHA`. Nodes store no scripts: each batch of commands that the gate
//! sends carries the sources that it needs.

use bytes::Bytes;
use lru::LruCache;
use raft_commands::redis::{ArgError, Script};
use sha1_smol::Sha1;

const MAX_SCRIPT_BYTES: usize = 512 << 10;

/// The length of a SHA-1 digest in hexadecimal.
const HEX_DIGEST_LEN: usize = 40;

/// The limits on the number and the total size of cached scripts. They apply separately to scripts
/// from `SCRIPT LOAD` and from `EVAL`.
const MAX_SCRIPTS: usize = 10_000;
const MAX_TOTAL_BYTES: usize = 32 << 20;

/// The scripts that clients have sent.
#[derive(Debug, Default)]
pub(crate) struct ScriptCache {
    /// The scripts from `SCRIPT LOAD`. As in Redis, `EVAL` doesn't evict them.
    from_load: ScriptLru,
    /// The scripts that were only sent with `EVAL`.
    from_eval: ScriptLru,
}

impl ScriptCache {
    /// Caches a script sent with `EVAL`.
    pub(crate) fn insert_from_eval(&mut self, source: &[u8]) -> Result<Script, ArgError> {
        let script = self.find_or_create(source)?;
        if self.from_load.get(&script.digest).is_none() {
            self.from_eval.insert(&script);
        }
        Ok(script)
    }

    /// Caches a script sent with `SCRIPT LOAD`.
    pub(crate) fn insert_from_load(&mut self, source: &[u8]) -> Result<Script, ArgError> {
        let script = self.find_or_create(source)?;
        self.from_eval.remove(&script.digest);
        self.from_load.insert(&script);
        Ok(script)
    }

    /// Checks the length of a script's source, and pairs it with its digest. A cached script is
    /// shared instead of copied.
    fn find_or_create(&mut self, source: &[u8]) -> Result<Script, ArgError> {
        if source.len() > MAX_SCRIPT_BYTES {
            let message = format!("a script can have at most {MAX_SCRIPT_BYTES} bytes");
            return Err(ArgError::Formatted(message));
        }
        let digest = Bytes::from(Sha1::from(source).digest().to_string());
        Ok(self.find(&digest).unwrap_or_else(|| Script { digest, text: source.to_vec().into() }))
    }

    /// The script with this digest, in upper or lower case.
    pub(crate) fn find(&mut self, digest: &[u8]) -> Option<Script> {
        let mut digest: [u8; HEX_DIGEST_LEN] = digest.try_into().ok()?;
        digest.make_ascii_lowercase();
        self.from_load.get(&digest).or_else(|| self.from_eval.get(&digest))
    }

    pub(crate) fn remove(&mut self, digest: &[u8]) {
        self.from_load.remove(digest);
        self.from_eval.remove(digest);
    }
}

/// Scripts by digest. The least recently used scripts are evicted when a limit is exceeded.
#[derive(Debug)]
struct ScriptLru {
    scripts: LruCache<Bytes, Script>,
    /// The total size of the script sources.
    total_bytes: usize,
}

impl Default for ScriptLru {
    fn default() -> ScriptLru {
        ScriptLru { scripts: LruCache::unbounded(), total_bytes: 0 }
    }
}

impl ScriptLru {
    fn get(&mut self, digest: &[u8]) -> Option<Script> {
        self.scripts.get(digest).cloned()
    }

    fn insert(&mut self, script: &Script) {
        self.remove(&script.digest);
        self.total_bytes += script.text.len();
        self.scripts.put(script.digest.clone(), script.clone());
        while self.scripts.len() > MAX_SCRIPTS || self.total_bytes > MAX_TOTAL_BYTES {
            let Some((_, oldest)) = self.scripts.pop_lru() else { break };
            self.total_bytes -= oldest.text.len();
        }
    }

    fn remove(&mut self, digest: &[u8]) {
        if let Some(script) = self.scripts.pop(digest) {
            self.total_bytes -= script.text.len();
        }
    }
}
