use dfs_proto::msg::policy::{Coding, Policy};
use dfs_proto::msg::stripes::STORED_FILES_MAX;
use dfs_proto::{Attr, FileKind, InodeId};
use serde_json::json;
use std::collections::HashSet;

use crate::context::Context;
use crate::error::Result;
use crate::operands::{self, Effect};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::units;
use crate::walk::{Kind, Step, Tree, Visit};

/// Show the space that directories use, before and after replication or erasure coding
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs du -sh /docs\n  dfs du -h /")]
pub struct Args {
    /// Print only a total for each path
    #[arg(short = 's', long)]
    summarize: bool,
    /// Print sizes in KiB, MiB or GiB
    #[arg(short = 'h', long)]
    human_readable: bool,
    /// Print the sum of the file sizes, which includes the holes of sparse files, in the first column
    #[arg(long)]
    apparent_size: bool,
    #[arg(default_value = "/")]
    paths: Vec<DfsPath>,
}

#[derive(Default, Clone, Copy)]
struct Sum {
    /// File data before replication, without holes.
    bytes: u64,
    /// The sum of the file sizes.
    size_bytes: u64,
    /// Bytes that are stored, on all replicas together; holes store nothing.
    stored_bytes: u64,
    files: u64,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    context.with_remote(async |remote| sum_operands(context, &args, remote).await).await
}

enum Found {
    /// An operand whose total needs no walk.
    Recorded(DfsPath, Sum),
    Inode(Visit),
    /// The end of an operand's tree.
    End(DfsPath),
}

async fn sum_operands(context: &Context, args: &Args, remote: &Remote) -> Result {
    let tree = Tree::new(remote, remote.counting().await?, |visit, mut below| {
        below.extend((visit.depth == 0).then(|| Step::ready(Ok(Found::End(visit.path.clone())))));
        Step::ready(Ok(Found::Inode(visit))).then(below)
    });
    let start = |path: DfsPath| {
        let (remote, walk) = (remote.clone(), tree.start(path.clone(), false));
        if !args.summarize {
            return walk;
        }
        Step::expanding(Kind::Request, move || async move {
            let sum = recorded(&remote, &path).await.transpose();
            vec![sum.map_or(walk, |sum| Step::ready(sum.map(|sum| Found::Recorded(path, sum))))]
        })
    };
    // `sums` is `None` between operands, and for the rest of an operand after a failure.
    let (mut sums, mut may_be_coded) = (None::<Sums>, None::<bool>);
    let show = async |found: Found| match found {
        Found::Recorded(path, sum) => print(context, args, &path, sum),
        Found::Inode(visit) => {
            if visit.depth == 0 {
                if may_be_coded.is_none() {
                    may_be_coded = Some(Coded::is_possible(remote).await);
                }
                let coded = Coded { is_possible: may_be_coded == Some(true), files: Vec::new() };
                sums = Some(Sums { total: Sum::default(), part: None, seen: HashSet::new(), coded });
            }
            let Some(current) = &mut sums else { return Ok(()) };
            let added = current.add(context, args, remote, &visit).await;
            added.inspect_err(|_| sums = None)
        }
        Found::End(path) => {
            let Some(mut sums) = sums.take() else { return Ok(()) };
            sums.end_part(context, args, remote).await?;
            print(context, args, &path, sums.total)
        }
    };
    operands::for_each_in(context, remote, &args.paths, Effect::Reads, start, show).await
}

/// The state of the walk over one operand.
struct Sums {
    total: Sum,
    /// Without -s there is a line for each entry directly below the operand.
    part: Option<(DfsPath, Sum)>,
    seen: HashSet<InodeId>,
    coded: Coded,
}

impl Sums {
    async fn add(&mut self, context: &Context, args: &Args, remote: &Remote, visit: &Visit) -> Result {
        if visit.depth == 1 && !args.summarize {
            self.end_part(context, args, remote).await?;
            self.part = Some((visit.path.clone(), Sum::default()));
        } else if self.coded.files.len() == STORED_FILES_MAX {
            self.coded.correct(remote, &mut self.total, &mut self.part).await?;
        }
        if first_name(&visit.attr, &mut self.seen) {
            self.total.add(&visit.attr);
            self.coded.note(&visit.attr);
            if let Some((_, sum)) = &mut self.part {
                sum.add(&visit.attr);
            }
        }
        Ok(())
    }

    async fn end_part(&mut self, context: &Context, args: &Args, remote: &Remote) -> Result {
        self.coded.correct(remote, &mut self.total, &mut self.part).await?;
        self.part.take().map_or(Ok(()), |(path, sum)| print(context, args, &path, sum))
    }
}

/// The files that were summed as replicated and may be erasure-coded, with their replication.
struct Coded {
    is_possible: bool,
    files: Vec<(InodeId, u8)>,
}

impl Coded {
    async fn is_possible(remote: &Remote) -> bool {
        let has_stripes = remote.dfs.admin().stripe_status().await.is_ok_and(|status| status.counts.coded > 0);
        let has_stripes = has_stripes || crate::groups::further(&remote.dfs).await.is_ok_and(|all| !all.is_empty());
        // A restricted key may not ask about any file.
        has_stripes && remote.dfs.admin().coded_shares(&[InodeId::ROOT]).await.is_ok()
    }

    fn note(&mut self, attr: &Attr) {
        if self.is_possible && attr.kind == FileKind::File && attr.mapped_bytes > 0 {
            self.files.push((attr.inode, attr.replication));
        }
    }

    async fn correct(&mut self, remote: &Remote, total: &mut Sum, part: &mut Option<(DfsPath, Sum)>) -> Result {
        let (inodes, replications): (Vec<InodeId>, Vec<u8>) = self.files.drain(..).unzip();
        for (share, replication) in remote.dfs.admin().coded_shares(&inodes).await?.into_iter().zip(replications) {
            for sum in part.iter_mut().map(|(_, sum)| sum).chain([&mut *total]) {
                let replicated = share.coded_bytes * u64::from(replication);
                sum.stored_bytes = (sum.stored_bytes + share.stored_bytes).saturating_sub(replicated);
            }
        }
        Ok(())
    }
}

/// The total that the namenodes keep for a directory with a quota or a policy. That of the root lacks the trash.
async fn recorded(remote: &Remote, path: &DfsPath) -> Result<Option<Sum>> {
    let Attr { inode, kind, .. } = remote.lstat(path).await?;
    if kind != FileKind::Directory || inode == InodeId::ROOT {
        return Ok(None);
    }
    let effective_policy = remote.dfs.effective_policy(inode).await?;
    let Some(usage) = effective_policy.own(inode).filter(|own| !own.counting).map(|own| own.usage) else {
        return Ok(None);
    };
    // The total counts replicas, so only a walk shows what erasure coding saves.
    if is_coded(&effective_policy.policy) || has_coded_subtree(remote, inode).await {
        return Ok(None);
    }
    // The total covers one metadata group.
    if crate::junctions::lie_below(&remote.dfs, inode).await? {
        return Ok(None);
    }
    let is_readable = remote.dfs.access(&remote.caller, inode, 5).await.is_ok();
    let files = usage.files.saturating_sub(usage.directories);
    Ok(is_readable.then_some(Sum {
        bytes: usage.bytes,
        size_bytes: usage.size_bytes,
        stored_bytes: usage.stored_bytes,
        files,
    }))
}

fn is_coded(policy: &Policy) -> bool {
    matches!(policy.coding, Some(Coding::Erasure { .. }))
}

/// False for a restricted key, which can learn nothing about stripes.
async fn has_coded_subtree(remote: &Remote, directory: InodeId) -> bool {
    if !Coded::is_possible(remote).await {
        return false;
    }
    let all = remote.dfs.admin().quota_domains().await.unwrap_or_default();
    let Some((top, _)) = all.iter().find(|(_, quota_domain)| quota_domain.directory == directory) else { return true };
    let prefix = [&top[..], &b"/"[..]].concat();
    all.iter().any(|(path, quota_domain)| is_coded(&quota_domain.policy) && path.starts_with(&prefix))
}

/// A file with several names counts once.
fn first_name(attr: &Attr, seen: &mut HashSet<InodeId>) -> bool {
    attr.kind == FileKind::Directory || attr.nlink < 2 || seen.insert(attr.inode)
}

impl Sum {
    fn add(&mut self, attr: &Attr) {
        if attr.kind == FileKind::File {
            self.bytes += attr.mapped_bytes;
            self.size_bytes = self.size_bytes.saturating_add(attr.size_bytes);
            self.stored_bytes += attr.mapped_bytes * u64::from(attr.replication);
        }
        self.files += u64::from(attr.kind != FileKind::Directory);
    }
}

fn print(context: &Context, args: &Args, path: &DfsPath, sum: Sum) -> Result {
    if context.out.json {
        let mut object = json!({
            "bytes": sum.bytes, "size_bytes": sum.size_bytes, "stored_bytes": sum.stored_bytes, "files": sum.files,
        });
        put_bytes(&mut object, "path", &path.to_bytes());
        return context.out.object(object);
    }
    let size = |bytes| units::size(bytes, args.human_readable);
    let first = if args.apparent_size { sum.size_bytes } else { sum.bytes };
    let start = format!("{:>12} {:>12}  ", size(first), size(sum.stored_bytes));
    context.out.line([start.as_bytes(), &context.out.name(&path.to_bytes())].concat())
}
