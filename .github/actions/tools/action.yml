name: Tools
description: Installs Rust and micromamba. The xtask commands install everything else.
runs:
  using: composite
  steps:
    - uses: dtolnay/rust-toolchain@v1
      with:
        toolchain: "1.95"
        components: clippy, rustfmt
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
