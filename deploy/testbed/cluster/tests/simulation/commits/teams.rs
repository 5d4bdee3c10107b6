//! Commits in directories as teams set them up: with ACLs, a quota or a policy, and at the top of a mount.

use dfs_client::Options;
use dfs_client::admin::{KeyInfo, Policy, Quota, Scope, Trash};
use dfs_client::api::owners::{Owner, OwnerChange, Subject};
use dfs_cluster::acl;
use dfs_proto::msg::history::Retention;
use dfs_proto::msg::keys::RESTRICTED_IDS;
use dfs_proto::{NodeId, Role};

use super::*;

const QUOTA: Quota = Quota { bytes: Some(1 << 40), files: Some(1 << 20) };

/// Each kind of change starts without a delegation.
pub async fn each_change_in_a_volume() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, dir) = volume(&bed).await?;
    let changes: [(_, &dyn Fn(usize) -> Change); 5] = [
        ("create with O_APPEND", &|n| Change::Append(format!("f{n}"))),
        ("link", &|n| Change::Link(format!("f{n}"), format!("l{n}"))),
        ("rename a link", &|n| Change::Rename(format!("l{n}"), format!("r{n}"))),
        ("unlink a link", &|n| Change::Unlink(format!("f{n}"))),
        ("link one file", &|n| Change::Link("r7".into(), format!("s{n}"))),
    ];
    for (what, change) in changes {
        expect_batched(&bed, &mount, dir, what, (0..OPERATIONS).map(change).collect()).await?;
        sleep(IDLE).await;
    }
    ensure!(read(&bed.observer, dir, "s99").await? == "f7", "a link has other content");
    mount.shutdown().await?;
    finish(bed).await
}

pub async fn in_a_volume_and_in_the_root() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (restricted, dir) = volume(&bed).await?;
    let life = |n| {
        let [file, link, renamed] = ["f", "l", "r"].map(|prefix| format!("{prefix}{n}"));
        [
            Change::Append(file.clone()),
            Change::Link(file.clone(), link.clone()),
            Change::Rename(link, renamed),
            Change::Unlink(file),
        ]
    };
    let lives = || (0..OPERATIONS / 4).flat_map(life).collect();
    expect_batched(&bed, &restricted, dir, "in a volume", lives()).await?;
    let (here, there) =
        (restricted.lookup(&ROOT, dir, &name("r99")).await?, bed.observer.resolve(&ROOT, "/volume/r99").await?);
    ensure!(here == there && there.replication == 2, "the mount has {here:?}, and the leader {there:?}");
    restricted.shutdown().await?;

    let mount = &bed.clients[0].dfs;
    expect_batched(&bed, mount, InodeId::ROOT, "in the root", lives()).await?;
    bed.observer.admin().take_snapshot(&name("first")).await?;
    for number in 0..20 {
        create(mount, InodeId::ROOT, &number.to_string()).await?;
    }
    ensure!(mount.read_file(&ROOT, "/.snapshots/first/r99").await? == "f99", "the snapshot has other content");
    bed.observer.admin().set_trash(Trash { keep_s: 100, min_age_s: 0 }).await?;
    mount.resolve(&ROOT, "/.trash").await?;
    finish(bed).await
}

/// Both create `/.snapshots`.
pub async fn first_snapshot_or_schedule_in_a_delegated_root() -> Result<()> {
    for is_scheduled in [false, true] {
        let bed = Bed::start(TWO_MOUNTS).await?;
        let (mount, team) = (&bed.clients[0].dfs, mkdir(&bed.observer, InodeId::ROOT, "team").await?);
        for number in 0..20 {
            create(mount, InodeId::ROOT, &number.to_string()).await?;
        }
        match is_scheduled {
            true => bed.observer.set_schedule(&ROOT, team, Retention { daily: 1, ..Retention::default() }).await?,
            false => drop(bed.observer.snapshot_directory(&ROOT, team, &name("first")).await?),
        }
        bed.observer.resolve(&ROOT, "/.snapshots").await?;
        ensure!(read(&bed.observer, InodeId::ROOT, "19").await? == "19", "the mount's last file has other content");
        finish(bed).await?;
    }
    Ok(())
}

pub async fn of_new_subdirectories_and_synced_files() -> Result<()> {
    const SYNCED: u64 = 100;
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, dir) = volume(&bed).await?;
    let before = log_index(&bed).await?;
    for number in 0..OPERATIONS / 50 {
        let sub = mkdir(&mount, dir, &format!("d{number}")).await?;
        for number in 0..49 {
            create(&mount, sub, &number.to_string()).await?;
        }
    }
    mount.store_all().await?;
    require_batched("new subdirectories", log_index(&bed).await? - before, OPERATIONS)?;

    let before = log_index(&bed).await?;
    for text in (0..SYNCED).map(|number| number.to_string()) {
        let file = open_or_create(&mount, dir, &text, OpenMode::WRITE).await?;
        file.write(0, text.into()).await.and(file.sync().await).and(file.settle().await)?;
    }
    let commits = log_index(&bed).await? - before;
    // The leader appends one entry of its own every ten seconds.
    ensure!((SYNCED..=SYNCED + 1).contains(&commits), "{commits} commits for {SYNCED} synced files");
    bed.nodes.iter().for_each(|node| bed.fabric.cut(bed.clients[0].ip, node.ip));
    ensure!(read(&bed.observer, dir, "99").await? == "99", "a synced file did not survive its mount");
    bed.fabric.mend_all();
    finish(bed).await
}

/// The mount holds two directories with different quotas, and their parent.
pub async fn keep_their_quotas() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, top) = (&bed.clients[0].dfs, mkdir(&bed.observer, InodeId::ROOT, "top").await?);
    let (small, large) = (mkdir(&bed.observer, top, "small").await?, mkdir(&bed.observer, top, "large").await?);
    bed.observer.admin().set_quota(small, Quota { bytes: None, files: Some(30) }).await?;
    bed.observer.admin().set_quota(large, QUOTA).await?;
    let mut refusals = Vec::new();
    for (dir, number) in [top, large, small].into_iter().flat_map(|dir| (0..40).map(move |number| (dir, number))) {
        refusals.extend(create(mount, dir, &number.to_string()).await.err().map(|error| error.kind));
    }
    let files = bed.observer.effective_policy(small).await?.own(small).context("the quota is missing")?.usage.files;
    ensure!(
        files == 30 && refusals.iter().all(|kind| *kind == ErrorKind::QuotaExceeded),
        "{files} files, {refusals:?}"
    );
    let link = mount.link(&ROOT, mount.lookup(&ROOT, large, &name("39")).await?.inode, top, &name("link")).await;
    ensure!(link.as_ref().is_err_and(|error| error.kind == ErrorKind::CrossQuota), "a link out of a quota: {link:?}");
    finish(bed).await
}

/// Three users of one mount take turns, and the third has a low limit.
pub async fn under_limits_of_owners() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, dir) = (&bed.clients[0].dfs, mkdir(&bed.observer, InodeId::ROOT, "scratch").await?);
    bed.observer.setattr(&ROOT, dir, SetAttr { mode: Some(0o777), ..SetAttr::default() }, None).await?;
    let low = Quota { bytes: Some(40), files: Some(15) };
    for (subject, quota) in [(Subject::EachUser, QUOTA), (Subject::One(Owner::User(3)), low)] {
        bed.observer.admin().change_owner_limits(dir, OwnerChange::Set(subject, quota)).await?;
    }
    // The commits with which a cluster starts must not count.
    create(&bed.observer, InodeId::ROOT, "first").await?;
    sleep(IDLE).await;
    let create = async |number: usize, users: usize| {
        let user = Caller::new((1 + number % users) as u32, 9, Vec::new());
        let options = MakeOptions { exclusive: true, open: Some(OpenMode::WRITE), ..MakeOptions::default() };
        let made = mount.make(&user, dir, &name(&number.to_string()), NewNode::File, 0o644, options).await?;
        let file = made.file.expect("it was opened");
        file.write(0, "data".into()).await.and(file.settle().await).and(file.store().await)
    };
    let before = log_index(&bed).await?;
    for number in 0..OPERATIONS {
        create(number, 2).await?;
    }
    mount.store_all().await?;
    require_batched("two users", log_index(&bed).await? - before, OPERATIONS)?;
    for number in OPERATIONS..OPERATIONS + 60 {
        if let Err(error) = create(number, 3).await {
            ensure!(error.kind == ErrorKind::QuotaExceeded && error.message.ends_with("for user 3"), "{error}");
        }
    }
    mount.store_all().await?;
    let report = bed.observer.owner_report(&ROOT, dir).await?.context("no report")?;
    let used = Vec::from_iter(report.owners[1..4].iter().map(|usage| (usage.bytes, usage.files)));
    ensure!(used == [(3080, 770), (3080, 770), (40, 15)], "{report:?}");
    finish(bed).await
}

/// The mount holds files whose other names lie in a directory that it does not hold.
pub async fn keep_link_counts() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, other) = (&bed.clients[0].dfs, &bed.observer);
    let (held, shared) = (mkdir(other, InodeId::ROOT, "held").await?, mkdir(other, InodeId::ROOT, "shared").await?);
    let mut files = Vec::new();
    for text in (0..20).map(|number| number.to_string()) {
        create(other, held, &text).await?;
        files.push(
            other.link(&ROOT, other.lookup(&ROOT, held, &name(&text)).await?.inode, shared, &name(&text)).await?.inode,
        );
    }
    sleep(Duration::from_secs(1)).await;
    for number in 0..20 {
        Change::Chmod(number.to_string()).apply(mount, held).await?;
    }
    let open = mount.open(&ROOT, files[17], OpenMode::READ).await?;
    mount.unlink(&ROOT, held, &name("19")).await?;
    ensure!(other.lookup(&ROOT, shared, &name("19")).await?.nlink == 1, "another client counts a removed name");
    for (dfs, number) in [(other, 18), (mount, 17)] {
        dfs.unlink(&ROOT, shared, &name(&number.to_string())).await?;
        ensure!(mount.getattr(&ROOT, files[number]).await?.nlink == 1, "the mount counts the removed name {number}");
    }
    other.unlink(&ROOT, held, &name("17")).await?;
    ensure!(open.read(0, 9).await? == "17", "an open file went with its last name");
    drop(open);
    finish(bed).await
}

/// The holder of a directory cannot reach the datanodes for longer than a recall waits for other data.
pub async fn keep_appends_atomic() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, other) = (&bed.clients[0], &bed.observer);
    let dir = mkdir(&mount.dfs, InodeId::ROOT, "logs").await?;
    bed.datanodes().into_iter().for_each(|node| bed.fabric.cut(mount.ip, bed.nodes[node].ip));
    let log = open_or_create(&mount.dfs, dir, "log", OpenMode::APPEND).await?;
    log.append_buffered("first,".into()).await?;
    let append = async {
        for _ in 0..10 {
            if let Ok(file) = other.open_file(&ROOT, "/logs/log", OpenMode::APPEND).await {
                return file.append("second".into()).await.map(drop);
            }
        }
        Ok(())
    };
    let mend = async {
        sleep(Duration::from_secs(40)).await;
        bed.fabric.mend_all();
    };
    tokio::join!(append, mend).0?;
    log.close().await?;
    let found = read(other, dir, "log").await?;
    ensure!(found == "first,second", "the log has {found:?}");
    finish(bed).await
}

pub async fn end_with_the_scope() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let top = mkdir(&bed.observer, InodeId::ROOT, "top").await?;
    let mount = subtree_mount(&bed, 1, top, "/top").await?;
    move_out_of_scope(&bed.observer, &mount, top).await?;
    mount.shutdown().await?;
    finish(bed).await
}

/// What `move_out_of_scope` leaves in the root.
pub const MOVED_OUT: [&str; 2] = ["new", "existing"];

/// No other client touches the delegated directories, which would recall them.
pub async fn move_out_of_scope(admin: &Dfs, mount: &Dfs, top: InodeId) -> Result<()> {
    for (text, creator) in MOVED_OUT.into_iter().zip([mount, admin]) {
        let parent = mkdir(admin, top, text).await?;
        let dir = mkdir(creator, parent, "dir").await?;
        for number in 0..20 {
            create(mount, dir, &format!("before{number}")).await?;
        }
        admin.rename(&ROOT, top, &name(text), InodeId::ROOT, &name(text), RenameMode::Replace).await?;
        let mut accepted = 0;
        let refusal = loop {
            match mkdir(mount, dir, &accepted.to_string()).await {
                Ok(_) => accepted += 1,
                Err(error) => break error,
            }
            ensure!(accepted < 10, "the key keeps the {text} directory");
            sleep(Duration::from_secs(1)).await;
        };
        ensure!(refusal.downcast::<dfs_client::Error>()?.kind == ErrorKind::AccessDenied, "another error");
        ensure!(admin.getattr(&ROOT, dir).await?.nlink == 2 + accepted, "an acknowledged directory is missing");
        ensure!(read(admin, dir, "before19").await? == "before19", "an acknowledged file has other content");
    }
    Ok(())
}

pub async fn free_the_quota_of_replaced_files() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let mount = &bed.clients[0].dfs;
    for (text, bytes, files) in [("bytes", Some(30), None), ("files", None, Some(10))] {
        let top = mkdir(&bed.observer, InodeId::ROOT, text).await?;
        bed.observer.admin().set_quota(top, Quota { bytes, files }).await?;
        sleep(IDLE).await;
        let dir = mkdir(mount, top, "dir").await?;
        for number in 0..40 {
            Change::Save("target".into()).apply(mount, dir).await.with_context(|| format!("{text}, save {number}"))?;
        }
        ensure!(read(&bed.observer, dir, "target").await? == "tmp", "the saved file has other content");
    }
    finish(bed).await
}

/// A directory with a quota, a policy and a default ACL, and a mount whose key is limited to it.
async fn volume(bed: &Bed) -> Result<(Dfs, InodeId)> {
    let admin = &bed.observer;
    let dir = mkdir(admin, InodeId::ROOT, "volume").await?;
    admin.admin().set_quota(dir, QUOTA).await?;
    // A policy needs datanodes, for which a write waits.
    create(admin, InodeId::ROOT, "first").await?;
    admin.admin().set_policy(dir, Policy { replication: Some(2), ..Policy::default() }).await?;
    admin
        .set_xattr(&ROOT, dir, &XattrName::new(acl::DEFAULT)?, XattrValue::new(acl::shared_with(5))?, XattrMode::Set)
        .await?;
    Ok((subtree_mount(bed, 1, dir, "/volume").await?, dir))
}

pub async fn subtree_mount(bed: &Bed, machine: u64, dir: InodeId, path: &str) -> Result<Dfs> {
    let admin = bed.observer.admin();
    // Each directory gets a key of its own.
    let key = RESTRICTED_IDS.start + dir.0 % (RESTRICTED_IDS.start - 1);
    let (scope, name, subtree_path) =
        (Scope { subtree: Some(dir), ..Scope::default() }, format!("pod{key}"), path.into());
    let info =
        KeyInfo { id: NodeId(key), name, role: Role::Client, scope, subtree_path, expires: None, temporary: false };
    admin.register_key(info).await?;
    bed.client_with(machine, key, Options { cache_metadata: true, write_behind: true, ..Options::default() }).await
}

async fn expect_batched(bed: &Bed, mount: &Dfs, dir: InodeId, what: &str, changes: Vec<Change>) -> Result<()> {
    mount.getattr(&ROOT, dir).await?;
    let (before, operations) = (log_index(bed).await?, changes.len());
    for (number, change) in changes.into_iter().enumerate() {
        change.apply(mount, dir).await.with_context(|| format!("{what} {number}"))?;
    }
    mount.store_all().await?;
    require_batched(what, log_index(bed).await? - before, operations)
}

async fn finish(bed: Bed) -> Result<()> {
    let report = bed.observer.admin().fsck(InodeId::ROOT).await?;
    ensure!(report.problems.iter().all(|problem| problem.kind != ProblemKind::Inconsistent), "{report:?}");
    bed.stop().await
}
