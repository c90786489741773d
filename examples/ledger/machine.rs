//! The state machine: accounts, and transfers between them.

use std::collections::BTreeMap;

use raft_node::machine::{Context, SerdeMachine};
use serde::{Deserialize, Serialize};

/// The balance of each account.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) accounts: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Open { account: String, balance: u64 },
    Transfer { from: String, to: String, amount: u64 },
}

impl SerdeMachine for Ledger {
    const NAME: &'static str = "ledger";
    type Command = Command;
    type Reply = Result<(), String>;
    type Query = ();
    type Answer = BTreeMap<String, u64>;

    fn apply(&mut self, _: &Context<'_>, command: Command) -> Result<(), String> {
        match command {
            Command::Open { account, .. } if self.accounts.contains_key(&account) => {
                return Err(format!("{account:?} exists"));
            }
            Command::Open { account, balance } => self.accounts.insert(account, balance),
            Command::Transfer { from, to, .. } if from == to => return Err("one account".into()),
            Command::Transfer { from, to, amount } => {
                // Validate everything before modifying the state. `apply` must not panic.
                let from_balance =
                    self.balance(&from)?.checked_sub(amount).ok_or("not enough money")?;
                let to_balance = self.balance(&to)?.checked_add(amount).ok_or("too much money")?;
                self.accounts.insert(from, from_balance);
                self.accounts.insert(to, to_balance)
            }
        };
        Ok(())
    }

    fn query(&self, _: &Context<'_>, (): ()) -> BTreeMap<String, u64> {
        self.accounts.clone()
    }
}

impl Ledger {
    fn balance(&self, account: &str) -> Result<u64, String> {
        self.accounts.get(account).copied().ok_or(format!("there is no account {account:?}"))
    }
}
