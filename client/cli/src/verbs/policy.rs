use dfs_proto::class::Class;
use dfs_proto::erasure::Scheme;
use dfs_proto::limits::REPLICATION_MAX;
use dfs_proto::msg::policy::{Coding, Policy, Storage};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::table::Table;
use crate::units::{self, TypedDuration};
use crate::{governed, operands};

/// The age at which chunks are encoded if `--after` is not given.
const ENCODE_AFTER_S: u64 = 86_400;

/// The class that stands for every disk.
const ANY_CLASS: &str = "any";

/// Choose replication, erasure coding and storage class for a tree
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs policy set /scratch --replication 2
  dfs policy set /archive --ec 6+3 --after 1d
  dfs policy set /logs --class ssd --then-class hdd --class-after 30d
  dfs policy get /archive/2024
  dfs policy list
  dfs policy clear /archive",
    after_help = "\
A policy applies to everything below the directory, including existing files.
A subdirectory can override it. Data is converted in the background."
)]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Change the given parts of a directory's policy
    Set(Box<Set>),
    /// Show the policy of a path, including what it inherits
    Get {
        /// A directory or file
        path: DfsPath,
    },
    /// Show all directories that have a policy of their own
    List,
    /// Remove a directory's policy, so that it inherits again
    Clear {
        /// The directory
        dir: DfsPath,
    },
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("part").required(true).multiple(true))]
struct Set {
    /// The directory
    dir: DfsPath,
    /// Keep N replicas. Without --ec, this converts encoded data back
    #[arg(long, group = "part", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICATION_MAX)))]
    replication: Option<u8>,
    /// Erasure-code with K data and M parity chunks, such as 6+3
    #[arg(long, group = "part", value_name = "K+M")]
    ec: Option<Scheme>,
    /// Encode data that has been unchanged this long [default: 1d]
    #[arg(long, requires = "ec", value_name = "TIME", value_parser = units::parse_seconds)]
    after: Option<TypedDuration>,
    /// Keep data on disks of this class, or on `any`
    #[arg(long, group = "part")]
    class: Option<Class>,
    /// Move older data to disks of this class
    #[arg(long, group = "part", requires = "class_after", value_name = "CLASS")]
    then_class: Option<Class>,
    /// The age at which data moves to --then-class
    #[arg(long, requires = "then_class", value_name = "TIME", value_parser = units::parse_seconds)]
    class_after: Option<TypedDuration>,
    /// Return before the policy has reached every existing file
    #[arg(long)]
    no_wait: bool,
}

impl Set {
    /// The parts of a policy that the flags give.
    fn parts(&self, context: &Context) -> Policy {
        let seconds = |typed: &TypedDuration| context.out.checked(typed).as_secs();
        let after_s = self.after.as_ref().map_or(ENCODE_AFTER_S, seconds);
        let erasure = self.ec.map(|scheme| Coding::Erasure { scheme, after_s });
        let storage = (self.class.is_some() || self.then_class.is_some()).then(|| Storage {
            class: self.class.clone().filter(|class| class.as_str() != ANY_CLASS),
            then: self.then_class.clone().zip(self.class_after.as_ref().map(seconds)),
        });
        Policy {
            replication: self.replication,
            coding: erasure.or(self.replication.map(|_| Coding::Replicated)),
            storage,
        }
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    let mut task = args.task.unwrap_or(Task::List);
    let path = match &mut task {
        Task::Set(set) => Some(&mut set.dir),
        Task::Get { path } | Task::Clear { dir: path } => Some(path),
        Task::List => None,
    };
    if let Some(path) = path {
        operands::locate(context, std::slice::from_mut(path)).await?;
    }
    context
        .with_remote(async |remote| match &task {
            Task::Set(set) => change(context, remote, &set.dir, Some(set.parts(context)), set.no_wait).await,
            Task::Clear { dir } => change(context, remote, dir, None, false).await,
            Task::Get { path } => get(context, remote, path).await,
            Task::List => list(context, remote).await,
        })
        .await
}

/// `parts` is `None` to remove the policy.
async fn change(context: &Context, remote: &Remote, path: &DfsPath, parts: Option<Policy>, no_wait: bool) -> Result {
    let (inode, own) = governed::directory(remote, path).await?;
    let old = own.map(|own| own.policy).unwrap_or_default();
    let policy = parts.map(|parts| parts.or(&old)).unwrap_or_default();
    remote.dfs.set_policy(inode, policy).await.map_err(|error| Failure::from(error).at(path))?;
    governed::await_tree(context, remote, inode, no_wait).await?;
    get(context, remote, path).await
}

async fn get(context: &Context, remote: &Remote, path: &DfsPath) -> Result {
    let governance = remote.dfs.governance(remote.stat(path).await?.inode).await?;
    if context.out.json {
        return context.out.object(object(&path.to_bytes(), &governance.policy));
    }
    if !governance.policy.is_set() {
        return context.out.say(format!("{path} has no policy"));
    }
    let paths = governed::paths(remote, path, &governance).await?;
    let mut table = Table::new(["PART", "POLICY", "SET ON"]);
    for (index, (name, value)) in PARTS.into_iter().zip(describe(&governance.policy)).enumerate() {
        let Some(value) = value else { continue };
        let source = governance.directories.iter().position(|governed| describe(&governed.policy)[index].is_some());
        table.row([name.to_owned(), value, source.map_or(String::new(), |at| governed::cell(context, &paths[at]))]);
    }
    context.out.table(&table)
}

async fn list(context: &Context, remote: &Remote) -> Result {
    let mut directories = remote.dfs.governed_directories().await?;
    directories.retain(|(_, governed)| governed.policy.is_set());
    if context.out.json {
        let policies: Vec<Value> = directories.iter().map(|(path, governed)| object(path, &governed.policy)).collect();
        return context.out.object(json!({"policies": policies}));
    }
    if directories.is_empty() {
        return context.out.say("no directory has a policy");
    }
    let mut table = Table::new(["REPLICATION", "ERASURE CODING", "CLASS", "DIRECTORY"]);
    for (path, own) in &directories {
        let parts = describe(&own.policy).map(|part| part.unwrap_or_else(|| "-".to_owned()));
        table.row(parts.into_iter().chain([governed::cell(context, path)]));
    }
    context.out.table(&table)
}

const PARTS: [&str; 3] = ["replication", "erasure coding", "class"];

/// Each of `PARTS` that the policy has, in words.
fn describe(policy: &Policy) -> [Option<String>; 3] {
    let after = |secs: u64| if secs == 0 { "at once".to_owned() } else { format!("after {}", units::span(secs)) };
    let coding = policy.coding.map(|coding| match coding {
        Coding::Replicated => "off".to_owned(),
        Coding::Erasure { scheme, after_s } => format!("{scheme} {}", after(after_s)),
    });
    let storage = policy.storage.as_ref().map(|storage| {
        let first = storage.class.as_ref().map_or(ANY_CLASS, Class::as_str);
        match &storage.then {
            Some((class, after_s)) => format!("{first}, {class} {}", after(*after_s)),
            None => first.to_owned(),
        }
    });
    [policy.replication.map(|copies| copies.to_string()), coding, storage]
}

fn object(path: &[u8], policy: &Policy) -> Value {
    let (ec, ec_after_s) = match policy.coding {
        Some(Coding::Erasure { scheme, after_s }) => (Some(scheme.to_string()), Some(after_s)),
        Some(Coding::Replicated) => (Some("off".to_owned()), None),
        None => (None, None),
    };
    let storage = policy.storage.as_ref();
    let then = storage.and_then(|storage| storage.then.as_ref());
    let mut object = json!({
        "replication": policy.replication,
        "ec": ec,
        "ec_after_s": ec_after_s,
        "class": storage.map(|storage| storage.class.as_ref().map_or(ANY_CLASS, Class::as_str)),
        "then_class": then.map(|(class, _)| class.as_str()),
        "class_after_s": then.map(|(_, after_s)| after_s),
    });
    put_bytes(&mut object, "path", path);
    object
}
