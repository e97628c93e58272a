/* SPDX-License-Identifier: Apache-2.0
 * What arrives at the port of a process: any bytes, from a stranger and from a rank of the job.
 * Nobody who does not know the key gets beyond the door. A rank may say anything, and does no more
 * than end the communicator. Checksums are put right, which chance would not find. */
#include "base/wire.h"
#include "diag/path_verdict.h"
#include "control/control.h"
#include "net/tcp/tcp_door.h"
#include "os/os.h"
#include "target.h"

enum { COMM = 5, RANKS = 3, PROCESS = 1000, SLOT_BYTES = 4096, ROOM = 8192 };

static const uint8_t job_key[HKI_KEY] = {7};

/* One more connection, as if the listener had accepted it. */
static int connect_to(hki_tcp *t)
{
    int fd[2];
    MUST(!socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd));
    hki_door_add(t, fd[0]);
    return fd[1];
}

/* The end of a process whose communicator has three ranks; this one is rank 0. */
static void serve(const uint8_t *bytes, size_t n, bool authenticates)
{
    char error[160];
    hki_bulletin bulletin;
    hki_peer peer[RANKS], *peers[RANKS];
    for (uint32_t r = 0; r < RANKS; r++) {
        peer[r] = (hki_peer){.token = PROCESS + r, .group = r, .process = r};
        peers[r] = &peer[r];
    }
    const hki_shape shape = {.uid = COMM,
                             .ranks = RANKS,
                             .channels = 1,
                             .slots = 2,
                             .slot_bytes = SLOT_BYTES};
    const int epoll = hki_epoll();
    hki_job *job = hki_job_new(job_key, true);
    if (job && authenticates) hki_job_secure(job, HKI_NO_CIPHER);
    hki_end *end = hki_control_plane.open(epoll, PROCESS, 0, true, error);
    MUST(job && end);
    end->jobs = job;
    hki_recorder recorder;
    MUST(hki_recorder_open(end->recorder = &recorder, 0));
    memset(&bulletin, 0, sizeof bulletin);
    hki_bulletin_open(&bulletin, COMM);
    const hki_joining with = {.job = job, .shape = &shape, .peers = peers};
    hki_board *board = hki_control_join_remote(&with, end, &bulletin);
    MUST(board);
    hki_tcp *t = (hki_tcp *)end;
    const int fd = connect_to(t);
    hki_sock_write(fd, bytes, n);
    for (int k = 0; k < 4; k++)
        hki_control_plane.progress(end);
    MUST(!authenticates || !t->links);
    hki_port *port = hki_tcp_port(board->context, 0);
    MUST(port);
    for (hki_msg m; port->ops->peek(port, 1, &m) == HKI_GO; port->ops->release(port, 1))
        MUST(m.bytes <= SLOT_BYTES);
    port->ops->close(port);
    hki_failure_report report;
    if (board->ops->failed(board, &report, hki_now_us()))
        MUST(hki_failure_report_valid(&report, shape.ranks));
    hki_close(fd); /* so nobody waits for it when the communicator is left */
    board->ops->leave(board);
    end->ops->close(end);
    hki_path_verdict(&recorder, &(hk_path_verdict){0});
    hki_recorder_close(&recorder);
    hki_job_free(job);
    hki_close(epoll);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static uint8_t bytes[HKI_HELLO + ROOM];
    uint8_t usual[HKI_FRAME_HEAD];
    /* Two streams of a channel, the shared link and the control link. */
    const hki_hello hellos[] = {{.uid = COMM, .token = PROCESS, .from = 1},
                                {.uid = COMM, .token = PROCESS, .from = 1, .index = 1},
                                {.uid = COMM, .token = PROCESS, .from = 1, .channel = 1},
                                {.uid = ~(uint64_t)COMM, .token = PROCESS, .from = 1}};
    const size_t n = hki_min(size, ROOM);
    if (!n) return 0;
    memcpy(bytes + HKI_HELLO, data, n);
    MUST(hki_crypto_load());
    serve(data, n, true);
    hki_frame_pack(&(hki_frame){0}, usual);
    for (size_t at = HKI_HELLO; at + HKI_FRAME_HEAD <= HKI_HELLO + n;) {
        uint8_t *head = bytes + at;
        memcpy(head, usual, 3); /* magic and version */
        hki_put32(head + 60, hki_crc32c(head, 60));
        const size_t payload = head[3] == HKI_FRAME_SHARED ? hki_get16(head + 4)
                                                           : hki_get32(head + 4);
        at += HKI_FRAME_HEAD + hki_min(payload, ROOM);
    }
    for (size_t i = 0; i < HKI_COUNT(hellos); i++) {
        hki_hello_pack(&hellos[i], bytes);
        serve(bytes, HKI_HELLO + n, false);
    }
    /* The same frames in a tunnel, which claims to be from another rank. */
    static uint8_t tunneled[HKI_HELLO + HKI_FRAME_HEAD + sizeof bytes];
    const hki_frame tunnel = {.kind = HKI_FRAME_TUNNEL, .bytes = HKI_HELLO + n, .seq = 3};
    hki_hello_pack(&(hki_hello){.uid = COMM, .token = PROCESS, .from = 2, .channel = 1}, tunneled);
    hki_frame_pack(&tunnel, tunneled + HKI_HELLO);
    hki_hello_pack(&hellos[2], bytes);
    memcpy(tunneled + HKI_HELLO + HKI_FRAME_HEAD, bytes, tunnel.bytes);
    serve(tunneled, HKI_HELLO + HKI_FRAME_HEAD + tunnel.bytes, false);
    return 0;
}
