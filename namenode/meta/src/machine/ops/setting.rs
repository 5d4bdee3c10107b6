//! SetSetting: changes a cluster setting.

use dfs_proto::ErrorKind;
use dfs_proto::placement::Rule;
use dfs_proto::settings::Setting;

use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{Config, DefaultsRow, SettingRow};

/// Works before genesis too, where the logs of 0.6.0 and earlier have the settings of a new cluster.
pub(crate) fn apply(tx: &mut Tx<'_>, setting: Setting, value: u64) -> Result<(), Failure> {
    if !setting.allows(value) {
        return Err(refuse(ErrorKind::InvalidArgument, format!("{value} is not a valid value of {}", setting.key())));
    }
    if setting.is_set_at_genesis() {
        return change_default(tx, setting, value as u8);
    }
    if let (Setting::Placement, Some(rule)) = (setting, Rule::from_value(value)) {
        crate::machine::classes::record_rule(tx, rule)?;
    }
    if setting == Setting::ChangeFeedHours {
        crate::machine::feed::switch(tx, value > 0)?;
    }
    Ok(tx.put(SettingRow::key(setting), &SettingRow(value))?)
}

fn change_default(tx: &mut Tx<'_>, setting: Setting, value: u8) -> Result<(), Failure> {
    let old = tx.config()?;
    let new = match setting {
        Setting::MinCopies => Config { min_copies: value, ..old },
        _ => Config { default_replication: value, ..old },
    };
    if new.min_copies > new.default_replication {
        let message =
            format!("min-copies ({}) cannot exceed replication ({})", new.min_copies, new.default_replication);
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    let earlier = tx.get(&DefaultsRow::key())?;
    // An open session may have data and journals that follow an earlier value.
    if earlier.is_none() || new.min_copies > old.min_copies {
        let earlier_min_copies = earlier.map_or(old.min_copies, |row| row.earlier_min_copies.min(old.min_copies));
        tx.put(DefaultsRow::key(), &DefaultsRow { first_session: tx.totals.next_session, earlier_min_copies })?;
    }
    tx.put(Config::key(), &new)?;
    tx.config = Some(new);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::Command;
    use crate::state::rows;
    use crate::testing::Rig;

    #[test]
    fn delegations_are_off_until_they_are_set_and_an_invalid_value_changes_nothing() {
        let mut rig = Rig::new();
        let set = |value| Command::SetSetting { setting: Setting::DirectoryDelegations, value };
        assert!(!rows::delegations_enabled(&rig.state).unwrap());
        rig.apply(set(1)).unwrap();
        assert_eq!(rig.apply(set(2)).unwrap_err().kind, ErrorKind::InvalidArgument);
        assert!(rows::delegations_enabled(&rig.state).unwrap());
    }

    #[test]
    fn the_defaults_change_for_new_files_and_new_sessions() {
        let mut rig = Rig::new();
        let (old, set) = (rig.session, |setting, value| Command::SetSetting { setting, value });
        assert_eq!(rig.apply(set(Setting::Replication, 1)).unwrap_err().kind, ErrorKind::InvalidArgument);
        assert_eq!(rig.apply(set(Setting::MinCopies, 4)).unwrap_err().kind, ErrorKind::InvalidArgument);
        rig.apply(set(Setting::Replication, 4)).unwrap();
        rig.apply(set(Setting::MinCopies, 3)).unwrap();
        assert_eq!(rig.create(dfs_proto::InodeId::ROOT, "f").replication, 4);
        assert_eq!(rows::setting(&rig.state, Setting::MinCopies), Ok(3));
        rig.open_session();
        assert_eq!([old, rig.session].map(|session| rows::min_copies_of(&rig.state, session).unwrap()), [2, 3]);
    }
}
