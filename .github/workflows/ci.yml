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
    timeout-minutes: 120 # a change to many components runs all their stages
    container:
      image: debian:12 # has the versions of the linters and launchers that the tests expect
      # The tests create network namespaces, and need an init process that reaps orphans.
      options: --privileged --init --shm-size 2g
    steps:
      # Without git, the checkout would have no history.
      - run: apt-get update && apt-get install -y bzip2 ca-certificates git
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # `make compat` builds earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Run the stages that the change affects
        env:
          BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
          PIP_EXTRA_INDEX_URL: ${{ vars.PIP_EXTRA_INDEX_URL }} # PyTorch's index of CPU builds
        run: |
          git config --global --add safe.directory "$PWD"
          # A first or forced push has no base in the clone, so every file counts as changed.
          git cat-file -e "$BASE" || BASE=$(git hash-object -t tree /dev/null)
          .ci/run --since "$BASE"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: build/ci
