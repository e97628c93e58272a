/* SPDX-License-Identifier: Apache-2.0
 * The one table of all environment variables. */
#include "os/os.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const hki_setting settings[] = {
    {"HOCKET_DEBUG", "VERSION, WARN, INFO, TRACE", "how much to log; default WARN"},
    {"HOCKET_DEBUG_SUBSYS", "INIT,COLL,P2P,SHM,NET,TUNING,ENV,BOOTSTRAP,ALL; leading ^ inverts",
     "which parts log at INFO and TRACE; default INIT,BOOTSTRAP,ENV"},
    {"HOCKET_DEBUG_FILE", "path, %h host, %p pid", "where the log goes; default standard error"},
    {"HOCKET_TIMEOUT", "seconds, or 300ms, 5s, 2min", "time limit of each operation; default 5min"},
    {"HOCKET_INIT_TIMEOUT", "seconds, or with unit",
     "time limit for creating a communicator; default 30s"},
    {"HOCKET_STALL", "seconds, or with unit",
     "a rank that waits this long prints a warning, again after twice and four times as long; "
     "default 10s"},
    {"HOCKET_HEARTBEAT_TIMEOUT", "seconds, or with unit; off",
     "fail-fast: a rank that is stopped or unreachable for this long fails the operations that "
     "need it; default off: a warning after 3 s, and only HOCKET_TIMEOUT ends them"},
    {"HOCKET_TRANSPORT", "auto or a transport",
     "auto: shared memory within a host, TCP between hosts"},
    {"HOCKET_ALGO", "ring, or all_reduce:ring,direct;broadcast:binomial, or ^ring",
     "algorithms, tried in this order; ^: not these"},
    {"HOCKET_WIRE", "off, auto, or a wire format",
     "how sums of 64 KiB and more travel between hosts; default off; auto: int8 where the links "
     "are "
     "slow enough for it"},
    {"HOCKET_EXECUTOR", "auto, inline, event", "how plans are run"},
    {"HOCKET_DETERMINISM", "run, strict",
     "strict: results do not depend on algorithm, chunking or transport"},
    {"HOCKET_ISA", "ref, avx2, ...",
     "instruction set of the payload kernels; default the best this CPU has"},
    {"HOCKET_SLOT_BYTES", "bytes, 4096 to 4194304",
     "largest message; default 64 KiB; when TCP is used 512 KiB, 256 KiB if ranks outnumber CPUs"},
    {"HOCKET_SLOTS", "2 to 64", "messages in flight per channel; default 8"},
    {"HOCKET_RANK", "number", "this rank; set by hocket run"},
    {"HOCKET_RANKS", "number", "ranks in the job; set by hocket run"},
    {"HOCKET_JOB", "name",
     "name of the job, by which its ranks on one host meet; set by hocket run"},
    {"HOCKET_ADDR", "host name or address", "where rank 0 listens while ranks meet"},
    {"HOCKET_PORT", "port", "where rank 0 listens while ranks meet"},
    {"HOCKET_PORT_RANGE", "first-last", "ports on which hocket may listen"},
    {"HOCKET_SOCKET_IFNAME", "prefixes or CIDR, ^ excludes, = exact", "network interfaces to use"},
    {"HOCKET_HOST_KEY", "any text",
     "ranks with equal keys count as one host; hocket run --hosts-of sets it"},
    {"HOCKET_SECURITY", "default, secret, private",
     "secret: ranks on several hosts must know a secret; private: and all TCP traffic is "
     "encrypted"},
    {"HOCKET_SECRET_FILE", "path",
     "the secret that ranks on several hosts share; default ~/.config/hocket/secret, if it exists"},
    {"HOCKET_LIBCRYPTO", "path", "the libcrypto of OpenSSL that is loaded; default the system's"},
    {"HOCKET_LIBSODIUM", "path", "the libsodium that is loaded; default the system's"},
    {"HOCKET_PACE", "1gbit, 100mbit, 125M",
     "limit of this rank's TCP rate; hocket run --pace sets it"},
    {"HOCKET_SOCKETS", "1 to 4",
     "TCP connections each way between two ranks for large messages; default 1; more for links "
     "that one stream does not fill"},
    {"HOCKET_SOCKBUF", "bytes", "socket buffer sizes; default the kernel's own tuning"},
    {"HOCKET_TUNE", "off, or a file",
     "the file of what was measured: choices of `hocket tune`, rates of links between hosts; "
     "default hocket/tune in the cache folder, which only has choices; off: built-in choices, and "
     "all links count as equally fast"},
    {"HOCKET_SINGLE_COPY", "auto, off, on",
     "ranks of a host read large messages from each other's memory; default auto: where that is "
     "faster; on: always"},
    {"HOCKET_TRACE", "folder",
     "folder where each rank writes a trace, for hocket trace; created if it does not exist"},
    {"HOCKET_STATS", "0, 1",
     "1: each rank prints a table of operations, waits and bytes when it destroys a communicator"},
    {"HOCKET_REPLACE", "gloo", "PyTorch programs that ask for gloo, or for no backend, use hocket"},
    {"HOCKET_LIBRARY", "path", "the library that the Python package loads; default its own"},
    {"HOCKET_ACTIVITY_FD", "descriptor",
     "where each rank publishes what it is doing; set by hocket run"},
    {"HOCKET_ACTIVITY_SLOT", "number", "this rank's record there; set by hocket run"},
    {"HOCKET_HEADS_FD", "descriptor",
     "where ranks of this host see whether the others live; set by hocket run"},
    {"HOCKET_LAUNCH", "name", "marks the processes of a job; set by hocket run"},
    {"HOCKET_FAULT", "flip:rank=R,op=N,byte=B", "causes a fault; test builds only"},
    {"HOCKET_WIRE_VERSION", "number", "simulates another wire version; tests only"},
};

const hki_setting *hki_settings_known(size_t *n)
{
    *n = HKI_COUNT(settings);
    return settings;
}

const char *hki_env(const char *name)
{
    size_t i = 0;
    while (i < HKI_COUNT(settings) && strcmp(settings[i].name, name))
        i++;
    HKI_ASSERT(i < HKI_COUNT(settings));
    const char *v = getenv(name);
    return v && *v ? v : NULL;
}

/* How many letters differ between what two names have in common at their start and at their end. */
static size_t difference(const char *a, size_t an, const char *b, size_t bn)
{
    const size_t least = hki_min(an, bn);
    size_t start = 0, end = 0;
    while (start < least && a[start] == b[start])
        start++;
    while (end < least - start && a[an - 1 - end] == b[bn - 1 - end])
        end++;
    return hki_max(an, bn) - start - end;
}

bool hki_env_misspelt(char wrong[64], const char **right)
{
    for (char **v = environ; v && *v; v++) {
        const size_t n = strcspn(*v, "=");
        size_t least = 3; /* two letters exchanged, or one letter wrong, missing or too much */
        if (strncmp(*v, "HOCKET_", 7) != 0 || n >= 64) continue;
        for (size_t i = 0; i < HKI_COUNT(settings); i++) {
            const size_t d = difference(*v, n, settings[i].name, strlen(settings[i].name));
            if (d >= least) continue;
            least = d;
            *right = settings[i].name;
        }
        if (least == 0 || least == 3) continue;
        memcpy(wrong, *v, n);
        wrong[n] = 0;
        return true;
    }
    return false;
}
