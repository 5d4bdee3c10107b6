name: Tools
description: Installs Rust, Python, Java and micromamba. The xtask commands install everything else.
runs:
  using: composite
  steps:
    - uses: dtolnay/rust-toolchain@v1
      with:
        toolchain: "1.100"
        components: clippy, rustfmt
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
