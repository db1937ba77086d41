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
      # The tests of kubelets, Slurm and Chromium need root and Debian 12's packages. The image also has git.
      image: node:26-bookworm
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

      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The upgrade tests read earlier releases from git.
          persist-credentials: false

      - name: Trust the checkout, which belongs to the runner's user
        run: |
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"

      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"

      - name: Install Maven
        env:
          VERSION: 3.10.3
        run: |
          url=https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$VERSION/apache-maven-$VERSION-bin.tar.gz
          curl --fail --silent --show-error "$url" | tar --extract --gzip --directory /opt
          echo "/opt/apache-maven-$VERSION/bin" >>"$GITHUB_PATH"

      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false

      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false

      # ffd runs on the Python in .python-version. The last directory comes first on the PATH, so tasks get 3.15.
      - name: Install Python and GCC
        run: |
          micromamba create --yes --quiet --channel conda-forge --prefix /opt/python "python=$(cat .python-version)"
          micromamba create --yes --quiet --channel conda-forge --prefix /opt/latest python=3.15 gcc=16
          printf '%s\n' /opt/python/bin /opt/latest/bin >>"$GITHUB_PATH"

      # Without the progress of earlier runs, each job tests its commit from the start, and draws new seeds.
      - name: Cache the servers
        uses: actions/cache@v6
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
        uses: actions/upload-artifact@v7
        with:
          name: reports-${{ github.run_attempt }}
          path: |
            ~/.cache/ffd-tests/flaky
            ~/.cache/ffd-tests/progress
          retention-days: 14
