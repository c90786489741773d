//! What [`Replicated`](super::state::Replicated) needs of a machine beyond the public trait.

use super::StateMachine;
use super::key::Key;
use crate::model::Malformed;

/// A machine that speaks the node's formats itself: it decodes whole commands with their
/// [envelope](super::command::Envelope), and its chunks are parts of a snapshot's content. The key-value
/// store does, and [`Own`](super::own::Own) does it for every other machine.
pub trait Native: StateMachine {
    /// The name that those formats begin with. The store's have none.
    const OWN_NAME: Option<&'static str>;

    /// The length of the part at the beginning of `bytes`; [`Malformed::Short`] if it is incomplete.
    fn part_bytes(bytes: &[u8]) -> Result<usize, Malformed>;

    /// Whether these bytes are a command that may make the state larger.
    fn may_grow(command: &[u8]) -> bool {
        Self::decode(command).is_ok_and(|command| Self::grows(&command))
    }

    /// All parts of a snapshot were restored.
    fn restored(&mut self) {}

    /// A checkpoint is being applied. No client waits for it, so it can do what other entries have left.
    fn clean_up(&mut self, _context: &super::Context<'_>) {}

    /// How many keys there are.
    fn keys(&self) -> u64 {
        0
    }

    /// How many steps a command takes beyond the first, whether it is carried out or repeated.
    fn steps(_command: &Self::Command<'_>) -> usize {
        0
    }

    /// Whether a session remembers this answer however long it is: the leader has checked that there is
    /// room for it.
    fn remembers_long(_answer: &[u8]) -> bool {
        false
    }

    /// Whether a command gives a key to one of these sessions.
    fn gives_to(_command: &Self::Command<'_>, _is_one: &dyn Fn(&[u8]) -> bool) -> bool {
        false
    }

    /// Takes a session that has got its first key or lost its last one, and whether it has any now.
    fn take_changed_session(&mut self) -> Option<(Key, bool)> {
        None
    }
}
