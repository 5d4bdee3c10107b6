use std::io::Write;

use dfs_proto::{Access, ErrorKind, Timestamp};
use dfs_rpc::LocalListener;
use rustix::fs::{MemfdFlags, memfd_create};

use super::*;

const CHUNK: ChunkId = ChunkId(9);
const DATA_START: u64 = 100;

/// A file of frames of these lengths.
fn chunk_file(lens: &[usize]) -> ChunkFile {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&[0xEE; DATA_START as usize]).unwrap();
    let (mut frames, mut offset) = (Vec::new(), 0);
    for (number, &len) in lens.iter().enumerate() {
        let bytes = vec![number as u8; len];
        frames.push(FrameHeader { offset, len: len as u32, digest: dfs_proto::frame_digest(CHUNK, offset, &bytes) });
        file.write_all(&bytes).unwrap();
        offset += len as u32;
    }
    let found = LocalChunk { len: offset, data_start: DATA_START, frames: frames.len() as u32 };
    ChunkFile::new(CHUNK, &found, file, frames).unwrap()
}

#[test]
fn any_range_is_read_through_whole_frames() {
    let file = chunk_file(&[10, 20, 5]);
    let all: Vec<u8> = [vec![0; 10], vec![1; 20], vec![2; 5]].concat();
    for start in 0..35 {
        for end in start + 1..=35 {
            for turn in [None, Some(Turn::behind(None))] {
                let read = file.read(start, end - start, turn).unwrap();
                assert_eq!(read, all[start as usize..end as usize], "{start}..{end}");
            }
        }
    }
    let (front, reason) = file.read(30, 6, None).unwrap_err();
    assert!(reason.contains("ends before offset 36") && front == all[30..35]);
}

/// An in-memory file system rejects the flag.
#[test]
fn what_cannot_be_kept_out_of_the_page_cache_is_read_all_the_same() {
    let mut file = File::from(memfd_create("chunk", MemfdFlags::CLOEXEC).unwrap());
    file.write_all(b"0123456789").unwrap();
    let mut bytes = [0; 4];
    read_once(&file, 3, &mut bytes).unwrap();
    assert_eq!(&bytes, b"3456");
    assert_eq!(read_once(&file, 8, &mut bytes).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    assert!(dont_cache(b"6.14.11-generic").is_empty());
    assert!(!dont_cache(b"6.1.4").is_empty() && !dont_cache(b"6.18.0").is_empty());
}

#[test]
fn a_flipped_byte_is_no_answer_and_the_other_frames_are() {
    use std::os::unix::fs::FileExt;
    let file = chunk_file(&[10, 20, 5]);
    file.file.write_all_at(&[0xFF], DATA_START + 12).unwrap();
    let (front, reason) = file.read(3, 20, None).unwrap_err();
    assert!(reason.contains("frame at offset 10") && front == [0; 7][..]);
    assert!(file.read(11, 20, None).unwrap_err().0.is_empty());
    assert!(file.read(0, 10, None).is_ok() && file.read(30, 5, None).is_ok());
    file.file.set_len(DATA_START + 31).unwrap();
    assert!(file.read(30, 5, None).is_err());
}

#[test]
fn a_file_that_was_cut_off_is_damaged_unless_it_was_removed() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("chunk");
    let sound = chunk_file(&[10, 20]);
    std::fs::write(&path, [0; DATA_START as usize + 30]).unwrap();
    let file = ChunkFile { file: File::options().read(true).write(true).open(&path).unwrap(), ..sound };
    file.file.set_len(0).unwrap();
    assert!(file.read(0, 10, None).is_err() && file.read_cached(0, 10).is_none());
    assert!(!file.is_removed());
    std::fs::remove_file(&path).unwrap();
    assert!(file.is_removed());
}

#[test]
fn what_is_in_memory_is_read_at_once_and_only_if_it_is_right() {
    use std::os::unix::fs::FileExt;
    let file = chunk_file(&[10, 20, 5]);
    // Data that was just written is cached, but some file systems cannot tell, and then the read returns nothing.
    let read = file.read_cached(5, 20);
    assert!(read.is_none_or(|bytes| bytes[..] == [vec![0; 5], vec![1; 15]].concat()[..]));
    assert_eq!(file.read_cached(30, 6), None, "behind the end");
    file.file.write_all_at(&[0xFF], DATA_START + 12).unwrap();
    assert_eq!(file.read_cached(5, 20), None);
}

#[test]
fn a_chunk_that_has_grown_is_asked_for_again_after_a_while() {
    let (mut files, start) = (Files::default(), Instant::now());
    let key = (CHUNK, NodeId(1));
    files.insert(key, Arc::new(chunk_file(&[10, 20])), start);
    assert!(matches!(files.get(key, 30, start), Known::Here(_)));
    assert!(matches!(files.get(key, 31, start + REFRESH / 2), Known::Short));
    assert!(matches!(files.get(key, 31, start + REFRESH), Known::No));
    files.insert(key, Arc::new(chunk_file(&[10, 20, 5])), start + REFRESH);
    assert!(matches!(files.get(key, 31, start + REFRESH), Known::Here(_)));
    assert_eq!((files.open.len(), files.frames), (1, 3));
}

#[test]
fn frames_that_do_not_make_the_chunk_are_refused() {
    let sound = chunk_file(&[10, 20]);
    let found = LocalChunk { len: 30, data_start: DATA_START, frames: 2 };
    let with = |found: &LocalChunk, frames: Vec<FrameHeader>| {
        ChunkFile::new(CHUNK, found, tempfile::tempfile().unwrap(), frames).is_some()
    };
    assert!(with(&found, sound.frames.clone()));
    assert!(!with(&LocalChunk { len: 31, ..found }, sound.frames.clone()));
    assert!(!with(&found, vec![sound.frames[0]]));
    assert!(!with(&found, vec![sound.frames[1], sound.frames[0]]));
}

#[test]
fn files_held_open_are_bounded_and_closed_when_idle() {
    let (mut files, start) = (Files::default(), Instant::now());
    let at = |ms| start + Duration::from_millis(ms);
    let last = FILES_MAX as u64 + 9;
    for number in 0..=last {
        files.insert((ChunkId(number), NodeId(1)), Arc::new(chunk_file(&[1, 1])), at(number));
    }
    assert_eq!((files.open.len(), files.frames), (FILES_MAX, 2 * FILES_MAX));
    let oldest = (ChunkId(0), NodeId(1));
    assert!(matches!(files.get(oldest, 2, at(last)), Known::No), "the one not read for longest went first");
    assert!(matches!(files.get((ChunkId(200), NodeId(1)), 2, at(last + 1)), Known::Here(_)));
    files.close_idle(at(last) + IDLE);
    assert_eq!((files.open.len(), files.frames), (1, 2));
}

#[tokio::test]
async fn files_are_closed_when_their_datanode_ends() {
    let name = format!("dfs-test-datanode-{}", std::process::id());
    let listener = LocalListener::bind(&name).unwrap();
    let near = LocalStream::connect(&name).unwrap();
    let mut far = listener.accept().await.unwrap();

    let files = Arc::new(Mutex::new(Files::default()));
    let of = |node| (CHUNK, NodeId(node));
    for node in [1, 2] {
        files.lock().insert(of(node), Arc::new(chunk_file(&[1, 1])), Instant::now());
    }
    let (asks, asked) = mpsc::channel(ASKS_MAX);
    let keeper = tokio::spawn(keep(files.clone(), NodeId(1), near, asked, std::future::pending()));
    let (answer, answered) = oneshot::channel();
    let capability = Capability {
        chunk: ChunkId(10),
        access: Access::Read,
        holder: NodeId(500),
        expires: Timestamp::default(),
        key: 1,
        mac: [0; 32],
    };
    asks.send(Ask { chunk: ChunkId(10), end: 1, capability, answer }).await.unwrap();
    assert_eq!(far.recv::<LocalOpen>().await.unwrap().chunk, ChunkId(10));
    far.send(&Err::<LocalChunk, _>(WireError::new(ErrorKind::Unavailable, "not sealed"))).await.unwrap();
    assert!(answered.await.unwrap().is_none());
    assert!(files.lock().open.contains_key(&of(1)), "it is there and only has not got this one");

    drop(far);
    keeper.await.unwrap();
    assert!(asks.is_closed());
    let left: Vec<_> = files.lock().open.keys().copied().collect();
    assert_eq!(left, [of(2)]);
}
