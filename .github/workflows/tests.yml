# Run `.ci/run` for each change, and `./dev test-full` nightly or on request.
#
# This workflow has never run on GitHub. It has only been checked with actionlint. A test whose server cannot be
# installed is skipped, so read the list of skipped tests at the end of the first runs.
name: Tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  PLAN: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'full' || 'ci' }}

jobs:
  tests:
    # The container is privileged, so use only runners that are discarded after each job.
    runs-on: ubuntu-24.04
    timeout-minutes: 360 # the maximum on a hosted runner
    container:
      # The tests of kubelets, Slurm and Chromium need root and Debian 12's packages. The image also has git and gcc.
      image: node:20-bookworm
      # Kubelets create namespaces and cgroups. --init reaps orphans, which would look like running tasks.
      options: --privileged --cgroupns=host --init
      volumes:
        - /tmp # The kubelets mount overlay file systems here, which cannot be inside the container's own overlay.
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      # A runner is guaranteed only 14 GB. The servers and builds take 9 GB, besides downloads and the tests' data.
      - name: Free disk space
        run: find /unused -mindepth 2 -delete

      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests read earlier releases from git.
          persist-credentials: false

      - name: Trust the checkout, which belongs to the runner's user
        run: |
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"

      - name: Install Python, Java and Maven
        run: |
          apt-get update -qq
          apt-get install -qq --no-install-recommends python3-dev python3-venv python-is-python3 default-jdk-headless maven

      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false

      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          generate-run-shell: false

      # Without the progress of earlier runs, each job tests its commit from the start, and draws new seeds.
      - name: Cache the servers
        uses: actions/cache@v5
        with:
          path: |
            ~/.cache/ffd-tests/*
            !~/.cache/ffd-tests/flaky
            !~/.cache/ffd-tests/progress
          key: servers-${{ env.PLAN }}-${{ hashFiles('constraints.txt', 'tests/support/pytorch.py', 'tests/support/servers/*.py', 'tests/support/kubernetes/*.py') }}

      - if: env.PLAN == 'ci'
        run: .ci/run
        timeout-minutes: 90

      - if: env.PLAN == 'full'
        run: ./dev test-full
        timeout-minutes: 335

      - name: Keep the seeds and the reports of flaky tests
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v6
        with:
          name: reports-${{ github.run_attempt }}
          path: |
            ~/.cache/ffd-tests/flaky
            ~/.cache/ffd-tests/progress
          retention-days: 14
