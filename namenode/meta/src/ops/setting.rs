//! SetSetting: changes a cluster setting.

use dfs_proto::ErrorKind;
use dfs_proto::settings::Setting;

use crate::command::Reply;
use crate::rows::SettingRow;
use crate::tx::{Failure, Tx, refuse};

/// Works before genesis too, so that a new cluster never exists without its initial settings.
pub(crate) fn apply(tx: &mut Tx<'_>, setting: Setting, value: u64) -> Result<Reply, Failure> {
    if !setting.allows(value) {
        return Err(refuse(ErrorKind::InvalidArgument, format!("{value} is not a valid value of {}", setting.key())));
    }
    tx.put(SettingRow::key(setting), &SettingRow(value))?;
    Ok(Reply::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Body;
    use crate::rows;
    use crate::testing::Rig;

    #[test]
    fn delegations_are_off_until_they_are_set_and_an_invalid_value_changes_nothing() {
        let mut rig = Rig::new();
        let set = |value| Body::SetSetting { setting: Setting::DirectoryDelegations, value };
        assert!(!rows::delegations_enabled(&rig.state).unwrap());
        rig.apply(set(1)).unwrap();
        assert_eq!(rig.apply(set(2)).unwrap_err().kind, ErrorKind::InvalidArgument);
        assert!(rows::delegations_enabled(&rig.state).unwrap());
    }
}
