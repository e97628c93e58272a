/* SPDX-License-Identifier: Apache-2.0
 * The bootstrap connections of a job without a communicator. Over them ranks can exchange results
 * even if their settings differ or their transport fails. */
#include "doctor.h"

#include "bootstrap/launchers/launch.h"
#include "bootstrap/rendezvous.h"
#include "bootstrap/stream.h"
#include "comm/lifecycle.h"

#include <stdlib.h>

static hki_launch launched;
static hki_proof *proof;
static hki_rendezvous *rendezvous; /* NULL in a job of one rank */

static bool never_busy(void *arg) { return false; }

/* The rendezvous takes the listening sockets over if this succeeds. */
static bool connect_root(const hki_settings *settings, int listening[2], char *error)
{
    const hki_idle idle = {.call = never_busy, .arg = NULL};
    const uint64_t deadline_us = hki_now_us() + hki_min(settings->init_timeout_us, UINT64_MAX / 2);
    hki_launch *l = &launched;
    int failure;
    if (hki_launch_exchange(l, listening, deadline_us, error)) return false;
    l->address.ranks = l->ranks;
    l->address.proof = proof = hki_map_keys(sizeof *proof);
    hki_no_memory(error); /* unless a step says otherwise */
    if (!proof || hki_proof_read(proof, &l->address, settings->security, error)) return false;
    if (!l->root)
        rendezvous = hki_rendezvous_join(&l->address, l->ranks, l->rank, idle, deadline_us,
                                         &failure, error);
    else if (listening[0] >= 0 ||
             hki_rendezvous_acquire(&l->address, idle, deadline_us, listening, error) >= 0)
        rendezvous = hki_rendezvous_host(listening, &l->address, l->ranks, l->rank, idle);
    return rendezvous != NULL;
}

void doctor_connect(doctor_job *job)
{
    int listening[2] = {-1, -1};
    hki_settings settings = {0};
    hki_allow_descriptors();
    const bool ok = hki_launch_read(&launched, job->error) &&
                    !hki_settings_read(&settings, NULL, job->error);
    job->self = (doctor_process){.rank = launched.rank,
                                 .ranks = launched.ranks,
                                 .rdma = ok &&
                                         !strcmp(hki_transport_name(settings.transport), "ib"),
                                 .host = hki_host_key(),
                                 .machine = hki_machine_key(),
                                 .init_timeout_us = settings.init_timeout_us,
                                 .segment_bytes = hki_segment_limit(NULL)};
    snprintf(job->self.security, sizeof job->self.security, "%s",
             hki_security_name(settings.security));
    job->is_connected = ok &&
                        (launched.ranks == 1 || connect_root(&settings, listening, job->error));
    if (job->is_connected) {
        *job->error = 0;
        return;
    }
    hki_close(listening[0]);
    hki_close(listening[1]);
}

void doctor_disconnect(doctor_job *job)
{
    if (job->engine) hki_engine_put(job->engine);
    if (rendezvous) hki_rendezvous_close(rendezvous);
    hki_unmap_keys(proof, sizeof *proof);
}

bool doctor_all_gather(doctor_job *job, const void *own, void *all, size_t bytes)
{
    /* During the probes, another rank may first have to wait for timeouts of its own. */
    const uint64_t init_us = hki_min(job->self.init_timeout_us, UINT64_MAX / 8);
    const uint64_t deadline_us = hki_now_us() + (job->nhosts ? 3 * init_us + 3000000 : init_us);
    char error[sizeof job->error];
    if (*job->error) return false;
    if (!rendezvous)
        memcpy(all, own, bytes);
    else if (hki_rendezvous_all_gather(rendezvous, own, all, bytes, deadline_us, error))
        return hki_reject(job->error, sizeof job->error, "%s", error);
    return true;
}

bool doctor_barrier(doctor_job *job)
{
    char *all = tool_alloc(job->self.ranks);
    const bool ok = doctor_all_gather(job, "", all, 1);
    free(all);
    return ok;
}
