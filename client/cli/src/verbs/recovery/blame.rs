use std::collections::BTreeMap;

use dfs_client::Dfs;
use dfs_client::api::history::blame::{Author, AuthoredChange, Blame, Meaning, Selector};
use dfs_client::api::time::ClusterTime;
use dfs_client::history::ChangeAction;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::{ErrorKind, InodeId, Name, SessionId};
use dfs_trees::versions;
use serde_json::json;

use super::snapshot::find;
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::layout::Layout;
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::quote;
use crate::units::{self, TypedDuration};
use crate::verbs::read::ls::kind_name;
use crate::{certificates, operands, users};

/// Show which user, key and machine made each recent change
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs blame /team/plan.md         all changes that the change feed has
  dfs blame /team --since 2h
  dfs blame /team --by laptop     only those made with this key")]
pub struct Args {
    /// File or directory; it may have been removed
    path: DfsPath,
    /// Show only the changes of this last period, such as 30m or 2h
    #[arg(long, value_name = "AGE")]
    since: Option<TypedDuration>,
    /// Show only the changes by a key's name or ID, session:N, host:NAME or user:NAME; can be repeated
    #[arg(long, value_name = "CLIENT", value_parser = parse_selector)]
    by: Vec<Selector>,
}

/// Adds the IDs of the named keys that only the cluster's directory has, such as `admin`. The feed lacks their names.
pub async fn with_local_keys(context: &Context, remote: &Remote, by: &[Selector]) -> Result<Vec<Selector>> {
    let mut all = by.to_vec();
    if by.iter().any(|selector| matches!(selector, Selector::Key(_))) {
        let stored = certificates::find(&Layout::of(None, &context.global.cluster)?.dir, context.config()?.cluster);
        // The feed itself refuses a key that may not list the others.
        for holder in certificates::holders(&remote.dfs, stored).await.unwrap_or_default() {
            if by.iter().any(|selector| matches!(selector, Selector::Key(name) if *name == holder.info.name)) {
                all.push(Selector::Key(holder.info.id.to_string()));
            }
        }
    }
    Ok(all)
}

pub fn parse_selector(text: &str) -> std::result::Result<Selector, String> {
    let invalid = || "write a key's name or ID, session:N, host:NAME or user:NAME".to_owned();
    match text.split_once(':').unwrap_or(("key", text)) {
        (_, "") => Err(invalid()),
        ("key", key) => Ok(Selector::Key(key.into())),
        ("host", host) => Ok(Selector::Host(host.into())),
        ("session", number) => number.parse().map(|number| Selector::Session(SessionId(number))).map_err(|_| invalid()),
        ("user", user) => users::user_id(user).map(Selector::User).map_err(|failure| failure.message().to_owned()),
        _ => Err(invalid()),
    }
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, [&mut args.path]).await?;
    context.with_remote(async |remote| blame(context, remote, &args).await).await
}

async fn blame(context: &Context, remote: &Remote, args: &Args) -> Result {
    let path = remote.real(&args.path, false).await?;
    let inode = versions::find_in(&remote.dfs, &remote.caller, None, &path.to_bytes()).await?.map(|attr| attr.inode);
    let (time, since) =
        (ClusterTime::read(&remote.dfs).await?, args.since.as_ref().map(|age| context.out.checked(age)));
    let by = with_local_keys(context, remote, &args.by).await?;
    let (mut starts, mut is_known) = (Vec::new(), inode.is_some());
    let (mut feeds, mut removed) = (vec![(remote.dfs.clone(), Prefixes::new())], BTreeMap::new());
    while let Some((dfs, prefixes)) = feeds.pop() {
        let (mut feed, mut start) = (Blame::new(&dfs), None);
        while let Some((mut page, is_start)) = feed.next().await? {
            start =
                start.filter(|_| !is_start).or(page.iter().find(|change| change.is_continuous).map(|first| first.time));
            for change in page.iter().filter(|change| change.action == ChangeAction::Removed && !change.is_cut) {
                removed.extend(JunctionId::of_stub(change.inode).map(|id| (id, absolute(&change.place))));
            }
            page.retain_mut(|change| prefixes.is_empty() || translate(change, &prefixes));
            for change in page.iter().filter(|change| concerns(change, path.names(), inode)) {
                is_known = true;
                let is_selected = by.is_empty() || by.iter().any(|by| by.matches(change) == Some(true));
                if is_selected && since.is_none_or(|since| time.since(change.time) <= since) {
                    print(context, change)?;
                }
            }
        }
        starts.extend(start);
        if prefixes.is_empty() {
            feeds = further_feeds(remote, &path, &removed).await?;
            feeds.reverse();
        }
    }
    let start = starts.into_iter().max();
    let reach = match start {
        Some(start) => format!("the change feed reaches back to {}", units::local_time(start)),
        None => "the change feed has no recent records".to_owned(),
    };
    if !is_known {
        return Err(Failure::of(ErrorKind::NotFound, "no such file or directory").at(&path).hint(reach));
    }
    match since.is_some_and(|since| start.is_none_or(|start| time.since(start) < since)) {
        true => context.out.warning(format!("{reach}; it may lack earlier changes of that period")),
        false => context.out.note(reach),
    }
    Ok(())
}

/// The paths of a group's junctions, by their names in that group's root.
type Prefixes = BTreeMap<Name, DfsPath>;

/// The feeds of the groups with a junction above or below the path. `removed` has the last paths of removed junctions.
async fn further_feeds(
    remote: &Remote,
    path: &DfsPath,
    removed: &BTreeMap<JunctionId, Vec<u8>>,
) -> Result<Vec<(Dfs, Prefixes)>> {
    let mut feeds = Vec::new();
    for (group, dfs) in crate::groups::further(&remote.dfs).await? {
        let (named, mut prefixes) = (crate::junctions::named(&remote.dfs, group).await?, Prefixes::new());
        for (id, path) in
            removed.iter().filter(|(id, _)| id.group() == group).chain(named.iter().map(|it| (&it.id, &it.path)))
        {
            prefixes.insert(id.target_name(), DfsPath::from_bytes(path)?);
        }
        if prefixes.values().any(|prefix| prefix.names().iter().zip(path.names()).all(|(a, b)| a == b)) {
            feeds.push((dfs, prefixes));
        }
    }
    Ok(feeds)
}

/// Gives a change of another group the paths that users see. Returns false if it lies in no junction.
fn translate(change: &mut AuthoredChange, prefixes: &Prefixes) -> bool {
    if Meaning::of(GroupId::of_inode(change.inode), change.inode, &change.action) != Meaning::Plain {
        return false;
    }
    let mut is_visible = change.is_cut;
    for levels in change.from.iter_mut().chain([&mut change.place]) {
        if let Some(prefix) =
            levels.first().filter(|(above, _)| *above == InodeId::ROOT).and_then(|(_, top)| prefixes.get(top))
        {
            levels.splice(..1, prefix.names().iter().map(|name| (InodeId::ROOT, name.clone())));
            is_visible = true;
        }
    }
    is_visible
}

/// Whether the change is at or below the path, or at or below its present inode, or took a directory above the path away.
fn concerns(change: &AuthoredChange, path: &[Name], inode: Option<InodeId>) -> bool {
    let moves_tree = change.from.is_some() || change.action == ChangeAction::Removed;
    let is_at = |levels: &Vec<(InodeId, Name)>| {
        let shares_start = levels.iter().zip(path).all(|((_, name), wanted)| name == wanted);
        (shares_start && (moves_tree || levels.len() >= path.len()))
            || levels.iter().any(|(above, _)| Some(*above) == inode)
    };
    !matches!(change.action, ChangeAction::Snapshot(_))
        && (Some(change.inode) == inode || change.from.iter().chain([&change.place]).any(is_at))
}

fn absolute(levels: &[(InodeId, Name)]) -> Vec<u8> {
    [vec![b'/'], levels.iter().map(|(_, name)| name.as_bytes()).collect::<Vec<_>>().join(&b'/')].concat()
}

fn print(context: &Context, change: &AuthoredChange) -> Result {
    let word = match &change.action {
        // A directory has returned from the trash.
        ChangeAction::Rescan => "created".to_owned(),
        other => format!("{other:?}").to_lowercase(),
    };
    let (path, from, author) = (absolute(&change.place), change.from.as_deref().map(absolute), change.author.as_ref());
    let (uid, key) = (author.and_then(|it| it.uid), author.and_then(|it| it.key));
    // The addition or removal of a junction has no session, which the feed records as 0.
    let (host, session) = (author.and_then(Author::host), author.map(|it| it.session.0).filter(|id| *id != 0));
    if context.out.json {
        let mut object = json!({
            "time": units::utc_time(change.time), "change": word, "type": kind_name(change.kind), "inode": change.inode,
            "uid": uid, "key": key, "key_name": change.key_name, "host": host, "session": session,
            "client": author.map(|it| &it.client), "path_incomplete": change.is_cut,
        });
        put_bytes(&mut object, "path", &path);
        from.inspect(|from| put_bytes(&mut object, "from", from));
        return context.out.object(object);
    }
    let fields = [
        ("user", uid.map(users::user_name)),
        ("key", change.key_name.clone().or(key.map(|key| key.to_string()))),
        ("host", host.map(str::to_owned)),
        ("session", session.map(|session| session.to_string())),
    ];
    let fields = fields.map(|(label, value)| format!("{label}:{}", value.map_or("?".to_owned(), quote))).join(" ");
    let start = format!("{}  {fields}  {word}", units::local_time(change.time));
    let line = find::line(context, &start, from.as_deref(), &path, change.kind);
    context.out.line([line, if change.is_cut { "  (path incomplete)" } else { "" }.into()].concat())
}
