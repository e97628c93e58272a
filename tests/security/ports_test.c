/* SPDX-License-Identifier: Apache-2.0
 *
 * Strangers at the TCP ports of a job that runs. They reach every port, and read the network. The
 * ranks go on, with right sums and few descriptors more. Without libcrypto the same acts succeed,
 * so they reach what they attack. Needs root, for a network of its own. */
#include "processes.h"

#include "net/tcp/frame.h"
#include "os/os.h"
#include "secure/noise.h"

#include <arpa/inet.h>
#include <errno.h>
#include <net/if.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

enum { RANKS = 3, STRANGER = RANKS, PORT = 20000, LIMIT_US = 20000000, WRONG = 2 };
enum { FLOOD = 200, MAY_WAIT = 64, CALM = 20 /* rounds before the strangers come */ };

static void (*attack)(void);
static int to_stranger[2], to_ranks[2], wire;

static uint64_t soon(void) { return hki_now_us() + LIMIT_US; }

static void tell(const int ends[2]) { MUST(write(ends[1], "", 1) == 1); }

static void wait_for(const int ends[2])
{
    char byte;
    MUST(!hki_read_full(ends[0], &byte, 1, soon()));
}

/* ---- The ranks */

/* Adds up the ranks' numbers and `more`. */
static int add(hk_comm *comm, float more, float *all, int out)
{
    const float x[2] = {(float)hk_comm_rank(comm), more};
    float sum[2];
    if (hk_all_reduce(x, sum, 2, HK_F32, HK_SUM, comm, NULL, NULL)) return say_error(out, comm);
    *all = sum[1];
    return sum[0] == 0 + 1 + 2 ? FINE : WRONG;
}

/* Until the strangers have done what they came for. Each round makes a new communicator. */
static int go_on(hk_comm *comm, int out)
{
    const int rank = hk_comm_rank(comm);
    int usual = 0, most = 0, bad = FINE;
    float done = 0;
    for (int k = 0; !done && !bad; k++) {
        hk_comm *other;
        const bool last = k > CALM && rank == 0 && hki_poll_fd(to_ranks[0], false, 0);
        if (k == CALM && rank == 0) tell(to_stranger);
        if ((bad = add(comm, last, &done, out))) break;
        if (hk_comm_dup(comm, &other)) return say_error(out, comm);
        bad = add(other, 0, &(float){0}, out);
        int *files = k < CALM ? &usual : &most;
        *files = hki_max(*files, (int)open_descriptors());
        hk_comm_destroy(other);
    }
    if (!bad) say(out, "%d more", hki_max(most, usual) - usual);
    return bad;
}

static int take_part(int out)
{
    hk_comm *comm = join(out);
    const int code = go_on(comm, out);
    hk_comm_destroy(comm);
    return code;
}

static int with_strangers(int rank, int ranks, int out)
{
    set("HOCKET_RANKS", RANKS);
    if (rank == STRANGER) {
        wait_for(to_stranger);
        attack();
        tell(to_ranks);
        wait_for(to_stranger); /* its connections stay until then */
        return FINE;
    }
    const int code = take_part(out);
    if (rank == 0) tell(to_stranger);
    return code;
}

/* ---- The strangers */

static int dial(uint16_t port)
{
    const int fd = hki_tcp_dial("127.0.0.1", port);
    MUST(fd >= 0 && hki_poll_fd(fd, true, soon()));
    return fd;
}

/* Many more connections than may wait. Some say little, and the others nonsense. Each rank has
 * taken notice once it hangs up. */
static void flood(void)
{
    int fd[FLOOD * RANKS];
    uint8_t junk[200];
    for (int k = 0; k < FLOOD * RANKS; k++) {
        hki_random(junk, sizeof junk);
        fd[k] = dial((uint16_t)(PORT + k % RANKS));
        hki_sock_write(fd[k], junk, k % 10 ? 1 : sizeof junk);
    }
    for (int r = 0; r < RANKS; r++) {
        const int end = hki_read_full(fd[r], junk, 1, soon());
        MUST(end && end != -ETIMEDOUT);
    }
}

/* What a rank has sent to prove who it is, and the port where it did. */
static uint16_t overhear(uint8_t said[HKI_NOISE_1], hki_hello *hello)
{
    static uint8_t packet[1 << 17];
    const size_t ip = 14, tcp = ip + 20;
    for (ssize_t n; (n = recv(wire, packet, sizeof packet, MSG_DONTWAIT)) > 0;) {
        const size_t text = tcp + (size_t)(packet[tcp + 12] >> 4) * 4;
        if ((size_t)n < text + HKI_HELLO || !hki_hello_parse(packet + text, hello)) continue;
        memcpy(said, packet + text, hki_min((size_t)n - text, HKI_NOISE_1));
        if (!hello->welcome) return (uint16_t)(packet[tcp + 2] << 8 | packet[tcp + 3]);
    }
    _exit(98);
}

/* Says it as if he were that rank, then `more`, and waits until the other end hangs up. */
static void pose(uint16_t port, const uint8_t said[HKI_NOISE_1], const void *more, size_t n)
{
    hki_hello hello;
    char byte;
    const int fd = dial(port);
    MUST(hki_hello_parse(said, &hello));
    hki_write_full(fd, said, hello.key ? HKI_NOISE_1 : HKI_HELLO, soon());
    hki_write_full(fd, more, n, soon());
    const uint64_t until = soon(); /* it may take him for that rank and go on */
    while (!hki_read_full(fd, &byte, 1, until)) {
    }
    hki_close(fd);
}

/* Repeats a hello, for a socket that the rank does not use; and as it was. */
static void pose_twice(const void *more, size_t n)
{
    uint8_t said[HKI_NOISE_1] = {0}, other[HKI_NOISE_1];
    hki_hello hello;
    const uint16_t port = overhear(said, &hello);
    memcpy(other, said, sizeof other);
    hello.channel = 0;
    hello.index = 3;
    hki_hello_pack(&hello, other);
    pose(port, other, more, n);
    if (hello.key) pose(port, said, more, n);
}

/* A false story: rank 1 is lost. */
static void forge_a_failure(void)
{
    const hki_failure_report report = {.status = HK_PEER_LOST, .culprit = 1};
    const hki_frame frame = {.kind = HKI_FRAME_FAIL, .bytes = sizeof report};
    uint8_t bytes[HKI_FRAME_HEAD + sizeof report];
    hki_frame_pack(&frame, bytes);
    memcpy(bytes + HKI_FRAME_HEAD, &report, sizeof report);
    pose_twice(bytes, sizeof bytes);
}

/* Frames that are well formed, with any content. */
static void babble(void)
{
    static uint8_t bytes[200 * (HKI_FRAME_HEAD + 128)];
    size_t n = 0;
    for (int k = 0; k < 200; k++) {
        hki_frame f;
        hki_random(&f, sizeof f);
        f.kind = (uint8_t)(HKI_FRAME_DATA + f.kind % HKI_FRAME_ALIVE);
        f.compressed = f.seq & 1; /* a random byte is no valid bool */
        f.is_shared = false;
        f.channel = f.released = 0;
        f.bytes = f.kind == HKI_FRAME_DATA || f.kind == HKI_FRAME_FAIL ? 128 : 0;
        hki_frame_pack(&f, bytes + n);
        hki_random(bytes + n + HKI_FRAME_HEAD, f.bytes);
        n += HKI_FRAME_HEAD + f.bytes;
    }
    pose_twice(bytes, n);
}

/* ---- The tests */

static int open_network(void **state)
{
    const int all = 0x0003; /* ETH_P_ALL */
    struct ifreq lo = {.ifr_name = "lo", .ifr_flags = IFF_UP};
    if (geteuid() || unshare(CLONE_NEWNET)) return 0;
    const int s = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (ioctl(s, SIOCSIFFLAGS, &lo)) return 1;
    hki_close(s);
    setenv("HOCKET_TRANSPORT", "tcp", 1);
    setenv("HOCKET_PORT_RANGE", "20000-20002", 1);
    wire = socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC, htons(all));
    return wire < 0;
}

/* Asked in a child: the library is looked for once in each process. */
static int has_crypto(int rank, int ranks, int out) { return hki_crypto_load() ? FINE : FAILED; }

static void run(world *w, void (*what)(void), bool proofs)
{
    char packet[1];
    SKIP_IF(wire <= 0, "needs root and network namespaces");
    if (!proofs) setenv("HOCKET_LIBCRYPTO", "/nowhere", 1);
    while (recv(wire, packet, sizeof packet, MSG_DONTWAIT) > 0) {
    }
    attack = what;
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM, 0, to_stranger), 0);
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM, 0, to_ranks), 0);
    run_world(w, RANKS + 1, with_strangers);
    close_pair(to_stranger);
    close_pair(to_ranks);
    unsetenv("HOCKET_LIBCRYPTO");
    expect(w, STRANGER, FINE, NULL);
}

static void a_flood(void **state)
{
    world w;
    run(&w, flood, true);
    for (int r = 0; r < RANKS; r++) {
        expect(&w, r, FINE, "more");
        assert_in_range(atoi(w.said[r]), 0, MAY_WAIT + 10);
    }
}

static void a_forged_failure(void **state)
{
    world w;
    run_world(&w, 1, has_crypto);
    SKIP_IF(w.code[0], "needs libcrypto");
    run(&w, forge_a_failure, true);
    expect_others(&w, STRANGER, FINE, NULL);
    run(&w, forge_a_failure, false);
    expect_others(&w, STRANGER, FAILED, "rank 1");
}

/* Who is let in can end the job, but crashes no rank, and changes no sum by chance. */
static void any_frames(void **state)
{
    world w;
    run(&w, babble, false);
    for (int r = 0; r < RANKS; r++)
        expect(&w, r, w.code[r] == FAILED ? FAILED : FINE, NULL);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_flood),
        cmocka_unit_test(a_forged_failure),
        cmocka_unit_test(any_frames),
    };
    return cmocka_run_group_tests(tests, open_network, NULL);
}
