name: Scheduled checks

on:
  schedule:
    - cron: "23 1 * * *"
    - cron: "23 8 * * 6"
  workflow_dispatch:
    inputs:
      check:
        description: The check to run
        type: choice
        options: [nightly, weekly]
      first_seed:
        description: The FIRST_SEED that an earlier run has printed; empty for new seeds

permissions:
  contents: read

jobs:
  slow-checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      # The tests create loop devices, firewall rules and cgroups.
      options: --init --privileged --cgroupns=host --volume /dev:/dev
    env:
      CHECK: ${{ inputs.check || (github.event.schedule == '23 8 * * 6' && 'weekly' || 'nightly') }}
      FIRST_SEED: ${{ inputs.first_seed }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The step `upgrade` builds the previous release.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/prepare-container
      - run: .ci/run "$CHECK"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: output
          path: |
            target/${{ env.CHECK }}
            target/fuzzing/artifacts
            target/fuzzing/logs
            target/soak/samples.csv
