/* SPDX-License-Identifier: Apache-2.0
 * Words a recorded call with the user's names: function, shape, group, and the job's ranks. */
#include "why/activity.h"

#include <stdio.h>
#include <string.h>

#define MONITORED_TAGS (INT32_MIN + (2 << 20)) /* see hocket/torch/base/_messages.py */

static const char *tag_name(const flight_job *job, int32_t tag)
{
    for (const flight_rank *r = job->ranks; tag && r < job->ranks + job->n; r++)
        for (size_t i = 0; r->record && i < HK_FLIGHT_TAG_NAMES; i++) {
            const hk_flight_tag_name *entry = &r->record->header.tag_names[i];
            if (entry->tag == tag && *entry->name) return entry->name;
        }
    return NULL;
}

static const hk_flight_site *site_of(const flight_rank *r, const hk_flight_call *call)
{
    for (uint32_t i = r->record && r->record->context.nsites ? r->record->ncalls : 0; i-- > 0;) {
        const hk_flight_call *its = &r->record->calls[i];
        if (its->comm == call->comm && (!call->seq || its->seq == call->seq) &&
            !memcmp(&its->signature, &call->signature, sizeof its->signature))
            return hki_flight_call_site(r->record, its);
    }
    return NULL;
}

/* Returns the caller's site. Otherwise that of another rank stands in, with its data only if that
 * is the same on all ranks which have made this call. */
static hk_flight_site find_site(const flight_job *job, const flight_rank *caller,
                                const hk_flight_call *call)
{
    const hk_flight_site *own = caller ? site_of(caller, call) : NULL;
    if (own) return *own;
    hk_flight_site common = {0};
    bool is_found = false;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_site *site = site_of(r, call);
        if (!site) continue;
        if (!is_found) common = *site;
        is_found = true;
        if (caller || strcmp(site->data, common.data) != 0) *common.data = 0;
    }
    return common;
}

const char *flight_group_name(const flight_job *job, uint32_t comm)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        for (size_t i = 0; r->record && i < HK_FLIGHT_SITES; i++) {
            const hk_flight_site *site = &r->record->context.sites[i];
            if (site->comm == comm && *site->group) return site->group;
        }
    return NULL;
}

/* Replaces the root or peer by its rank in the job. Returns false if that is not known. */
static bool use_job_rank(const flight_job *job, uint32_t comm, hk_flight_signature *call)
{
    if (call->peer < 0 || (hki_op_is_collective(call->op) && !hki_op_rooted(call->op))) return true;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_comm *its = flight_rank_comm(r, comm);
        if (!its || its->status.rank != (uint32_t)call->peer) continue;
        call->peer = (int32_t)r->rank;
        return true;
    }
    return false;
}

const char *flight_creation_name(const hk_flight_signature *call)
{
    return call->algorithm == HK_FLIGHT_NEW_GROUP ? "new_group" : "the creation of a group";
}

const char *flight_call_text(const flight_job *job, const flight_rank *caller,
                             const hk_flight_call *made, char out[HK_TOOL_TEXT])
{
    const hk_flight_signature *call = &made->signature;
    const uint32_t comm = made->comm;
    if (flight_is_creation(call)) {
        snprintf(out, HK_TOOL_TEXT, "%s", flight_creation_name(call));
        return out;
    }
    const bool is_group = comm != (uint32_t)(job->header->job >> 32);
    const char *group = flight_group_name(job, comm), *name = tag_name(job, call->tag);
    hk_flight_signature shown = *call;
    const bool has_job_ranks = group && use_job_rank(job, comm, &shown);
    const hk_flight_site site = find_site(job, caller, made);
    hki_flight_call_text(&shown, made->seq, &site, out);
    if (call->tag < MONITORED_TAGS) name = "monitored_barrier";
    if (name) snprintf(out, HK_TOOL_TEXT, "%s", name);
    const size_t n = strlen(out);
    if (group)
        snprintf(out + n, HK_TOOL_TEXT - n, " %s group %s", has_job_ranks ? "in" : "of", group);
    else if (is_group)
        snprintf(out + n, HK_TOOL_TEXT - n, " on communicator %08x", comm);
    return out;
}

bool flight_is_internal(const flight_rank *r, const hk_flight_call *call)
{
    const hk_flight_site *site = hki_flight_call_site(r->record, call);
    return call->status == HK_OK && (HK_FLIGHT_IS_HANDSHAKE(call->signature.tag) ||
                                     (site && strstr(site->function, "_group")));
}
