//! What only keeps programs compiling that were written for earlier versions of this crate: old names, and the
//! types [`Comparison`] and [`Step`] with their conversions.
//!
//! [`Condition`] and [`Action`] have replaced these two. The old types couldn't get new variants, because
//! programs match them exhaustively. So each old value converts to a new one, but not each new one back.

#![allow(deprecated)]

pub use PointVerdict as Verdict;
use raft_model::Index;

#[deprecated = "use `CheckpointVerdict`"]
pub use super::CheckpointVerdict as PointVerdict;
use super::{Action, Comparand, Condition, Operation, Sign, Transaction, TransactionBuilder};

#[deprecated = "use `Checkpoint`"]
pub type Point = super::Checkpoint;
#[deprecated = "use `CheckpointReport`"]
pub type PointReport = super::CheckpointReport;
#[deprecated = "use `CheckpointKeeper`"]
pub type PointKeeper = super::CheckpointKeeper;
#[deprecated = "use `KEPT_CHECKPOINTS`"]
pub const KEPT_POINTS: usize = super::KEPT_CHECKPOINTS;

#[deprecated = "use `Condition`"]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Comparison<'a> {
    pub key: &'a [u8],
    pub relation: Relation,
    pub operand: Operand<'a>,
}

#[deprecated = "use `Sign`"]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    Equal = 0,
    NotEqual = 1,
    Less = 2,
    Greater = 3,
}

#[deprecated = "use `Comparand`"]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operand<'a> {
    Value(&'a [u8]),
    Version(u64),
    ModIndex(Index),
}

#[deprecated = "use `Action`"]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step<'a> {
    Get { key: &'a [u8] },
    Change(Operation<'a>),
}

impl<'a> Comparison<'a> {
    pub const fn absent(key: &'a [u8]) -> Comparison<'a> {
        Comparison { key, relation: Relation::Equal, operand: Operand::Version(0) }
    }

    pub const fn present(key: &'a [u8]) -> Comparison<'a> {
        Comparison { key, relation: Relation::NotEqual, operand: Operand::Version(0) }
    }
}

impl<'a> Step<'a> {
    pub const fn key(&self) -> &'a [u8] {
        match self {
            Step::Get { key } => key,
            Step::Change(operation) => operation.key(),
        }
    }
}

impl<'a> From<Comparison<'a>> for Condition<'a> {
    fn from(Comparison { key, relation, operand }: Comparison<'a>) -> Condition<'a> {
        let operand = match operand {
            Operand::Value(value) => Comparand::Value(value),
            Operand::Version(version) => Comparand::Version(version),
            Operand::ModIndex(index) => Comparand::ModIndex(index),
        };
        // The numbers of `Relation` are the positions of the same signs in `Sign::ALL`.
        Condition { key, sign: Sign::ALL[relation as usize], operand }
    }
}

impl<'a> From<Step<'a>> for Action<'a> {
    fn from(step: Step<'a>) -> Action<'a> {
        match step {
            Step::Get { key } => Action::Get { key },
            Step::Change(operation) => Action::Change(operation),
        }
    }
}

#[doc(hidden)]
impl<'a> Condition<'a> {
    #[deprecated = "use the `Condition` itself"]
    pub const fn comparison(&self) -> Option<Comparison<'a>> {
        let relation = match self.sign {
            Sign::Equal => Relation::Equal,
            Sign::NotEqual => Relation::NotEqual,
            Sign::Less => Relation::Less,
            Sign::Greater => Relation::Greater,
            _ => return None,
        };
        let operand = match self.operand {
            Comparand::Value(value) => Operand::Value(value),
            Comparand::Version(version) => Operand::Version(version),
            Comparand::ModIndex(index) => Operand::ModIndex(index),
            _ => return None,
        };
        Some(Comparison { key: self.key, relation, operand })
    }
}

#[doc(hidden)]
impl<'a> Action<'a> {
    #[deprecated = "use the `Action` itself"]
    pub const fn step(&self) -> Option<Step<'a>> {
        match self {
            Action::Get { key } => Some(Step::Get { key }),
            Action::Change(operation) => Some(Step::Change(*operation)),
            _ => None,
        }
    }
}

#[doc(hidden)]
impl TransactionBuilder {
    #[deprecated = "use `require`"]
    pub fn when(&mut self, comparison: &Comparison<'_>) -> &mut TransactionBuilder {
        self.require(&Condition::from(*comparison))
    }

    #[deprecated = "use `then_do`"]
    pub fn then(&mut self, step: &Step<'_>) -> &mut TransactionBuilder {
        self.then_do(&Action::from(*step))
    }

    #[deprecated = "use `otherwise_do`"]
    pub fn otherwise(&mut self, step: &Step<'_>) -> &mut TransactionBuilder {
        self.otherwise_do(&Action::from(*step))
    }
}

/// These leave out what the earlier types can't express.
#[doc(hidden)]
impl<'a> Transaction<'a> {
    #[deprecated = "use `conditions`"]
    pub fn comparisons(&self) -> impl Iterator<Item = Comparison<'a>> + Clone + use<'a> {
        self.conditions().filter_map(|condition| condition.comparison())
    }

    #[deprecated = "use `actions`"]
    pub fn list(&self, matched: bool) -> impl Iterator<Item = Step<'a>> + Clone + use<'a> {
        self.actions(matched).filter_map(|action| action.step())
    }

    #[deprecated = "use `actions(true)`"]
    pub fn then(&self) -> impl Iterator<Item = Step<'a>> + Clone + use<'a> {
        self.list(true)
    }

    #[deprecated = "use `actions(false)`"]
    pub fn otherwise(&self) -> impl Iterator<Item = Step<'a>> + Clone + use<'a> {
        self.list(false)
    }

    #[deprecated = "use `actions`"]
    pub fn steps(&self) -> impl Iterator<Item = Step<'a>> + Clone + use<'a> {
        self.then().chain(self.otherwise())
    }
}

#[test]
fn the_earlier_types_build_and_read_the_same_transaction() {
    let mut earlier = TransactionBuilder::default();
    let mut present = TransactionBuilder::default();
    let key = b"k";
    let less = Comparison { key, relation: Relation::Less, operand: Operand::Value(b"v") };
    let comparisons = [Comparison::absent(key), less];
    let delete = Operation::Delete { key };
    earlier.when(&comparisons[0]).when(&less);
    earlier.then(&Step::Get { key }).otherwise(&Step::Change(delete));
    present.require(&Condition::absent(key));
    present.require(&Condition { key, sign: Sign::Less, operand: Comparand::Value(b"v") });
    present.then_do(&Action::Get { key }).otherwise_do(&Action::Change(delete));
    assert_eq!(earlier, present);
    let transaction = present.then_do(&Action::Attempt(delete)).transaction().unwrap();
    assert!(transaction.comparisons().eq(comparisons));
    assert!(transaction.steps().eq([Step::Get { key }, Step::Change(delete)]));
}
