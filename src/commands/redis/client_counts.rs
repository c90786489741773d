//! The number of clients for each name: the subscribers of a channel, or the clients that wait for a key.
//! The tree is copy-on-write, so the executor thread gets a cheap clone.

use raft_state::machine::key::Key;
use raft_state::machine::tree::{Tree, TreeValue};

#[derive(Clone, Debug, Default)]
pub struct ClientCounts(Tree<Key, Count>);

#[derive(Clone, Copy, Debug)]
struct Count(u64);

impl TreeValue for Count {}

impl ClientCounts {
    /// Updates a count that is the sum of several shares, such as one per gate. One share changes
    /// from `old_share` to `new_share`. A name is removed when its count reaches zero.
    pub fn update(&mut self, name: &[u8], old_share: u32, new_share: u32) {
        match self.get(name) + u64::from(new_share) - u64::from(old_share) {
            0 => _ = self.0.remove(name),
            count => self.0.insert(Key::new(name), Count(count)),
        }
    }

    pub fn get(&self, name: &[u8]) -> u64 {
        self.0.get(name).map_or(0, |count| count.0)
    }

    /// Returns the number of names that have clients.
    pub(super) const fn name_count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.0.iter().map(|(name, count)| (name.as_bytes(), count.0))
    }
}
