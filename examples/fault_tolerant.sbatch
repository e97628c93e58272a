#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Usage: sbatch fault_tolerant.sbatch PROGRAM [ARGS...], in a folder that all nodes share.
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=2
#SBATCH --no-kill

HOCKET_JOIN_DIR=$(mktemp -d "$PWD/join.XXXXXX")
export HOCKET_JOIN_DIR
trap 'rm -rf "$HOCKET_JOIN_DIR"' EXIT

# srun returns the highest exit code, that of a dead rank. So tasks note their success in a file.
# shellcheck disable=SC2016
task=(sh -c '"$@" && touch "$HOCKET_JOIN_DIR/finished"' task "$@")

# A spare process in a second step waits until a rank has died, and then joins.
HOCKET_JOIN=1 HOCKET_TIMEOUT=off srun --overlap --nodes=1 --ntasks=1 "${task[@]}" &
spare=$!

# This step continues after a task has failed.
srun --overlap --kill-on-bad-exit=0 --wait=0 --no-kill "${task[@]}"

# A spare that has joined ends by itself. One that is still waiting is ended.
while kill -0 "$spare" 2> /dev/null; do
    compgen -G "$HOCKET_JOIN_DIR/request-*" > /dev/null && kill "$spare"
    sleep 0.2
done
test -e "$HOCKET_JOIN_DIR/finished"
