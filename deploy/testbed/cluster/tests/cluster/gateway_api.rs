//! The client calls that gateways use, from two clients beside a mount.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::time::{Duration, Instant};

use dfs_client::{
    Bytes, Caller, ClusterConfig, Condition, Dfs, ErrorKind, InodeId, Name, NewFile, OpenMode, Options, XattrName,
    XattrValue,
};

use crate::bed::{Bed, DEADLINE};

const ROOT: &Caller = &Caller::ROOT;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

#[test]
fn two_clients_and_a_mount_agree_on_published_leased_and_removed_files() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let config = ClusterConfig::load(&bed.cluster.config()).unwrap();
        let a = Dfs::connect(&config, Options::default()).await.unwrap();
        let b = Dfs::connect(&config, Options::default()).await.unwrap();
        // The mount has a delegation on these directories, and may not have sent their entries.
        fs::create_dir_all(bed.mount().join("top/bucket")).unwrap();
        fs::write(bed.mount().join("top/bucket/z"), "mount").unwrap();
        let path = ["top", "bucket", "z"].map(name);
        let resolved = a.resolve_from(ROOT, InodeId::ROOT, &path, None).await.unwrap();
        assert_eq!(resolved.target().unwrap().size_bytes, 5);
        let bucket = resolved.attrs[2].inode;

        Box::pin(publishing(&bed, &a, &b, bucket)).await;
        Box::pin(fencing(&bed, &a, &b, bucket)).await;
        Box::pin(removal(&bed, &a)).await;
        a.shutdown().await.unwrap();
        b.shutdown().await.unwrap();
    });
    bed.cluster.run(["fsck"]).unwrap();
}

async fn publishing(bed: &Bed, a: &Dfs, b: &Dfs, bucket: InodeId) {
    let (object, tag) = (bed.mount().join("top/bucket/object"), XattrName::new("user.tag").unwrap());
    let files = a.statfs().await.unwrap().files;
    let abandoned = a.create_nameless(ROOT, bucket, NewFile::default()).await.unwrap();
    abandoned.write(0, vec![9; 5000].into()).await.unwrap();
    let refused = a.publish(ROOT, &abandoned, bucket, &name("z"), Condition::Absent, Vec::new()).await;
    assert_eq!(refused.unwrap_err().kind, ErrorKind::Exists);
    drop(abandoned);
    await_inodes(a, files).await;

    let part = a.create_nameless(ROOT, bucket, NewFile::default()).await.unwrap();
    part.write(0, vec![1; 100_000].into()).await.unwrap();
    a.publish(ROOT, &part, bucket, &name("part"), Condition::Any, Vec::new()).await.unwrap();
    let source = b.open(ROOT, part.inode(), OpenMode::READ).await.unwrap();
    let whole = b.create_nameless(ROOT, bucket, NewFile::default()).await.unwrap();
    assert_eq!(whole.copy_all_from(ROOT, &source, 0, 0, u64::MAX).await.unwrap(), 100_000);
    whole.flush().await.unwrap();
    let version = whole.attr().version;
    assert!(!object.exists());
    let xattrs = vec![(tag.clone(), XattrValue::new(&b"v"[..]).unwrap())];
    b.publish(ROOT, &whole, bucket, &name("object"), Condition::Absent, xattrs).await.unwrap();
    let located = whole.locations(10, u64::MAX).await.unwrap();
    assert_eq!((located[0].offset, located[0].len, located[0].replicas.len()), (10, 99_990, 3));
    drop(whole);
    assert_eq!(fs::read(&object).unwrap(), [1; 100_000]);

    let page = a.list_by_name(ROOT, bucket, b"", b"", 2, Some(&tag)).await.unwrap();
    let listed: Vec<_> = page.entries.iter().map(|entry| (entry.name.clone(), entry.xattr.is_some())).collect();
    assert_eq!((listed, page.end), (vec![(name("object"), true), (name("part"), false)], false));
    let inode = page.entries[0].attr.inode;
    assert_eq!(page.entries[0].attr.version, version);
    a.concat(ROOT, inode, &[(bucket, name("z"))]).await.unwrap();
    assert!(fs::read(&object).unwrap().ends_with(b"\x01mount") && !object.with_file_name("z").exists());
    let outdated = a.unlink_if(ROOT, bucket, &name("object"), inode, version).await;
    assert_eq!(outdated.unwrap_err().kind, ErrorKind::Exists);
}

async fn fencing(bed: &Bed, a: &Dfs, b: &Dfs, bucket: InodeId) {
    let first = a.create_leased(ROOT, bucket, &name("log"), NewFile::default(), false, "first").await.unwrap();
    let inode = first.attr.inode;
    let old = b.open_leased(ROOT, inode, first.epoch).await.unwrap();
    old.write(0, Bytes::from("one ")).await.unwrap();
    old.flush().await.unwrap();
    assert_eq!(a.acquire_lease(ROOT, inode, "second").await.unwrap_err().kind, ErrorKind::WouldBlock);
    assert_eq!(a.recover_lease(ROOT, inode).await.unwrap().size_bytes, 4);

    // The old writer's data is still buffered in the client that the new writer uses.
    old.write(4, Bytes::from("fenced fenced")).await.unwrap();
    let second = a.acquire_lease(ROOT, inode, "second").await.unwrap();
    let new = b.open_leased(ROOT, inode, second.epoch).await.unwrap();
    assert_eq!(old.write(4, Bytes::from("late")).await.unwrap_err().kind, ErrorKind::NotPermitted);
    new.write(4, Bytes::from("two")).await.unwrap();
    new.flush().await.unwrap();

    a.recover_lease(ROOT, inode).await.unwrap();
    new.write(7, Bytes::from("fenced")).await.unwrap();
    assert_eq!(new.flush().await.unwrap_err().kind, ErrorKind::NotPermitted);
    assert_eq!(a.lease(ROOT, inode).await.unwrap().1, None);
    assert_eq!(fs::read_to_string(bed.mount().join("top/bucket/log")).unwrap(), "one two");

    // A lease keeps what a mount wrote before it, and refuses the mount from then on.
    let open = || fs::OpenOptions::new().append(true).open(bed.mount().join("top/bucket/log"));
    let mut earlier = open().unwrap();
    earlier.write_all(b"!").unwrap();
    assert_eq!(a.acquire_lease(ROOT, inode, "third").await.unwrap().attr.size_bytes, 8);
    assert!(earlier.write_all(b"refused").and_then(|()| earlier.sync_all()).is_err());
    drop(earlier);
    assert!(open().and_then(|file| file.set_len(0)).is_err());
    assert_eq!(a.release_lease(ROOT, inode, "third").await.unwrap().size_bytes, 8);
    open().unwrap().set_len(7).unwrap();
}

async fn removal(bed: &Bed, a: &Dfs) {
    let (top, link) = (bed.mount().join("tree"), bed.mount().join("link"));
    for directory in ["a/b", "c"] {
        fs::create_dir_all(top.join(directory)).unwrap();
        (0..300).for_each(|number| fs::write(top.join(directory).join(number.to_string()), "").unwrap());
    }
    fs::write(top.join("a/open"), "still here").unwrap();
    let open = fs::File::open(top.join("a/open")).unwrap();
    fs::hard_link(top.join("c/0"), &link).unwrap();
    for directory in [bed.mount(), top.clone()] {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o777)).unwrap();
    }
    let stranger = Caller::new(4711, 4711, Vec::new());
    let refused = a.remove_tree(&stranger, InodeId::ROOT, &name("tree")).await;
    assert_eq!(refused.unwrap_err().kind, ErrorKind::AccessDenied);
    let inode = a.resolve(ROOT, "/tree").await.unwrap().inode;
    assert_eq!(a.summarize(ROOT, inode, 605).await.unwrap().files, 601);
    assert_eq!(a.summarize(ROOT, inode, 604).await.unwrap_err().kind, ErrorKind::TooBig);

    bed.cluster.run(["rm", "-r", "/tree"]).unwrap();
    assert!(!top.exists());
    assert_eq!(a.resolve(ROOT, "/link").await.unwrap().nlink, 1);
    let mut bytes = [0; 10];
    open.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"still here");
    a.remove_tree(ROOT, InodeId::ROOT, &name("top")).await.unwrap();
    assert!(!bed.mount().join("top").exists());
}

async fn await_inodes(dfs: &Dfs, count: u64) {
    let start = Instant::now();
    while dfs.statfs().await.unwrap().files != count {
        assert!(start.elapsed() < DEADLINE, "the nameless file was not deleted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
