use std::time::Duration;

use dfs_client::{Dfs, Options};
use dfs_proto::limits::CLIENTS_MAX;
use dfs_proto::msg::admin::ClientStatus;
use serde_json::json;

use crate::context::Context;
use crate::error::Result;
use crate::table::Table;
use crate::units;

/// List client sessions: mounts and running commands
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs clients\n  dfs --json clients")]
pub struct Args {}

/// A client that lives is heard every third of its lease, which is 15 s.
const SILENT: Duration = Duration::from_secs(8);

pub async fn run(context: &Context, _: Args) -> Result {
    let clients = Dfs::connect(&context.config()?, Options::default()).await?.clients().await?;
    if context.out.json {
        let client = |client: &ClientStatus| {
            json!({
                "session": client.session, "client": client.client, "description": client.description,
                "opened": units::utc_time(client.opened), "silent_ms": client.silent_ms,
            })
        };
        return context.out.object(json!({"clients": clients.iter().map(client).collect::<Vec<_>>()}));
    }
    let mut table = Table::new(["SINCE", "KEY", "CLIENT"]);
    for client in &clients {
        let silence = Duration::from_millis(client.silent_ms);
        let silent =
            if silence > SILENT { format!(", last seen {} ago", units::duration(silence)) } else { String::new() };
        let who = format!("{}{silent}", client.description);
        table.row([units::local_time(client.opened), client.client.to_string(), who]);
    }
    context.out.table(&table)?;
    if clients.len() == CLIENTS_MAX {
        context.out.note(format!("only the {CLIENTS_MAX} oldest sessions are shown"));
    }
    Ok(())
}
