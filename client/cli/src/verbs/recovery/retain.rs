use std::collections::BTreeMap;

use dfs_client::api::history::protection::{FileChange, FileProtection, Protection, ProtectionChange};
use dfs_client::files::reserved::{Purpose, Reserved, S3_HISTORY};
use dfs_proto::{ErrorKind, FileKind, InodeId};
use futures::future::join_all;
use serde_json::json;

use super::snapshot::protect::{LockTerms, describe, put_fields};
use crate::context::Context;
use crate::error::{Exit, Failure, Result, Tally};
use crate::operands::{self, Effect};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::walk::{Kind, Step, Tree, Visit};

/// Enough for the leader to put many changes into one log entry.
const FILES_AT_ONCE: usize = 64;

/// Lock files against changes and removal
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs retain lock -R /records/2030 --for 90d
  dfs retain hold audit /records/ledger.csv
  dfs retain list /records")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Lock files for a period, or extend their locks
    Lock {
        #[command(flatten)]
        targets: Targets,
        #[command(flatten)]
        terms: LockTerms,
        #[command(flatten)]
        versions: Versions,
    },
    /// Lift governance locks
    Unlock(Targets),
    /// Protect files until a named hold is released
    Hold {
        #[command(flatten)]
        args: HoldArgs,
        #[command(flatten)]
        versions: Versions,
    },
    /// Release a hold
    Release(HoldArgs),
    /// List the files that have a lock or a hold
    List {
        /// Files, or directories to search
        #[arg(default_value = "/")]
        paths: Vec<DfsPath>,
    },
}

#[derive(clap::Args, Clone, Debug)]
struct Targets {
    /// Include the regular files that directories contain now
    #[arg(short = 'R', short_alias = 'r', long)]
    recursive: bool,
    /// Files, or with -R directories
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

#[derive(clap::Args, Debug)]
struct HoldArgs {
    /// Name of the hold
    hold: String,
    #[command(flatten)]
    targets: Targets,
}

#[derive(clap::Args, Debug)]
struct Versions {
    /// Protect the current files of versioned S3 buckets, and leave their old versions unprotected
    #[arg(long, requires = "recursive")]
    skip_versions: bool,
}

struct Run<'a> {
    context: &'a Context,
    remote: &'a Remote,
    action: &'a Action,
    /// `None` for a listing.
    change: Option<FileChange>,
    tally: Tally,
    /// The number of files to which the action applied.
    selected: usize,
    has_skipped_versions: bool,
}

pub async fn run(context: &Context, Args { action }: Args) -> Result {
    let (mut targets, change) = match &action {
        Action::Lock { targets, terms, .. } => {
            (targets.clone(), Some(FileChange::Lock(terms.mode.confirmed(None)?, terms.end(context))))
        }
        Action::Unlock(targets) => (targets.clone(), Some(FileChange::Unlock)),
        Action::Hold { args, .. } => (args.targets.clone(), Some(FileChange::Hold(args.hold.clone()))),
        Action::Release(args) => (args.targets.clone(), Some(FileChange::Release(args.hold.clone()))),
        Action::List { paths } => (Targets { recursive: true, paths: paths.clone() }, None),
    };
    operands::locate(context, &mut targets.paths).await?;
    if change.is_some() {
        operands::require_writable(&targets.paths).await?;
    }
    context
        .with_remote(async |remote| {
            let run = Run {
                context,
                remote,
                action: &action,
                change,
                tally: Tally::default(),
                selected: 0,
                has_skipped_versions: false,
            };
            Box::pin(run.all(&targets)).await
        })
        .await
}

/// The bucket, if the walk has found this directory and it is a bucket's history.
fn bucket_of_history(directory: &Visit) -> Option<DfsPath> {
    let (bucket, name) = directory.path.split()?;
    (directory.depth > 0 && directory.attr.uid == 0 && name.as_bytes() == S3_HISTORY).then_some(bucket)
}

enum Found {
    File(Visit),
    /// A bucket whose versions the caller cannot list.
    Versions(DfsPath),
    /// Ends the walk over the operand.
    Fatal(Failure),
}

/// Whether a file below the directory may have a lock or a hold.
async fn may_contain_protected(remote: &Remote, directory: InodeId) -> Result<bool> {
    Ok(!remote.dfs.file_protections(&remote.caller, &[directory]).await?.is_empty()
        || crate::junctions::lie_below(&remote.dfs, directory).await?)
}

impl Run<'_> {
    async fn all(mut self, targets: &Targets) -> Result {
        let (context, remote) = (self.context, self.remote);
        let effect = match self.change {
            Some(_) => Effect::Changes { follow: true, is_tree: targets.recursive },
            None => Effect::Reads,
        };
        let paths = operands::expand_all(context, remote, &targets.paths, effect, &mut self.tally).await?;
        // Before the first change, because a compliance lock cannot be lifted.
        if let Action::Lock { versions, .. } | Action::Hold { versions, .. } = self.action
            && targets.recursive
            && !versions.skip_versions
        {
            for path in &paths {
                self.require_unversioned(path).await?;
            }
        }
        for path in &paths {
            let done = self.tree(path, targets.recursive).await;
            context.out.keep_going(&mut self.tally, done)?;
        }
        self.tally.end()?;
        match self.action {
            _ if self.selected > 0 => {}
            Action::Release(HoldArgs { hold, .. }) => {
                return Err(Failure::of(ErrorKind::NotFound, format!("no such hold: `{hold}`"))
                    .hint("`dfs retain list` shows the holds"));
            }
            Action::Lock { .. } | Action::Hold { .. } => {
                context.out.warning("found no regular file, so nothing is protected")
            }
            _ if self.has_skipped_versions => {}
            Action::Unlock(_) | Action::List { .. } => context.out.note("found no locked file"),
        }
        Ok(())
    }

    fn protects(&self) -> bool {
        self.change.as_ref().is_some_and(FileChange::protects)
    }

    async fn tree(&mut self, path: &DfsPath, recursive: bool) -> Result {
        let remote = self.remote;
        let purpose = if self.protects() { Purpose::Change } else { Purpose::All };
        let skips_versions = !self.protects() && remote.counting().await? != Purpose::All;
        let (shared, protects) = (remote.clone(), self.protects());
        let tree = Tree::new(remote, purpose, move |visit, below| {
            let only = |found: Found| vec![Step::ready(Ok(found))];
            if visit.attr.kind != FileKind::Directory {
                let is_meant = visit.depth == 0 || visit.attr.kind == FileKind::File;
                if is_meant { only(Found::File(visit)) } else { Vec::new() }
            } else if !recursive {
                let failure = Failure::of(ErrorKind::IsADirectory, "is a directory").at(&visit.path);
                only(Found::Fatal(failure.hint("add -R for the files in it")))
            } else if let Some(bucket) = bucket_of_history(&visit).filter(|_| skips_versions) {
                only(Found::Versions(bucket))
            } else if protects {
                below
            } else {
                let (remote, directory) = (shared.clone(), visit.attr.inode);
                vec![Step::expanding(Kind::Request, move || async move {
                    match may_contain_protected(&remote, directory).await {
                        Ok(true) => below,
                        Ok(false) => Vec::new(),
                        Err(failure) => only(Found::Fatal(failure)),
                    }
                })]
            }
        });
        let (mut walk, mut files) = (tree.walk(path, true).await?, Vec::new());
        while let Some(found) = walk.next_reporting(&self.context.out, &mut self.tally).await? {
            match found {
                Found::File(visit) => files.push(visit),
                Found::Versions(bucket) => self.warn_of_versions(&bucket),
                Found::Fatal(failure) => return Err(failure),
            }
            if files.len() == FILES_AT_ONCE {
                self.batch(std::mem::take(&mut files)).await?;
            }
        }
        self.batch(files).await
    }

    fn warn_of_versions(&mut self, bucket: &DfsPath) {
        self.has_skipped_versions = true;
        self.context.out.warning(format!("{bucket}: skipped the S3 versions, because only root can list their locks"));
    }

    /// Refuses a directory that contains a versioned bucket or lies in one. The gateway must be able to change old versions
    /// that have no object lock, so this command cannot lock them.
    async fn require_unversioned(&self, path: &DfsPath) -> Result {
        let Remote { dfs, caller, .. } = self.remote;
        let refusal = |bucket: &DfsPath| {
            Err(Failure::of(ErrorKind::InvalidArgument, "cannot protect the old S3 versions of this bucket")
                .at(bucket)
                .hint("use object lock, lock or hold a snapshot, or pass `--skip-versions`"))
        };
        // The walk that changes the files reports what is missing or out of reach.
        let unless_temporary = |failure: Failure| if failure.exit == Exit::Temporary { Err(failure) } else { Ok(()) };
        let tree = Tree::new(self.remote, Purpose::RestoreAsRoot, |visit, below| Step::ready(Ok(visit)).then(below));
        let mut walk = match tree.walk(path, true).await {
            Ok(walk) => walk,
            Err(failure) => return unless_temporary(failure),
        };
        while let Some(next) = walk.next().await.transpose() {
            match next {
                Ok(visit) if visit.attr.kind == FileKind::Directory => {
                    bucket_of_history(&visit).as_ref().map_or(Ok(()), refusal)?;
                }
                Ok(visit) if visit.depth == 0 => return Ok(()),
                Ok(_) => {}
                Err(failure) => unless_temporary(failure)?,
            }
        }
        let parent = |path: &DfsPath| path.split().map(|(parent, _)| parent);
        for above in Vec::from_iter(std::iter::successors(parent(path), parent)) {
            match dfs.resolve(caller, [&above.to_bytes()[..], b"/", S3_HISTORY].concat()).await {
                Ok(history) if Reserved::S3History.fits(history.kind, history.uid, history.mode) => {
                    return refusal(&above);
                }
                Err(error) if error.kind != ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    async fn batch(&mut self, mut files: Vec<Visit>) -> Result {
        let before = self.states(&files).await?;
        let state = |file: &Visit| before.get(&file.attr.inode).map(|found| &found.state);
        files.retain(|file| match self.action {
            Action::Release(args) => state(file).is_some_and(|state| state.holds.contains(&args.hold)),
            _ => self.protects() || state(file).is_some(),
        });
        self.selected += files.len();
        let outcomes = join_all(files.iter().map(|file| self.apply(file, state(file)))).await;
        let after = if self.change.is_some() { self.states(&files).await? } else { before };
        for (file, outcome) in files.iter().zip(outcomes) {
            let done = outcome.map_err(|failure| failure.at(&file.path));
            let done =
                done.and_then(|()| self.print(&file.path, after.get(&file.attr.inode).map(|found| &found.state)));
            self.context.out.keep_going(&mut self.tally, done)?;
        }
        Ok(())
    }

    async fn apply(&self, file: &Visit, present: Option<&Protection>) -> Result {
        let Some(mut change) = self.change.clone() else { return Ok(()) };
        if let (FileChange::Lock(mode, _), Action::Lock { terms, .. }) = (&mut change, self.action) {
            *mode = terms.mode.confirmed(present.and_then(|state| state.lock).map(|(mode, _)| mode))?;
        }
        let change = ProtectionChange::File { file: file.attr.inode, change };
        Ok(self.remote.dfs.change_protection(&self.remote.caller, change).await?)
    }

    async fn states(&self, visits: &[Visit]) -> Result<BTreeMap<InodeId, FileProtection>> {
        let inodes: Vec<_> = visits.iter().map(|visit| visit.attr.inode).collect();
        Ok(self.remote.dfs.file_protections(&self.remote.caller, &inodes).await?)
    }

    fn print(&self, path: &DfsPath, state: Option<&Protection>) -> Result {
        if !self.context.out.json {
            return self.context.out.line(format!("{path}: {}", state.map_or("no lock or hold".into(), describe)));
        }
        let mut object = json!({});
        put_fields(&mut object, state);
        put_bytes(&mut object, "path", &path.to_bytes());
        self.context.out.object(object)
    }
}
