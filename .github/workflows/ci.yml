name: CI
on:
  # Not for pull requests: the tests run as root on the project's own machine.
  push:
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    # Debian 12, as root, with namespaces and loop devices.
    runs-on: [self-hosted, linux, x64]
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: .ci/run
