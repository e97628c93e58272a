/* SPDX-License-Identifier: Apache-2.0
 *
 * Distributes the bootstrap address through the launcher's key-value store, as an id in
 * hexadecimal. The id includes the job secret. A PMI session cannot be reopened, so a process asks
 * only once, and rank 0 listens at the same port again for each later communicator. */
#include "base/value.h"
#include "bootstrap/launchers/launch.h"
#include "bootstrap/launchers/launch_slurm.h"
#include "bootstrap/launchers/launcher_env.h"
#include "bootstrap/launchers/pmi.h"
#include "bootstrap/stream.h"
#include "diag/log.h"
#include "os/os.h"

#include <stdio.h>
#include <stdlib.h>

typedef struct launch_outcome {
    hki_pmi_result result;
    char offered[HKI_PMI_VALUE_BYTES], value[HKI_PMI_VALUE_BYTES];
    char error[HKI_RENDEZVOUS_TEXT];
} launch_outcome;

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static launch_outcome *outcome; /* in memory for keys; NULL before the first exchange */
static bool uses_step;          /* the address of the Slurm step takes the place of an exchange */
static uint32_t root_node;      /* in that step */

static void encode(const hki_rendezvous_address *address, char value[HKI_PMI_VALUE_BYTES])
{
    hk_id id;
    hki_id_write(address, &id);
    for (size_t i = 0; i < sizeof id.bytes; i++)
        snprintf(value + 2 * i, 3, "%02x", (uint8_t)id.bytes[i]);
}

bool hki_pmi_decode(const char *value, hki_rendezvous_address *address)
{
    hk_id id;
    if (strspn(value, "0123456789abcdef") != 2 * sizeof id.bytes) return false;
    for (size_t i = 0; i < sizeof id.bytes; i++)
        id.bytes[i] = (char)strtoul((char[]){value[2 * i], value[2 * i + 1], 0}, NULL, 16);
    return hki_id_read(&id, address) && address->port && address->ips;
}

static void close_listeners(int listening[2])
{
    for (int i = 0; i < 2; i++) {
        hki_close(listening[i]);
        listening[i] = -1;
    }
}

/* Sets `outcome`, unless a local resource is lacking. */
static hk_status query_store(const hki_launch *l, int listening[2], uint64_t deadline_us,
                             char text[HKI_RENDEZVOUS_TEXT])
{
    hki_rendezvous_address address;
    const int error = l->rank ? 0 : hki_rendezvous_listen_new(&address, false, listening);
    if (error) {
        snprintf(text, HKI_RENDEZVOUS_TEXT, "cannot listen on a port: %s", strerror(-error));
        return HK_SYSTEM;
    }
    launch_outcome *o = outcome = hki_map_keys(sizeof *o);
    if (!o) return hki_no_memory(text);
    const int fd = (int)hki_launcher_env_number("PMI_FD", INT32_MAX);
    if (l->rank == 0) encode(&address, o->offered);
    memcpy(o->value, o->offered, sizeof o->value);
    o->result = l->store == HKI_STORE_PMI
                    ? hki_pmi_broadcast(fd, l->rank, o->value, deadline_us, o->error)
                    : hki_pmix_broadcast(l->rank, o->value, deadline_us, o->error);
    if (o->result != HKI_PMI_OK || strcmp(o->value, o->offered) != 0) close_listeners(listening);
    return HK_OK;
}

static hk_status apply_outcome(hki_launch *l, char text[HKI_RENDEZVOUS_TEXT])
{
    if (outcome->result == HKI_PMI_UNAVAILABLE && l->address.port) {
        HKI_LOG(INFO, BOOTSTRAP, l->rank, "using %s: %s", l->address.shown, outcome->error);
        return HK_OK;
    }
    if (outcome->result == HKI_PMI_FAILED) {
        snprintf(text, HKI_RENDEZVOUS_TEXT, "%s", outcome->error);
        return HK_BOOT;
    }
    if (outcome->result == HKI_PMI_UNAVAILABLE || !hki_pmi_decode(outcome->value, &l->address)) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "%.140s. To bootstrap without the launcher, set HOCKET_ADDR=<host of rank 0> "
                 "HOCKET_PORT=<free port>",
                 *outcome->error ? outcome->error : "the launcher holds no valid address");
        return HK_BOOT;
    }
    l->root = l->rank == 0;
    l->address.made = false; /* rank 0 may not be listening again yet */
    return HK_OK;
}

/* A task has one PMIx session, which MPI cannot use once hocket has closed it, or opened it through
 * another copy of libpmix. So this sets `uses_step` unless the job needs PMIx for a secret, a port
 * in its range, or an IP address. */
static hk_status try_step(hki_launch *l, uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT])
{
    if (l->store != HKI_STORE_PMIX || l->step == HKI_STEP_NONE ||
        !hki_is_off(hki_env_text("HOCKET_PORT_RANGE", NULL)) || !hki_slurm_nodes_resolve())
        return HK_OK;
    hki_proof *proof = hki_map_keys(sizeof *proof);
    if (!proof) return hki_no_memory(text);
    uint64_t security = 0;
    hki_env_value("HOCKET_SECURITY", NULL, &security, text);
    l->address.ranks = l->ranks;
    hk_status status = hki_proof_read(proof, &l->address, (hki_security)security, text);
    const bool asks_for_secret = security == HKI_SECRET || security == HKI_PRIVATE;
    if (!status && (!asks_for_secret || proof->file == HKI_USER_SECRET)) {
        uses_step = l->step == HKI_STEP_RANKS ||
                    hki_slurm_find_root(l, proof, deadline_us, &root_node, text);
        if (!uses_step) status = HK_BOOT;
    }
    hki_unmap_keys(proof, sizeof *proof);
    return status;
}

static void apply_step(hki_rendezvous_address *address)
{
    const uint8_t *identity = address->identity;
    char host[sizeof address->host];
    if (!hki_slurm_step_node(root_node, host, sizeof host)) return;
    hki_rendezvous_at(address, address->job, host, address->port);
    address->identity = identity;
}

hk_status hki_launch_exchange(hki_launch *l, int listening[2], uint64_t deadline_us,
                              char text[HKI_RENDEZVOUS_TEXT])
{
    listening[0] = listening[1] = -1;
    if (l->store == HKI_STORE_NONE) return HK_OK;
    pthread_mutex_lock(&lock);
    hk_status status = outcome || uses_step ? HK_OK : try_step(l, deadline_us, text);
    if (uses_step) {
        apply_step(&l->address);
    } else {
        if (!status && !outcome) status = query_store(l, listening, deadline_us, text);
        if (!status) status = apply_outcome(l, text);
    }
    pthread_mutex_unlock(&lock);
    if (status) close_listeners(listening);
    return status;
}
