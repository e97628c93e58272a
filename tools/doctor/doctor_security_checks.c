/* SPDX-License-Identifier: Apache-2.0
 * Reports how the job is protected, what encryption costs, and why a rank was refused.
 *
 * If large all_reduces keep a rank's threads at least half busy, doctor repeats them unencrypted,
 * with its own test data. If that is at least 25 % faster, it gives both rates, but counts no
 * problem. */
#include "doctor.h"

#include <string.h>

enum {
    BUSY_PERCENT = 50, /* below it, a rank mostly waits for the link */
    GAIN_PERCENT = 25  /* without the cipher, from which it counts as the limit */
};

bool doctor_suspects_encryption(const doctor_job *job)
{
    return job->cipher && job->busiest.mb_per_s && job->busiest.busy_percent >= BUSY_PERCENT;
}

bool doctor_encryption_limits(const doctor_job *job)
{
    return doctor_suspects_encryption(job) && job->plaintext_mb_per_s &&
           100.0 * job->plaintext_mb_per_s >= (100.0 + GAIN_PERCENT) * job->encrypted_mb_per_s;
}

const char *doctor_security_remedy(const doctor_job *job)
{
    if (strstr(job->error, "secret file or libcrypto")) return "see the output on that host";
    if (strstr(job->error, "FIPS"))
        return "if allowed, run the job outside FIPS mode: docs/reference/launchers.md#secret";
    if (strstr(job->error, "libcrypto"))
        return "install OpenSSL on that host, and check it with `hocket info`";
    if (strstr(job->error, "SECURITY differs") || strstr(job->error, "it has HOCKET_SECURITY=off"))
        return "set the same HOCKET_SECURITY on all ranks";
    if (strstr(job->error, " secret"))
        return "copy one secret file to all hosts with `scp -p`: ~/.config/hocket/secret, or "
               "HOCKET_SECRET_FILE if that is set. Or set HOCKET_SECURITY=off on all ranks to "
               "admit anyone: docs/reference/launchers.md#secret";
    return NULL;
}

static void report_cipher(const doctor_job *job, checklist_item *item)
{
    const bool limits = doctor_encryption_limits(job);
    char cost[CHECKLIST_TEXT] = "";
    if (job->plaintext_mb_per_s)
        snprintf(cost, sizeof cost,
                 "; encryption %s the link: %s sends %.40s with it, and %.40s without",
                 limits ? "limits" : "does not limit", doctor_rank_text(job, job->busiest.rank).s,
                 doctor_rate_text(job->encrypted_mb_per_s).s,
                 doctor_rate_text(job->plaintext_mb_per_s).s);
    checklist_set(item, CHECKLIST_OK,
                  "HOCKET_SECURITY=%s: ranks are authenticated, and TCP is encrypted with %s%s%s",
                  job->self.security, job->cipher, job->self.rdma ? "; RDMA is not encrypted" : "",
                  cost);
    if (limits)
        checklist_remedy(item,
                         "encrypt on more CPUs, with more ranks per host or HOCKET_THREADS. On "
                         "a trusted network, set HOCKET_SECURITY=secret on all ranks");
}

/* A level is the user's choice, so neither its cost nor its risk counts as a problem. */
void doctor_check_security(const doctor_job *job, checklist_item *item)
{
    const char *level = job->self.security;
    if (job->cipher)
        report_cipher(job, item);
    else if (!doctor_skip_unconnected(job, item))
        checklist_set(item, CHECKLIST_OK, "HOCKET_SECURITY=%s: %s, and traffic is not encrypted",
                      level,
                      strcmp(level, "off") != 0 ? "ranks are authenticated"
                                                : "any process that reaches the job can join it");
}
