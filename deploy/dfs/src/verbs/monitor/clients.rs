mod evict;

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Layout;
use dfs_cli::table::Table;
use dfs_cli::{certificates, units};
use dfs_client::{Dfs, Options};
use dfs_proto::limits::CLIENTS_MAX;
use dfs_proto::msg::admin::ClientStatus;
use serde_json::json;

/// List client sessions: mounts and running commands
#[derive(clap::Args, Debug)]
#[command(
    before_help = "Examples:\n  dfs clients\n  dfs --json clients\n  dfs clients evict 42\n  dfs clients --clear-losses"
)]
pub struct Args {
    /// End the warning of `dfs status` about mounts that have lost changes, and list those mounts
    #[arg(long)]
    clear_losses: bool,
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    Evict(evict::Args),
}

/// A live client renews its lease, which is 15 s, at each third of it.
const SILENT: Duration = Duration::from_secs(8);

pub async fn run(context: &Context, args: Args) -> Result {
    let config = context.config()?;
    let dfs = Dfs::connect(&config, Options::default()).await?;
    if let Some(Task::Evict(evict)) = args.task {
        if args.clear_losses {
            return Err(Failure::usage("--clear-losses cannot be combined with `evict`"));
        }
        return evict::run(context, &dfs, evict).await;
    }
    if args.clear_losses {
        return clear_losses(context, &dfs).await;
    }
    let (clients, addresses, records) =
        tokio::try_join!(dfs.admin().clients(), dfs.admin().client_addresses(), dfs.admin().keys())?;
    let stored = certificates::find(&Layout::of(None, &context.global.cluster)?.dir, config.cluster);
    let holders = certificates::combine(records, stored, &[]).into_iter();
    let names: BTreeMap<_, _> = holders.map(|holder| (holder.info.id, holder.info.name)).collect();
    let addresses: BTreeMap<_, _> = addresses.into_iter().collect();
    if context.out.json {
        let client = |client: &ClientStatus| {
            json!({
                "session": client.session, "client": client.client, "description": client.description,
                "opened": units::utc_time(client.opened), "silent_ms": client.silent_ms,
                "name": names.get(&client.client), "address": addresses.get(&client.session),
            })
        };
        return context.out.object(json!({"clients": clients.iter().map(client).collect::<Vec<_>>()}));
    }
    let mut table = Table::new(["SINCE", "KEY", "NAME", "ADDRESS", "SESSION", "CLIENT"]);
    for client in &clients {
        let silence = Duration::from_millis(client.silent_ms);
        let silent =
            if silence > SILENT { format!(", last seen {} ago", units::duration(silence)) } else { String::new() };
        let who = format!("{}{silent}", client.description);
        let name = names.get(&client.client).map_or("-", String::as_str).to_owned();
        let address = addresses.get(&client.session).map_or("-".to_owned(), ToString::to_string);
        table.row([
            units::local_time(client.opened),
            client.client.to_string(),
            name,
            address,
            client.session.to_string(),
            who,
        ]);
    }
    context.out.table(&table)?;
    if clients.len() == CLIENTS_MAX {
        context.out.note(format!("only the {CLIENTS_MAX} oldest sessions are shown"));
    }
    Ok(())
}

async fn clear_losses(context: &Context, dfs: &Dfs) -> Result {
    let losses = dfs.admin().lost_changes(true).await?;
    if context.out.json {
        return context.out.object(json!({"cleared": losses}));
    }
    let mut table = Table::new(["LOST", "CLIENT"]);
    for lost in losses {
        table.row([if lost.count == 0 { "unknown".to_owned() } else { lost.count.to_string() }, lost.description]);
    }
    context.out.table(&table)
}
