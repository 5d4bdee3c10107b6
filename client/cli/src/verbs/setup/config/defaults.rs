//! The settings that a new cluster has on, and that an upgrade leaves off.

use dfs_client::Dfs;
use dfs_proto::settings::Setting;

use crate::context::Context;
use crate::error::Result;
use crate::text;

pub const COMMAND: &str = "dfs config enable-defaults";

/// What existing users notice when the setting is turned on.
fn effect(setting: Setting) -> Option<&'static str> {
    Some(match setting {
        Setting::DirectoryDelegations => {
            "refuses nothing; mounts get faster, and one that dies can lose two seconds of unsynced changes"
        }
        Setting::S3PrivateBuckets => "refuses other users' access to new buckets",
        Setting::S3StrictHosts => "refuses S3 host names with a dot that --s3-domain does not cover",
        Setting::S3StrictQuotas => "refuses writes when S3 parts and old versions have filled a quota",
        Setting::S3StrictListing => "hides the buckets that an S3 key cannot use",
        Setting::S3ObjectLock => "lets S3 users lock versions, and then refuses their removal",
        Setting::HdfsStrictUsers => "refuses changes by unknown HDFS users",
        Setting::UserSnapshots => "refuses nothing; a directory's owner can take snapshots, which use space",
        Setting::QuotaHistory => {
            "refuses writes when users' snapshots have filled a quota, and purges trash beyond a quota"
        }
        Setting::PrivateHistory => "refuses a new subtree key the snapshots and trash from before its creation",
        Setting::StrictPatterns => "refuses ambiguous patterns, --subtree and --s3-root",
        Setting::KeepMovedBackups => "keeps the backups whose files you have moved, until you remove them",
        Setting::MirrorHolds => "refuses the removal of the snapshot that a mirror's next pass needs",
        _ => return None,
    })
}

/// Those that are off, each with its effect.
pub async fn off(dfs: &Dfs) -> Result<Vec<(Setting, &'static str)>> {
    let all = dfs.settings().await?.into_iter();
    Ok(all.filter(|(_, value)| *value == 0).filter_map(|(setting, _)| Some((setting, effect(setting)?))).collect())
}

/// The lines go to the standard error, so that the output of the calling command stays as scripts expect it.
pub fn describe(context: &Context, off: &[(Setting, &str)]) {
    for (setting, effect) in off {
        context.out.note(format!("{} {effect}", setting.key()));
    }
}

pub async fn enable(context: &Context, dfs: &Dfs, dry_run: bool) -> Result {
    let off = off(dfs).await?;
    describe(context, &off);
    for (setting, _) in off.iter().filter(|_| !dry_run) {
        dfs.set_setting(*setting, 1).await?;
    }
    if context.out.json {
        let keys: Vec<_> = off.iter().map(|(setting, _)| setting.key()).collect();
        return context.out.object(serde_json::json!({"settings": keys, "dry_run": dry_run}));
    }
    let verb = if dry_run { "would turn" } else { "turned" };
    context.out.say(format!("{verb} on {}", text::plural(off.len(), "setting")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_that_an_upgrade_leaves_off_is_described() {
        for setting in Setting::ALL {
            assert_eq!(effect(*setting).is_some(), setting.initial_value() != setting.unset_value(), "{setting:?}");
        }
    }
}
