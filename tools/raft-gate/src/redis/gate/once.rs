//! `RAFT.ONCE`: a command that another process can repeat, and that still takes effect once.

use bytes::Bytes;
use raft_node::kv::{Answer, MAX_SESSION_NAME_BYTES, TransactionBuilder};
use raft_node::model::Time;

use super::clients::{ClientId, Stage};
use super::requests::{Handled, Outcome, check_steps};
use super::users::UserId;
use super::{Gate, Now};
use crate::redis::command::{
    Command, Condition, Direct, Expiry, Mistake, Set, Words, direct, find, parse,
};
use crate::redis::resp::Reply;

/// A command with a session and a number of the client's own choice.
#[derive(Debug)]
pub(crate) struct Once {
    pub(super) client: ClientId,
    pub(super) user: UserId,
    pub(super) since: Time,
    pub(crate) session: Bytes,
    pub(crate) number: u64,
    pub(crate) transaction: TransactionBuilder,
    command: Command,
    direct: Direct,
}

impl Gate {
    pub(super) fn once(&mut self, place: usize, words: &mut Words<'_>, now: Now) -> Handled {
        let client = &self.clients[place];
        let session = words.next()?;
        if !(1..=usize::from(MAX_SESSION_NAME_BYTES)).contains(&session.len()) {
            return Err(Mistake::Other("a session's name has 1 to 64 bytes"));
        }
        let number = u64::try_from(words.integer()?).ok().filter(|number| *number > 0);
        let number = number.ok_or(Mistake::Other("numbers begin with 1"))?;
        let entry = find(&words.next()?).ok_or(UNFIT)?;
        if !entry.takes(words.len() + 1) {
            return Err(Mistake::Count(entry.name));
        }
        let command = parse(entry, words.rest(), client.database)?.ok_or(UNFIT)?;
        let refused = self.check_size(&command).or_else(|| check_steps(command.size().0));
        if let Some(reply) = refused {
            return Ok(reply.into());
        }
        let mut transaction = TransactionBuilder::default();
        let direct = match direct(&command, now.wall, &mut transaction) {
            Ok(direct) => direct.ok_or(UNFIT)?,
            Err(error) => return Ok(Reply::error(error).into()),
        };
        let (client, user, since) = (client.id, client.user, now.time);
        let once = Once { client, user, since, session, number, transaction, command, direct };
        self.outbox(place).once.push_back(once);
        // No batch has this number, so nothing joins the command.
        self.clients[place].stage = Stage::InBatch(self.number_batch());
        Ok(Outcome::Begun)
    }

    /// The cluster has answered, now or when the command was sent first.
    pub(super) fn once_done(&mut self, once: Once, answer: &Bytes) {
        let reply = match Answer::decode(answer) {
            Ok(Answer::Transacted { answers, .. })
                if answers.len() == once.direct.steps && is_of(&once.command, &answers) =>
            {
                (once.direct.told)(&answers)
            }
            Ok(Answer::Refused(_)) | Err(_) => Reply::UNREADABLE,
            Ok(_) => Reply::error(format_args!(
                "number {} of this session belongs to another command; nothing was done",
                once.number
            )),
        };
        self.finish(once.client, &reply);
    }
}

/// Whether the cluster can have answered this to a command. If its number belongs to another command,
/// the cluster does nothing and answers what that one has done.
fn is_of(command: &Command, answers: &[Answer<'_>]) -> bool {
    let is_conditional = match command {
        Command::Set(Set { condition, .. }) | Command::DeleteIf { condition, .. } => {
            *condition != Condition::None
        }
        Command::MultiSetAbsent { .. } => true,
        _ => false,
    };
    let answers = match answers {
        [Answer::Transacted { answers, .. }] if is_conditional => answers,
        _ if is_conditional => return false,
        answers => answers,
    };
    let fits = |answer: &Answer<'_>| match answer {
        Answer::Put { .. } => matches!(
            command,
            Command::Set(_) | Command::MultiSet { .. } | Command::MultiSetAbsent { .. }
        ),
        Answer::Incremented { .. } | Answer::Refused(_) => {
            matches!(command, Command::Increment { .. })
        }
        Answer::LifetimeSet { .. } => matches!(command, Command::Expire { .. }),
        Answer::Deleted { .. } => match command {
            Command::Delete { .. } | Command::DeleteIf { .. } => true,
            // Where the time was over already, the key was deleted.
            Command::Set(Set { expiry, .. }) | Command::Expire { expiry, .. } => {
                matches!(expiry, Expiry::At(_) | Expiry::After(..=0))
            }
            _ => false,
        },
        _ => false,
    };
    answers.iter().all(fits)
}

/// What must see keys first could see others when it is repeated.
const UNFIT: Mistake = Mistake::Other(
    "RAFT.ONCE takes SET, SETNX, SETEX, PSETEX, MSET, MSETNX, INCR, DECR, INCRBY, DECRBY, DEL, UNLINK, \
     DELEX, EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT, without the options that answer or depend on old \
     values",
);
