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
          # Keeps the builds for the next run.
          clean: false
      - run: tests/release.sh
      # Commit this file, so that the next run continues where this one stopped.
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: results
          path: tests/release/results.tsv
