//! The library as an application uses it: through tokio's I/O traits, and with `dfs_client`'s exports alone.

#[path = "../../examples/copy.rs"]
#[allow(dead_code, reason = "the test does not call `main`")]
mod copy;

use std::io::{self, SeekFrom};

use dfs_client::{Error, ErrorKind, OpenMode, Options};
use futures::FutureExt;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

use super::{Cluster, ROOT, create, pattern, read_elsewhere};

#[tokio::test(start_paused = true)]
async fn a_stream_reads_writes_and_seeks_like_a_local_file() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let mut stream = create(&dfs, "file").await.into_stream();
    stream.write_all(b"one\ntwo\nthree\n").await.unwrap();
    stream.rewind().await.unwrap();
    let mut text = String::new();
    stream.read_line(&mut text).await.unwrap();
    // The write goes to the position, not to the end of the read buffer, and the next read starts after it.
    stream.write_all(b"TWO").await.unwrap();
    stream.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "one\n\nthree\n");

    assert_eq!(stream.seek(SeekFrom::Current(-15)).await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    assert_eq!(stream.stream_position().await.unwrap(), 14);
    assert_eq!(stream.seek(SeekFrom::End(2)).await.unwrap(), 16);
    assert_eq!(stream.read(&mut [0; 4]).await.unwrap(), 0);
    stream.write_all(b"!").await.unwrap();
    stream.shutdown().await.unwrap();
    assert_eq!(read_elsewhere(&cluster, "/file").await, b"one\nTWO\nthree\n\0\0!"[..]);

    let mut appender = dfs.open_file(&ROOT, "/file", OpenMode::APPEND).await.unwrap().into_stream();
    appender.write_all(b"end").await.unwrap();
    assert_eq!(appender.stream_position().await.unwrap(), 20);

    stream.seek(SeekFrom::Start(u64::MAX)).await.unwrap();
    assert_eq!(stream.write_all(b"x").await.unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    let mut reader = dfs.open_file(&ROOT, "/file", OpenMode::READ).await.unwrap().into_stream();
    assert_eq!(reader.write_all(b"x").await.unwrap_err().kind(), io::ErrorKind::InvalidInput);

    cluster.datanodes.iter().for_each(|node| node.faults.lock().corrupt_reads = true);
    let error = reader.read_to_end(&mut Vec::new()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert_eq!(error.downcast::<Error>().unwrap().kind, ErrorKind::Corrupt);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_write_takes_no_bytes_and_an_accepted_one_is_kept() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(Options { dirty_max_bytes: 4 << 20, ..Options::default() }).await;
    let mut stream = create(&dfs, "file").await.into_stream();
    let bytes = pattern(1, 4 << 20);
    let no_commits = cluster.namenode.commits.write().await;
    // A part of the buffer is reserved for small writes, so the write of the last piece stays in progress.
    stream.write_all(&bytes).await.unwrap();
    assert!(stream.write(b"cancelled").now_or_never().is_none());
    drop(no_commits);
    stream.write_all(b"end").await.unwrap();
    stream.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/file").await == [&bytes[..], &b"end"[..]].concat());
}

#[tokio::test(start_paused = true)]
async fn the_copy_example_uploads_and_downloads() {
    let cluster = Cluster::start(3).await;
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("cluster.toml");
    cluster.config.save(&config).unwrap();
    let [source, target] = ["source", "target"].map(|name| folder.path().join(name).display().to_string());
    let options = || Options { network: cluster.network.clone(), ..Options::default() };
    let run = async |from: &str, to: &str| copy::run(&config, options(), from, to).await;
    // The second copy replaces a longer file.
    for len in [(2 << 20) + 7, 5] {
        let bytes = pattern(len, len as usize);
        std::fs::write(&source, &bytes).unwrap();
        assert_eq!(run(&source, "dfs:/file").await.unwrap(), len);
        assert_eq!(run("dfs:/file", &target).await.unwrap(), len);
        assert!(std::fs::read(&target).unwrap() == bytes);
    }
    assert_eq!(run("dfs:/missing", &target).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(run("dfs:/", &target).await.unwrap_err().kind(), io::ErrorKind::IsADirectory);
    assert_eq!(std::fs::read(&target).unwrap().len(), 5, "a failed download leaves the target alone");
}
