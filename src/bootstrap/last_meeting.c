/* SPDX-License-Identifier: Apache-2.0
 *
 * Remembers which processes met last at an address that a launcher or the user gives. If one of
 * them has ended since, its rank does not come to the next meeting there, and the others need not
 * wait for it until the time limit. No communicator can tell them: all may have been destroyed.
 *
 * Others soon end because of the first one. Who comes late finds several that have ended, and names
 * the one first that a communicator has lost. */
#include "bootstrap/rendezvous.h"

#include "bootstrap/handshake.h"
#include "os/os.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#define RANKS 1024      /* the first ones are remembered */
#define AT_ONCE 8       /* processes to look at: each takes three system calls */
#define LOOK_US 20000   /* between two looks */
#define GRACE_US 100000 /* for another process to take the rank of one that has ended */

static struct {
    pthread_mutex_t lock;
    uint64_t place;  /* 0: none */
    int pids[RANKS]; /* 0: none that this process can name */
    uint32_t lost;   /* the rank to look at first */
} last = {.lock = PTHREAD_MUTEX_INITIALIZER};

/* Ids are used once, and may be given to other processes than the last one. */
static uint64_t place_of(const hki_rendezvous_address *p)
{
    return p->made || p->ranks < 2 ? 0 : hki_mix(hki_mix(p->job, p->port), p->ranks);
}

void hki_last_meeting_keep(const hki_rendezvous_address *p, const hki_handshake_hello *hellos,
                           uint32_t rank)
{
    const uint64_t place = place_of(p);
    if (!place) return;
    pthread_mutex_lock(&last.lock);
    last.place = hellos ? place : 0;
    last.lost = 0;
    memset(last.pids, 0, sizeof last.pids); /* there may have been more ranks */
    for (uint32_t r = 0; hellos && r < hki_min(p->ranks, RANKS); r++) {
        const bool known = hellos[r].pids && hellos[r].pids == hellos[rank].pids &&
                           hellos[r].machine == hellos[rank].machine && r != rank;
        last.pids[r] = known ? hellos[r].pid : 0;
    }
    pthread_mutex_unlock(&last.lock);
}

void hki_last_meeting_lost(int pid)
{
    pthread_mutex_lock(&last.lock);
    for (uint32_t r = 0; r < RANKS && last.place; r++)
        if (last.pids[r] == pid) last.lost = r;
    pthread_mutex_unlock(&last.lock);
}

/* Others that have ended too: one of them may be the cause of the other ends. */
static void name_others(const hki_absence *a, const hki_rendezvous_address *p,
                        char text[HKI_RENDEZVOUS_TEXT])
{
    hki_writer w = {text, HKI_RENDEZVOUS_TEXT, strlen(text)};
    pthread_mutex_lock(&last.lock);
    const uint32_t known = last.place == place_of(p) ? hki_min(p->ranks, RANKS) : 0;
    for (uint32_t r = 0, named = 0; r < known && named < AT_ONCE; r++) {
        if (r == a->rank || !last.pids[r] || !hki_process_ended(last.pids[r])) continue;
        hki_append(&w, "%s rank %u (pid %d)", named++ ? "," : "; so has", r, last.pids[r]);
    }
    pthread_mutex_unlock(&last.lock);
}

bool hki_absence_lasts(hki_absence *a, const hki_rendezvous_address *p, uint64_t now_us,
                       char text[HKI_RENDEZVOUS_TEXT])
{
    char host[64];
    if (a->pid) {
        if (now_us < a->since_us + GRACE_US) return false;
        hki_hostname(host);
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "rank %u (host %s, pid %d) has ended since the ranks met here last", a->rank, host,
                 a->pid);
        name_others(a, p, text);
        return true;
    }
    if (now_us < a->since_us + LOOK_US) return false;
    const bool first = !a->since_us;
    a->since_us = now_us;
    pthread_mutex_lock(&last.lock);
    const bool here = last.place && last.place == place_of(p);
    const uint32_t known = here ? hki_min(p->ranks, RANKS) : 0;
    if (first && known) a->rank = last.lost + known - 1;
    for (uint32_t k = 0; k < hki_min(known, AT_ONCE) && !a->pid; k++) {
        a->rank = (a->rank + 1) % known;
        const int pid = last.pids[a->rank];
        if (pid && hki_process_ended(pid)) a->pid = pid;
    }
    pthread_mutex_unlock(&last.lock);
    return false;
}
