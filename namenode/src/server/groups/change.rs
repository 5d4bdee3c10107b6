//! What group 0 may send to the other groups while it is in safe mode. `consistency/groups.md`, section 18.4.

use dfs_proto::msg::groups::SharedItem;
use dfs_proto::settings::Setting;

/// The part of the shared state that an administrator's request changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Keys,
    Setting(Setting),
    Balance,
    Trash,
    AdminStates,
}

/// A restored value may come from the wrong backup, and an intact group would act on it, for example by emptying its trash.
pub fn sent_in_safe_mode(mut item: SharedItem, change: Option<Change>) -> Option<SharedItem> {
    let is_sent = match &mut item {
        // The receiver only adds these.
        SharedItem::Revoked(_) | SharedItem::Key(_) | SharedItem::Certificate(_) => true,
        // The receiver ignores older roots, and in safe mode group 0 describes no directories.
        SharedItem::Roots(_) | SharedItem::Access(_) => true,
        SharedItem::Settings(values) => {
            values.retain(|(setting, _)| change == Some(Change::Setting(*setting)));
            !values.is_empty()
        }
        // The administrator confirms keys in safe mode, and they cause no deletion.
        SharedItem::ConfirmedKeys(_) => true,
        SharedItem::Balance(_) => change == Some(Change::Balance),
        SharedItem::Trash(_) => change == Some(Change::Trash),
        SharedItem::AdminStates(_) => change == Some(Change::AdminStates),
        // It would let a new group serve clients without the settings.
        SharedItem::Groups(_) => false,
    };
    is_sent.then_some(item)
}
