use dfs_proto::class::Class;
use dfs_proto::erasure::Scheme;
use dfs_proto::limits::REPLICATION_MAX;
use dfs_proto::msg::policy::{Coding, Policy, Storage};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::placement::Labels;
use crate::remote::Remote;
use crate::table::Table;
use crate::text::plural;
use crate::units::{self, TypedDuration};
use crate::{operands, quota_domains};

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
#[command(override_usage = "dfs policy set <OPTIONS> <DIR>")]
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
    /// Move older data to disks of this class. Without --class, newer data keeps its class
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
    /// The parts of a policy that the flags give. `current` is the directory's policy with what it inherits.
    fn parts(&self, context: &Context, current: &Policy) -> Policy {
        let seconds = |typed: &TypedDuration| context.out.checked(typed).as_secs();
        let after_s = self.after.as_ref().map_or(ENCODE_AFTER_S, seconds);
        let erasure = self.ec.map(|scheme| Coding::Erasure { scheme, after_s });
        let storage = (self.class.is_some() || self.then_class.is_some()).then(|| Storage {
            class: match &self.class {
                Some(class) => Some(class.clone()).filter(|class| class.as_str() != ANY_CLASS),
                None => current.storage.as_ref().and_then(|storage| storage.class.clone()),
            },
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
    let intent = operands::Intent::reading_if(matches!(task, Task::Get { .. }));
    let path = match &mut task {
        Task::Set(set) => Some(&mut set.dir),
        Task::Get { path } | Task::Clear { dir: path } => Some(path),
        Task::List => None,
    };
    if let Some(path) = path {
        operands::locate_for(context, std::slice::from_mut(path), intent).await?;
    }
    context
        .with_remote(async |remote| match &task {
            Task::Set(set) => change(context, remote, &set.dir, Some(&**set)).await,
            Task::Clear { dir } => change(context, remote, dir, None).await,
            Task::Get { path } => get(context, remote, path).await,
            Task::List => list(context, remote).await,
        })
        .await
}

/// `set` is `None` to remove the policy.
async fn change(context: &Context, remote: &Remote, path: &DfsPath, set: Option<&Set>) -> Result {
    let (inode, own) = quota_domains::directory(remote, path).await?;
    let old = own.map(|own| own.policy).unwrap_or_default();
    let current = remote.dfs.effective_policy(inode).await?.policy;
    let policy = set.map(|set| set.parts(context, &current).or(&old)).unwrap_or_default();
    remote.dfs.admin().set_policy(inode, policy).await.map_err(|error| Failure::from(error).at(path))?;
    let effective_policy =
        quota_domains::await_tree(context, remote, inode, set.is_some_and(|set| set.no_wait)).await?;
    if effective_policy.policy.storage.is_some() {
        let labels = Labels::ask(&remote.dfs).await;
        for warning in small_classes(&effective_policy.policy, |class| labels.datanodes_with(class)) {
            context.out.warning(warning);
        }
    }
    get(context, remote, path).await
}

/// A warning for each class of the policy that too few datanodes have for all replicas or for a whole stripe.
fn small_classes(policy: &Policy, datanodes_with: impl Fn(&Class) -> usize) -> Vec<String> {
    let Some(Storage { class, then }) = &policy.storage else { return Vec::new() };
    let second_from_s = then.as_ref().map_or(u64::MAX, |(_, after_s)| *after_s);
    let periods = [(class.as_ref(), second_from_s), (then.as_ref().map(|(class, _)| class), u64::MAX)];
    let warning = |(class, until_s): (Option<&Class>, u64)| {
        let (needed, what) = match policy.coding {
            Some(Coding::Erasure { scheme, after_s }) if after_s < until_s => {
                (scheme.width(), format!("erasure coding {scheme}"))
            }
            _ => policy.replication.map(|copies| (usize::from(copies), format!("replication {copies}")))?,
        };
        let class = class?;
        // No datanode at all means that the leader did not answer.
        let found = Some(datanodes_with(class)).filter(|found| (1..needed).contains(found))?;
        let found = plural(found, "datanode");
        Some(format!("the class {class} is on {found}, but {what} needs {needed}, so some data stays on other disks"))
    };
    periods.into_iter().filter_map(warning).collect()
}

async fn get(context: &Context, remote: &Remote, path: &DfsPath) -> Result {
    let mut effective_policy = remote.dfs.effective_policy(remote.stat(path).await?.inode).await?;
    // Only the answer for a junction itself says which parts it inherits.
    if let Some(top) = effective_policy.directories.pop_if(|top| remote.dfs.is_junction(top.directory)) {
        effective_policy.directories.extend(remote.dfs.effective_policy(top.directory).await?.directories);
    }
    if context.out.json {
        return context.out.object(object(&path.to_bytes(), &effective_policy.policy));
    }
    if !effective_policy.policy.is_set() {
        return context.out.say(format!("{path} has no policy"));
    }
    let paths = quota_domains::paths(remote, path, &effective_policy).await?;
    let mut table = Table::new(["PART", "POLICY", "SET ON"]);
    for (index, (name, value)) in PARTS.into_iter().zip(describe(&effective_policy.policy)).enumerate() {
        let Some(value) = value else { continue };
        let source = effective_policy
            .directories
            .iter()
            .position(|quota_domain| describe(&quota_domain.policy)[index].is_some());
        table.row([
            name.to_owned(),
            value,
            source.map_or(String::new(), |at| quota_domains::cell(context, &paths[at])),
        ]);
    }
    context.out.table(&table)
}

async fn list(context: &Context, remote: &Remote) -> Result {
    let mut directories = remote.dfs.admin().quota_domains().await?;
    directories.retain(|(_, quota_domain)| quota_domain.policy.is_set());
    if context.out.json {
        let policies: Vec<Value> =
            directories.iter().map(|(path, quota_domain)| object(path, &quota_domain.policy)).collect();
        return context.out.object(json!({"policies": policies}));
    }
    if directories.is_empty() {
        return context.out.say("no directory has a policy");
    }
    let mut table = Table::new(["REPLICATION", "ERASURE CODING", "CLASS", "DIRECTORY"]);
    for (path, own) in &directories {
        let parts = describe(&own.policy).map(|part| part.unwrap_or_else(|| "-".to_owned()));
        table.row(parts.into_iter().chain([quota_domains::cell(context, path)]));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_needs_a_datanode_for_each_replica_or_member_that_it_will_hold() {
        let warnings = |replication, encode_after_s, datanodes: usize| {
            let policy = Policy {
                replication,
                coding: Some(Coding::Erasure { scheme: Scheme { data: 6, parity: 3 }, after_s: encode_after_s }),
                storage: Some(Storage { class: "ssd".parse().ok(), then: Some(("hdd".parse().unwrap(), 100)) }),
            };
            small_classes(&policy, |_| datanodes)
        };
        assert!(warnings(Some(3), 0, 9).is_empty());
        assert_eq!(warnings(None, 0, 8).len(), 2);
        assert_eq!(
            warnings(Some(3), 100, 3),
            ["the class hdd is on 3 datanodes, but erasure coding 6+3 needs 9, so some data stays on other disks"]
        );
        assert!(warnings(Some(3), 100, 2)[0].contains("ssd is on 2 datanodes, but replication 3 needs 3"));
    }
}
