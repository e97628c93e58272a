# SPDX-License-Identifier: Apache-2.0
# The toolchain of the suite aarch64: Debian's cross compiler, and qemu, which runs the tests.
# tests/packaging/aarch64 sets ARM64, a folder with Debian's cmocka and C library for this CPU.
set(CMAKE_SYSTEM_NAME Linux)
set(CMAKE_SYSTEM_PROCESSOR aarch64)
set(CMAKE_C_COMPILER aarch64-linux-gnu-gcc)
set(CMAKE_CROSSCOMPILING_EMULATOR qemu-aarch64-static -L $ENV{ARM64})
set(CMOCKA_INCLUDE $ENV{ARM64}/usr/include)
set(CMOCKA_LIBRARY $ENV{ARM64}/usr/lib/aarch64-linux-gnu/libcmocka.so)
