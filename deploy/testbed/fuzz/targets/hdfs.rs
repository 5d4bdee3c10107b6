#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| dfs_hdfs::fuzz::parsers(input));
