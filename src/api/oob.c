/* SPDX-License-Identifier: Apache-2.0
 *
 * Bootstrap through the caller's out-of-band (OOB) all-gather, after UCC's ucc_oob_coll_t. The
 * first round distributes an id of rank 0, or the reason why a rank cannot start. The ranks then
 * join by that id. The second round tells every rank whether all have joined. */
#include "api/check.h"

#include "base/wire.h"
#include "comm/lifecycle.h"
#include "os/os.h"

#include <stdio.h>
#include <string.h>

#define OOB_MAGIC 0x31426f4fu /* "OoB1" */

/* One rank's contribution to a round. Numbers are little-endian. */
typedef struct oob_message {
    uint8_t magic[4], rank[4], failed[4];
    union {
        hk_id id;                         /* of rank 0, in the first round */
        uint8_t why[HKI_RENDEZVOUS_TEXT]; /* if it has failed */
    };
} oob_message;

typedef struct oob_exchange {
    hk_oob_all_gather_fn all_gather;
    void *arg;
    uint32_t ranks, rank;
    oob_message *all; /* one for each rank */
} oob_exchange;

/* Checks what the callback has returned, and reports the lowest rank that has failed. */
static hk_status read_messages(const oob_exchange *x)
{
    for (uint32_t r = 0; r < x->ranks; r++)
        if (hki_get32(x->all[r].magic) != OOB_MAGIC || hki_get32(x->all[r].rank) != r)
            return hki_error(NULL, HK_BOOT,
                             "rank %u of %u: block %u from the all_gather callback is not that of "
                             "rank %u: it must return all blocks, in rank order",
                             x->rank, x->ranks, r, r);
    for (uint32_t r = 0; r < x->ranks; r++) {
        char why[HKI_RENDEZVOUS_TEXT];
        if (!hki_get32(x->all[r].failed)) continue;
        hki_get_text(x->all[r].why, why, sizeof why);
        return hki_error(NULL, HK_BOOT, "rank %u of %u: bootstrap failed on %s", x->rank, x->ranks,
                         why);
    }
    return HK_OK;
}

/* Runs one round. Returns `own` if that is an error, whose message is the thread's last one. */
static hk_status exchange(const oob_exchange *x, hk_status own, const hk_id *id)
{
    oob_message mine;
    memset(&mine, 0, sizeof mine);
    hki_put32(mine.magic, OOB_MAGIC);
    hki_put32(mine.rank, x->rank);
    hki_put32(mine.failed, own != HK_OK);
    if (own)
        hki_put_text(mine.why, hki_last_error(NULL), sizeof mine.why);
    else if (id)
        mine.id = *id;
    memset(x->all, 0, x->ranks * sizeof mine);
    const int result = x->all_gather(&mine, x->all, sizeof mine, x->arg);
    explicit_bzero(&mine, sizeof mine);
    if (own) return own;
    if (!result) return read_messages(x);
    return hki_error(NULL, HK_BOOT, "rank %u of %u: the all_gather callback failed with code %d",
                     x->rank, x->ranks, result);
}

/* Does the steps that can fail on this rank alone. The caller releases *engine. */
static hk_status prepare(const oob_exchange *x, const hk_config *config, hki_engine **engine,
                         hk_id *id)
{
    char error[160];
    hki_settings settings;
    hk_status status = hki_settings_read(&settings, config, error);
    if (!status) *engine = hki_engine_get(&status, error);
    if (status) return hki_error(NULL, status, "rank %u of %u: %s", x->rank, x->ranks, error);
    /* The launcher's variables may describe another job, so always listen on TCP too. */
    const int result = x->rank ? 0 : hki_id_create_for(id, false);
    if (!result) return HK_OK;
    return hki_error(NULL, HK_SYSTEM, "rank 0 of %u: cannot listen on a port: %s", x->ranks,
                     strerror(-result));
}

static hk_status join(const oob_exchange *x, const hk_config *config, hk_comm **comm)
{
    hki_rendezvous_address address;
    hk_status status = hki_id_read(&x->all[0].id, &address)
                           ? hki_comm_create_id(comm, &address, x->ranks, x->rank, config)
                           : hki_error(NULL, HK_BOOT,
                                       "rank %u of %u: the all_gather callback changed the id of "
                                       "rank 0: it must copy all bytes",
                                       x->rank, x->ranks);
    status = exchange(x, status, NULL);
    if (!status || !*comm) return status;
    char why[HKI_TEXT];
    snprintf(why, sizeof why, "%s", hki_last_error(NULL));
    hki_comm_destroy(*comm);
    *comm = NULL;
    return hk_set_last_error(status, why);
}

HK_API hk_status hk_comm_create_oob(hk_comm **comm, int ranks, int rank,
                                    hk_oob_all_gather_fn all_gather, void *arg,
                                    const hk_config *config)
{
    if (comm) *comm = NULL;
    if (!comm || !all_gather)
        return hki_error(NULL, HK_INVALID, "hk_comm_create_oob: %s is NULL",
                         comm ? "all_gather" : "comm");
    if (ranks < 1 || ranks > HKI_MAX_RANKS || rank < 0 || rank >= ranks)
        return hki_error(NULL, HK_INVALID,
                         "hk_comm_create_oob: rank %d of %d ranks: ranks count from 0 to ranks - 1",
                         rank, ranks);
    const size_t bytes = (size_t)ranks * sizeof(oob_message);
    const oob_exchange x = {all_gather, arg, (uint32_t)ranks, (uint32_t)rank, hki_alloc(bytes)};
    if (!x.all) return hki_error(NULL, HK_NO_MEMORY, "rank %d of %d: out of memory", rank, ranks);
    hki_engine *engine = NULL;
    hk_id id = {{0}};
    hk_status status = exchange(&x, prepare(&x, config, &engine, &id), &id);
    if (!status) status = join(&x, config, comm);
    hki_id_close(&id);
    if (engine) hki_engine_put(engine);
    explicit_bzero(&id, sizeof id);
    explicit_bzero(x.all, bytes);
    hki_free(x.all);
    return status;
}

HK_API hk_status hk_set_last_error(hk_status status, const char *message)
{
    return hki_error(NULL, status, "%s", message ? message : hk_status_string(status));
}
