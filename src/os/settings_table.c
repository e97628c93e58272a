/* SPDX-License-Identifier: Apache-2.0 */
#include "os/settings_table.h"

#include <hocket/unstable/records.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>

#define TEXT(values) .type = HKI_SETTING_TEXT, .syntax = (values)
#define PATH(values) .type = HKI_SETTING_PATH, .syntax = (values)
#define CHOICE(...)                                                                                \
    .type = HKI_SETTING_CHOICE, .choices = ((const char *const[]){__VA_ARGS__, NULL})
#define INTEGER(min, max) .type = HKI_SETTING_INTEGER, .low = (min), .high = (max)
#define SIZE(min, max) .type = HKI_SETTING_SIZE, .low = (min), .high = (max)
#define DURATION(min) .type = HKI_SETTING_DURATION, .low = (min), .off = "off"
#define QUOTE(x) #x
#define STRING(x) QUOTE(x)

/* Choices are in the order of the enum that they select from. */
static const hki_setting table[] = {
    {"HOCKET_DEBUG", CHOICE("VERSION", "WARN", "INFO", "TRACE"), .default_value = "WARN",
     .on = "INFO", .off = "WARN", .help = "Log level."},
    {"HOCKET_DEBUG_SUBSYS",
     TEXT("a list of INIT, COLL, P2P, SHM, NET, TUNING, ENV, BOOTSTRAP, ALL; ^ inverts it"),
     .default_value = "INIT,BOOTSTRAP,ENV", .help = "Subsystems that log at INFO and TRACE."},
    {"HOCKET_DEBUG_FILE", PATH("a file name, with %h for the host and %p for the pid, or off"),
     .default_value = "off",
     .help = "Appends the log to a file instead of standard error. It stops at 1 GiB, or if its "
             "disk runs low."},
    {"HOCKET_TIMEOUT", DURATION(1), .default_value = "5min", .field = "timeout_us",
     .help = "Timeout of each operation."},
    {"HOCKET_INIT_TIMEOUT", DURATION(1), .default_value = "30s", .field = "init_timeout_us",
     .help = "Timeout for creating a communicator."},
    {"HOCKET_STALL", DURATION(0), .default_value = "10s",
     .help = "A rank that waits this long prints a warning, and again after twice and four times "
             "as long."},
    {"HOCKET_HEARTBEAT_TIMEOUT", DURATION(0), .default_value = "off",
     .field = "heartbeat_timeout_us",
     .help = "Fail-fast: a rank that is stopped or unreachable for this long fails the operations "
             "that need it. When off, it is named in a warning after 3 s, and only HOCKET_TIMEOUT "
             "ends them. In a job that can recover, the default is 10 s."},
    {"HOCKET_TRANSPORT", TEXT("auto, or a name from `hocket info transports`"),
     .default_value = "auto", .field = "transport", .must_agree = true,
     .help = "Transport between ranks. auto is shared memory within a host and TCP between hosts. "
             "ib puts RDMA in the place of TCP; a job on a single host then uses it throughout."},
    {"HOCKET_ALGO", TEXT("ring, or all_reduce:ring,direct;broadcast:binomial, or ^ring"),
     .field = "algorithm", .must_agree = true,
     .help = "Overrides the choice of algorithms. They are tried in this order; ^ excludes them. "
             "Unset: hocket chooses by size, ranks and hosts."},
    {"HOCKET_WIRE", TEXT("off, auto, or a name from `hocket info wire`"), .default_value = "off",
     .field = "wire", .must_agree = true,
     .help = "Lossy compression of sums and averages of 64 KiB and more between hosts. auto is "
             "int8 on slow links. It also quantizes averaged weights, which can stop learning: to "
             "compress gradients alone, use HOCKET_GRADIENT_WIRE or the gradient buckets."},
    {"HOCKET_EAGER_LIMIT", SIZE(0, 1 << 20), .default_value = "0", .off = "0",
     .field = "eager_limit", .must_agree = true,
     .help = "A send of up to this size completes once it is buffered, without waiting for its "
             "receive. A rank stores at most 4 MiB of such messages from each peer. With 0, every "
             "send waits for its receive."},
    {"HOCKET_EXECUTOR", CHOICE("auto", "inline", "event"), .default_value = "auto",
     .field = "executor",
     .help = "Runs the steps of a plan in order (inline) or as they become ready (event). "
             "High-latency links always use event."},
    {"HOCKET_DETERMINISM", CHOICE("run", "strict", "relaxed"), .default_value = "run",
     .on = "strict", .off = "run", .field = "determinism", .must_agree = true,
     .help = "By default, the same calls, placement and settings give the same bits. With "
             "strict, placement, algorithm and transport do not matter. With relaxed, measured "
             "rates and round trips may change the bits, and subgroups of one size may round "
             "differently. That can be faster on unequal links or hosts."},
    {"HOCKET_ISA", TEXT("auto, or a name from `hocket info kernels`"), .default_value = "auto",
     .help = "Instruction set of the reduction kernels. auto is the best that this CPU has."},
    {"HOCKET_SLOT_BYTES", SIZE(4096, 4 << 20), .default_value = "auto", .must_agree = true,
     .help = "Larger transfers are split into messages of this size. auto follows the copy "
             "profile; with TCP it is 512 KiB, or 256 KiB if the CPUs are oversubscribed; with "
             "RDMA, 60 KiB."},
    {"HOCKET_SLOTS", INTEGER(2, 64), .default_value = STRING(HK_TOOL_USUAL_SLOTS),
     .must_agree = true,
     .help = "Messages in flight per channel. Reductions over more local ranks use more, shorter "
             "messages. For two ranks, the copy profile may lower the default."},
    {"HOCKET_THREADS", INTEGER(1, 16), .syntax = "a number from 1 to 16, or auto",
     .default_value = "auto", .off = "1",
     .help = "Threads that run a large collective. The bits do not depend on it. auto takes half "
             "of the rank's share of the CPUs and at most 4, but 1 on a slow link."},
    {"HOCKET_THREAD_BYTES", SIZE(4096, 1 << 30), .default_value = "4M",
     .help = "Size from which a collective uses HOCKET_THREADS, rounded down to a power of two. "
             "High-latency links multiply it by their round trip in tenths of a millisecond."},
    {"HOCKET_DEVICE_POOL", SIZE(64 << 10, 1 << 30), .default_value = "32M", .must_agree = true,
     .help = "Pinned host memory per communicator for staging GPU buffers, rounded down to a power "
             "of two. It is allocated at the first call on such buffers."},
    {"HOCKET_RANK", TEXT("a number below HOCKET_RANKS"), .help = "This rank. Set by `hocket run`."},
    {"HOCKET_RANKS", TEXT("a number"), .must_agree = true,
     .help = "Number of ranks in the job. Set by `hocket run`."},
    {"HOCKET_JOB", TEXT("any text"), .must_agree = true,
     .help = "Job name, by which ranks on one host find each other. It is also the job identity "
             "that bootstrap compares, and overrides the launcher's: set it to the same value on "
             "all ranks of a job that spans allocations. Set by `hocket run`."},
    {"HOCKET_JOIN", HKI_SETTING_SWITCH, .default_value = "off",
     .help = "This process joins a running job: hk_comm_create_env waits, for at most "
             "HOCKET_TIMEOUT, until hk_comm_admit admits it. Set by `hocket run` with "
             "--respawn or --join."},
    {"HOCKET_JOIN_DIR", PATH("a folder name, or off"), .default_value = "off", .must_agree = true,
     .help =
         "Private folder through which processes join a running job. Use one for each job, on "
         "a file system that all hosts share. If unset, `hocket run` creates one on each host."},
    {"HOCKET_RUN", TEXT("a name of letters, digits and _.=+-"),
     .help = "Names the run of hocket.torch.checkpoint_on_failure, so that a later launch resumes "
             "it. Unset: only restarts of the same launch do."},
    {"HOCKET_ADDR", TEXT("a host name or address"),
     .help = "Where rank 0 listens for bootstrap. Unset: a Unix socket on one host, and otherwise "
             "the address that the launcher gives."},
    {"HOCKET_PORT", INTEGER(1, 65535), .must_agree = true,
     .help = "TCP port at HOCKET_ADDR. Unset: it follows from the launcher's variables."},
    {"HOCKET_PORT_RANGE", TEXT("FIRST-LAST, or off"), .default_value = "off",
     .help = "Restricts the TCP ports on which hocket listens."},
    {"HOCKET_ADVERTISE_ADDR", TEXT("a host name or address, or off"), .default_value = "off",
     .help = "Address at which other hosts reach this rank through NAT. The ports of "
             "HOCKET_PORT_RANGE must be published there under the same numbers."},
    {"HOCKET_SOCKET_IFNAME",
     TEXT("a list of name prefixes or CIDR networks; ^ excludes, = matches whole names"),
     .help = "Network interfaces to use. Unset: all, or those of GLOO_SOCKET_IFNAME when hocket "
             "replaces Gloo."},
    {"HOCKET_SITE", TEXT("a name of up to 63 bytes, auto or off"), .field = "site",
     .help = "The rack or zone of this host. Sums then cross each uplink once, their bits depend "
             "on the sites, and codecs apply only between sites. auto reads Slurm's topology, or "
             "else finds a gap in the round trips. All ranks set it, or none. Unset: detected "
             "sites speed up what they can without changing a bit. off: none are detected."},
    {"HOCKET_HOST_KEY", TEXT("any text"),
     .help = "Ranks with equal keys count as one host. Set by `hocket run --ranks-per-host`. "
             "Unset: each machine is one host."},
    {"HOCKET_SECURITY", CHOICE("default", "secret", "private", "off"), .default_value = "default",
     .on = "default", .off = "off", .must_agree = true,
     .help = "By default, a job between hosts authenticates its ranks and encrypts its TCP "
             "traffic. secret only authenticates. private also turns lossless compression off. "
             "off admits anyone, and ignores the secret file."},
    {"HOCKET_SECRET_FILE", PATH("a file name, or off"),
     .help = "Shared secret of multi-host jobs. Unset: ~/.config/hocket/secret, which is created "
             "when a job needs it. With off, only a job with an id can span hosts."},
    {"HOCKET_LIBCRYPTO", PATH("a file name, on or off"), .default_value = "on",
     .help = "OpenSSL's libcrypto to load. on is the system's."},
    {"HOCKET_LIBPMIX", PATH("a file name, on or off"), .default_value = "on",
     .help = "The libpmix to load under Open MPI's mpirun and `srun --mpi=pmix`. on is the "
             "system's."},
    {"HOCKET_PACE", HKI_SETTING_RATE, .default_value = "off", .off = "off",
     .help = "Rate limit of this rank's TCP traffic. Set by `hocket run --pace`."},
    {"HOCKET_SOCKETS", INTEGER(1, 16), .syntax = "a number from 1 to 16, or auto",
     .default_value = "auto",
     .help = "TCP streams over which a large message is striped. auto takes as many as the link "
             "probe or the round trip needs to fill the link, and 1 without a probe."},
    {"HOCKET_LOSSLESS", CHOICE("off", "on", "auto"), .default_value = "auto", .on = "on",
     .off = "off",
     .help = "Lossless compression of what this rank sends over TCP. auto compresses while the "
             "program waits for a slow link, and never under HOCKET_SECURITY=private."},
    {"HOCKET_SOCKBUF", SIZE(1024, 1 << 30), .default_value = "auto", .off = "auto",
     .help = "Socket buffer size. auto leaves it to the kernel."},
    {"HOCKET_IB_HCA",
     TEXT("a list of NAME[:PORT] with name prefixes; ^ excludes, = matches whole names"),
     .help = "RDMA ports to choose from. Unset: all. Ranks select a network that all have."},
    {"HOCKET_IB_GID_INDEX", TEXT("an index into the port's GID table, or auto or -1"),
     .default_value = "auto",
     .help = "Source address of RoCE traffic; ignored on InfiniBand. auto prefers routable "
             "addresses, RoCE v2 to v1, and IPv4 to IPv6."},
    {"HOCKET_IB_ADDR_RANGE", TEXT("a list of subnets such as 10.1.0.0/16; ^ excludes"),
     .help = "Source addresses of RoCE traffic to choose from. Unset: all."},
    {"HOCKET_IB_MTU", SIZE(256, 4096), .default_value = "4096",
     .help = "Upper limit of the RDMA path MTU, for switches with a lower MTU than the ports. It "
             "is rounded down to a power of two."},
    {"HOCKET_IB_PCI_RELAXED_ORDERING", HKI_SETTING_SWITCH, .default_value = "on",
     .help = "Registers memory with PCIe relaxed ordering, where libibverbs supports it."},
    {"HOCKET_IB_TIMEOUT", INTEGER(0, 31), .default_value = "20",
     .help = "An RDMA packet is retransmitted after 4.096 us times 2 to this power; 20 is 4.3 s. "
             "With 0, it never is."},
    {"HOCKET_IB_RETRY_CNT", INTEGER(0, 7), .default_value = "6",
     .help = "Retransmissions before an RDMA connection fails. Soft-RoCE takes 7 as unlimited."},
    {"HOCKET_IB_SL", INTEGER(0, 15), .default_value = "0", .help = "InfiniBand service level."},
    {"HOCKET_IB_TC", INTEGER(0, 255), .default_value = "0",
     .help = "Traffic class of RDMA packets; on RoCE v2, the IP header's DSCP and ECN byte."},
    {"HOCKET_IB_PKEY", TEXT("an index into the port's key table, a key such as 0x8012, or auto"),
     .default_value = "auto",
     .help = "InfiniBand partition. auto prefers the first in which all ranks are full members."},
    {"HOCKET_LIBIBVERBS", PATH("a file name, on or off"), .default_value = "on",
     .help = "The libibverbs to load. on is the system's."},
    {"HOCKET_TUNE", PATH("a file name, on or off"), .default_value = "on",
     .help = "File with the choices of `hocket tune` and the link rates of hosts. on reads choices "
             "from hocket/tune in the cache folder and probes links on demand. off uses the "
             "built-in choices and treats all links as equally fast, with a low latency."},
    {"HOCKET_SINGLE_COPY", CHOICE("auto", "off", "on"), .default_value = "auto", .on = "on",
     .off = "off",
     .help = "Ranks of a host read large messages from each other's memory (CMA). auto does so "
             "where it has measured a gain."},
    {"HOCKET_TRACE", PATH("a folder name, or off"), .default_value = "off",
     .help = "Folder where each rank writes a trace for `hocket trace`. It is created if needed."},
    {"HOCKET_TRACE_BYTES", SIZE(64 << 10, HK_TRACE_MAX_BYTES), .default_value = "256M",
     .help = "The traces of a process stop at this size together. They stop earlier if their disk "
             "runs low."},
    {"HOCKET_FLIGHT_RECORDER", PATH("a folder name, on or off"), .default_value = "on",
     .help = "Folder where each rank keeps its flight record for `hocket why` and `hocket top`. on "
             "is /dev/shm, or /tmp if that fails. With off, these commands cannot see the rank."},
    {"HOCKET_STATS", HKI_SETTING_SWITCH, .default_value = "off",
     .help = "Each rank prints a table of operations, waits and bytes when it destroys a "
             "communicator."},
    {"HOCKET_REPLACE", CHOICE("off", "gloo", "gloo:cpu"), .default_value = "off", .on = "gloo",
     .off = "off", .must_agree = true,
     .help = "PyTorch programs that ask for gloo, or for no backend, use hocket. gloo:cpu "
             "leaves CUDA tensors to Gloo."},
    {"HOCKET_QUIET", HKI_SETTING_SWITCH, .default_value = "off",
     .help = "Omits the lines with which rank 0 confirms HOCKET_REPLACE, HOCKET_OPTIMIZE, "
             "HOCKET_GRADIENT_WIRE and HOCKET_WATCH, or suggests HOCKET_SITE."},
    {"HOCKET_OPTIMIZE",
     TEXT("on (1), off (0), or a list of allocator, fused-adam, zero-copy and overlap"),
     .default_value = "off", .on = "on", .off = "off",
     .help = "Speeds up PyTorch's training steps on CPUs. Results change only by rounding. Ranks "
             "that differ get a warning."},
    {"HOCKET_GRADIENT_WIRE", CHOICE("off", "auto", "fp8", "int8", "bf16", "lowrank"),
     .syntax = "off, auto, fp8, int8, bf16, lowrank, or lowrank:RANK with a RANK from 1 to 256",
     .default_value = "off", .off = "off", .must_agree = true,
     .help = "Lossy compression of the gradients of DDP, FSDP2 and HSDP between hosts. auto is "
             "fp8 on slow links. lowrank is PowerSGD for DDP, and fp8 for the others."},
    {"HOCKET_WATCH", HKI_SETTING_SWITCH, .default_value = "off",
     .help = "Records and compares the calls of PyTorch's other backends, such as NCCL, for "
             "`hocket why`, `top` and `report`. Calls that differ between ranks end the job."},
    {"HOCKET_JAX", CHOICE("off", "on", "force"), .default_value = "off", .on = "on", .off = "off",
     .must_agree = true,
     .help = "JAX's collectives between CPU devices use hocket. force skips the self-test "
             "and the check of the JAX release."},
    {"HOCKET_CHECK_REPLICAS", CHOICE("auto", "on", "off"), .default_value = "auto", .on = "on",
     .off = "off", .must_agree = true,
     .help = "Compares the replicas of DDP models during training. auto does so in FaultTolerant, "
             "and on in every program."},
    {"HOCKET_TORCH_BACKEND", CHOICE("auto", "native", "python"), .default_value = "auto",
     .help = "Implementation of the PyTorch backend. auto is native if every rank has it or can "
             "compile it, and otherwise python, with a warning."},
    {"HOCKET_TORCH_CACHE", TEXT("a folder"),
     .help = "Where the native PyTorch backend is cached. Unset: hocket.extension in "
             "site-packages, hocket/torch in the user's cache, then a folder in TMPDIR."},
    {"HOCKET_LIBRARY", TEXT("a file name"),
     .help = "The library that the Python package loads instead of its own. It must be built from "
             "the same sources."},
    {"HOCKET_PYTHON", TEXT("a program"),
     .help = "The interpreter with which `hocket run` starts a Python file. Unset: the one for "
             "which pip has installed the command, or else python3."},
    {"HOCKET_STATUS_FILE", TEXT("PID:FD:RANK"),
     .help = "Leads to HOCKET_ACTIVITY_FD if a wrapper has closed it. Set by `hocket run`."},
    {"HOCKET_ACTIVITY_FD", TEXT("a file descriptor"),
     .help =
         "Where each rank publishes that it has joined, and why it exits. Set by `hocket run`."},
    {"HOCKET_ACTIVITY_SLOT", TEXT("a number"),
     .help = "This rank's record in HOCKET_ACTIVITY_FD. Set by `hocket run`."},
    {"HOCKET_HEADS_FD", TEXT("a file descriptor"),
     .help = "Where ranks of this host read each other's state. Set by `hocket run`."},
    {"HOCKET_LAUNCH", TEXT("any text"),
     .help = "Marks the processes of a job. Set by `hocket run`."},
    {"HOCKET_COMMAND", TEXT("any text"),
     .help = "A fingerprint of the command, for the job identity. Set by `hocket run --nodes`."},
    {"HOCKET_FAULT", TEXT("flip:rank=R,op=N,byte=B"), .help = "Injects a fault. Test builds only."},
    {"HOCKET_WIRE_VERSION", TEXT("a number"), .must_agree = true,
     .help = "Simulates another protocol version. Test builds only."},
};

const hki_setting *hki_setting_at(size_t i) { return i < HKI_COUNT(table) ? &table[i] : NULL; }

const hki_setting *hki_setting_find(const char *name)
{
    for (size_t i = 0; i < HKI_COUNT(table); i++)
        if (!strcmp(table[i].name, name)) return &table[i];
    return NULL;
}

enum { DESCRIPTION = 96 };
static char descriptions[HKI_COUNT(table)][DESCRIPTION];

static void append(char text[DESCRIPTION], const char *separator, const char *word)
{
    const size_t n = strlen(text);
    snprintf(text + n, DESCRIPTION - n, "%s%s", separator, word);
}

static void describe_all(void)
{
    for (size_t i = 0; i < HKI_COUNT(table); i++) {
        const hki_setting *s = &table[i];
        char *text = descriptions[i];
        if (s->high)
            snprintf(text, DESCRIPTION, "a number from %" PRIu64 " to %" PRIu64 "%s", s->low,
                     s->high, s->type == HKI_SETTING_SIZE ? " (bytes, or a size such as 64K)" : "");
        for (size_t k = 0; s->choices && s->choices[k]; k++)
            append(text, !k ? "" : s->choices[k + 1] ? ", " : " or ", s->choices[k]);
        if (s->on && strcmp(s->on, "on") != 0) append(text, "; on means ", s->on);
        if (s->off && strcmp(s->off, "off") != 0) append(text, "; off means ", s->off);
    }
}

const char *hki_setting_values(const hki_setting *s)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    if (s->syntax) return s->syntax;
    if (s->type == HKI_SETTING_SWITCH) return "on or off";
    if (s->type == HKI_SETTING_DURATION) return "seconds, or 300ms, 5s, 2min, or off";
    if (s->type == HKI_SETTING_RATE) return "bytes per second, or 1gbit, 100mbit, 125M, or off";
    pthread_once(&once, describe_all);
    return descriptions[s - table];
}
