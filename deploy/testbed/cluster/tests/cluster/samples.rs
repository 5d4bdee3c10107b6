//! The sample configurations that the package installs.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

/// Loads a sample as it is, and again with its commented keys enabled. `load` describes what it has read.
fn assert_commented_keys_are_defaults(sample: &str, load: impl Fn(&Path) -> String) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("sample.toml");
    let enabled = sample.lines().map(|line| match line.strip_prefix('#') {
        Some(key) if key.starts_with(char::is_alphabetic) => key,
        _ => line,
    });
    let [as_shipped, enabled] = [sample.to_owned(), enabled.collect::<Vec<_>>().join("\n")].map(|text| {
        fs::write(&path, text).unwrap();
        load(&path)
    });
    assert_eq!(as_shipped, enabled);
}

#[test]
fn the_samples_load_and_show_the_real_defaults() {
    assert_commented_keys_are_defaults(include_str!("../../../../config/cluster.toml"), |path| {
        format!("{:?}", dfs_client::ClusterConfig::load(path).unwrap())
    });
    assert_commented_keys_are_defaults(include_str!("../../../../config/namenode.toml"), |path| {
        format!("{:?}", dfs_namenode::Config::load(path).unwrap())
    });
    assert_commented_keys_are_defaults(include_str!("../../../../config/datanode.toml"), |path| {
        format!("{:?}", dfs_datanode::Config::load(path).unwrap())
    });
}
