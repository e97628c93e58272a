/* SPDX-License-Identifier: Apache-2.0
 * The relay process of a launcher, and its client side. */
#include "launch_relay.h"

#include "bootstrap/launchers/launcher_env.h"
#include "common/output.h"

#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>

#define POLL_US 100000
#define REFUSED_US 3000000 /* a launcher listens within a second after its rank has joined */
#define PORTABLE_BYTES 16  /* the first hash of a fingerprint */

typedef struct relay_client {
    launch_relay *relay;
    const launch_options *o;
    char hosts[256][64];
    int n, current;
    hki_join_message reply;
    char error[HKI_RENDEZVOUS_TEXT];
} relay_client;

bool launch_relay_is_same_job(const hki_join_header *a, const hki_join_header *b)
{
    const char *x = a->fingerprint, *y = b->fingerprint;
    if (a->name || b->name) return a->name == b->name;
    return !strncmp(x, y, PORTABLE_BYTES) || !strcmp(x + strcspn(x, ":"), y + strcspn(y, ":"));
}

int launch_relay_send(hki_stream *stream, const hki_join_message *m, uint64_t deadline_us)
{
    const hki_handshake_head head = {.version = HKI_HANDSHAKE_VERSION,
                                     .kind = HKI_JOIN,
                                     .bytes = (uint32_t)hki_join_message_bytes(m->n)};
    return hki_stream_send(stream, &head, m, (hki_idle){0}, deadline_us);
}

static hki_join_header header_of(const launch_options *o)
{
    const char *name = hki_launcher_env_job_is_generated() ? NULL : hki_env("HOCKET_JOB");
    hki_join_header header = {.name = name ? hki_rendezvous_job(name) | 1 : 0,
                              .nodes = (uint32_t)o->nodes,
                              .ranks = (uint32_t)launch_job_ranks(o)};
    snprintf(header.fingerprint, sizeof header.fingerprint, "%s", o->fingerprint);
    return header;
}

static launch_relay open_relay(const launch_options *o, const char *dir)
{
    char text[HKI_RENDEZVOUS_TEXT] = "out of memory";
    const uint16_t port = (uint16_t)(strtol(o->port, NULL, 10) + LAUNCH_JOIN_PORT);
    const launch_relay relay = {dir, port, hki_map_keys(sizeof *relay.proof), header_of(o)};
    const hki_rendezvous_address address = {.job = hki_rendezvous_job("join"), .port = port};
    if (!relay.proof || hki_proof_read(relay.proof, &address, HKI_DEFAULT, text))
        tool_fail(TOOL_COMMUNICATOR, "%s", text);
    return relay;
}

static void add_host(relay_client *c, const char *ip)
{
    int i = 0;
    while (i < c->n && strcmp(c->hosts[i], ip) != 0)
        i++;
    if (*ip && i == c->n && i < (int)HKI_COUNT(c->hosts))
        snprintf(c->hosts[c->n++], sizeof *c->hosts, "%s", ip);
}

static void add_hosts(relay_client *c, const hki_join_hosts *hosts)
{
    char ip[64];
    for (uint32_t i = 0; i < hosts->n; i++) {
        hki_address_unpack(hosts->address[i], ip);
        add_host(c, ip);
    }
}

static void add_given_host(relay_client *c)
{
    char ip[HKI_RENDEZVOUS_IPS][64];
    for (int n = hki_resolve(c->o->addr, ip, HKI_RENDEZVOUS_IPS), i = 0; i < n; i++)
        add_host(c, ip[i]);
}

static int receive(hki_stream *stream, hki_join_message *m, uint64_t deadline_us)
{
    uint8_t packed[HKI_HANDSHAKE_HEAD];
    hki_handshake_head head;
    int r = hki_stream_read_full(stream, packed, sizeof packed, (hki_idle){0}, deadline_us);
    if (r) return r;
    if (!hki_handshake_read_head(packed, &head) || head.bytes > sizeof *m) return -EBADMSG;
    r = hki_stream_read_full(stream, m, head.bytes, (hki_idle){0}, deadline_us);
    return r || hki_join_message_is_valid(m, head.bytes) ? r : -EBADMSG;
}

/* Sends a message to the current host, and sets `reply`. Otherwise it turns to the next host, and
 * returns -errno with text. */
static int exchange(relay_client *c, const hki_join_message *m)
{
    const uint64_t deadline_us = hki_now_us() + RELAY_EXCHANGE_US;
    hki_address_list list = {.n = 1, .port = c->relay->port};
    hki_dialer dialer = {.connect_us = HKI_CONNECT_US};
    hki_stream stream = {.fd = -1};
    memcpy(*list.ip, c->hosts[c->current], sizeof *list.ip);
    int r = c->n ? hki_dialer_next(&dialer, &list) : -ENOENT;
    if (r >= 0)
        r = hki_stream_dial(&stream, &dialer, r, c->relay->proof, (hki_idle){0}, deadline_us,
                            c->error);
    if (!r) r = launch_relay_send(&stream, m, deadline_us);
    if (!r) r = receive(&stream, &c->reply, deadline_us);
    hki_stream_close(&stream);
    if (r != -EPROTO && r != -EKEYREJECTED)
        snprintf(c->error, sizeof c->error, "%s port %u: %s", c->n ? *list.ip : c->o->addr,
                 list.port, c->n ? strerror(-r) : "the name cannot be resolved");
    char *opt_out = strstr(c->error, ". Or set HOCKET_SECURITY"); /* a join has none */
    if (opt_out) *opt_out = 0;
    if (r && c->n) c->current = (c->current + 1) % c->n;
    return r;
}

static uint64_t init_timeout_us(void)
{
    char error[160];
    uint64_t us;
    if (!hki_env_value("HOCKET_INIT_TIMEOUT", NULL, &us, error)) tool_fail(TOOL_USAGE, "%s", error);
    return us ? hki_min(us, UINT64_MAX / 2) : UINT64_MAX / 2;
}

void launch_relay_find_job(launch_options *o)
{
    launch_relay relay = open_relay(o, NULL);
    relay_client c = {.relay = &relay, .o = o};
    const hki_join_header *job = &c.reply.header;
    const uint64_t deadline_us = hki_now_us() + init_timeout_us();
    uint64_t warn_us = hki_now_us() + RELAY_EXCHANGE_US / 2;
    for (int r = 1; r; hki_sleep_us(-1, r ? POLL_US : 0)) {
        if (!c.n) add_given_host(&c);
        r = exchange(&c, &(hki_join_message){.header = relay.own});
        if (r == -EPROTO || r == -EKEYREJECTED) tool_fail(TOOL_COMMUNICATOR, "--join: %s", c.error);
        if (r && hki_now_us() > deadline_us)
            tool_fail(TOOL_COMMUNICATOR,
                      "--join: %s. Name a host on which the job runs with --min-ranks, and the "
                      "port of its --master. Check that the firewall allows port %u",
                      c.error, relay.port);
        if (!r || hki_now_us() < warn_us) continue;
        output_line(stderr, "%s: --join: still trying: %s", o->name, c.error);
        warn_us = UINT64_MAX;
    }
    o->nodes = (int)job->nodes;
    o->job_ranks = (int)job->ranks;
    launch_set_fingerprint(o);
    relay.own = header_of(o);
    if (!launch_relay_is_same_job(&relay.own, job))
        tool_fail(TOOL_COMMUNICATOR, "--join: %s runs another job: %s", o->addr,
                  job->name || relay.own.name
                      ? "HOCKET_JOB differs. Set it as on that host"
                      : "the script or its arguments differ. Run the same command, or start the "
                        "job with a HOCKET_JOB and set that here too");
    o->hosts = c.reply.hosts;
    hki_unmap(relay.proof, sizeof *relay.proof);
}

/* Returns as exchange(). A shared folder also has the requests of other machines. */
static int forward_requests(relay_client *c)
{
    const char *dir = c->relay->dir;
    hki_join_message m = {.header = c->relay->own};
    hki_join_request found[HKI_COUNT(m.entries)];
    for (uint32_t n = hki_join_requests_list(dir, found, HKI_COUNT(found)), i = 0; i < n; i++)
        if (found[i].machine == hki_machine_key()) m.entries[m.n++].request = found[i];
    const int r = exchange(c, &m);
    if (r) return r;
    if (!launch_relay_is_same_job(&m.header, &c->reply.header) || c->reply.n != m.n) {
        snprintf(c->error, sizeof c->error, "%s runs another job", c->hosts[c->current]);
        c->current = (c->current + 1) % c->n;
        return -ECONNREFUSED;
    }
    add_hosts(c, &c->reply.hosts);
    for (uint64_t i = 0; i < m.n; i++) {
        const hki_join_offer *offer = &c->reply.entries[i].offer;
        if (!hki_join_offer_is_valid(offer)) continue;
        hki_join_offer_write(dir, &m.entries[i].request, *offer);
        hki_join_request_remove(dir, &m.entries[i].request);
    }
    return 0;
}

/* Returns true once a rank here is a member, and false if the job has none left on any host. A
 * silent host may be behind an outage, so it gets more time than one that refuses. */
static bool run_client(relay_client *c, const atomic_bool *has_member)
{
    const hki_join_hosts latest = hki_join_hosts_read(c->relay->dir);
    c->n = c->current = 0;
    add_hosts(c, &latest);
    add_given_host(c);
    add_hosts(c, &c->o->hosts);
    uint64_t answered_us = hki_now_us(), unrefused_us = answered_us;
    for (int failures = 0; !*has_member; hki_sleep_us(-1, POLL_US)) {
        const int r = forward_requests(c);
        const uint64_t now_us = hki_now_us();
        failures = r ? failures + 1 : 0;
        if (!r) answered_us = now_us;
        if (r != -ECONNREFUSED) unrefused_us = now_us;
        const bool is_over = now_us > unrefused_us + REFUSED_US + (uint64_t)c->n * POLL_US ||
                             now_us > answered_us + init_timeout_us();
        if (is_over && failures >= c->n) return *has_member;
    }
    return true;
}

bool launch_relay_start(launch_job *j)
{
    if (!j->o->min_ranks || !j->o->addr) return true;
    void *shared = mmap(NULL, sizeof *j->has_member, PROT_READ | PROT_WRITE,
                        MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED) return false;
    j->has_member = shared;
    *j->has_member = !j->o->joins;
    const pid_t launcher = getpid();
    if ((j->relay = fork())) return j->relay > 0;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    prctl(PR_SET_NAME, "hocket-relay");
    if (getppid() != launcher) _exit(0);
    launch_relay relay = open_relay(j->o, *j->join_dir ? j->join_dir : launch_join_dir_given());
    relay_client c = {.relay = &relay, .o = j->o};
    do
        launch_relay_serve(&relay, j->has_member);
    while (run_client(&c, j->has_member));
    output_line(stderr, "%s: no host has a member of the job any more (%s)", j->o->name, c.error);
    _exit(0);
}
