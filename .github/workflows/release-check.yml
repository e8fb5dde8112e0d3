name: Release check
on:
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    # Debian 12, as root, with namespaces and loop devices.
    runs-on: [self-hosted, linux, x64]
    timeout-minutes: 2880
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          # Keeps the recorded results, so that another run continues.
          clean: false
      - run: tests/release.sh
