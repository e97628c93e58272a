/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_door.h"

#include "net/tcp/tcp_reverse.h"
#include "os/os.h"

#define PATIENCE_US 5000000 /* for a connection to say and prove who it is */

_Static_assert(HKI_HELLO == HKI_NOISE_HELLO, "a hello begins message 1");

hki_door *hki_door_open(hki_tcp *t)
{
    hki_door *d = hki_alloc(sizeof *d);
    if (!d) return NULL;
    d->proofs = hki_map_keys(HKI_GUESTS * sizeof *d->proofs);
    if (!d->proofs) {
        hki_free(d);
        return NULL;
    }
    for (int i = 0; i < HKI_GUESTS; i++)
        d->guests[i] = (hki_guest){.tcp = t, .fd = -1, .proof = &d->proofs[i]};
    return d;
}

/* The place is free; the descriptor is open if it is the caller's now. */
static void leave(hki_guest *g, bool keep)
{
    hki_tcp *t = g->tcp;
    hki_epoll_del(t->epoll, g->fd);
    if (!keep) hki_close(g->fd);
    if (!keep && g->spared) hki_tcp_listen_on(t);
    explicit_bzero(g->proof, sizeof *g->proof);
    *g = (hki_guest){.tcp = t, .fd = -1, .proof = g->proof};
    t->door->n--;
}

void hki_door_close(hki_tcp *t, bool forked)
{
    for (int i = 0; i < HKI_GUESTS; i++) {
        hki_guest *g = &t->door->guests[i];
        if (g->fd >= 0 && !forked) hki_epoll_del(t->epoll, g->fd);
        hki_close(g->fd);
    }
    if (forked) return;
    hki_unmap_keys(t->door->proofs, HKI_GUESTS * sizeof *t->door->proofs);
    hki_free(t->door);
}

/* If no descriptor is left, the one that was kept back serves those who connect in turn. */
static int accept_next(hki_tcp *t)
{
    int fd = hki_accept(t->listener);
    if (!hki_no_descriptor(fd) || t->spare < 0) return fd;
    hki_close(t->spare);
    t->spare = -1;
    /* It would be ready all the time. */
    hki_epoll_mod(t->epoll, t->listener, false, false, (uintptr_t)t | HKI_READY_LISTENER);
    fd = hki_accept(t->listener);
    if (fd < 0) hki_tcp_listen_on(t); /* nobody is there */
    return fd;
}

/* Should a new guest take the place of x rather than of y? Of one that does not know the key, or
 * that has waited for longer. */
static bool goes_before(const hki_guest *x, const hki_guest *y)
{
    return x->heard != y->heard ? y->heard : x->since_us < y->since_us;
}

/* A free place, or that of somebody who leaves. */
static hki_guest *place(hki_tcp *t)
{
    hki_guest *first = &t->door->guests[0];
    for (int i = 0; i < HKI_GUESTS; i++) {
        hki_guest *g = &t->door->guests[i];
        if (g->fd < 0) return g;
        if (goes_before(g, first)) first = g;
    }
    leave(first, false);
    return first;
}

void hki_door_add(hki_tcp *t, int fd)
{
    hki_guest *g = place(t);
    if (hki_epoll_add(t->epoll, fd, true, false, (uintptr_t)g | HKI_READY_GUEST))
        return hki_close(fd);
    g->fd = fd;
    g->spared = t->spare < 0;
    g->since_us = hki_now_us();
    t->door->n++;
    hki_door_hear(g); /* it has spoken, if it is one of us */
}

bool hki_door_accept(hki_tcp *t)
{
    bool any = false;
    for (int fd, k = 0; k < HKI_GUESTS && (fd = accept_next(t)) >= 0; k++, any = true)
        hki_door_add(t, fd);
    return any;
}

void hki_door_sweep(hki_tcp *t, uint64_t now_us)
{
    for (int i = 0; t->door->n && i < HKI_GUESTS; i++) {
        hki_guest *g = &t->door->guests[i];
        if (g->fd >= 0 && now_us - g->since_us > PATIENCE_US) leave(g, false);
    }
}

/* ---- What a guest says */

/* May somebody come in who proves nothing? Only to ranks that are threads, or that cannot prove
 * anything themselves. */
static bool open_to_all(const hki_tcp *t)
{
    const hki_job *job = t->end.jobs;
    while (job && job->sodium)
        job = job->next;
    return job || t->end.threads;
}

/* The job whose key its hello names. */
static const hki_job *job_of(const hki_guest *g)
{
    hki_hello hello;
    const hki_job *job = hki_hello_parse(g->first, &hello) ? g->tcp->end.jobs : NULL;
    while (job && job->name != hello.key)
        job = job->next;
    return job;
}

/* Message 1 is complete: answers it. false: it does not know the key of any job here. */
static bool answer(hki_guest *g, bool is_query)
{
    const uint8_t version[HKI_NOISE_ANSWER] = {HKI_WIRE_VERSION};
    uint8_t secret[HKI_KEY], two[HKI_NOISE_2];
    const hki_job *job = job_of(g);
    if (!job || !job->sodium ||
        !hki_noise_hear(&g->proof->noise, job->sodium, is_query ? job->query_key : job->key,
                        g->first))
        return false;
    hki_random(secret, sizeof secret);
    g->heard = hki_noise_answer(&g->proof->noise, secret, version, two, &g->proof->keys);
    explicit_bzero(secret, sizeof secret);
    g->got = 0;
    return g->heard && hki_sock_write(g->fd, two, sizeof two) == sizeof two;
}

/* It becomes a link, which goes on with its hello. */
static void let_in(hki_guest *g)
{
    hki_tcp *t = g->tcp;
    uint8_t hello[HKI_HELLO];
    const int fd = g->fd;
    const bool spared = g->spared;
    const hki_job *job = job_of(g);
    hki_hello said;
    if (hki_hello_parse(g->first, &said) && said.channel == HKI_REVERSE_CHANNEL) {
        leave(g, !spared);
        if (!spared) hki_reverse_accept(t, fd, &said);
        return;
    }
    const bool sealed = job && job->cipher;
    hki_seal *seal = sealed ? hki_seal_new(job->sodium, job->cipher, &g->proof->keys) : NULL;
    memcpy(hello, g->first, sizeof hello);
    leave(g, true);
    hki_link *l = !sealed || seal ? hki_link_new(t, fd) : NULL;
    if (!l) {
        hki_seal_free(seal);
        hki_close(fd);
        if (spared) hki_tcp_listen_on(t);
        return;
    }
    l->spared = spared;
    l->seal = seal;
    memcpy(l->inbox, hello, sizeof hello);
    l->inbox_bytes = sizeof hello;
    hki_link_read(l);
}

/* Reads until `whole` bytes of a message are there. 1: they are; 0: not yet; -1: it is gone. */
static int hear(hki_guest *g, uint8_t *message, size_t whole)
{
    while (g->got < whole) {
        const ssize_t n = hki_sock_read(g->fd, message + g->got, whole - g->got);
        if (n <= 0) return n ? -1 : 0;
        g->got += (size_t)n;
    }
    return 1;
}

/* Does it only ask whether this process lives, when no descriptor is left for its link? It knows by
 * now, and the next one can come. If the communicator has failed, it shall hear why. */
static bool has_its_answer(const hki_guest *g)
{
    hki_hello hello;
    if (!g->spared || !hki_hello_parse(g->first, &hello) || hello.waiting) return false;
    for (const hki_tcp_comm *c = g->tcp->comms; c; c = c->next)
        if (c->shape.uid == hello.uid && c->shape.rank == hello.to) return !c->failed;
    return false;
}

/* The reply follows message 2 at once, which saves waiting for an idle progress thread again. A
 * replayed query gets a reply that its sender cannot decrypt. */
static void answer_query(hki_guest *g, const hki_hello *hello)
{
    hki_tcp *t = g->tcp;
    if (!hello->key)
        t->callbacks.on_query(t, g->fd, hello, NULL, NULL);
    else if (answer(g, true))
        t->callbacks.on_query(t, g->fd, hello, g->proof->noise.sodium, &g->proof->keys);
    leave(g, false);
}

void hki_door_hear(hki_guest *g)
{
    hki_hello hello;
    int r = 1;
    if (g->ignored) {
        r = -1; /* only an error wakes it */
    } else if (!g->heard) {
        if (g->got < HKI_HELLO) r = hear(g, g->first, HKI_HELLO);
        if (r > 0 && (!hki_hello_parse(g->first, &hello) || hello.welcome)) r = -1;
        if (r > 0 && !hello.key && open_to_all(g->tcp)) {
            if (hello.token != g->tcp->token)
                leave(g, false); /* it means another process, or has guessed */
            else if (hello.channel == HKI_QUERY_CHANNEL)
                answer_query(g, &hello);
            else
                let_in(g);
            return;
        }
        if (r > 0 && !hello.key) {
            g->ignored = true;
            hki_epoll_mod(g->tcp->epoll, g->fd, false, false, (uintptr_t)g | HKI_READY_GUEST);
            return;
        }
        /* An answer would say that the process lives which is meant: a shared address, a reused
         * port. */
        if (r > 0 && hello.token != g->tcp->token) r = -1;
        if (r > 0) r = hear(g, g->first, HKI_NOISE_1);
        if (r > 0 && hello.channel == HKI_QUERY_CHANNEL) return answer_query(g, &hello);
        if (r > 0) r = answer(g, false) && !has_its_answer(g) ? 0 : -1;
    } else if ((r = hear(g, g->third, HKI_NOISE_3)) > 0) {
        /* If the job has ended since message 1, its cipher is unknown. */
        if (job_of(g) && hki_noise_admit(g->proof->noise.sodium, &g->proof->keys, g->third)) {
            let_in(g);
            return;
        }
        r = -1;
    }
    if (r < 0) leave(g, false);
}
