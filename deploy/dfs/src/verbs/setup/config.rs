mod defaults;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::table::Table;
use dfs_client::{Dfs, Options};
use dfs_proto::settings::Setting;
use serde_json::{Map, Value};

/// Show or change cluster settings
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs config get                             show every setting
  dfs config get directory-delegations       show one value
  dfs config set directory-delegations on",
    after_help = "\
Settings:
  replication             1 to 8. The replicas of new files without a policy.
  min-copies              The replicas that a write needs, up to `replication`.
                          Running mounts and gateways follow within 5 s.
  directory-delegations   on or off. Lets a mount that is the only client
                          changing a directory commit its changes in batches,
                          and one that appends to a file alone buffer its data.
  placement               weighted, random, round-robin or rendezvous. The rule
                          that chooses the datanodes of new chunks.
  repair-copies           auto or 1 to 16. Repair copies that a datanode
                          receives, and serves, at a time.
  repair-drops            auto or 1 to 4096. Replicas that the leader drops in
                          one pass.
  repair-grace-seconds    auto (300) or 1 to 86400. Time from a datanode's
                          clean shutdown until its replicas are copied.
  balance-moves           auto or 1 to 16. Balancing copies of a datanode at a
                          time.
  user-snapshots          on or off. A directory's owner can take and schedule
                          its snapshots without an administrator's key.
  compress-after          off, or 1s to 7d. Datanodes compress sealed replicas
                          of this age.
  retention-max-days      1 to 36525. The longest lock on a snapshot or a file.
  s3-object-lock          on or off. S3 users can lock versions.
  hold-mirror-base        on or off. Mirrors hold the snapshots that their next
                          pass needs.
  change-feed-hours       off or 1 to 720. How long `dfs changes` can resume."
)]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Show the value of one setting, or all settings
    Get {
        /// Name of the setting
        #[arg(value_parser = parse_key)]
        key: Option<Setting>,
    },
    /// Change a setting for the whole cluster
    Set {
        /// Name of the setting
        #[arg(value_parser = parse_key)]
        key: Setting,
        /// New value
        value: String,
    },
    /// Turn on all settings that a new cluster has on
    EnableDefaults {
        /// Show those that are off, with their effects, and change nothing
        #[arg(short = 'n', long)]
        dry_run: bool,
    },
}

fn parse_key(text: &str) -> std::result::Result<Setting, String> {
    Setting::offered().find(|setting| setting.key() == text).ok_or_else(|| {
        let keys: Vec<_> = Setting::offered().map(Setting::key).collect();
        format!("no such setting; the settings are: {}", keys.join(", "))
    })
}

pub async fn run(context: &Context, args: Args) -> Result {
    match args.task {
        None => get(context, None).await,
        Some(Task::Get { key }) => get(context, key).await,
        Some(Task::EnableDefaults { dry_run }) => {
            defaults::enable(context, &Dfs::connect(&context.config()?, Options::default()).await?, dry_run).await
        }
        Some(Task::Set { key, value }) => {
            let value = key.parse(&value).map_err(Failure::usage)?;
            let dfs = Dfs::connect(&context.config()?, Options::default()).await?;
            dfs.admin().set_setting(key, value).await?;
            if key == Setting::Replication
                && value > 1
                && dfs.admin().settings().await?.contains(&(Setting::MinCopies, 1))
            {
                context.out.warning("a sync still waits for only one disk; run `dfs config set min-copies 2`");
            }
            match context.out.json {
                true => context.out.object(object(&[(key, value)])),
                false => context.out.say(format!("{} is {}", key.key(), key.format(value))),
            }
        }
    }
}

async fn get(context: &Context, key: Option<Setting>) -> Result {
    let mut settings = Dfs::connect(&context.config()?, Options::default()).await?.admin().settings().await?;
    settings.retain(|(setting, _)| !setting.is_retired() && key.is_none_or(|key| key == *setting));
    if context.out.json {
        return context.out.object(object(&settings));
    }
    if let (Some(_), [(setting, value)]) = (key, &settings[..]) {
        return context.out.line(setting.format(*value));
    }
    let mut table = Table::new(["SETTING", "VALUE"]);
    for (setting, value) in settings {
        table.row([setting.key().to_owned(), setting.format(value)]);
    }
    context.out.table(&table)
}

fn object(settings: &[(Setting, u64)]) -> Value {
    let fields = settings.iter().map(|(setting, value)| (setting.key().to_owned(), setting.format(*value).into()));
    Value::Object(fields.collect::<Map<_, _>>())
}
