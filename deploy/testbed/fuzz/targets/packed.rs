#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| dfs_datanode::fuzz::packed(input));
