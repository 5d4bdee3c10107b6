//! `dfs datanode add`.

use std::time::{Duration, Instant};

use dfs_cli::context::{Context, load_config};
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Kind, Layout, Member};
use dfs_cli::units;
use dfs_client::{Dfs, Options};
use dfs_proto::NodeId;
use dfs_proto::msg::admin::{DatanodeStatus, Liveness};
use serde_json::json;

use crate::local::scaffold;
use crate::local::settings::Settings;
use crate::verbs::monitor::status;
use crate::verbs::setup::up::Launcher;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Name of the next datanode in sequence (the default), or of an existing datanode to start
    #[arg(value_name = "NODE")]
    name: Option<String>,
}

const DEADLINE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(200);

pub async fn run(context: &Context, args: Args) -> Result {
    let start = Instant::now();
    let layout = Layout::of(None, &context.global.cluster)?;
    if !layout.up_toml().exists() || !layout.exists() {
        return Err(Failure::usage("this command works only on a cluster created by `dfs up`")
            .hint("to add a machine, run `dfs cluster add MACHINE`"));
    }
    let _lock = layout.lock_folder()?;
    let mut settings = Settings::load(&layout)?;
    let mut config = load_config(&layout.cluster_toml())?;
    let next = Member { kind: Kind::Datanode, index: config.datanodes.len() + 1 };
    let named = |member: &Member| args.name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(&member.name()));
    let member = scaffold::members(&config, Kind::Datanode).into_iter().find(named).unwrap_or(next);
    if args.name.is_some() && !named(&member) {
        return Err(Failure::usage(format!("the next datanode must be named {}", member.name()))
            .cause("names follow node IDs, and an ID is never reused")
            .hint(format!("run `dfs datanode add {}`", member.name())));
    }
    if member.index == next.index {
        scaffold::add_datanodes(&layout, &mut settings, &mut config, next.index)?;
    }
    Launcher { layout: &layout, settings: &settings, log: context.global.log.as_deref() }.start(&config, member)?;
    let dfs = Dfs::connect(&config, Options::default()).await?;
    wait_until_live(&dfs, member.id()).await?;
    let name = member.name();
    if context.out.json {
        let elapsed_ms = start.elapsed().as_millis() as u64;
        return context.out.object(json!({"node": member.id(), "name": name, "elapsed_ms": elapsed_ms}));
    }
    context.out.line(format!("{name} is live ({})", units::duration(start.elapsed())))?;
    context.out.note("the balancer moves chunks to it; `dfs balance` shows the progress");
    Ok(())
}

async fn wait_until_live(dfs: &Dfs, node: NodeId) -> Result {
    let end = Instant::now() + DEADLINE;
    let is_live = |known: &DatanodeStatus| known.node == node && known.liveness == Liveness::Live;
    while !status::ask_leader(dfs).await.is_ok_and(|status| status.datanodes.iter().any(is_live)) {
        if Instant::now() >= end {
            return Err(Failure::temporary("the new datanode did not register with the leader within 30 s")
                .hint("check the datanode's log, and the namenodes with `dfs status`"));
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
