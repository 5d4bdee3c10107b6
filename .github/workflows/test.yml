name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: buildpack-deps:bookworm
      # The tests need FUSE, namespaces, loop devices, IPv6 on loopback, and a /tmp that is not an overlay.
      options: --privileged --init --sysctl net.ipv6.conf.all.disable_ipv6=0 --volume /dev:/dev --volume /tmp
    env:
      # The checkout belongs to the runner's user, and the tests run git as root.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: cargo xtask workflows
      - run: .ci/run
