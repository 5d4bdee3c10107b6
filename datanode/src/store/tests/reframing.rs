//! Replicas of one chunk whose frames have different boundaries, as after a rebuild from a stripe.

use super::*;

const LATER: Epoch = Epoch(9);

fn bytes_of(frames: &[(FrameHeader, Bytes)]) -> Vec<u8> {
    frames.iter().flat_map(|(_, bytes)| bytes.to_vec()).collect()
}

#[test]
fn a_sealed_replica_can_be_shortened_to_a_length_inside_a_frame() {
    for (volumes, len) in [(1, 1), (1, 17 * FRAME_MAX + 5), (2, FRAME_MAX + 1)] {
        let rig = Rig::with_volumes(volumes);
        let (store, all) = (rig.open(), frames(CHUNK, &[FRAME_MAX; 20]));
        sealed(&store, &all);
        assert_eq!(store.seal(CHUNK, LATER, len).unwrap(), Sealed::Now);
        drop(store);
        let store = rig.open();
        assert!(matches!(verify(&store, CHUNK), Ok(Verdict::Whole { epoch: LATER, len: found }) if found == len));
        assert!(bytes_of(&read_all(&store, CHUNK).unwrap()) == bytes_of(&all)[..len as usize]);
        assert_eq!(store.seal(CHUNK, LATER, len).unwrap(), Sealed::Before);
    }
}

#[test]
fn shortening_inside_a_frame_does_not_give_damaged_bytes_a_new_checksum() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    sealed(&store, &frames(CHUNK, &[100, 100]));
    rig.flip(CHUNK, data_offset(120));
    assert!(matches!(store.seal(CHUNK, LATER, 150), Err(StoreError::Damaged { .. })));
    assert_eq!(store.get(CHUNK).unwrap().state, State::Damaged);
}

#[test]
fn a_copy_continues_from_a_source_with_other_frame_boundaries() {
    let rig = Rig::with_volumes(1);
    let (store, first) = (rig.open(), frames(CHUNK, &[70, 230]));
    let all = Bytes::from(bytes_of(&first));
    let frame = |at: usize| (FrameHeader::new(CHUNK, at as u32, &all[at..at + 100]), all.slice(at..at + 100));
    let mut incoming = store.begin_copy(CHUNK, SECOND, 250).unwrap();
    store.copy_frames(&mut incoming, &first[..1]).unwrap();
    assert!(matches!(store.copy_frames(&mut incoming, &[frame(100)]), Err(StoreError::NotContiguous { .. })));
    store.copy_frames(&mut incoming, &[0, 100, 200].map(frame)).unwrap();
    store.publish(incoming).unwrap();
    assert!(matches!(verify(&store, CHUNK), Ok(Verdict::Whole { len: 250, .. })));
    assert_eq!(bytes_of(&read_all(&store, CHUNK).unwrap()), all[..250]);
}
