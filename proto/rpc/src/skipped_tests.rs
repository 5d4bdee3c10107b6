//! Lets a test report that it cannot run on this machine.

use std::fs::OpenOptions;
use std::io::Write;

/// Names the file in which `cargo xtask test` collects the tests that could not run.
pub const SKIPPED_TESTS_VARIABLE: &str = "DFS_TEST_SKIPPED";

/// Records that the calling test cannot run on this machine. Rust's test harness would report it as passed. A unit test
/// that calls this also needs `#[ignore = "REASON"]`, so that plain `cargo test` leaves it out.
///
/// # Panics
/// If no test runner counts skipped tests, so that the test fails instead.
pub fn skip_test(reason: &str) {
    let Some(path) = std::env::var_os(SKIPPED_TESTS_VARIABLE) else { panic!("this test cannot run: {reason}") };
    let line = format!("{}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    let file = OpenOptions::new().append(true).create(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list of skipped tests is writable");
}
