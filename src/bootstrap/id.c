/* SPDX-License-Identifier: Apache-2.0
 * Ids are rendezvous addresses that users pass on. The process that creates an id keeps its
 * listening sockets until its communicator is created.
 *
 * An `hk_id` holds magic "iD04" (4), port (2), the numbers of IPv4 and IPv6 addresses (1 each)
 * and the job (8). IPv4 addresses run upward from offset 16, IPv6 addresses downward from the
 * first at 80, and 32 random bytes are at 96. A single-host id has no port or addresses. Its
 * socket is `hocket-id-` plus the job in 16 hex digits. Its creator has exited if connections
 * are refused for 1 s, or closed without an answer for 10 s. */
#include "bootstrap/connect_back.h"
#include "bootstrap/launchers/launch.h"
#include "bootstrap/rendezvous.h"

#include "base/wire.h"
#include "os/os.h"

#include <errno.h>
#include <string.h>

#define MAGIC 0x34304469u /* "iD04" */
#define ADDRESSES 16
#define RANDOM (ADDRESSES + HKI_ID_ADDRESS_BYTES) /* the last 32 bytes */

typedef struct unused_id {
    struct unused_id *next;
    uint64_t job;
    int listening[2];
} unused_id;
static struct {
    pthread_mutex_t lock;
    unused_id *list;
} made = {.lock = PTHREAD_MUTEX_INITIALIZER};

/* Between the head and the random bytes IPv4 addresses grow from one end, and IPv6 ones from the
 * other. */
void hki_id_write(const hki_rendezvous_address *p, hk_id *id)
{
    uint8_t *b = (uint8_t *)id->bytes, *four = b + ADDRESSES, *six = b + RANDOM, whole[16];
    _Static_assert(sizeof id->bytes == RANDOM + sizeof p->random, "all of it fits");
    HKI_ASSERT(p->ips <= HKI_RENDEZVOUS_IPS);
    memset(id, 0, sizeof *id);
    hki_put32(b, MAGIC);
    hki_put16(b + 4, p->port);
    hki_put64(b + 8, p->job);
    for (int i = 0; i < p->ips; i++) {
        const bool is_six = strchr(p->ip[i], ':');
        hki_address_pack(p->ip[i], whole);
        if (six - four < (is_six ? 16 : 4)) continue;
        if (is_six) {
            six -= 16;
            memcpy(six, whole, 16);
        } else {
            memcpy(four, whole + 12, 4);
            four += 4;
        }
        b[is_six ? 7 : 6]++;
    }
    memcpy(b + RANDOM, p->random, sizeof p->random);
}

bool hki_id_read(const hk_id *id, hki_rendezvous_address *p)
{
    const uint8_t *b = (const uint8_t *)id->bytes;
    uint8_t whole[16];
    memset(p, 0, sizeof *p);
    if (hki_get32(b) != MAGIC || 4 * b[6] + 16 * b[7] > RANDOM - ADDRESSES) return false;
    p->port = hki_get16(b + 4);
    p->job = hki_id_job(id);
    hki_address_pack("0.0.0.0", whole);
    for (int i = 0; i < b[6]; i++) {
        memcpy(whole + 12, b + ADDRESSES + 4 * i, 4);
        hki_address_unpack(whole, p->ip[p->ips++]);
    }
    for (int i = 1; i <= b[7]; i++)
        hki_address_unpack(b + RANDOM - 16 * i, p->ip[p->ips++]);
    memcpy(p->random, b + RANDOM, sizeof p->random);
    hki_rendezvous_complete(p);
    return true;
}

uint64_t hki_id_job(const hk_id *id) { return hki_get64((const uint8_t *)id->bytes + 8); }

/* The id may go to ranks that the launcher has not started. But its own need no network. */
int hki_id_create(hk_id *id)
{
    const int r = hki_id_create_for(id, false);
    return r && r != -ENOMEM && hki_launch_on_one_host() ? hki_id_create_for(id, true) : r;
}

int hki_id_create_for(hk_id *id, bool all_here)
{
    hki_rendezvous_address address;
    unused_id *n = hki_alloc(sizeof *n);
    if (!n) return -ENOMEM;
    const int r = hki_rendezvous_listen_new(&address, all_here, n->listening);
    if (r < 0) {
        hki_free(n);
        return r;
    }
    hki_id_write(&address, id);
    n->job = address.job;
    pthread_mutex_lock(&made.lock);
    n->next = made.list;
    made.list = n;
    pthread_mutex_unlock(&made.lock);
    return 0;
}

bool hki_id_claim(uint64_t job, int listening[2])
{
    pthread_mutex_lock(&made.lock);
    unused_id **at = &made.list;
    while (*at && (*at)->job != job)
        at = &(*at)->next;
    unused_id *n = *at;
    if (n) *at = n->next;
    pthread_mutex_unlock(&made.lock);
    if (!n) return false;
    memcpy(listening, n->listening, sizeof n->listening);
    hki_free(n);
    return true;
}

bool hki_id_is_own(const hk_id *id)
{
    pthread_mutex_lock(&made.lock);
    const unused_id *n = made.list;
    while (n && n->job != hki_id_job(id))
        n = n->next;
    pthread_mutex_unlock(&made.lock);
    return n;
}

void hki_id_close(const hk_id *id)
{
    hki_rendezvous_address address;
    int listening[2];
    if (!hki_id_read(id, &address) || !hki_id_claim(address.job, listening)) return;
    hki_close(listening[0]);
    hki_close(listening[1]);
}

bool hki_id_is_remote(const hk_id *id)
{
    hki_rendezvous_address root;
    if (!hki_id_read(id, &root) || !root.port) return false;
    for (int i = 0; i < root.ips; i++)
        if (!hki_address_is_local(root.ip[i])) return true;
    return false;
}

void hki_id_add_back(const hk_id *id, uint32_t rank, const hk_id *address)
{
    hki_rendezvous_address back;
    int listening[2] = {-1, -1};
    if (!hki_id_read(address, &back)) return;
    hki_id_claim(back.job, listening);
    hki_close(listening[0]);
    if (back.ips)
        hki_connect_back_add(hki_id_job(id), rank, &back, listening[1]);
    else
        hki_close(listening[1]);
}

bool hki_id_listen_back(const hk_id *id, uint32_t rank, hk_id *address)
{
    memset(address, 0, sizeof *address);
    if (!hki_id_is_remote(id) || hki_id_create_for(address, false)) return false;
    hki_id_add_back(id, rank, address);
    return true;
}
