//! A repository in a folder, with backups that are written without a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use dfs_proto::{ChunkId, ClusterId, Epoch, NodeId, Timestamp};
use tempfile::TempDir;

use super::*;
use crate::create::reusable;
use crate::format::{Entry, Key, METADATA, PIECE_BYTES, Piece};

const CLUSTER: ClusterId = ClusterId([1; 16]);

fn folder(dir: &TempDir) -> Config {
    Config { location: Location::Folder(dir.path().into()), recipients: vec![Identity::generate().1], secret: None }
}

async fn locked() -> (TempDir, Lock) {
    let dir = tempfile::tempdir().unwrap();
    let config = folder(&dir);
    Repository::init(&config, CLUSTER).await.unwrap();
    (dir, Repository::open(&config, None).await.unwrap().lock().await.unwrap())
}

/// The backup has one chunk in each of the `groups`.
async fn back_up(lock: &Lock, name: &str, groups: &[u64]) -> Result<Manifest> {
    let (repository, mut indexes) = (&lock.repository, BTreeMap::new());
    for group in groups {
        let (piece, dir) = (Piece { chunk: ChunkId(group * 4096), offset: 0, len: 4 }, format::group_dir(*group));
        let key = repository.write(&dir, &piece.stem("run"), "data".into()).await?;
        let index = format::encode_index(&[Entry { piece, key, home: NodeId(1) }]);
        indexes.insert(*group, repository.write(&dir, "index", index.into()).await?);
    }
    let manifest = Manifest {
        name: name.into(),
        cluster: CLUSTER.to_string(),
        taken: Timestamp::default(),
        files: 1,
        directories: 1,
        chunks: groups.len() as u64,
        bytes: 4 * groups.len() as u64,
        late: 0,
        lost_chunks: 0,
        datanodes: vec![NodeId(1)],
        epoch: Epoch(1),
        metadata: vec![repository.write(METADATA, name, "rows".into()).await?],
        indexes,
        runs: BTreeSet::new(),
        ordered: true,
        other_groups: BTreeMap::new(),
        namenodes: Vec::new(),
        authority: None,
        disks: BTreeMap::new(),
    };
    lock.commit(&manifest).await.map(|()| manifest)
}

async fn verify(lock: &Lock, name: &str) -> Result<()> {
    let repository = &lock.repository;
    repository.verify(&repository.manifest(Some(name)).await?, &Depth::Checksums, &Progress::default()).await
}

fn objects(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let found = paths.flat_map(|path| if path.is_dir() { objects(&path) } else { [path].into() });
    found.filter(|path| path.file_name().unwrap().len() > 64).collect()
}

#[tokio::test]
async fn every_changed_truncated_or_missing_object_is_found() {
    let (dir, lock) = locked().await;
    back_up(&lock, "a", &[1, 10]).await.unwrap();
    assert_eq!(objects(dir.path()).len(), 6);
    for path in objects(dir.path()) {
        let good = fs::read(&path).unwrap();
        for (bytes, reason) in
            [([b"#", &good[1..]].concat(), "wrong checksum"), (good[1..].to_vec(), "bytes instead of")]
        {
            fs::write(&path, bytes).unwrap();
            assert!(verify(&lock, "a").await.unwrap_err().message.contains(reason), "{path:?}");
        }
        fs::remove_file(&path).unwrap();
        let message = verify(&lock, "a").await.unwrap_err().message;
        assert!(message.contains("is missing") || message.contains("no complete backup"), "{message}");
        fs::write(&path, good).unwrap();
    }
    verify(&lock, "a").await.unwrap();
}

#[tokio::test]
async fn the_store_can_forge_neither_a_backup_nor_a_piece_nor_the_header() {
    let dir = tempfile::tempdir().unwrap();
    let config = folder(&dir);
    Repository::init(&config, CLUSTER).await.unwrap();
    let lock = Repository::open(&config, None).await.unwrap().lock().await.unwrap();
    let (repository, header) = (&lock.repository, dir.path().join(format::HEADER));
    let genuine = back_up(&lock, "a", &[1]).await.unwrap();
    assert!(!fs::read_to_string(&header).unwrap().contains(&config.recipients[0]));

    // A newer backup and a piece, without a signature and with that of another object.
    let manifest = serde_json::to_vec(&Manifest { name: "z".into(), ..genuine.clone() }).unwrap();
    let piece = Piece { chunk: ChunkId(4097), offset: 0, len: 4 };
    let signature = format!(".{}", genuine.metadata[0].rsplit_once('.').unwrap().1);
    for suffix in ["", &signature] {
        for (key, bytes) in [
            (Key::of(format::BACKUPS, "z", &manifest), &manifest[..]),
            (Key::of("data/1", &piece.stem("run"), b"fake"), b"fake"),
        ] {
            fs::write(dir.path().join(key.clone() + suffix), bytes).unwrap();
            assert!(repository.read(&(key + suffix)).await.unwrap_err().message.contains("no valid signature"));
        }
    }
    assert_eq!(repository.manifest(None).await.unwrap().name, "a");
    assert!(!reusable(repository.list("data/1").await.unwrap(), &["run".into()].into()).contains_key(&piece));
    assert!(lock.rotate("a", 1, None).await.unwrap().backups.is_empty());
    verify(&lock, "a").await.unwrap();

    // Format 1 has no signatures, but names the recipients, which the store does not know.
    let older = serde_json::json!({"format": 1, "id": "1", "cluster": CLUSTER.to_string(), "recipients": []});
    fs::write(&header, older.to_string()).unwrap();
    assert!(Repository::open(&config, None).await.err().unwrap().message.contains("`recipients` differs"));
    let unchecked = Repository::open(&Config { recipients: Vec::new(), ..config }, None).await.unwrap();
    assert!(unchecked.unverified().is_some() && unchecked.require_writable(CLUSTER).is_err());
}

#[tokio::test]
async fn pruning_leaves_exactly_the_kept_backups_and_foreign_files() {
    let (dir, lock) = locked().await;
    back_up(&lock, "d", &[1, 2]).await.unwrap();
    back_up(&lock, "a", &[2, 3]).await.unwrap();
    let (kept, notes) = (objects(dir.path()), dir.path().join("data/1/notes"));
    back_up(&lock, "b", &[1, 10]).await.unwrap();
    back_up(&lock, "c", &[3, 4]).await.unwrap();
    fs::write(&notes, "").unwrap();
    fs::write(dir.path().join(Key::of("data/1", "partial", b"") + "#1"), "").unwrap();
    assert_eq!(lock.rotate("a", 2, None).await.unwrap().backups, ["c", "b"]);
    assert_eq!(objects(dir.path()), kept);
    assert!(notes.exists());
}

#[tokio::test]
async fn only_backups_of_the_previous_release_are_ordered_by_the_time_of_the_leader() {
    let (_dir, lock) = locked().await;
    let newest = back_up(&lock, "d", &[1]).await.unwrap();
    for (name, secs) in [("c", 1), ("a", 2), ("b", 3)] {
        let (name, taken) = (name.into(), Timestamp { secs, nanos: 0 });
        lock.commit(&Manifest { name, taken, ordered: false, ..newest.clone() }).await.unwrap();
    }
    assert_eq!(lock.repository.manifest(None).await.unwrap().name, "d");
    assert_eq!(lock.rotate("d", 2, None).await.unwrap().backups, ["a", "c"]);
}

#[tokio::test]
async fn an_unreadable_kept_backup_prevents_all_pruning() {
    let (dir, lock) = locked().await;
    back_up(&lock, "a", &[1]).await.unwrap();
    fs::write(dir.path().join(&back_up(&lock, "b", &[2]).await.unwrap().indexes[&2]), "").unwrap();
    let before = objects(dir.path());
    assert!(lock.rotate("b", 1, None).await.unwrap_err().message.contains("nothing was pruned"));
    assert_eq!(objects(dir.path()), before);
    lock.remove(vec!["b".into()]).await.unwrap();
    verify(&lock, "a").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lock_lasts_as_long_as_its_heartbeat() {
    let (dir, lock) = locked().await;
    let repository = lock.repository.clone();
    assert!(repository.lock().await.err().unwrap().message.contains("locked by process"));
    lock.confirm().await.unwrap();
    drop(lock);
    repository.lock().await.unwrap().release().await;
    assert_eq!(fs::read_dir(dir.path().join("locks")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_process_that_lost_its_lock_neither_commits_nor_prunes() {
    let (dir, lock) = locked().await;
    let incomplete = Manifest { chunks: 2, ..back_up(&lock, "a", &[1]).await.unwrap() };
    fs::remove_dir_all(dir.path().join("locks")).unwrap();
    assert_eq!(lock.commit(&incomplete).await.unwrap_err().kind, ErrorKind::Unavailable);
    assert!(back_up(&lock, "b", &[1]).await.is_err() && lock.remove(vec!["a".into()]).await.is_err());
    assert_eq!(lock.repository.backups().await.unwrap().len(), 1);
    verify(&lock, "a").await.unwrap();
}

#[tokio::test]
async fn other_clusters_keys_and_formats_are_refused() {
    let (dir, lock) = locked().await;
    let repository = &lock.repository;
    assert!(
        repository
            .save_keys(ClusterId([2; 16]), None, None, "keys".into())
            .await
            .unwrap_err()
            .message
            .contains("belongs to")
    );
    repository.save_keys(CLUSTER, None, None, "keys".into()).await.unwrap();
    let stranger = Identity::parse(&Identity::generate().0).unwrap();
    assert_eq!(repository.load_keys(&stranger).await.unwrap_err().kind, ErrorKind::AccessDenied);
    assert!(Repository::open(&folder(&dir), None).await.err().unwrap().message.contains("`recipients` differs"));
    assert_eq!(Repository::init(&folder(&dir), CLUSTER).await.unwrap_err().kind, ErrorKind::Exists);
    fs::write(dir.path().join(format::HEADER), r#"{"format": 4}"#).unwrap();
    assert!(Repository::open(&folder(&dir), None).await.err().unwrap().message.contains("newer version"));
}

#[test]
fn a_run_reuses_the_newest_whole_piece_of_its_own_history() {
    let piece = Piece { chunk: ChunkId(1), offset: 0, len: 4 };
    let key = |run| Key::of("data/0", &piece.stem(run), b"data");
    let listing = [(key("a"), 4), (key("b"), 4), (key("c"), 3), (key("fork"), 4)].into();
    assert_eq!(reusable(listing, &["a", "b", "c"].map(String::from).into()), [(piece, key("b"))].into());
}

#[test]
fn an_index_with_a_gap_or_a_foreign_piece_is_refused() {
    let entry = |piece: Piece| Entry { piece, key: Key::of("data/0", &piece.stem("a"), b""), home: NodeId(1) };
    let all: Vec<_> =
        Piece::all_of(ChunkId(1), 2 * PIECE_BYTES + 1).chain(Piece::all_of(ChunkId(2), 1)).map(entry).collect();
    let decode = |group, order: &[usize]| {
        let entries: Vec<_> = order.iter().map(|at| all[*at].clone()).collect();
        format::decode_index(group, format::encode_index(&entries).as_bytes())
    };
    assert_eq!(decode(0, &[0, 1, 2, 3]).unwrap(), all);
    for (group, order) in [(0, [0, 2]), (0, [1, 2]), (0, [3, 0]), (0, [0, 0]), (1, [0, 1])] {
        assert_eq!(decode(group, &order), None, "{order:?}");
    }
}

#[test]
fn a_bucket_needs_an_endpoint_and_credentials_and_errors_hide_the_secret() {
    let good = "location = 's3://b/p'\n[s3]\nendpoint = 'http://127.0.0.1:1'\naccess_key_id = 'id'\nsecret_access_key = 'hush'";
    assert_eq!(Config::parse(good, Path::new("")).unwrap().location.to_string(), "s3://b/p");
    for (from, to, reason) in [
        ("\n", " #", "needs a table [s3]"),
        ("access_key_id", "#", "access_key_id"),
        ("'id'", "''", "is empty"),
        ("endpoint", "#", "endpoint"),
        ("http://", "", "`endpoint` must be"),
        ("s3://b", "s3://", "bucket name"),
        ("hush'", "hush", "line 5"),
    ] {
        let message = Config::parse(&good.replace(from, to), Path::new("")).err().unwrap().message;
        assert!(message.contains(reason) && !message.contains("hush"), "{message}");
    }
}

#[tokio::test]
async fn the_machines_of_a_restore_can_read_the_backup_but_no_saved_keys() {
    let (dir, (secret, public)) = (tempfile::tempdir().unwrap(), Identity::generate());
    let config = Config { recipients: vec![Identity::generate().1, public], ..folder(&dir) };
    Repository::init(&config, CLUSTER).await.unwrap();
    let (repository, identity) = (Repository::open(&config, None).await.unwrap(), Identity::parse(&secret).unwrap());
    for archive in ["older", "newer"] {
        repository.save_keys(CLUSTER, None, None, archive.into()).await.unwrap();
    }
    let rows = bytes::Bytes::from(vec![7; 100_000]);
    let part = repository.write_encrypted(METADATA, "a_0", vec![rows.clone()]).await.unwrap();

    let service = KeyService::new(&repository, identity.clone()).await.unwrap();
    let machine = Identity::remote(move |header| service.object_key(header).ok());
    assert_eq!(repository.read_encrypted(&part, &machine).await.unwrap(), rows);
    let archives = repository.named(format::KEYS).await.unwrap();
    assert_eq!(archives.len(), 2);
    for (_, key) in archives {
        repository.read_encrypted(&key, &identity).await.unwrap();
        assert!(repository.read_encrypted(&key, &machine).await.unwrap_err().message.contains("cannot get the key"));
    }
}
