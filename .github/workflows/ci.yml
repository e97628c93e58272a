name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: debian:12 # has the versions of the linters and launchers that the tests expect
      # The tests create network namespaces, and need an init process that reaps orphans.
      options: --privileged --init --shm-size 2g
    steps:
      # Without git, the checkout would have no history.
      - run: apt-get update && apt-get install -y ca-certificates git make
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # `make lint` compares exempt files with earlier releases
          persist-credentials: false
      - name: Run CI
        env:
          PIP_EXTRA_INDEX_URL: ${{ vars.PIP_EXTRA_INDEX_URL }} # PyTorch's index of CPU builds
        run: |
          git config --global --add safe.directory "$PWD"
          .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: build/ci
