//! The birth time in `statx`.

use std::fs::{self, File};
use std::time::UNIX_EPOCH;

use crate::on_two_mounts;

#[test]
fn the_birth_time_outlasts_changes_and_is_the_same_on_every_mount() {
    let Some((dir, other)) = on_two_mounts("`statx` reports the birth time") else { return };
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let version: Vec<u32> = release.split('.').take(2).map(|number| number.parse().unwrap()).collect();
    let (first, second) = (dir.path().join("first"), dir.path().join("second"));
    let file = File::create(&first).unwrap();
    let new = file.metadata().unwrap();
    let born = new.created().ok();
    assert_eq!(born, ((version[0], version[1]) >= (6, 6)).then(|| new.modified().unwrap()));

    fs::write(&first, b"changed").unwrap();
    file.set_modified(UNIX_EPOCH).unwrap();
    fs::rename(&first, &second).unwrap();
    for path in [other.join("second"), second] {
        let found = fs::metadata(path).unwrap();
        assert_eq!((found.created().ok(), found.modified().unwrap(), found.len()), (born, UNIX_EPOCH, 7));
    }
}
