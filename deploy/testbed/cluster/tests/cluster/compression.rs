//! Compression, through the command line and a mount on the datanodes' machine.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::bed::{Bed, DEADLINE};

#[test]
fn source_text_takes_less_than_half_its_space_reads_the_same_and_is_budgeted_at_its_plain_size() {
    let bed = Bed::start_with_default_mounts(1, 4, 1, &[]);
    bed.cluster.run(["config", "set", "compress-after", "1s"]).unwrap();
    let sources = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster")).unwrap();
    let text: String = sources.filter_map(|entry| fs::read_to_string(entry.unwrap().path()).ok()).collect();
    let input = bed.dir.path().join("sources");
    fs::write(&input, &text).unwrap();
    bed.cluster.run(["put", input.to_str().unwrap(), "/sources"]).unwrap();

    let plain_bytes = 3 * text.len() as u64;
    let stored_bytes = await_compression(&bed, plain_bytes);
    assert!(100 * stored_bytes <= 45 * plain_bytes, "{stored_bytes} of {plain_bytes} bytes");
    assert!(bed.cluster.run(["cat", "/sources"]).unwrap() == text);
    assert!(fs::read_to_string(bed.mount().join("sources")).unwrap() == text);

    // `what-if` runs the repair planner, which takes these bytes from the free space of the targets.
    let to_copy = ["dn1", "dn2", "dn3", "dn4"].map(|node| {
        let forecast = bed.cluster.run(["--json", "what-if", "--kill", node]).unwrap();
        serde_json::from_str::<Value>(&forecast).unwrap()["copy_bytes"].as_u64().unwrap()
    });
    assert_eq!(to_copy.iter().sum::<u64>(), plain_bytes);
}

#[test]
fn a_volume_without_space_for_the_plain_size_is_compressed() {
    let bed = Bed::start(1, 3, &["--fs", "ext4:300M"]);
    let (input, text) = (bed.dir.path().join("text"), "a line of text\n".repeat(1 << 20));
    fs::write(&input, &text).unwrap();
    bed.cluster.run(["put", input.to_str().unwrap(), "/text"]).unwrap();
    bed.expect_healthy();

    // Another program leaves 1 MiB.
    let fill = "sync -f . && fallocate -l $(($(stat -f -c '%a * %S' .) - (1 << 20))) filler";
    crate::manual::shell(&bed, &bed.cluster.dir().join("dn1/data"), fill);
    bed.cluster.run(["config", "set", "compress-after", "1s"]).unwrap();
    await_compression(&bed, 3 * text.len() as u64);
    assert!(bed.cluster.run(["cat", "/text"]).unwrap() == text);
}

/// Returns the stored size.
fn await_compression(bed: &Bed, plain_bytes: u64) -> u64 {
    let begun = Instant::now();
    loop {
        let df: Value = serde_json::from_str(&bed.cluster.run(["--json", "df"]).unwrap()).unwrap();
        if df["compression"]["plain_bytes"] == plain_bytes {
            break df["compression"]["stored_bytes"].as_u64().unwrap();
        }
        assert!(begun.elapsed() < 2 * DEADLINE, "{df}");
        std::thread::sleep(Duration::from_millis(500));
    }
}
