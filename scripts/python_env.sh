# SPDX-License-Identifier: Apache-2.0
# Sourced with $source and $build set: how a Python program finds the package and the library of
# this build.
export HOCKET_LIBRARY=$build/libhocket.so PYTHONPATH=$source/python
export OMP_NUM_THREADS=1
unset PYTHONDONTWRITEBYTECODE # each of many short processes would compile the package again

# torch's store looks up the name of each process that connects, and answers nobody meanwhile. By
# default the system asks a name server that is silent for up to 40 s.
export RES_OPTIONS="timeout:1 attempts:1"

# Forked ranks draw their number of CPUs with FAKE_CPUS, which only this library reads.
[ ! -e "$build/tests/libmany_cpus.so" ] ||
    export LD_PRELOAD=${LD_PRELOAD:+$LD_PRELOAD:}$build/tests/libmany_cpus.so
