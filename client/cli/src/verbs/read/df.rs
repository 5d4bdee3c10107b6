use dfs_client::Dfs;
use dfs_proto::InodeId;
use dfs_proto::msg::compression::{CompressionReply, CompressionRequest, Saving};
use serde_json::json;

use crate::context::Context;
use crate::datanode_trash::DatanodeTrash;
use crate::error::Result;
use crate::path::DfsPath;
use crate::table::Table;
use crate::{groups, operands, placement, totals, units};

/// Show capacity and free space, adjusted for replication
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs df -h\n  dfs df -h /teams/vision      within the quota of this directory")]
pub struct Args {
    /// Print sizes in KiB, MiB or GiB
    #[arg(short = 'h', long)]
    human_readable: bool,
    /// Show the space that quotas leave for this path
    #[arg(default_value = "/")]
    path: DfsPath,
}

/// `None` if the leader is too old, or the key is restricted.
async fn saving(dfs: &Dfs) -> Option<Saving> {
    match dfs.ask_leader(CompressionRequest::Total).await {
        Ok(CompressionReply::Total(saving)) => Some(saving),
        _ => None,
    }
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, std::slice::from_mut(&mut args.path)).await?;
    context
        .with_remote(async |remote| {
            let inode = remote.stat(&args.path).await?.inode;
            let mut space = remote.dfs.space_of(&remote.caller, inode).await?;
            let trash = DatanodeTrash::ask(&remote.dfs).await;
            let own = remote.dfs.group_handle_at(inode).await?;
            let (mut classes, mut saving) = (placement::classes(&own).await, saving(&own).await);
            for (group, dfs) in if inode == InodeId::ROOT { groups::further(&remote.dfs).await? } else { Vec::new() } {
                space.files += groups::promptly(group, dfs.statfs()).await?.files;
                saving = saving.zip(self::saving(&dfs).await).map(|(total, more)| total.plus(more));
                totals::add_classes(&mut classes, placement::classes(&dfs).await);
            }
            let cluster = context.config()?.cluster.to_string();
            let used = space.total_bytes.saturating_sub(space.free_bytes);
            let percent =
                if space.total_bytes == 0 { 0 } else { (u128::from(used) * 100).div_ceil(space.total_bytes.into()) };
            if context.out.json {
                return context.out.object(json!({
                    "cluster": cluster,
                    "total_bytes": space.total_bytes,
                    "used_bytes": used,
                    "free_bytes": space.free_bytes,
                    "files": space.files,
                    "datanode_trash_bytes": trash.bytes(),
                    "classes": classes,
                    "compression": saving,
                }));
            }
            let size = |bytes| units::size(bytes, args.human_readable);
            let name = format!("dfs://{}", &cluster[..8]);
            let mut table = Table::new(["filesystem", "size", "used", "available", "use%", "files"]).right(1..6);
            let (total, free) = (size(space.total_bytes), size(space.free_bytes));
            table.row([name, total, size(used), free, format!("{percent}%"), space.files.to_string()]);
            context.out.table(&table)?;
            if !classes.is_empty() {
                let mut table =
                    Table::new(["class", "raw size", "raw free", "volumes", "chunks", "to move"]).right(1..6);
                for status in &classes {
                    let [volumes, chunks, pending] =
                        [status.volumes, status.chunks, status.pending_chunks].map(|n| n.to_string());
                    table.row([
                        status.class.to_string(),
                        size(status.total_bytes),
                        size(status.free_bytes),
                        volumes,
                        chunks,
                        pending,
                    ]);
                }
                context.out.line("")?;
                context.out.table(&table)?;
            }
            if let Some(saving) = saving.filter(|saving| saving.plain_bytes > 0) {
                let [saved, plain, stored] =
                    [saving.saved_bytes(), saving.plain_bytes, saving.stored_bytes].map(units::human);
                context.out.note(format!("compression saves {saved}: {plain} of replicas take {stored}"));
            }
            if let Some(sentence) = trash.sentence() {
                context.out.note(sentence);
            }
            Ok(())
        })
        .await
}
