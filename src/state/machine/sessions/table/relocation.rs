//! [Relocates](crate::machine::relocation) the sessions and their indexes.

use std::ops::ControlFlow;

use super::{SessionDeadline, SessionTable};
use crate::machine::key::Key;
use crate::machine::relocation::Relocator;
use crate::machine::sessions::activity::ActivityCursor;
use crate::machine::tree::TreeCursor;

/// Where a pass continues in a [`SessionTable`].
#[derive(Debug, Default)]
pub(crate) struct SessionCursor {
    by_name: TreeCursor<Key>,
    activity: ActivityCursor,
    by_deadline: TreeCursor<SessionDeadline>,
}

impl SessionTable {
    /// Breaks when the step is over.
    pub(crate) fn relocate(
        &mut self,
        cursor: &mut SessionCursor,
        relocator: &mut Relocator,
    ) -> ControlFlow<()> {
        self.by_name.relocate(&mut cursor.by_name, relocator)?;
        let share_name = |name: &mut Key, relocator: &mut Relocator| {
            self.by_name.share_name(name, relocator);
        };
        self.activity.relocate(&mut cursor.activity, relocator, share_name)?;
        self.by_deadline.relocate_each(&mut cursor.by_deadline, relocator, |_, name, relocator| {
            share_name(name, relocator);
        })
    }
}
